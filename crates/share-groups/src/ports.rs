//! What share groups need from the system around them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{
    BoxFuture, EpochEnd, LeaderEpoch, Offset, PartitionId, RecordBatch, TopicId, UnixMillis,
};

use crate::error::ShareError;
use crate::settings::ShareSettings;

/// The topics and the groups' configs. No method may block.
pub trait ShareCatalog: Send + Sync + 'static {
    /// The id of a topic, and the number of its partitions.
    fn topic(&self, name: &str) -> Option<(TopicId, u32)>;

    /// Whether the topic exists. The coordinator deletes the state of all others, so its catalog
    /// must know every topic that an earlier coordinator's knew.
    fn has_topic(&self, id: TopicId) -> bool;

    /// What the log calls a topic.
    fn topic_name(&self, id: TopicId) -> String {
        id.to_string()
    }

    /// The configs of a group.
    fn settings(&self, _group: &str) -> ShareSettings {
        ShareSettings::default()
    }

    /// Whether every Raft member runs version 0.1.5 or later. Only then are
    /// [counts](crate::ShareGroup::counts) stored, and does a group get all records of a partition
    /// that is created after it has subscribed.
    fn is_upgraded(&self) -> bool {
        false
    }

    /// The leader epochs of these partitions, at least as new as at the time of the call. A reset
    /// stores them, so that the group notices if a log then loses its tail. In a partition that is
    /// left out, the group notices only a loss after its next fetch.
    ///
    /// Return none while a Raft member runs version 0.1.4, which cannot apply such a reset. The
    /// default suits logs that never lose their tail.
    fn leader_epochs(
        &self,
        _partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Result<BTreeMap<PartitionId, LeaderEpoch>, ShareError>> {
        Box::pin(async { Ok(BTreeMap::new()) })
    }
}

/// Carries a partition leader's requests to the coordinator, which implements this trait itself.
pub trait ShareStore: Send + Sync + 'static {
    /// Returns the coordinator's response within seconds. Requests may be lost, repeated or reordered.
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, ShareError>>;
}

/// A read of committed batches from the partitions that this node leads.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LogRead {
    /// Each partition, with its expected leader epoch and the first offset to read.
    pub partitions: Vec<(PartitionId, LeaderEpoch, Offset)>,
    /// The limit for all partitions together. Only the first batch may exceed it.
    pub max_bytes: usize,
    /// How long to wait for the first batch.
    pub max_wait: Duration,
    /// With `ReadCommitted`, the read stops at the last stable offset, and
    /// [empties](rivven_core_types::transaction::without_markers_and_aborted) aborted batches.
    pub isolation: IsolationLevel,
}

/// Reads record batches.
pub trait LogReader: Send + Sync {
    /// Returns whole batches for each partition, in order. Offsets that they leave out count as
    /// compacted. A read outside the log fails with [`ShareError::OffsetOutOfRange`]. The future may
    /// be dropped at any time.
    fn read(&self, read: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>>;
}

/// A place in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Position {
    /// The log start offset.
    Start,
    /// The end of what may be read at this isolation level.
    End(IsolationLevel),
    /// The first record with this timestamp or a later one, or else the end.
    Time(UnixMillis, IsolationLevel),
}

/// The logs of this node. A call with an epoch in which it does not lead fails with
/// [`ShareError::NotLeader`].
pub trait PartitionLogs: LogReader + 'static {
    /// The epoch in which this node leads the partition. It must rise whenever the log may have
    /// lost its tail. This must not block.
    fn leader_epoch(&self, partition: PartitionId) -> Result<LeaderEpoch, ShareError>;

    /// Decompresses the records of a batch from which compaction has removed some. With `None`, members
    /// also acquire the offsets of the removed ones, and must acknowledge them as gaps.
    fn decompress(&self, _batch: &RecordBatch) -> Option<Vec<u8>> {
        None
    }

    /// Looks up an offset.
    fn offset(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        position: Position,
    ) -> BoxFuture<'_, Result<Offset, ShareError>>;

    /// The log's greatest epoch that is not above `asked`, with its end (KIP-101). `None` if `asked`
    /// is above all its epochs. The default suits a log that never loses its tail.
    fn epoch_end(
        &self,
        _partition: PartitionId,
        _epoch: LeaderEpoch,
        asked: LeaderEpoch,
    ) -> BoxFuture<'_, Result<Option<EpochEnd>, ShareError>> {
        let (epoch, end) = (asked, Offset::MAX);
        Box::pin(async move { Ok(Some(EpochEnd { epoch, end })) })
    }
}

/// The namespace that share groups have in common with the other groups of a state machine. `()`
/// has no others.
pub trait GroupNames {
    /// Reserves the id for a share group, and returns whether it was free.
    fn reserve(&mut self, _group: &str) -> bool {
        true
    }

    /// Ends a reservation.
    fn release(&mut self, _group: &str) {}
}

impl GroupNames for () {}
