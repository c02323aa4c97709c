//! The records of brokers and topics.

use serde::{Deserialize, Serialize};

use crate::placement::TopicPlacement;
use rivven_core_types::{
    BrokerId, Durability, FencedState, Incarnation, LogConfig, LogDirId, NodeEpoch, NodeInfo,
    PartitionId, RaftNodeId, TopicId, TopicName,
};

/// A registered broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    /// The broker's id, which never changes for its name.
    pub id: BrokerId,
    /// The broker's name and addresses.
    pub info: NodeInfo,
    /// The identity of the broker's data directory.
    pub incarnation: Incarnation,
    /// The broker's Raft id.
    pub raft_id: RaftNodeId,
    /// The identity of the broker's log directory.
    pub log_dir: LogDirId,
    /// The epoch of the current registration (Kafka's broker epoch).
    pub node_epoch: NodeEpoch,
    /// Whether the broker is active, fenced, shutting down or removed.
    pub state: FencedState,
    /// Whether the broker has started a controlled shutdown. It may have been fenced since, but
    /// cannot become active until it registers again.
    pub leaving: bool,
}

impl BrokerRecord {
    /// Returns whether the broker may lead and be in an ISR.
    pub fn is_active(&self) -> bool {
        self.state == FencedState::Active
    }
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRecord {
    /// The topic's id.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// The number of partitions. Their indexes are `0..partitions`.
    pub partitions: u32,
    /// The replication factor at creation. New partitions use
    /// [`crate::ClusterState::replication_factor`].
    pub replication_factor: u32,
    /// `min.insync.replicas`.
    pub min_isr: u32,
    /// When a record counts as stored: after an fsync, or after replication alone.
    pub durability: Durability,
    /// The retention and segment settings.
    pub log: LogConfig,
    /// The strategy that chose the replicas; `None` if they were assigned manually.
    pub placement: Option<TopicPlacement>,
}

impl TopicRecord {
    /// Iterates over the ids of the topic's partitions, in order.
    pub fn partition_ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let id = self.id;
        (0..self.partitions).map(move |index| PartitionId::new(id, index))
    }
}
