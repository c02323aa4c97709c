#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

pub mod balancer;
mod config;
mod error;
mod hash;
mod ledger;
mod placer;
mod plan;
mod small_key;
mod strategy;
pub mod voters;

pub use config::{
    ALGORITHM_VERSION, MAX_SCATTER_WIDTH, MAX_VIRTUAL_NODES, PlacementConfig, PlacementOptions,
    PlacementStrategy, RackMode, check_version,
};
pub use error::PlacementError;
pub use ledger::NodeLoad;
pub use placer::{PartitionPlacer, PlacedTopic, Reassignment, Rebalance, Replicas};
pub use plan::{
    Assignment, ClusterView, Goals, LeaderMove, Limiting, Limits, Move, NodeState, NodeSummary,
    Phase, PlacedPartition, Plan, Risk, Shortage, Stats, ViewNode, plan,
};
pub use rivven_core_types::{
    Address, BrokerId, InvalidId, NodeInfo, NodeName, PartitionId, PartitionIndex, RackId, TopicId,
    TopicName,
};
