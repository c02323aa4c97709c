//! An idle ("resting") log, packed into a few bytes of memory.
//!
//! Packing and unpacking do not touch the disk. The log is restored exactly as it was, without
//! running recovery again.
//!
//! # Invariants
//! - A log is packed only if it has not failed and all its records are durable in its own files. No
//!   file descriptor that could still report a lost write is closed.
//! - The log is the only holder of its `SyncGate`, so no sync can fail without the log noticing.

use std::io;

use rivven_core_types::{LogConfig, LogError, Offset, PartitionId, ScrubbedTo, UnixMillis, wire};
use serde::{Deserialize, Serialize};

use crate::log::SegmentLog;
use crate::segment::Segment;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};
use crate::store::{Store, partition_dir};

/// The packed form never leaves the process.
const VERSION: u8 = 0;

/// An idle log. The frequently queried values are plain fields, and the remaining state is packed.
#[derive(Debug)]
pub(crate) struct RestingLog {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) size_bytes: u64,
    /// Retention has nothing to do until this time.
    pub(crate) kept_until: UnixMillis,
    packed: Box<[u8]>,
}

#[derive(Serialize, Deserialize)]
struct Packed {
    segments: Vec<Segment<()>>,
    lazy: bool,
    has_unsaved_epoch: bool,
    mark: Option<Offset>,
    owes_a_name: bool,
    generation: u64,
    segment_bytes: u64,
    keeping: LogConfig,
    scrubbed: Option<ScrubbedTo>,
    checkpoint: u64,
    unread_from: u64,
}

impl RestingLog {
    /// Packs all of a log except its epoch table. Returns `None` if the log cannot become idle, or
    /// has an index that should be written to its file first.
    pub(crate) fn pack(log: &SegmentLog) -> Option<Self> {
        if !log.is_settled() || log.segments.iter().any(Segment::has_long_index) {
            return None;
        }
        let packed = Packed {
            segments: log.segments.iter().map(|s| s.with_file(())).collect(),
            lazy: log.meta.lazy,
            has_unsaved_epoch: log.has_unsaved_epoch,
            mark: log.mark.value(),
            owes_a_name: log.gate.owes_a_name(),
            generation: log.generation,
            segment_bytes: log.config.segment_bytes,
            keeping: log.keeping,
            scrubbed: log.scrubbed,
            checkpoint: log.checkpoint,
            unread_from: log.unread_from.get(),
        };
        Some(Self {
            start: log.meta.log_start,
            end: log.end(),
            size_bytes: log.size(),
            kept_until: log.kept_until(),
            packed: wire::encode(VERSION, &packed, usize::MAX).ok()?[..].into(),
        })
    }

    /// Restores the log. Its files are opened on first use.
    pub(crate) fn unpack(
        &self,
        store: &Store,
        partition: PartitionId,
        epochs: EpochTable,
    ) -> Result<SegmentLog, LogError> {
        let packed: Packed =
            wire::decode(VERSION, &self.packed, usize::MAX).map_err(io::Error::other)?;
        let (files, dir) = (&store.open_files, partition_dir(&store.dir, partition));
        let meta = Meta {
            partition,
            log_start: self.start,
            pending: Pending::Nothing,
            lazy: packed.lazy,
        };
        let with_file = |s: &Segment<()>| s.with_file(files.closed(Segment::path(&dir, s.base)));
        let segments = packed.segments.iter().map(with_file).collect();
        let mark = DurableMark::known(files, &dir, packed.mark);
        let mut log = SegmentLog::durable(store, dir, meta, epochs, segments, mark);
        if packed.owes_a_name {
            log.gate.add_name();
        }
        log.has_unsaved_epoch = packed.has_unsaved_epoch;
        log.generation = packed.generation;
        log.config.segment_bytes = packed.segment_bytes;
        log.keeping = packed.keeping;
        log.scrubbed = packed.scrubbed;
        log.checkpoint = packed.checkpoint;
        log.unread_from.set(packed.unread_from);
        Ok(log)
    }
}

impl SegmentLog {
    /// Whether the log can become idle.
    fn is_settled(&self) -> bool {
        // Check the gate first: once it is idle, every earlier holder has recorded the result of
        // its sync.
        self.gate.is_idle()
            && self.alive().is_ok()
            && self.durable_end == self.end()
            && !self.mark.is_cut()
            && !self.segments.iter().any(|s| s.file.is_unsynced())
    }

    /// Records the arrival time of the oldest segment. Retention needs it to detect timestamps that
    /// are in the future.
    pub(crate) fn record_oldest_arrival(&mut self) {
        if self.keeping.retention_ms.is_some()
            && let Some(oldest) = self.segments.first_mut()
        {
            oldest.record_arrival(None);
        }
    }

    /// Releases preallocated blocks and moves long indexes to their files, provided that the log
    /// can otherwise become idle.
    pub(crate) fn prepare_to_rest(&mut self) {
        if !self.is_settled() {
            return;
        }
        self.record_oldest_arrival();
        self.release_preallocated();
        if self.segments.iter().any(Segment::has_long_index) {
            self.file_indexes(self.segments.len());
        }
    }
}
