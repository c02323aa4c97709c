//! The log port: one partition's records on one node.
//!
//! A log is owned by one task; nobody else calls it. Reads return owned bytes.
//!
//! Invariants, each held by every implementation:
//! - `log_start <= durable_end <= log_end`;
//! - offsets are contiguous: a batch's base offset is the log end at its append;
//! - batch epochs never decrease with the offset, and agree with the epoch table;
//! - `durable_end` falls only with truncation or reopening.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::batch::{BatchHeader, RecordBatch};
use crate::clock::UnixMillis;
use crate::cluster::{Durability, LogConfig};
use crate::epochs::{LeaderEpoch, Offset};
use crate::ids::PartitionId;
use crate::vfs::DiskRoom;

/// Why a log operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The offset lies outside `start..end`. Nothing changed.
    #[error("offset {requested} is out of range {start}..{end}")]
    OutOfRange {
        /// The offset asked for.
        requested: Offset,
        /// The log's start.
        start: Offset,
        /// The log's end.
        end: Offset,
    },
    /// A replicated batch does not continue the log. Nothing changed.
    #[error("batch at offset {found} does not continue the log, which ends at {expected}")]
    NotContiguous {
        /// The log's end.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// A batch's leader epoch is lower than the log's last. Nothing changed.
    #[error("leader epoch {found} is lower than the log's last, {last}")]
    EpochRegression {
        /// The log's last epoch.
        last: LeaderEpoch,
        /// The batch's epoch.
        found: LeaderEpoch,
    },
    /// A leader appends in an epoch that has not been assigned. Nothing changed.
    #[error("leader epoch {epoch} has not been assigned; the last is {last:?}")]
    EpochNotAssigned {
        /// The epoch of the append.
        epoch: LeaderEpoch,
        /// The log's last epoch.
        last: Option<LeaderEpoch>,
    },
    /// The offset range of `i64` is used up. Nothing changed.
    #[error("no offsets left after {end}")]
    OffsetsExhausted {
        /// The log's end.
        end: Offset,
    },
    /// Stored bytes are wrong. The replica must go offline and heal from a peer (never cut, never
    /// served).
    #[error("corrupt log at offset {at}: {what}")]
    Corrupt {
        /// Where, as an offset.
        at: Offset,
        /// What is wrong.
        what: String,
    },
    /// The disk failed. The log is poisoned: every later call fails (fail-stop).
    #[error("log I/O failed: {0}")]
    Io(#[from] io::Error),
    /// A file could not be opened, since no descriptor is left. Nothing changed and nothing is wrong with
    /// the log: the same call may succeed later.
    #[error("no file descriptor is left: {0}")]
    NoDescriptor(io::Error),
}

/// Where an append went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub base: Offset,
    /// The log's end after the append.
    pub end: Offset,
}

/// The end of an epoch as [`ReplicaLog::epoch_end`] finds it (KIP-101, KIP-279).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    /// The greatest epoch in the log that is not above the one asked for.
    pub epoch: LeaderEpoch,
    /// Its exclusive end.
    pub end: Offset,
}

/// Bytes of whole batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSlice {
    /// Whole record batches, one after the other; the first contains the offset asked for.
    pub bytes: Bytes,
    /// The offset after the last batch; the offset asked for when `bytes` is empty.
    pub next: Offset,
}

/// A record found by its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The record's offset.
    pub offset: Offset,
    /// Its timestamp in Unix milliseconds.
    pub timestamp: i64,
    /// The leader epoch of its batch.
    pub epoch: LeaderEpoch,
}

/// A flush that has begun: `job` makes everything below `end` durable.
pub struct FlushTicket {
    /// The log end when the flush began.
    pub end: Offset,
    /// Changes with every truncation, so that a flush of bytes that are gone is not counted.
    pub generation: u64,
    /// The blocking work.
    pub job: Box<dyn FlushJob>,
}

/// The blocking work of a flush; it may run on any thread.
pub trait FlushJob: Send {
    /// Leaves a copy of what is not durable yet to the journal that the store keeps for all logs: then it is
    /// durable with the next [`LogStore::commit_journal`] that says so, and the job has nothing more to do.
    /// `false` if the log has to be synced by itself.
    fn join_journal(&mut self) -> bool {
        false
    }

