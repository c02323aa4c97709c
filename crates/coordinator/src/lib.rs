#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod admin;
mod backoff;
mod balancer;
mod broker;
#[cfg(feature = "tiered-log")]
pub mod bucket;
mod client;
#[cfg(any(test, feature = "record-codecs"))]
#[doc(hidden)]
pub mod codecs;
mod compat;
mod config;
mod context;
mod controller;
mod environment;
#[cfg(any(feature = "mirror", feature = "tiered-log"))]
mod errands;
mod error;
mod formation;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod groups;
mod incidents;
mod jobs;
mod load;
mod membership;
mod messages;
mod metrics;
#[cfg(feature = "mirror")]
pub mod mirroring;
mod node;
pub mod offsets_topic;
mod peers;
mod pending_deletions;
mod raft;
mod recovery;
pub mod reports;
pub mod settings;
mod share_service;
mod startup;
mod sync;
#[cfg(test)]
mod tests;
mod topics;
mod transaction_service;

pub use self::metrics::METRICS;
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
/// The types that [`ClusterCoordinator::share_groups`] uses.
pub use rivven_share_groups as share_groups;
/// The state of a member in [`ClusterCoordinator::membership`].
pub use rivven_swim::MemberState;
/// The types that [`ClusterCoordinator::transactions`] and [`TransactionalProducer`] use.
pub use rivven_transactions as transactions;
/// The transport between nodes, and its certificate handling.
pub use rivven_transport as transport;

pub use admin::placement::PlacementStatus;
pub use admin::queries::{PartitionInfo, TopicState};
pub use admin::quorum::{QuorumMember, QuorumStatus};
pub use admin::reassignments::ReassignTo;
pub use balancer::{BalancerMove, BalancerStatus, BalancerWait, Balancing, SlowNode};
pub use broker::session::SessionStatus;
pub use client::{
    Client, ClientError, Consumer, FetchedRecords, MemberDescription, NewRecord, PartitionOffsets,
    Record, RecordPosition, ShareConsumer, ShareRecord, TopicReader, TransactionalProducer,
    batch_rules,
};
pub use config::{
    ClusterMember, ClusterMode, CoordinatorConfig, RaftTiming, SessionConfig, StateLimits,
    TopicDefaults,
};
pub use environment::CoordinatorPorts;
pub use environment::network::{
    BoundNetwork, ClusterNetwork, NetworkFactory, NetworkIdentity, SharedEntropy, SocketNetwork,
};
pub use error::CoordinatorError;
pub use groups::GroupService;
pub use incidents::{Incident, IncidentEvent, IncidentLog, IncidentRecord, IncidentSubscription};
pub use jobs::{JobError, JobFailure, Jobs};
pub use membership::listing::{ClusterNode, MemberRole};
pub use node::failures::Failures;
pub use node::health::{ClusterHealth, HealthState};
pub use node::stop_turn::{StillNeeded, StopTurn};
pub use node::{ClusterCoordinator, CoordinatorState};
#[doc(hidden)]
pub use raft::state_watch::StateWatch;
pub use recovery::{lost_quorum, restore};
pub use rivven_core_types::partition_for_key;
pub use rivven_core_types::transaction::IsolationLevel;
pub use settings::{ClusterConfig, ConfigError, RaftConfig, SecuritySettings};
pub use share_service::{DeadLetterWrite, ShareService};
pub use startup::builder::CoordinatorBuilder;
pub use topics::NewTopic;
pub use transaction_service::TransactionService;
