//! Log compaction: a topic's settings, the interface through which a log is cleaned, and the rules
//! that decide which records stay. `docs/decisions/0020-log-compaction.md` explains the design.

mod cleaning;
mod key_map;
mod state;
#[cfg(test)]
mod tests;
mod transactions;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::batch::Compression;
use crate::cluster::epochs::Offset;
use crate::cluster::ids::ProducerId;
use crate::environment::clock::UnixMillis;

pub use cleaning::Cleaning;
pub use state::{CleanableRange, CompactionState};

/// A topic's `cleanup.policy` and its compaction settings. The defaults are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CleanupConfig {
    /// `cleanup.policy` includes `compact`: a record is removed once a later one has its key.
    pub compact: bool,
    /// `cleanup.policy` includes `delete`: `retention.ms` and `retention.bytes` apply.
    pub delete: bool,
    /// `min.compaction.lag.ms`: younger records are not compacted.
    pub min_compaction_lag_ms: u64,
    /// `max.compaction.lag.ms`: a log with an older uncompacted record is cleaned, whatever its
    /// dirty ratio.
    pub max_compaction_lag_ms: u64,
    /// `delete.retention.ms`: how long a tombstone stays after its first cleaning.
    pub delete_retention_ms: u64,
    /// The bits of an `f64` from 0 to 1.
    min_dirty_ratio: u64,
}

impl Default for CleanupConfig {
    fn default() -> Self {
        Self {
            compact: false,
            delete: true,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: i64::MAX.unsigned_abs(),
            delete_retention_ms: 24 * 60 * 60 * 1000,
            min_dirty_ratio: 0.5f64.to_bits(),
        }
    }
}

impl CleanupConfig {
    /// `cleanup.policy=compact`, with the defaults for all other settings.
    pub fn compacted() -> Self {
        Self {
            compact: true,
            delete: false,
            ..Self::default()
        }
    }

    /// `min.cleanable.dirty.ratio`: the share of a log's bytes that must be uncompacted before it
    /// is cleaned.
    pub const fn min_dirty_ratio(&self) -> f64 {
        f64::from_bits(self.min_dirty_ratio)
    }

    /// Sets `min.cleanable.dirty.ratio`. [`CleanupConfig::out_of_range`] checks the value.
    #[must_use]
    pub const fn with_min_dirty_ratio(mut self, ratio: f64) -> Self {
        self.min_dirty_ratio = ratio.to_bits();
        self
    }

    /// Returns the Kafka name and the allowed range of the first setting that is out of range.
    pub fn out_of_range(&self) -> Option<(&'static str, &'static str)> {
        let max = i64::MAX.unsigned_abs();
        if !(0.0..=1.0).contains(&self.min_dirty_ratio()) {
            Some(("min.cleanable.dirty.ratio", "0..=1"))
        } else if !(1..=max).contains(&self.max_compaction_lag_ms) {
            Some(("max.compaction.lag.ms", "1..=9223372036854775807"))
        } else if self.min_compaction_lag_ms > self.max_compaction_lag_ms {
            Some(("min.compaction.lag.ms", "0..=max.compaction.lag.ms"))
        } else if self.delete_retention_ms > max {
            Some(("delete.retention.ms", "0..=9223372036854775807"))
        } else {
            None
        }
    }
}

/// The codecs with which compaction reads and rewrites compressed batches.
pub trait RecordCodecs: Debug + Send + Sync + 'static {
    /// Decompresses a batch's payload. Returns `None` if the codec is not supported, the payload is
    /// invalid, or the result would exceed `max_bytes`.
    fn decompress(&self, codec: Compression, payload: &[u8], max_bytes: usize) -> Option<Vec<u8>>;

    /// Compresses records into a payload that Kafka clients can read. Returns `None` if the codec
    /// is not supported.
    fn compress(&self, codec: Compression, plain: &[u8]) -> Option<Vec<u8>>;
}

/// What a log needs to know to clean itself.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CleaningRequest {
    /// The topic's settings.
    pub config: CleanupConfig,
    /// The current time.
    pub now: UnixMillis,
    /// At most the last stable offset, which is the high watermark unless a transaction is open.
    /// Records from here on are neither removed nor cause a removal.
    pub committed: Offset,
    /// Tombstones and markers from this offset on stay, because a follower has yet to fetch them.
    pub tombstone_limit: Offset,
    /// The live idempotent producers, each with the offset from which its batches keep their
    /// headers. With `None`, only the producer's last batch in the cleaned range keeps its header.
    pub producers: BTreeMap<ProducerId, Option<Offset>>,
    /// The offset of each live producer's last marker, if that is below the high watermark. A
    /// producer without an entry keeps its last marker among those that are cleaned.
    pub last_markers: BTreeMap<ProducerId, Offset>,
    /// Maximum size of the key map, in bytes. A key takes about 22.
    pub key_map_bytes: usize,
    /// The codecs for compressed batches. Without them, a cleaning leaves each compressed batch
    /// unchanged, and keeps all tombstones that follow the first such batch.
    pub codecs: Option<Arc<dyn RecordCodecs>>,
    /// Whether the disk is so full that writes are refused. Any dirty record then makes a cleaning
    /// due, and the active segment is rolled for it.
    pub is_disk_short: bool,
}

impl CleaningRequest {
    /// The default of [`CleaningRequest::key_map_bytes`], as Kafka's
    /// `log.cleaner.dedupe.buffer.size`.
    pub const DEFAULT_KEY_MAP_BYTES: usize = 128 << 20;

    /// A request for a log without followers, idempotent producers or compressed batches.
    pub const fn new(config: CleanupConfig, now: UnixMillis, committed: Offset) -> Self {
        Self {
            config,
            now,
            committed,
            tombstone_limit: committed,
            producers: BTreeMap::new(),
            last_markers: BTreeMap::new(),
            key_map_bytes: Self::DEFAULT_KEY_MAP_BYTES,
            codecs: None,
            is_disk_short: false,
        }
    }
}

/// The blocking work of one cleaning. It may run on any thread, and does not change the log.
/// Dropping it abandons the cleaning, and may block too.
pub trait CleaningJob: Any + Debug + Send {
    /// Reads and writes about `max_bytes`, and returns how many. Returns `None` when the job has to
    /// be passed to [`ReplicaLog::install_cleaned`](crate::ReplicaLog::install_cleaned), because it
    /// has a result or has failed.
    fn step(&mut self, max_bytes: usize) -> Option<u64>;
}

/// The state of a cleaning after [`ReplicaLog::install_cleaned`](crate::ReplicaLog::install_cleaned).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CleaningProgress {
    /// The job has more steps to do.
    Running,
    /// The cleaning is complete.
    Done,
    /// The cleaning is complete as far as its key map reached, and another one is due.
    KeyMapFull,
    /// The log was truncated or trimmed meanwhile. It is intact, and can be cleaned again.
    Outdated,
    /// The job failed for this reason, such as a full disk. The log is intact.
    Failed(String),
}