    /// Syncs the log's own files.
    fn run(self: Box<Self>) -> io::Result<()>;
}

impl<F: FnOnce() -> io::Result<()> + Send> FlushJob for F {
    fn run(self: Box<Self>) -> io::Result<()> {
        self()
    }
}

impl Debug for FlushTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FlushTicket")
            .field("end", &self.end)
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

/// Where a piece of verification ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubbedTo {
    /// Base offset of the segment.
    pub segment: Offset,
    /// Bytes of it that are verified.
    pub position: u64,
    /// The offset that follows them.
    pub next: Offset,
}

/// What verifying a piece found.
pub type ScrubOutcome = Result<ScrubbedTo, LogError>;

/// A piece of verification that has begun: `job` reads and checks, and may run on any thread.
pub struct ScrubTicket {
    /// Changes with every truncation, so that damage to bytes that are gone is not reported.
    pub generation: u64,
    /// About how many bytes it reads.
    pub bytes: u64,
    /// The blocking work.
    pub job: Box<dyn FnOnce() -> ScrubOutcome + Send>,
}

impl Debug for ScrubTicket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScrubTicket")
            .field("generation", &self.generation)
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

/// See [`ReplicaLog::read_ahead`].
pub type ReadAheadJob = Box<dyn FnOnce() + Send>;

/// Port: one partition's log.
pub trait ReplicaLog: Debug + Send {
    /// The first offset kept.
    fn log_start(&self) -> Offset;
    /// The offset after the last record (the log end offset).
    fn log_end(&self) -> Offset;
    /// Everything below is on stable storage.
    fn durable_end(&self) -> Offset;
    /// Bytes of the batches that are stored. Asked for after every change: at hand, not counted.
    fn size_bytes(&self) -> u64;
    /// The last entry of the epoch table.
    fn last_epoch(&self) -> Option<LeaderEpoch>;

    /// Appends as leader: stamps base offset and `epoch` into the batch. `epoch` must have been
    /// assigned with [`ReplicaLog::assign_epoch`].
    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError>;

