//! The cluster's metadata.

use std::sync::Arc;

use rivven_core_types::{
    BrokerId, Bytes, ClusterId, LeaderEpoch, LogIndex, Offset, PartitionId, TopicId, TopicName,
    wire,
};
use rivven_metadata::{BucketPartition, ClusterState, ConfigResource, TieringMode};
use rivven_tiered_log::LateMarker;
use rivven_tiered_log::service::ports::{Items, Metadata, Policy};

use crate::bucket::shared::is_upgraded;

pub(super) struct Snapshot(pub(super) Arc<ClusterState>);

impl Metadata for Snapshot {
    fn index(&self) -> LogIndex {
        self.0.applied()
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.0.cluster_id()
    }

    fn is_upgraded(&self) -> bool {
        is_upgraded(&self.0)
    }

    fn ledger(&self) -> Option<&Bytes> {
        self.0.bucket().ledger()
    }

    fn holds_logs(&self) -> bool {
        self.0.bucket().holds_logs()
    }

    fn nodes(&self) -> Vec<(BrokerId, u64)> {
        let active = self.0.brokers().filter(|broker| broker.is_active());
        Vec::from_iter(active.map(|it| (it.id, wire::hash(0, &it.node_epoch))))
    }

    fn topics(&self) -> Items<'_, TopicId> {
        Box::new(self.0.topics().map(|topic| topic.id))
    }

    fn tiered_topics(&self) -> Items<'_, TopicId> {
        let configs = self.0.configs().iter();
        Box::new(configs.filter_map(|(resource, own)| match resource {
            ConfigResource::Topic(id) if TieringMode::of(own) != TieringMode::Off => {
                Some(self.0.topic_by_id(id)?.id)
            }
            _ => None,
        }))
    }

    fn deleted_topics(&self) -> Items<'_, TopicId> {
        Box::new(self.0.bucket().deleted_topics())
    }

    fn topic(&self, id: TopicId) -> Option<(&TopicName, u32)> {
        self.0.topic_by_id(&id).map(|it| (&it.name, it.partitions))
    }

    fn policy(&self, id: TopicId) -> Option<Policy> {
        let config = self.0.topic_config(self.0.topic_by_id(&id)?);
        let cleanup = config.options.cleanup;
        let mut policy = Policy::default();
        policy.is_uploading = self.0.configs().tiering(id) == TieringMode::On;
        policy.local = config.local_log();
        policy.is_compacted = cleanup.compact;
        policy.has_size_limit = cleanup.delete && config.log.retention_bytes.is_some();
        // A mirror deletes what its source has deleted.
        if cleanup.delete && !self.0.mirrors().is_read_only(id) {
            policy.retention.ms = config.log.retention_ms;
            policy.retention.bytes = config.log.retention_bytes;
        }
        Some(policy)
    }

    fn leadership(&self, id: PartitionId) -> Option<(Option<BrokerId>, LeaderEpoch)> {
        self.0.partition(&id).map(|it| (it.leader, it.leader_epoch))
    }

    fn last_unclean_election(&self, id: PartitionId) -> Option<LeaderEpoch> {
        self.0.last_unclean_election(&id)
    }

    fn records(&self) -> Items<'_, (PartitionId, &BucketPartition)> {
        Box::new(self.0.bucket().partitions())
    }

    fn record(&self, id: PartitionId) -> Option<&BucketPartition> {
        self.0.bucket().partition(id)
    }

    fn late_markers(&self, id: PartitionId) -> &[LateMarker] {
        self.0.bucket().late_markers(id)
    }

    fn rewind_limit(&self, id: PartitionId) -> Option<Offset> {
        self.0.mirrors().cut_log(id).map(|cut| cut.stable)
    }
}
