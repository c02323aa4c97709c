#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod apply;
mod command;
mod compat;
mod configs;
mod election;
mod levels;
mod machine;
mod placement;
mod records;
mod rejection;
mod result;
pub mod security;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod topic_options;

pub use command::balancer::BalancerCommand;
pub use command::bucket::{BucketCommand, BucketPartition, Download, RemoteChange};
pub use command::counters::Counters;
pub use command::levels::{LevelCommand, MinIsrReport, Registration, Settlement};
pub use command::mirror::{AdoptedTopic, CutLog, CutOffset, LinkAction, MirrorCommand};
pub use command::{Command, ReplicaClaim, TopicAction, TopicChange, TopicSpec};
pub use configs::{
    BalancerMode, BalancerOptions, ConfigChange, ConfigKey, ConfigOperation, ConfigResource,
    ConfigStore, ConfigType, Configs, GroupOptions, TieringMode, TopicConfig,
};
pub use levels::{LevelRange, MetadataLevel};
pub use machine::MetadataStateMachine;
pub use placement::{
    MAX_STRATEGY_BYTES, PlacementCommand, Reassignment, ReplicaTarget, TopicPlacement,
};
pub use records::{BrokerRecord, TopicRecord};
pub use rejection::Rejection;
pub use result::{CommandResult, PRODUCER_ID_BLOCK};
pub use rivven_core_types::wire::WireError;
pub use rivven_core_types::{
    Address, Ailment, AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, BrokerId,
    Bytes, CleanupConfig, ClusterId, CommittedEntry, Durability, FencedState, Incarnation,
    IsrMember, LeaderEpoch, LogConfig, LogDirId, LogIndex, MoveReason, NodeEpoch, NodeInfo,
    NodeName, Offset, OsEntropy, PartitionEpoch, PartitionId, PartitionState, ProducerId, RackId,
    RaftNodeId, RecoveryState, StateMachine, Term, TopicId, TopicName, UnixMillis,
};
pub use state::bucket::BucketState;
pub use state::mirror_cuts::LinkCut;
pub use state::mirrors::{MirrorLink, MirrorPartition, MirrorState, MirrorTopic};
pub use state::unsettled::keeping_records;
pub use state::{ClusterState, MAX_PARTITIONS, Publisher};
pub use topic_options::{TopicCompression, TopicOption, TopicOptions};

// Lets the coordinator and the Kafka server check a new topic before its brokers are chosen.
#[doc(hidden)]
pub use apply::topic_validation::TopicLayout;
// An internal limit of the encoding.
#[doc(hidden)]
pub use result::MAX_RESULT_BYTES;
