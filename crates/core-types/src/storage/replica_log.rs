//! [`ReplicaLog`], the interface of one partition's log on one node.

use std::fmt::Debug;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::region::RegionReader;
use super::transactions::AbortedIndex;
use super::trim::BackgroundTrim;
use crate::batch::{BatchHeader, RecordBatch};
use crate::cluster::epochs::{LeaderEpoch, Offset};
use crate::cluster::partition_state::{Durability, LogConfig};
use crate::compaction::{CleaningJob, CleaningProgress, CleaningRequest};
use crate::environment::clock::UnixMillis;

/// Why a log operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The offset is outside `start..end`. Nothing changed.
    #[error("offset {requested} is out of range {start}..{end}")]
    OutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// A replicated batch does not start at the log end. Nothing changed.
    #[error("batch at offset {found} does not continue the log, which ends at {expected}")]
    NotContiguous {
        /// The log end offset.
        expected: Offset,
        /// The batch's base offset.
        found: Offset,
    },
    /// A batch's leader epoch is lower than the log's last epoch. Nothing changed.
    #[error("leader epoch {found} is lower than the log's last, {last}")]
    EpochRegression {
        /// The log's last epoch.
        last: LeaderEpoch,
        /// The batch's epoch.
        found: LeaderEpoch,
    },
    /// A leader appended in an epoch that was not first recorded with `ReplicaLog::assign_epoch`.
    /// Nothing changed.
    #[error("leader epoch {epoch} has not been assigned; the last is {last:?}")]
    EpochNotAssigned {
        /// The epoch of the append.
        epoch: LeaderEpoch,
        /// The log's last epoch.
        last: Option<LeaderEpoch>,
    },
    /// The append would overflow the `i64` offset range. Nothing changed.
    #[error("no offsets left after {end}")]
    OffsetsExhausted {
        /// The log end offset.
        end: Offset,
    },
    /// The stored data is corrupt. It is never truncated and never served: the replica must go
    /// offline and be rebuilt from a peer.
    #[error("corrupt log at offset {at}: {what}")]
    Corrupt {
        /// The offset of the corruption.
        at: Offset,
        /// A description of the corruption.
        what: String,
    },
    /// The disk failed. The log is poisoned, and every later change fails (fail-stop).
    #[error("log I/O failed: {0}")]
    Io(#[from] io::Error),
    /// A file could not be opened because file descriptors ran out. The log is intact, and the same
    /// call may succeed later. See [`ReplicaLog::resume`] for what may have changed.
    #[error("no file descriptor is left: {0}")]
    NoDescriptor(io::Error),
    /// The disk is full. The log is intact, and the same call may succeed later. See
    /// [`ReplicaLog::resume`] for what may have changed.
    #[error("the disk is full: {0}")]
    NoSpace(io::Error),
}

impl LogError {
    /// Whether file descriptors or disk space ran out, which only delays the log.
    pub const fn is_shortage(&self) -> bool {
        matches!(self, Self::NoDescriptor(_) | Self::NoSpace(_))
    }
}

/// The offsets assigned by an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub base: Offset,
    /// The log end offset after the append.
    pub end: Offset,
}

/// The end of a leader epoch, as returned by [`ReplicaLog::epoch_end`] (KIP-101, KIP-279).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    /// The greatest epoch in the log that is not above the requested one.
    pub epoch: LeaderEpoch,
    /// The exclusive end offset of that epoch.
    pub end: Offset,
}

/// The result of a read: the bytes of complete batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSlice {
    /// Consecutive record batches. The first contains the requested offset.
    pub bytes: Bytes,
    /// The offset after the last batch, or the requested offset if `bytes` is empty.
    pub next: Offset,
}

/// A record found by its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampedOffset {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp, in Unix milliseconds.
    pub timestamp: i64,
    /// The leader epoch of the record's batch.
    pub epoch: LeaderEpoch,
}

/// A flush in progress. Running `job` makes everything below `end` durable.
pub struct FlushTicket {
    /// The log end offset when the flush started.
    pub end: Offset,
    /// The log's truncation counter when the flush started. If it has changed when the flush ends,
    /// the flushed data may have been truncated, and the durable end does not advance.
    pub generation: u64,
    /// The blocking work.
    pub job: Box<dyn FlushJob>,
}

