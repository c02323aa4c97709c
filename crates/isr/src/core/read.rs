//! The requests and results of consumers' reads.
//!
//! The core, the manager and the Kafka server all pass these types on whole. A new field of
//! [`ReadOptions`] or [`OffsetRequest`] therefore reaches the core, and a new field of
//! [`ReadResult`] reaches the server, without a change in between.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::{AbortedTransaction, IsolationLevel};
use rivven_core_types::{BrokerId, LeaderEpoch, LogRegion, Offset, PartitionId};

/// A consumer's read of several partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadRequest {
    /// What to read, in order of preference.
    pub partitions: Vec<FetchPartition>,
    /// How long to wait for `min_bytes`.
    pub max_wait: Duration,
    /// The wait ends once this many record bytes are available.
    pub min_bytes: usize,
    /// Maximum record bytes in total. Only the first batch of the first partition with records may
    /// exceed this limit or the partition's (KIP-74).
    pub max_bytes: usize,
    /// What applies to every partition.
    pub options: ReadOptions,
}

impl ReadRequest {
    /// A read from leaders that does not wait.
    pub fn new(partitions: Vec<FetchPartition>, max_bytes: usize) -> Self {
        Self {
            partitions,
            max_wait: Duration::ZERO,
            min_bytes: 0,
            max_bytes,
            options: ReadOptions::default(),
        }
    }

    /// Waits up to `max_wait` for `min_bytes` of records.
    #[must_use]
    pub const fn with_wait(mut self, min_bytes: usize, max_wait: Duration) -> Self {
        (self.min_bytes, self.max_wait) = (min_bytes, max_wait);
        self
    }

    /// Sets [`ReadOptions::isolation`].
    #[must_use]
    pub const fn with_isolation(mut self, isolation: IsolationLevel) -> Self {
        self.options.isolation = isolation;
        self
    }

    /// Sets [`ReadOptions::rack_brokers`].
    #[must_use]
    pub fn with_rack_brokers(mut self, brokers: impl Into<Arc<[BrokerId]>>) -> Self {
        self.options.rack_brokers = brokers.into();
        self
    }
}

/// A consumer's read of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchPartition {
    /// The partition.
    pub partition: PartitionId,
    /// The first offset to read.
    pub offset: Offset,
    /// The consumer's current leader epoch (KIP-320).
    pub current_leader_epoch: Option<LeaderEpoch>,
    /// Maximum record bytes from this partition.
    pub max_bytes: usize,
}

/// How a consumer reads, whatever the partition. Cloning it allocates nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The brokers in the consumer's rack, where it may read from followers (KIP-392). If empty, it
    /// reads only from leaders.
    pub rack_brokers: Arc<[BrokerId]>,
    /// Whether the read, and its wait, stop at the last stable offset.
    pub isolation: IsolationLevel,
    /// Whether the batches may come as [`ReadResult::region`].
    pub takes_regions: bool,
}

/// What a consumer has read from one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReadResult {
    /// This replica's high watermark.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The follower from which the consumer should read instead. If set, there are no records.
    pub preferred_read_replica: Option<BrokerId>,
    /// Whole batches below the high watermark. The first may start before the requested offset. In
    /// a compacted topic, offsets may be missing within and between them
    /// ([`crate::split_stored_batches`]).
    pub bytes: Bytes,
    /// With [`ReadOptions::takes_regions`], the batches may be here instead of in `bytes`.
    pub region: Option<LogRegion>,
    /// Whether more batches follow that the consumer may read from this replica.
    pub has_more: bool,
    /// This replica's last stable offset: every transaction below it has a committed marker.
    pub last_stable_offset: Offset,
    /// With [`IsolationLevel::ReadCommitted`], the aborted transactions that have records in
    /// `bytes`, by first offset. The consumer must skip those records.
    pub aborted_transactions: Vec<AbortedTransaction>,
}

impl ReadResult {
    /// A result without records.
    pub const fn new(log_start: Offset, high_watermark: Offset) -> Self {
        Self {
            high_watermark,
            log_start,
            preferred_read_replica: None,
            bytes: Bytes::new(),
            has_more: false,
            last_stable_offset: high_watermark,
            aborted_transactions: Vec::new(),
            region: None,
        }
    }

    /// The size of the batches, whether they are in `bytes` or in `region`.
    pub fn record_bytes(&self) -> usize {
        self.bytes.len() + self.region.as_ref().map_or(0, LogRegion::remaining)
    }

    /// Leaves the batches for a later read.
    #[cfg(any(test, feature = "tokio"))]
    pub(crate) fn withhold(&mut self) {
        self.has_more |= self.record_bytes() > 0;
        (self.bytes, self.region) = (Bytes::new(), None);
        self.aborted_transactions.clear();
    }
}

/// A client's lookup of an offset in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetRequest {
    /// Which offset to find.
    pub target: OffsetTarget,
    /// The client's current leader epoch (KIP-320).
    pub current_leader_epoch: Option<LeaderEpoch>,
    /// Whether the lookup stops at the last stable offset.
    pub isolation: IsolationLevel,
}

impl OffsetRequest {
    /// A lookup that checks no leader epoch.
    pub const fn new(target: OffsetTarget) -> Self {
        Self {
            target,
            current_leader_epoch: None,
            isolation: IsolationLevel::ReadUncommitted,
        }
    }

    /// Sets [`OffsetRequest::isolation`].
    #[must_use]
    pub const fn with_isolation(mut self, isolation: IsolationLevel) -> Self {
        self.isolation = isolation;
        self
    }

    /// Sets [`OffsetRequest::current_leader_epoch`].
    #[must_use]
    pub const fn with_leader_epoch(mut self, epoch: Option<LeaderEpoch>) -> Self {
        self.current_leader_epoch = epoch;
        self
    }
}

/// Which offset a client requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetTarget {
    /// The log start offset.
    Earliest,
    /// The end of the range that consumers may read.
    Latest,
    /// The first record whose timestamp is at least this (Unix milliseconds).
    Timestamp(i64),
    /// The record with the greatest timestamp (KIP-734).
    MaxTimestamp,
    /// The first offset on the leader's disk (KIP-405).
    EarliestLocal,
    /// The last offset in the bucket (KIP-1005).
    LatestTiered,
    /// The offset after that one (KIP-1023).
    EarliestPendingUpload,
}
