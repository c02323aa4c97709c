#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod administration;
mod blocking;
mod bootstrap;
mod broker;
#[cfg(test)]
mod builds;
mod client;
mod config;
mod controller;
mod coordinator;
mod error;
mod follower_contact;
mod formation;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod generation;
mod groups;
mod health;
mod layout;
mod log_sizes;
#[cfg(test)]
mod lone_node;
pub mod lost_quorum;
mod member_probe;
mod members;
mod messages;
mod network;
mod operations;
mod partition_events;
mod partitioner;
mod partitions;
mod producer_ids;
mod proposals;
mod reassignments;
mod rebalancer;
mod recovery;
mod router;
mod sessions;
pub mod settings;
mod startup;
mod state;
mod state_limits;
mod storage_fault;
mod topics;
mod voters;

/// The consumer group types that [`ClusterCoordinator::groups`] uses.
pub use rivven_consumer_groups as consumer_groups;
/// The types in the API of [`Consumer`].
pub use rivven_consumer_groups::{GroupMember, GroupMemberBuilder, MemberError, TopicPartition};
/// The types in the API of [`Client`].
pub use rivven_core_types::{Bytes, TopicId, TopicName};
/// The replication types that [`ClusterCoordinator::replication`] uses.
pub use rivven_isr as replication;
/// The metadata types that [`ClusterCoordinator::cluster_state`] uses.
pub use rivven_metadata as metadata;
/// The argument and the result of [`ClusterCoordinator::propose`].
pub use rivven_metadata::{Command as MetadataCommand, CommandResult as MetadataResponse};
/// Replica placement. Topic creation can return its errors.
pub use rivven_placement as placement;
#[doc(hidden)]
pub use rivven_raft_store::NodeScope;
/// Types of the Raft store that appear in this API.
pub use rivven_raft_store::{RaftLimits, RaftState, RuntimeHooks};
/// The on-disk partition logs, for tools that inspect a stopped node.
pub use rivven_segment_log as segment_log;

pub use broker::SessionStatus;
pub use client::{
    Client, ClientError, Consumer, FetchedRecords, NewRecord, Record, RecordPosition,
};
pub use config::{
    ClusterMember, ClusterMode, CoordinatorConfig, RaftTiming, SessionConfig, TopicDefaults,
};
pub use coordinator::{ClusterCoordinator, CoordinatorPorts};
pub use coordinator::{CoordinatorBuilder, CoordinatorState, PartitionInfo, TopicState};
pub use error::CoordinatorError;
pub use groups::GroupService;
pub use health::{ClusterHealth, HealthState};
pub use members::{ClusterNode, MemberRole};
pub use network::{
    BoundNetwork, ClusterNetwork, NetworkFactory, NetworkIdentity, SharedEntropy, SocketNetwork,
};
pub use operations::PlacementStatus;
pub use partitioner::partition_for_key;
pub use reassignments::ReassignTo;
pub use settings::{ClusterConfig, ConfigError, RaftConfig, SecuritySettings};
#[doc(hidden)]
pub use state::StateWatch;
pub use state_limits::StateLimits;
pub use topics::NewTopic;
