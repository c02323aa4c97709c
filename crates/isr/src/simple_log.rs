//! A small storage interface for applications that have their own partition storage.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use rivven_core_types::{LogError, LogStore, Offset, OpenedLog, PartitionId, RecordBatch};

pub(crate) mod adapter;
pub mod conformance;
#[cfg(test)]
pub(crate) mod tests;

/// The storage of one partition: a sequence of record batches and one small state value.
///
/// [`SimpleLogAdapter`] assigns offsets, validates batches, derives the leader epoch table and
/// tracks what is durable, so an implementation only stores bytes. Test it with
/// [`conformance::check`].
///
/// Calls may block and never overlap. Any error takes the replica offline until the log is opened
/// again. Report corrupt data as [`io::ErrorKind::InvalidData`].
pub trait SimpleLog: Send + 'static {
    /// Stores `batch` unchanged after the last batch. Leaders and followers both append this way.
    ///
    /// The batch starts where the previous one ends. The first batch of an empty log may start at
    /// any offset. It must be readable at once, and durable after the next [`SimpleLog::sync`].
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> io::Result<()>;

    /// Returns consecutive batches, starting with the first one that has a record at or after
    /// `from`. The result is empty only if there is no such batch.
    ///
    /// Stop adding batches once they total `max_bytes`. Stopping earlier is allowed.
    fn read(&mut self, from: Offset, max_bytes: usize) -> io::Result<Vec<RecordBatch>>;

    /// Durably removes every batch whose base offset is at or after `from`, which is never inside
    /// a batch. A crash during the call may leave some of those batches, but never a gap.
    fn truncate(&mut self, from: Offset) -> io::Result<()>;

    /// Makes all appended batches durable.
    fn sync(&mut self) -> io::Result<()>;

    /// Replaces the state value, atomically and durably. The value is opaque and under 100 bytes.
    fn save_state(&mut self, state: &[u8]) -> io::Result<()>;

    /// Returns the last saved state value, or `None` if none was ever saved.
    fn load_state(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// Allows the log to free the space of batches that end at or before `offset`. Those batches
    /// are never read again. The default keeps them.
    fn discard_before(&mut self, offset: Offset) -> io::Result<()> {
        let _ = offset;
        Ok(())
    }
}

/// The [`SimpleLog`]s of one node. Calls may block.
pub trait SimpleLogStore: Send + Sync + 'static {
    /// The log of one partition.
    type Log: SimpleLog;

    /// Opens a partition's log, or an empty one if none is stored.
    ///
    /// A crash may leave an incomplete batch after the last sync; remove it. Never drop a batch
    /// that was synced: fail with [`io::ErrorKind::InvalidData`] instead.
    fn open(&self, partition: PartitionId) -> io::Result<Self::Log>;

    /// Lists the partitions that have a stored log, in any order.
    fn list(&self) -> io::Result<Vec<PartitionId>>;

    /// Durably removes a partition's batches and state value. Succeeds if there are none.
    fn remove(&self, partition: PartitionId) -> io::Result<()>;
}

/// Makes a [`SimpleLogStore`] a [`LogStore`], whose logs implement
/// [`ReplicaLog`](rivven_core_types::ReplicaLog).
///
/// The adapter keeps no index or checkpoint. It reads the whole log when the log is opened and
/// after a truncation. An append or a read waits for a running sync, so the shards should run on
/// threads of their own; the manager's builder arranges that in `simple_log_store`.
pub struct SimpleLogAdapter<S>(Arc<S>);

impl<S: SimpleLogStore> SimpleLogAdapter<S> {
    /// Wraps `store`.
    pub fn new(store: S) -> Self {
        Self(Arc::new(store))
    }
}

impl<S> Clone for SimpleLogAdapter<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> Debug for SimpleLogAdapter<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimpleLogAdapter<{}>", std::any::type_name::<S>())
    }
}

impl<S: SimpleLogStore> LogStore for SimpleLogAdapter<S> {
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError> {
        let log = self.0.open(partition);
        let log = log.map_err(|error| adapter::log_error(error, Offset::ZERO))?;
        Ok(OpenedLog {
            log: Box::new(adapter::AdaptedLog::open(Box::new(log))?),
            // Only synced records count as stored, so a torn tail holds no record that this replica
            // has acknowledged.
            cut_bytes: 0,
        })
    }

    fn acknowledge_cut(&self, _partition: PartitionId) -> Result<(), LogError> {
        Ok(())
    }

    fn mark_running(&self) -> Result<(), LogError> {
        Ok(())
    }

    fn mark_stopped(&self) -> Result<(), LogError> {
        Ok(())
    }

    fn remove(&self, partition: PartitionId) -> Result<(), LogError> {
        Ok(self.0.remove(partition)?)
    }

    fn list(&self) -> Result<Vec<PartitionId>, LogError> {
        Ok(self.0.list()?)
    }

    // The high-watermark checkpoint is only a hint. After a restart the leader learns the high
    // watermark again from the first fetches.
    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        Ok(Vec::new())
    }

    fn save_checkpoint(&self, _high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        Ok(())
    }
}