/// The blocking work of a flush. It may run on any thread.
pub trait FlushJob: Send {
    /// Copies the unflushed data to the write-ahead journal that all logs of the node share. The
    /// data is then durable after the next successful
    /// [`LogStore::commit_journal`](crate::LogStore::commit_journal), and [`FlushJob::run`] is not
    /// needed. Returns `false` if the log has to sync its own files instead.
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

/// How far a step of scrubbing, the background check for corruption, has verified the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubbedTo {
    /// Base offset of the segment.
    pub segment: Offset,
    /// The number of verified bytes in the segment.
    pub position: u64,
    /// The offset after the verified bytes.
    pub next: Offset,
}

/// The result of a scrub step.
pub type ScrubOutcome = Result<ScrubbedTo, LogError>;

/// A scrub step in progress. `job` reads and verifies part of the log, and may run on any thread.
pub struct ScrubTicket {
    /// The log's truncation counter when the step started, so that corruption in data that was
    /// truncated meanwhile is not reported.
    pub generation: u64,
    /// The approximate number of bytes that the job reads.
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

/// One partition's log on one node.
///
/// One task owns the log and makes all calls to it. Reads return owned bytes.
///
/// # Invariants
/// Every implementation must maintain these:
/// - `log_start <= durable_end <= log_end`.
/// - Offsets are contiguous: a batch's base offset is the log end at the time of its append.
///   Compaction removes records, but leaves every offset in some batch.
/// - The epochs of batches never decrease with the offset, and they agree with the epoch table.
/// - `durable_end` decreases only through truncation or reopening.
///
/// # Adding a subject
/// Add no further operations to this trait. Every wrapper of a log must forward each method, and a
/// default implementation would hide a method that a wrapper forgets. Give a new subject, such as
/// an index, a small trait of its own. Reach it through a single accessor that returns `None` by
/// default, so that a caller sees when a log lacks the subject. [`CleaningJob`] and
/// [`ReplicaLog::begin_cleaning`] are an example.
pub trait ReplicaLog: Debug + Send {
    /// The first retained offset (the log start offset).
    fn log_start(&self) -> Offset;
    /// The offset after the last record (the log end offset).
    fn log_end(&self) -> Offset;
    /// The offset below which all records are on stable storage.
    fn durable_end(&self) -> Offset;
    /// The total size of the stored batches, in bytes. It is queried after every change, so it must
    /// be cheap.
    fn size_bytes(&self) -> u64;
    /// The last epoch in the epoch table, which maps each leader epoch to its start offset (Kafka's
    /// leader epoch cache).
    fn last_epoch(&self) -> Option<LeaderEpoch>;

    /// Appends a batch as the leader, and sets its base offset and leader epoch. `epoch` must have
    /// been assigned with [`ReplicaLog::assign_epoch`].
    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError>;

    /// Appends several batches in order, like [`ReplicaLog::append_as_leader`]. After an error, the
    /// batches below the log end have been stored.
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

    /// Appends a batch from the leader without changing it.
    ///
    /// The batch's base offset must equal the log end. As an exception, the first batch after
    /// [`ReplicaLog::reset_to`] only has to contain the log start. The batch's epoch must not be
    /// lower than the last epoch. A new epoch is durably added to the epoch table before the batch
    /// is written.
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError>;

    /// Appends several batches in order, like [`ReplicaLog::append_replicated_batch`]. After an
    /// error, the batches below the log end have been stored.
    fn append_replicated_batches(&mut self, batches: &[RecordBatch]) -> Result<(), LogError> {
        for batch in batches {
            let _appended = self.append_replicated_batch(batch)?;
        }
        Ok(())
    }

    /// Durably records in the epoch table that `epoch` starts at `start`, and drops every table
    /// entry with an equal or greater epoch or start offset (KIP-101). The entry is recorded even
    /// if no record follows (KAFKA-7415).
    ///
    /// If the log has never had a record, the entry only has to be durable before the first record,
    /// because nothing has been written in the epoch.
    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError>;

    /// Like [`ReplicaLog::assign_epoch`], but if all records are durable, the epoch table entry
    /// only has to be durable before the next record. Until then nothing has been written in the
    /// epoch, so after a crash the log looks as if this replica had stayed a follower.
    fn assign_epoch_lazily(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        self.assign_epoch(epoch, start)
    }

