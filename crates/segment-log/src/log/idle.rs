//! An idle log: its files are closed, and its state is serialized (packed) into a few bytes of
//! memory.
//!
//! Packing and unpacking do not touch the disk. The log is restored exactly as it was, without
//! running recovery again.
//!
//! # Invariants
//! - A log is packed only if it has not failed and all its records are durable in its own files. No
//!   file descriptor that could still report a lost write is closed.
//! - No flush or journal job still shares the log's `SyncGate`, which records failed syncs. No sync
//!   can therefore fail without the log noticing.

use std::io;

use rivven_core_types::{
    CompactionState, LogConfig, LogError, Offset, PartitionId, ReplicaLog, UnixMillis, wire,
};
use serde::{Deserialize, Serialize};

use super::SegmentLog;
use super::checkpoint::Checkpoint;
use super::directory::{LogContext, LogDir};
use super::epochs::LeaderEpochs;
use super::health::Health;
use super::read::hints::ReadHints;
use super::retention::Retention;
use super::scrub::Scrubber;
use super::unfinished::Unfinished;
use super::write::append::Appender;
use super::write::eviction::Evictor;
use super::write::flush::Flusher;
use crate::disk::layout::partition_dir;
use crate::disk::sync_gate::SyncGate;
use crate::segment::Segment;
use crate::segment::list::SegmentList;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};

/// The serialization format version. It never has to change, because the bytes never leave the
/// process.
const VERSION: u8 = 0;

/// An idle log. The frequently queried values are plain fields, and the remaining state is packed.
#[derive(Debug)]
pub(crate) struct IdleLog {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) size_bytes: u64,
    /// Retention has nothing to do until this time.
    pub(crate) retention_deadline: UnixMillis,
    pub(crate) compaction: Option<Box<CompactionState>>,
    packed: Box<[u8]>,
}

#[derive(Serialize, Deserialize)]
struct Packed {
    segments: Vec<Segment<()>>,
    lazy: bool,
    has_unsaved_epoch: bool,
    mark: Option<Offset>,
    has_unsynced_dir_entry: bool,
    generation: u64,
    /// The segment size, or `None` for the default, which most logs have. The same holds for
    /// `retention`.
    segment_bytes: Option<u64>,
    retention: Option<Retention>,
    scrubber: Scrubber,
    checkpoint: Checkpoint,
    evictor: Evictor,
}

impl IdleLog {
    /// Packs all of a log except its epoch table. Returns `None` if the log cannot become idle, or
    /// has an index that should be written to its file first.
    pub(crate) fn pack(log: &SegmentLog) -> Option<Self> {
        if !log.can_become_idle() || log.segments.iter().any(Segment::has_long_index) {
            return None;
        }
        let packed = Packed {
            segments: log.segments.iter().map(|s| s.with_file(())).collect(),
            lazy: log.is_lazy(),
            has_unsaved_epoch: log.has_unsaved_epoch(),
            mark: log.mark.value(),
            has_unsynced_dir_entry: log.flusher.gate().has_unsynced_dir_entry(),
            generation: log.flusher.generation(),
            segment_bytes: Some(log.appender.segment_bytes())
                .filter(|bytes| *bytes != LogConfig::default().segment_bytes),
            retention: Some(log.retention.clone()).filter(|own| *own != Retention::default()),
            scrubber: log.scrubber,
            checkpoint: log.checkpoint,
            evictor: log.evictor.clone(),
        };
        Some(Self {
            start: log.log_start(),
            end: log.log_end(),
            size_bytes: log.size_bytes(),
            retention_deadline: log
                .retention
                .retention_deadline(&log.segments, log.log_start()),
            compaction: log.compaction.clone(),
            packed: wire::encode(VERSION, &packed, usize::MAX).ok()?[..].into(),
        })
    }

    /// Restores the log. Its files are opened on first use.
    pub(crate) fn unpack(
        &self,
        context: &LogContext,
        partition: PartitionId,
        epochs: EpochTable,
    ) -> Result<SegmentLog, LogError> {
        let packed: Packed =
            wire::decode(VERSION, &self.packed, usize::MAX).map_err(io::Error::other)?;
        let (files, dir) = (&context.open_files, partition_dir(&context.dir, partition));
        let meta = Meta {
            partition,
            log_start: self.start,
            pending: Pending::Nothing,
            lazy: packed.lazy,
        };
        let with_file = |s: &Segment<()>| s.with_file(files.closed(Segment::path(&dir, s.base)));
        let segments = SegmentList::new(packed.segments.iter().map(with_file).collect());
        let flusher = Flusher::new(
            context.journal.clone(),
            &segments,
            packed.generation,
            SyncGate::default(),
        );
        if packed.has_unsynced_dir_entry {
            flusher.gate().add_dir_entry();
        }
        let segment_bytes =
            (packed.segment_bytes).unwrap_or_else(|| LogConfig::default().segment_bytes);
        Ok(SegmentLog {
            segments,
            epochs: LeaderEpochs::new(epochs, packed.has_unsaved_epoch),
            health: Health::default(),
            appender: Appender::new(segment_bytes, context.config.index_interval_bytes),
            flusher,
            mark: DurableMark::restore(files, &dir, packed.mark),
            evictor: packed.evictor,
            hints: ReadHints::default(),
            retention: packed.retention.unwrap_or_default(),
            scrubber: packed.scrubber,
            unfinished: Unfinished::default(),
            checkpoint: packed.checkpoint,
            compaction: self.compaction.clone(),
            dir: LogDir::new(context, dir, meta),
        })
    }
}
