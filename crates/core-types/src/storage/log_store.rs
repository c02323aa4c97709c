//! [`LogStore`], the interface of all partition logs of one node.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::cluster::epochs::{LeaderEpoch, Offset};
use crate::cluster::ids::PartitionId;
use crate::cluster::partition_state::Durability;
use crate::environment::clock::UnixMillis;
use crate::storage::replica_log::{LogError, ReplicaLog};
use crate::storage::vfs::DiskRoom;

/// The result of opening a log.
#[derive(Debug)]
pub struct OpenedLog {
    /// The log.
    pub log: Box<dyn ReplicaLog>,
    /// The number of bytes that recovery truncated from a torn log tail, in this open and in
    /// earlier ones since the last [`LogStore::acknowledge_cut`].
    ///
    /// A nonzero value means that the replica may have lost acknowledged records. The broker must
    /// report that when it registers, so that the controller does not treat the replica as
    /// complete.
    pub cut_bytes: u64,
}

/// An open, empty log that is about to get its first batch. See [`LogStore::prepare`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewLog {
    /// The log's partition.
    pub partition: PartitionId,
    /// The durability of the partition's topic.
    pub durability: Durability,
    /// The leader epoch of the first batch.
    pub epoch: LeaderEpoch,
}

impl NewLog {
    /// Describes a log whose first batch has the leader epoch `epoch`.
    pub const fn new(partition: PartitionId, durability: Durability, epoch: LeaderEpoch) -> Self {
        Self {
            partition,
            durability,
            epoch,
        }
    }
}

/// See [`LogStore::removal_job`].
pub type RemovalJob = Box<dyn FnOnce() -> Result<(), LogError> + Send>;

/// See [`LogStore::journal_job`].
pub type JournalJob = Box<dyn FnOnce() -> Result<(), LogError> + Send>;

/// All partition logs of one node. Calls block.
pub trait LogStore: Debug + Send + Sync + 'static {
    /// Opens a partition's log, or an empty log if none exists. An empty log does not have to be
    /// stored before its first batch.
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError>;
    /// Announces the first batches of several logs, so that the store can create their files
    /// together. Appending works without it. A failure is reported by the log's first append.
    fn prepare(&self, _logs: &[NewLog]) {}
    /// Durably resets the log's `OpenedLog::cut_bytes`, once the broker has reported to the
    /// controller that the replica lost records.
    ///
    /// Recovery must durably note a torn tail *before* it truncates it, and the store must keep
    /// reporting it until this call. A crash between the truncation and the broker's registration
    /// then cannot hide the loss.
    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError>;
    /// Durably records that the logs are about to be written. Call it after all logs have been
    /// opened, and any loss of records in them has been noted durably. From then on, stopping
    /// without [`LogStore::mark_stopped`] is an unclean shutdown.
    fn mark_running(&self) -> Result<(), LogError>;
    /// Durably records a clean shutdown (KIP-966): every log has been flushed and all writes have
    /// stopped.
    fn mark_stopped(&self) -> Result<(), LogError>;
    /// Group commit: syncs the write-ahead journal that all logs share, which makes durable
    /// everything that `FlushJob::join_journal` has copied there since the last call. Returns
    /// `false` if it cannot, in which case each of those logs has to sync its own files.
    fn commit_journal(&self) -> bool {
        false
    }
    /// Returns a job that maintains the write-ahead journal that all logs share. The job may run on
    /// any thread. It creates the journal once a flush has tried to use it, and frees journal space
    /// by syncing the files of the logs that have entries there.
    ///
    /// Returns `None` if there is nothing to do yet, or another job is running. With `early`, the
    /// job does not wait until the space is needed, so that idle logs can close their files. After
    /// an error, a later job tries again.
    fn journal_job(&self, _early: bool) -> Option<JournalJob> {
        None
    }
    /// The logs whose files a [`LogStore::journal_job`] could not sync. They accept no more changes,
    /// and the journal keeps their records for the next process. This call does not block.
    fn failed_logs(&self) -> Vec<PartitionId> {
        Vec::new()
    }
    /// Writes back all dirty data, so that syncing many logs in sequence is faster. This gives no
    /// durability guarantee.
    fn write_back(&self) {}
    /// The disk space available for logs, or `None` if unknown.
    fn room(&self) -> Result<Option<DiskRoom>, LogError> {
        Ok(None)
    }
    /// Durably removes a partition's log. The store then behaves as if the log had never existed,
    /// even after a crash. Its files may remain until the next [`LogStore::removal_job`].
    fn remove(&self, partition: PartitionId) -> Result<(), LogError>;
    /// Returns a job that deletes the files of removed logs and segments. Each file may take
    /// seconds, and the job may run on any thread. Returns `None` if there are no such files, or
    /// another job is deleting them.
    ///
    /// After the first call the store may stop deleting files itself, so the caller must keep
    /// calling this and running the jobs.
    fn removal_job(&self) -> Option<RemovalJob> {
        None
    }
    /// Durably keeps `batches`, which begin at offset `base`, where an operator can read them. They
    /// are committed records that a replica is about to truncate. The parts of one truncation have
    /// the same `time`. Returns `false` if this store keeps no such records.
    fn keep_truncated(
        &self,
        _partition: PartitionId,
        _time: UnixMillis,
        _base: Offset,
        _batches: &[u8],
    ) -> Result<bool, LogError> {
        Ok(false)
    }
    /// Recovers a partition's log like [`LogStore::open`], and returns [`OpenedLog::cut_bytes`].
    /// The store may cache the result for the next `open`.
    fn recover(&self, partition: PartitionId) -> Result<u64, LogError> {
        Ok(self.open(partition)?.cut_bytes)
    }
    /// Lists the partitions that have data in this store.
    fn list(&self) -> Result<Vec<PartitionId>, LogError>;
    /// Returns the partitions that should have data in this store: those present at the last
    /// [`LogStore::remember_stored`], plus those stored since, minus those removed. Any of them
    /// that [`LogStore::list`] omits has been lost.
    ///
    /// Returns `None` if the set is unknown, in which case any unlisted log may have been lost.
    fn remembered(&self) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        Ok(None)
    }
    /// Durably makes the currently stored partitions the set that [`LogStore::remembered`] returns.
    /// This forgets which logs are missing, so record their loss elsewhere first.
    fn remember_stored(&self) -> Result<(), LogError> {
        Ok(())
    }
    /// Loads the high-watermark checkpoint. It is only a hint, and must never cause a truncation
    /// (KIP-101).
    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError>;
    /// Replaces the high-watermark checkpoint atomically.
    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError>;
    /// Records a high watermark that cannot wait for the next checkpoint, because the replica is
    /// catching up. It is only evidence: a log that later ends below it was rolled back. An earlier
    /// value stays if it is higher, but is lowered to `log_end`. This call must not sync.
    fn record_catch_up(&self, _partition: PartitionId, _high_watermark: Offset, _log_end: Offset) {}
    /// Makes all earlier calls of [`LogStore::record_catch_up`] durable.
    fn sync_catch_ups(&self) {}
}