    /// Durably notes that this log is a prefix of the log of the leader of `epoch`, although it has
    /// no record of that epoch. Truncations keep the note.
    ///
    /// It matters only when no replica is known to be complete, as after a restore. Without it, a
    /// deposed leader's log may then be elected over one that has more committed records.
    fn save_matched_epoch(&mut self, _epoch: LeaderEpoch) -> Result<(), LogError> {
        Ok(())
    }
    /// The epoch of the last [`ReplicaLog::save_matched_epoch`]. It is read rarely, so it may wait
    /// for the disk.
    fn matched_epoch(&self) -> Result<Option<LeaderEpoch>, LogError> {
        Ok(None)
    }
    /// Finds the greatest epoch that is not above `epoch`, and its end: the next epoch's start, or
    /// the log end for the last epoch. Returns `None` if there is no such epoch, or if `epoch` is
    /// above the last one (KIP-279).
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd>;

    /// Durably removes every batch that contains `end` or a later offset, together with its epochs.
    /// Returns the new log end, which is lower than `end` if `end` was inside a batch. The epoch
    /// table is truncated even if `end` is not below the log end (KAFKA-10706).
    ///
    /// # Errors
    /// [`LogError::OutOfRange`] if `end` is below the log start. Use [`ReplicaLog::reset_to`] in
    /// that case.
    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError>;

    /// Durably removes everything, and restarts the log at `start`.
    fn reset_to(&mut self, start: Offset) -> Result<(), LogError>;

    /// Applies the topic's settings. Before a log with [`Durability::Replicated`] accepts its first
    /// append, it durably notes that it acknowledges unsynced records. An unclean shutdown may lose
    /// those without leaving a torn tail for recovery to detect.
    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError>;

    /// Rolls the active segment if it is due, and deletes the whole segments below `limit` that the
    /// retention settings do not keep. Returns the log start, which advances only over durable
    /// records.
    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError>;

    /// Starts a scrub step, which verifies the next `max_bytes` or so of the durable data. Returns
    /// `None` if there is nothing to verify. After the last step, scrubbing starts over.
    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket>;

    /// Records the result of a scrub step. Returns the step's error, unless the data that it read
    /// has been removed in the meantime.
    fn finish_scrub(&mut self, generation: u64, outcome: ScrubOutcome) -> Result<(), LogError>;

    /// Advances the log start to `start`, and keeps the records from there on.
    fn trim_start(&mut self, start: Offset) -> Result<(), LogError>;

    /// The log's deletions that do not wait for the disk, if it has them.
    fn background_trim(&mut self) -> Option<&mut dyn BackgroundTrim> {
        None
    }

    /// Reads complete batches below `limit`, starting with the one that contains `from`, up to
    /// `max_bytes`. The first batch is returned even if it is larger. Every returned header is
    /// checked for contiguity and against the epoch table.
    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError>;

    /// The log's reads without a copy, if it has them.
    fn region_reader(&self) -> Option<&dyn RegionReader> {
        None
    }

    /// The size in bytes of the batch that contains `offset`, if the log can tell without reading
    /// the batch. It only saves reads whose result would be too large to use.
    fn batch_bytes(&self, _offset: Offset) -> Option<usize> {
        None
    }

    /// Returns a job that loads into memory the data for a read of up to `max_bytes` at `from`, or
    /// `None` if that read would not wait for the disk.
    ///
    /// The job may run on any thread and has no result. A read that comes before the job ends, or
    /// after the data has been evicted again, is only slower.
    fn read_ahead(&self, _from: Offset, _max_bytes: usize) -> Option<ReadAheadJob> {
        None
    }

    /// Returns a job to run after such a read, if that is part of a single pass through the log. It frees
    /// the memory of the data that the pass has left behind, unless that is near the log end.
    fn evict_behind(&self, _from: Offset, _max_bytes: usize) -> Option<ReadAheadJob> {
        None
    }

    /// Finds the first record below `limit` whose timestamp is at least `timestamp` (Unix
    /// milliseconds).
    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError>;

    /// Visits the header of every batch, starting with the one that contains `from`.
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

    /// The log's index of aborted transactions. Without one,
    /// [`aborted_transactions`](crate::aborted_transactions) scans the log.
    fn aborted_index(&self) -> Option<&dyn AbortedIndex> {
        None
    }

    /// The number of bytes appended since the last [`ReplicaLog::checkpoint`]. This is roughly what
    /// recovery would have to read.
    fn bytes_since_checkpoint(&self) -> u64 {
        0
    }