    /// Appends several batches, one behind the other, as [`ReplicaLog::append_as_leader`] does each. After an
    /// error those below the log end are stored.
    fn append_batches_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        for batch in batches {
            let _appended = self.append_as_leader(epoch, batch)?;
        }
        Ok(())
    }

    /// Appends a leader's batch as it is: its base offset must be the log end (or the log must be
    /// empty after [`ReplicaLog::reset_to`] and the batch contain the log start), its epoch not lower
    /// than the last. A new epoch is added to the epoch table durably before the batch is written.
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError>;

    /// Appends several of them, in their order, as [`ReplicaLog::append_replicated_batch`] does each. After
    /// an error those below the log end are stored.
    fn append_replicated_batches(&mut self, batches: &[RecordBatch]) -> Result<(), LogError> {
        for batch in batches {
            let _appended = self.append_replicated_batch(batch)?;
        }
        Ok(())
    }

    /// Records durably that `epoch` starts at `start`, dropping every entry with an equal or greater
    /// epoch or start (KIP-101; KAFKA-7415: also when no record follows). Of a log that has never had a
    /// record it need not be durable before its first one: nothing was written under it.
    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError>;

    /// As [`ReplicaLog::assign_epoch`], but if all records are durable, the entry need not be durable before the next
    /// record. Nothing has been written in the epoch until then, so a crash leaves the log as that of a follower.
    fn assign_epoch_lazily(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        self.assign_epoch(epoch, start)
    }

    /// The end of the greatest epoch not above `epoch`: its successor's start, or the log end for
    /// the last one; `None` when there is no such epoch, or `epoch` is above the last (KIP-279).
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd>;

    /// Removes every batch that reaches to or beyond `end`, durably, together with its epochs;
    /// returns the new log end (which is lower than `end` if that lay inside a batch). The epoch
    /// table is cut even if `end` is not below the log end (KAFKA-10706). An `end` below the log start is
    /// [`LogError::OutOfRange`]: that takes [`ReplicaLog::reset_to`].
    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError>;

    /// Removes everything, durably, and starts again at `start`.
    fn reset_to(&mut self, start: Offset) -> Result<(), LogError>;

    /// Takes on the settings of the topic. Before a log with [`Durability::Replicated`] takes its first
    /// append it notes, durably, that an unclean stop may lose records without a trace.
    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError>;

    /// Closes the active segment if it is due, and drops the whole segments below `limit` that the
    /// settings do not keep; returns the log start, which moves only over durable records.
    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError>;

    /// Begins to verify the next piece, of about `max_bytes`, of what is durable; `None`
    /// when there is nothing to verify. After the last piece it starts again.
    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket>;

    /// Takes note of a verified piece. Damage is passed on as the error that it is, unless what was
    /// read has been removed meanwhile.
    fn finish_scrub(&mut self, generation: u64, outcome: ScrubOutcome) -> Result<(), LogError>;

    /// Moves the log start forward to `start`; keeps what is above.
    fn trim_start(&mut self, start: Offset) -> Result<(), LogError>;

    /// Reads whole batches from the one that contains `from`, below `limit`, up to `max_bytes`; the
    /// first batch is returned even if it is longer. Every returned header is checked against the
    /// epoch table and for contiguity.
    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError>;

    /// Work that brings into memory what a read of up to `max_bytes` at `from` returns; it may run on any
    /// thread. `None` if the read does not wait for the disk. The work has no result: a read may come before
    /// it has ended, or after its bytes have been dropped again, and is only slower then.
    fn read_ahead(&self, _from: Offset, _max_bytes: usize) -> Option<ReadAheadJob> {
        None
    }

    /// The first record below `limit` whose timestamp is at least `timestamp` (Unix milliseconds).
    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError>;

    /// Visits the headers of all batches from the one that contains `from`.
    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError>;

    /// The greatest timestamp (Unix milliseconds) of the batches that end at or below `limit`.
    fn max_timestamp(&self, limit: Offset) -> Result<Option<i64>, LogError> {
        let mut max = None;
        self.scan(self.log_start(), &mut |header| {
            if header.end_offset().is_none_or(|end| end > limit) {
                return ControlFlow::Break(());
            }
            max = max.max(Some(header.max_timestamp));
            ControlFlow::Continue(())
        })?;
        Ok(max)
    }

    /// Bytes appended since the last [`ReplicaLog::checkpoint`]: about what an opening has to read.
    fn bytes_since_checkpoint(&self) -> u64 {
        0
    }

    /// Whether a segment has begun since the last [`ReplicaLog::checkpoint`]. Retention removes whole segments, and
    /// with them all that tells of their producers but for a checkpoint.
    fn has_rolled_since_checkpoint(&self) -> bool {
        false
    }

    /// Notes where the log stands, together with `producers`, a table of the idempotent producers of all
    /// records up to the log end, so that neither the next opening nor a truncation has to read what is
    /// before. Of earlier tables one stays that has no records above `committed`, which no truncation removes.
    /// It costs no sync, and nothing relies on it: a failure only makes the next opening slower.
    fn checkpoint(&mut self, _committed: Offset, _producers: &[u8]) {}

    /// The newest table of producers that still fits the log, and the offset up to which it has its records.
    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        None
    }

    /// Gives back the descriptors and the memory that only work needs, if no record was appended or read since
    /// the last call. The log answers as before, and takes again what it needs.
    fn rest(&mut self) {}

    /// Whether the next append has to open or sync files, for which it may wait for the disk.
    fn is_resting(&self) -> bool {
        false
    }

    /// Begins a flush; `None` when all is durable already.
    fn begin_flush(&mut self) -> Option<FlushTicket>;

    /// Takes note of a finished flush: moves `durable_end`, or poisons the log if it failed. A
    /// ticket of an earlier generation is ignored.
    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError>;
}

