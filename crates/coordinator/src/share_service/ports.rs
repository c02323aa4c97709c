//! Shows the node's metadata and logs to the share groups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::{IsolationLevel, without_markers_and_aborted};
use rivven_core_types::{
    BoxFuture, EpochEnd, Gather as _, LeaderEpoch, Offset, PartitionId, TopicId, TopicName,
};
use rivven_isr::{
    FetchPartition, OffsetRequest, OffsetTarget, ReadRequest, ReadResult, ReplicationError,
    ReplicationManager,
};
use rivven_metadata::{ClusterState, ConfigResource, MetadataLevel};
use rivven_raft_store::RaftHandle;
use rivven_share_groups::{
    LogRead, LogReader, PartitionLogs, Position, ShareCatalog, ShareError, ShareSettings,
};

use super::ShareService;
use crate::broker::replicas::Replicas;
use crate::context::NodeContext;
use crate::raft::state_watch::StateWatch;

/// The metadata level from which every node can apply the commands of version 0.1.5.
const UPGRADED_LEVEL: MetadataLevel = MetadataLevel::TENTH;
/// How long a reset waits for this node's metadata to be current.
const BARRIER_DEADLINE: Duration = Duration::from_secs(3);

pub(super) struct Catalog {
    cluster: StateWatch,
    metadata: RaftHandle,
}

impl Catalog {
    pub(super) fn new(context: &NodeContext) -> Self {
        Self {
            cluster: context.state.clone(),
            metadata: context.rafts.metadata().clone(),
        }
    }
}

impl ShareCatalog for Catalog {
    fn topic(&self, name: &str) -> Option<(TopicId, u32)> {
        let name = TopicName::new(name).ok()?;
        self.cluster
            .current()
            .topic(&name)
            .map(|t| (t.id, t.partitions))
    }

    fn has_topic(&self, id: TopicId) -> bool {
        self.cluster.current().topic_by_id(&id).is_some()
    }

    fn topic_name(&self, id: TopicId) -> String {
        let cluster = self.cluster.current();
        cluster
            .topic_by_id(&id)
            .map_or_else(|| id.to_string(), |topic| topic.name.to_string())
    }

    fn settings(&self, group: &str) -> ShareSettings {
        let cluster = self.cluster.current();
        let configs = cluster
            .configs()
            .get(&ConfigResource::Group(group.to_owned()));
        let defaults = cluster.configs().get(&ConfigResource::Cluster);
        let default = |key: &str| {
            let mut all = defaults.iter();
            all.find_map(|(name, value)| (name.strip_prefix("group.")? == key).then_some(value))
        };
        ShareSettings::from_configs(|key| Some(configs.get(key).or_else(|| default(key))?))
    }

    fn is_upgraded(&self) -> bool {
        self.cluster.current().level() >= UPGRADED_LEVEL
    }

    fn leader_epochs(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Result<BTreeMap<PartitionId, LeaderEpoch>, ShareError>> {
        Box::pin(async move {
            // Wait for current metadata. With an outdated leader epoch, the group would go back to
            // the offset at which that epoch ended.
            let barrier = self.metadata.read_barrier(BARRIER_DEADLINE).await;
            barrier.map_err(|_| ShareError::Unavailable)?;
            let cluster = self.cluster.current();
            if cluster.level() < UPGRADED_LEVEL {
                return Ok(BTreeMap::new());
            }
            let with_epoch = |id: PartitionId| Some((id, cluster.partition(&id)?.leader_epoch));
            Ok(partitions.into_iter().filter_map(with_epoch).gather())
        })
    }
}

impl ShareService {
    /// Converts a read for the replication manager, for a [`LogReader`] of your own.
    pub fn read_request(read: &LogRead) -> ReadRequest {
        let one = |&(partition, epoch, offset)| FetchPartition {
            partition,
            offset,
            current_leader_epoch: Some(epoch),
            max_bytes: read.max_bytes,
        };
        ReadRequest::new(read.partitions.iter().map(one).collect(), read.max_bytes)
            .with_wait(1, read.max_wait)
            .with_isolation(read.isolation)
    }

