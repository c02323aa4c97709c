//! The manager's interface to the records that are in a bucket.

use std::task::{Poll, Waker};

use rivven_core_types::remote::{BlobError, LateMarker, RemoteLog};
use rivven_core_types::{BoxFuture, EpochEnd, LeaderEpoch, Offset, PartitionId, TimestampedOffset};

use crate::{ControllerError, FetchPartition, ReadResult};

/// What the retention of a tiered partition's local log must respect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalLimits {
    /// The records below this offset go, whatever the log's settings.
    pub expired: Offset,
    /// Only the records below this offset may go. `None` leaves that to the log's settings.
    pub uploaded: Option<Offset>,
    /// From this offset on, the batches that a producer may retry stay, even on a full disk.
    pub recent: Offset,
}

/// The older records of tiered partitions. See [`crate::ReplicationManager::set_remote_tier`].
///
/// No call may block. Each must use metadata at least as new as the last [`crate::MetadataUpdate`].
pub trait RemoteTier: std::fmt::Debug + Send + Sync + 'static {
    /// Whether any partition may be tiered or backed up. If not, no other method is called.
    fn is_used(&self) -> bool;

    /// The committed remote log of a partition, or `None` if it is not tiered. An untiered partition has one
    /// without chains while it stores records that were deleted for its clients.
    fn log(&self, partition: PartitionId) -> Option<RemoteLog>;

    /// Whether the partition's topic was deleted. Its remote log is gone at once, while the local one remains
    /// until the next [`crate::MetadataUpdate`]. Reads must not take that for a new log start offset.
    fn is_deleted(&self, _partition: PartitionId) -> bool {
        false
    }

    /// The limits for a log whose settings are those of this leader epoch.
    fn local_limits(&self, partition: PartitionId, epoch: LeaderEpoch) -> LocalLimits;

    /// Whether retention and compaction should wait for a backup. They do while the disk has room.
    fn holds_logs(&self) -> bool;

    /// Whether deleted records must stay in the logs for a backup. A deletion then only calls [`Self::trim`],
    /// also for an untiered partition, and the tier repeats it later.
    fn defers_deletions(&self) -> bool {
        false
    }

    /// The markers of the transactions that span the end of a partition's remote log.
    fn late_markers(&self, _partition: PartitionId) -> Vec<LateMarker> {
        Vec::new()
    }

    /// Sets the `bytes` and the `aborted_transactions` of `result`, and returns the offset after the batches.
    fn poll_read(
        &self,
        log: &RemoteLog,
        read: &FetchPartition,
        result: &mut ReadResult,
        waker: &Waker,
    ) -> Poll<Result<Offset, BlobError>>;

    /// Finds the first record whose timestamp is at least `timestamp`.
    fn find_time<'a>(
        &'a self,
        log: &'a RemoteLog,
        timestamp: i64,
    ) -> BoxFuture<'a, Result<Option<TimestampedOffset>, BlobError>>;

    /// Finds the first record with the greatest timestamp, if that is at least `timestamp`.
    fn find_newest<'a>(
        &'a self,
        log: &'a RemoteLog,
        timestamp: i64,
    ) -> BoxFuture<'a, Result<Option<TimestampedOffset>, BlobError>>;

    /// The end of the greatest epoch that is not above `asked`, if the remote log has a later epoch.
    fn epoch_end<'a>(
        &'a self,
        log: &'a RemoteLog,
        asked: LeaderEpoch,
    ) -> BoxFuture<'a, Result<Option<EpochEnd>, BlobError>>;

    /// Commits a higher start of the remote log, unless the partition has left this leader epoch.
    fn trim(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> BoxFuture<'_, Result<(), ControllerError>>;
}