    /// Whether a new segment has started since the last [`ReplicaLog::checkpoint`]. Retention
    /// deletes whole segments, after which only a checkpoint holds their producer state.
    fn has_rolled_since_checkpoint(&self) -> bool {
        false
    }

    /// Saves a checkpoint at the log end, so that neither recovery nor a truncation has to read the
    /// earlier records. `producers` is a snapshot of the idempotent producer state up to the log
    /// end.
    ///
    /// The log also keeps one earlier producer snapshot that covers no records above the offset
    /// `committed`, because no truncation invalidates that one. A checkpoint is an unsynced hint: a
    /// failure only makes the next recovery slower.
    fn checkpoint(&mut self, _committed: Offset, _producers: &[u8]) {}

    /// Returns the newest producer snapshot that still matches the log, and the offset up to which
    /// it covers the records.
    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        None
    }

    /// Releases file descriptors and working memory if no record was appended or read since the
    /// last call. The log behaves as before, and reacquires them when needed.
    #[allow(deprecated, reason = "a log may implement only the older name")]
    fn close_if_idle(&mut self) {
        self.rest();
    }

    /// The older name of [`ReplicaLog::close_if_idle`].
    #[deprecated(since = "0.1.1", note = "use `close_if_idle`")]
    fn rest(&mut self) {}

    /// Whether the next append has to open or sync files, and so may wait for the disk.
    #[allow(deprecated, reason = "a log may implement only the older name")]
    fn append_may_block(&self) -> bool {
        self.is_resting()
    }

    /// The older name of [`ReplicaLog::append_may_block`].
    #[deprecated(since = "0.1.1", note = "use `append_may_block`")]
    fn is_resting(&self) -> bool {
        false
    }

    /// Returns the log's dirty ratio if it is due for a cleaning (log compaction). It first rolls
    /// the active segment if that has become too old. A log that cannot compact is never due.
    fn cleaning_due(&mut self, _request: &CleaningRequest) -> Option<f64> {
        None
    }

    /// Starts a cleaning, if one is due. Drop the log's previous job first.
    fn begin_cleaning(&mut self, _request: &CleaningRequest) -> Option<Box<dyn CleaningJob>> {
        None
    }

    /// Atomically and durably replaces the batches that `job` has cleaned so far. Call it whenever
    /// [`CleaningJob::step`] returns `None`.
    ///
    /// # Errors
    /// The job has found corruption, or the log has failed.
    fn install_cleaned(
        &mut self,
        _job: &mut dyn CleaningJob,
        _now: UnixMillis,
    ) -> Result<CleaningProgress, LogError> {
        Ok(CleaningProgress::Outdated)
    }

    /// The offset below which records may have caused the removal of earlier ones from this log.
    fn cleaned_to(&self) -> Offset {
        Offset::ZERO
    }

    /// The tombstone horizon. Below this offset, the log may lack tombstones together with the
    /// values that they deleted, and may lack transaction markers. The horizon is durable. It is
    /// above the log end while the log is being copied from a leader with that horizon.
    /// [`ReplicaLog::truncate_to`] lowers it to the new log end. It is queried for every fetch, so
    /// it must be cheap.
    fn tombstone_horizon(&self) -> Offset {
        Offset::ZERO
    }

    /// Like [`ReplicaLog::reset_to`], and then durably sets the tombstone horizon. A log that does
    /// not store the horizon cannot copy a log that has dropped tombstones.
    fn reset_for_copy(&mut self, _start: Offset, _horizon: Offset) -> Result<(), LogError> {
        let text = "this log cannot be a replica of a compacted log";
        Err(io::Error::new(io::ErrorKind::Unsupported, text).into())
    }

    /// Completes a change that a [shortage](LogError::is_shortage) has interrupted, if there is one.
    ///
    /// A truncation, a reset or a deletion that fails with a shortage has either changed nothing,
    /// or is visible but not yet durable. In the second case the log accepts no other change until
    /// it has completed the interrupted one. Each later change first tries to complete it.
    fn resume(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    /// Starts a flush. Returns `None` if everything is already durable.
    fn begin_flush(&mut self) -> Option<FlushTicket>;

    /// Records the result of a flush, given the `end` and `generation` of its ticket. Advances
    /// `durable_end`, unless the log was truncated since the flush started. If the flush failed,
    /// the log is poisoned: every later change fails. A flush that has only lacked a file
    /// descriptor may instead return [`LogError::NoDescriptor`], and has to be repeated.
    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError>;
}