    /// Converts a result of that request.
    pub fn deliverable(read: ReadResult) -> Bytes {
        match read.aborted_transactions.as_slice() {
            [] => read.bytes,
            aborted => without_markers_and_aborted(read.bytes, aborted),
        }
    }
}

pub(super) struct Logs {
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: StateWatch,
}

impl Logs {
    fn manager(&self) -> Result<&ReplicationManager, ShareError> {
        self.replicas.manager().ok_or(ShareError::NotLeader)
    }
}

/// Such a log is still incomplete. A group that looked at it would take that for a lost tail, and go back.
pub(super) fn is_being_restored(cluster: &ClusterState, id: PartitionId) -> bool {
    let in_bucket = cluster.bucket().partition(id);
    in_bucket.is_some_and(|it| it.download.is_some())
}

fn refusal(error: ReplicationError) -> ShareError {
    match error {
        ReplicationError::OffsetOutOfRange { .. } => ShareError::OffsetOutOfRange,
        ReplicationError::LogUnavailable { .. } => ShareError::Storage,
        _ => ShareError::NotLeader,
    }
}

impl LogReader for Logs {
    fn read(&self, read: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
        Box::pin(async move {
            let Ok(manager) = self.manager() else {
                return vec![Err(ShareError::NotLeader); read.partitions.len()];
            };
            let results = manager
                .read_batches(&ShareService::read_request(&read), None)
                .await;
            results
                .into_iter()
                .map(|r| r.map(ShareService::deliverable).map_err(refusal))
                .collect()
        })
    }
}

impl PartitionLogs for Logs {
    #[cfg(any(test, feature = "record-codecs"))]
    fn decompress(&self, batch: &rivven_core_types::RecordBatch) -> Option<Vec<u8>> {
        /// Limit the output, because this runs on a thread that also serves other requests.
        const MAX_BYTES: usize = 8 << 20;
        crate::codecs::decompress(batch.header().compression(), batch.payload(), MAX_BYTES).ok()
    }

    fn leader_epoch(&self, partition: PartitionId) -> Result<LeaderEpoch, ShareError> {
        let (own, cluster) = (self.manager()?.node_id(), self.cluster.current());
        let state = cluster
            .partition(&partition)
            .ok_or(ShareError::UnknownPartition)?;
        (state.leader == Some(own) && !is_being_restored(&cluster, partition))
            .then_some(state.leader_epoch)
            .ok_or(ShareError::NotLeader)
    }

    fn offset(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        position: Position,
    ) -> BoxFuture<'_, Result<Offset, ShareError>> {
        let find = move |target, isolation| async move {
            let request = OffsetRequest::new(target)
                .with_isolation(isolation)
                .with_leader_epoch(Some(epoch));
            let found = self.manager()?.find_offset(partition, request).await;
            Ok(found.map_err(refusal)?.map(|found| found.offset))
        };
        Box::pin(async move {
            let found = match position {
                Position::End(isolation) => find(OffsetTarget::Latest, isolation).await?,
                Position::Time(time, isolation) => {
                    // Look up the end before the timestamp, so that a record that arrives between
                    // the two lookups is not skipped.
                    let end = find(OffsetTarget::Latest, isolation).await?;
                    find(OffsetTarget::Timestamp(time.0), isolation)
                        .await?
                        .or(end)
                }
                _ => find(OffsetTarget::Earliest, IsolationLevel::default()).await?,
            };
            found.ok_or(ShareError::Storage)
        })
    }

    fn epoch_end(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        asked: LeaderEpoch,
    ) -> BoxFuture<'_, Result<Option<EpochEnd>, ShareError>> {
        Box::pin(async move {
            self.manager()?
                .epoch_end(partition, asked, Some(epoch))
                .await
                .map_err(refusal)
        })
    }
}