/// What opening a log found.
#[derive(Debug)]
pub struct OpenedLog {
    /// The log.
    pub log: Box<dyn ReplicaLog>,
    /// Bytes of a torn tail that were cut off, by this opening or by an earlier one that has not been
    /// acknowledged with [`LogStore::acknowledge_cut`]. Not zero means: this replica is lossy and
    /// must register as such (D9).
    pub cut_bytes: u64,
}

/// See [`LogStore::removal_job`].
pub type RemovalJob = Box<dyn FnOnce() -> Result<(), LogError> + Send>;

/// See [`LogStore::journal_job`].
pub type JournalJob = Box<dyn FnOnce() -> Result<(), LogError> + Send>;

/// Port: all partition logs of one node. Calls block.
pub trait LogStore: Debug + Send + Sync + 'static {
    /// Opens a partition's log, an empty one if there is none. Nothing need be stored of an empty one
    /// before its first batch.
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError>;
    /// Forgets that the partition's log was cut, durably, once its broker has registered it as lossy.
    /// A store that cuts a tail records that durably *before* it cuts, and keeps reporting it until
    /// then: a crash between the cut and the registration must not hide the loss.
    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError>;
    /// Notes durably that logs are about to be written, once all of them have been opened and what
    /// they lost is recorded. From here on a stop without [`LogStore::mark_stopped`] is unclean.
    fn mark_running(&self) -> Result<(), LogError>;
    /// Notes durably that every log was flushed and nothing writes any more (KIP-966's clean
    /// shutdown).
    fn mark_stopped(&self) -> Result<(), LogError>;
    /// Makes durable, in one round, what flushes have left to the journal since the last call: the group commit
    /// of many logs. `false` if it cannot; each of these logs has to be synced by itself then.
    fn commit_journal(&self) -> bool {
        false
    }
    /// Work for the journal, which may run on any thread: it makes the journal once a flush has asked for it, and
    /// syncs the own files of logs that stand in it, so that it has room again. `None` if there is nothing to do
    /// yet, or while another job is at it. With `early` it does not wait until the room is needed: logs that rest
    /// hold no open files then. After an error a later job tries again.
    fn journal_job(&self, _early: bool) -> Option<JournalJob> {
        None
    }
    /// Has the disk write what is not on it yet, so that the syncs of many logs, one after the other, wait for
    /// less. Nothing is certain afterwards that was not before.
    fn write_back(&self) {}
    /// How much room there is for logs; `None` if it is not known.
    fn room(&self) -> Result<Option<DiskRoom>, LogError> {
        Ok(None)
    }
    /// Removes a partition's log: from now on it is as if it had never been, also after a crash. Its files
    /// may stay until the next [`LogStore::removal_job`].
    fn remove(&self, partition: PartitionId) -> Result<(), LogError>;
    /// Work that deletes the files of removed logs and segments, which may take seconds each; it may run on any thread.
    /// `None` if there are none, or while another job deletes them. After the first call the store may leave every
    /// deletion to this job, so the caller must go on asking for it.
    fn removal_job(&self) -> Option<RemovalJob> {
        None
    }
    /// Recovers a partition's log as [`LogStore::open`] does, and returns [`OpenedLog::cut_bytes`]. The store may keep
    /// the result for the next `open`.
    fn recover(&self, partition: PartitionId) -> Result<u64, LogError> {
        Ok(self.open(partition)?.cut_bytes)
    }
    /// The partitions of which something is stored here.
    fn list(&self) -> Result<Vec<PartitionId>, LogError>;
    /// The partitions of which something should be stored here: those that were at the last
    /// [`LogStore::remember_stored`], and those stored since and not removed. One that is not listed any
    /// more has been lost. `None` if it is not known: any log that is not listed may have been lost.
    fn remembered(&self) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        Ok(None)
    }
    /// Takes what is stored now for all that should be, durably, once it is on record elsewhere which
    /// logs are lost.
    fn remember_stored(&self) -> Result<(), LogError> {
        Ok(())
    }
    /// The high-watermark checkpoint: a hint, never a reason to truncate (KIP-101).
    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError>;
    /// Replaces the high-watermark checkpoint atomically.
    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError>;
}
