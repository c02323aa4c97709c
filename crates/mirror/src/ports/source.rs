//! The cluster that is read.

use std::collections::BTreeMap;

use rivven_core_types::{BoxFuture, Bytes, EpochEnd, LeaderEpoch, Offset, PartitionId, TopicName};

use super::cut::Cut;
use super::values::{Group, Rule, Topic};
use super::{Answers, MirrorError};

/// Reads a cluster as an ordinary client does. No call changes the cluster.
///
/// Each call must end within a deadline of its own, and obey the cluster's throttle times. A call for
/// a partition goes to its leader. It must fail if the topic now has another id.
pub trait Source: Send + Sync {
    /// Lists the topics, without internal ones such as `__consumer_offsets`.
    fn catalog(&self) -> BoxFuture<'_, Result<Catalog, MirrorError>>;

    /// Returns the current offsets, as Kafka's ListOffsets does. It must fail for a partition whose
    /// new leader does not know the high watermark yet (KIP-207).
    fn bounds(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<Bounds>>;

    /// Returns where leader epochs end, as Kafka's OffsetForLeaderEpoch does (KIP-279).
    ///
    /// The current epoch ends at the log end. If the log has only newer epochs, the answer is the
    /// requested epoch with the log start. The answer for an epoch above the current one is `None`.
    fn epoch_ends(&self, queries: Vec<EpochQuery>) -> BoxFuture<'_, Answers<Option<EpochEnd>>>;

    /// Reads up to `max_bytes` in all with `read_uncommitted`, in the order of `fetches`. The first
    /// batch is returned even if it is larger.
    ///
    /// It may wait for records. It answers for every partition, also for one without new records.
    fn fetch(&self, fetches: Vec<Fetch>, max_bytes: usize) -> BoxFuture<'_, Answers<Fetched>>;

    /// Lists all groups with their stable offsets (KIP-447). It must fail if it cannot list them all.
    /// A group that it cannot read gets a [`Group::error`]. One that has only configs so far is listed without offsets.
    /// By default there are none.
    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>, MirrorError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Lists all ACLs and quotas. It must fail if it cannot list them all. By default there are none.
    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>, MirrorError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Takes a cut. Returns `None` if the cluster offers none, which is the default.
    fn cut(&self) -> BoxFuture<'_, Result<Option<Cut>, MirrorError>> {
        Box::pin(async { Ok(None) })
    }

    /// Makes the next [`Source::catalog`] return current configs, if the source caches them.
    fn forget_configs(&self) {}
}

/// The topics of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Catalog {
    /// The source's cluster id.
    pub cluster_id: String,
    /// The topics.
    pub topics: Vec<Topic>,
    /// Those of them whose configs could not be read, with the reason.
    pub undescribed: BTreeMap<TopicName, MirrorError>,
}

impl Catalog {
    /// Creates a catalog.
    pub fn new(cluster_id: impl Into<String>, topics: Vec<Topic>) -> Self {
        Self {
            cluster_id: cluster_id.into(),
            topics,
            undescribed: BTreeMap::new(),
        }
    }
}

/// The offsets of a partition of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bounds {
    /// The epoch of the current leader.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

impl Bounds {
    /// Creates the bounds.
    pub const fn new(
        leader_epoch: LeaderEpoch,
        start: Offset,
        stable: Offset,
        end: Offset,
    ) -> Self {
        Self {
            leader_epoch,
            start,
            stable,
            end,
        }
    }
}

/// Asks where a leader epoch ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EpochQuery {
    /// The partition.
    pub partition: PartitionId,
    /// The query must fail if the current leader has another epoch.
    pub leader_epoch: LeaderEpoch,
    /// The epoch whose end is wanted.
    pub epoch: LeaderEpoch,
}

/// Asks for the records of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    /// The partition.
    pub partition: PartitionId,
    /// The fetch must fail if the current leader has another epoch (KIP-320).
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is wanted. The fetch must fail if it is outside the log.
    pub offset: Offset,
}

/// The records of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched {
    /// The log start offset.
    pub start: Offset,
    /// The high watermark.
    pub end: Offset,
    /// The batches as the log has them, from the one that holds the wanted offset. The last one may
    /// be cut short.
    pub batches: Bytes,
}

impl Fetched {
    /// Creates the answer.
    pub const fn new(start: Offset, end: Offset, batches: Bytes) -> Self {
        Self {
            start,
            end,
            batches,
        }
    }
}
