#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod access;
mod apis;
pub mod audit;
mod broker;
mod config;
mod coordinator_broker;
mod error;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod handlers;
mod identity;
mod listener;
mod metrics;
mod protocol;
mod quote;
mod resources;
pub mod scram;
mod server;
#[cfg(test)]
mod tests;
mod tls;
mod token;

pub use self::metrics::METRICS;
pub use access::{AccessControl, CLUSTER_RESOURCE};
pub use broker::compat::NewTopic;
pub use broker::compat::TopicSettings;
#[allow(deprecated, reason = "released paths")]
pub use broker::compat::reads::{
    FetchPartition, FetchRequest, Fetched, FetchedRecords, OffsetQuery,
};
pub use broker::error::{BrokerError, CurrentLeader};
pub use broker::groups::GroupBroker;
pub use broker::reader::{ListedOffset, PartitionReader};
pub use broker::snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};
pub use broker::transactions::{TransactionBroker, TransactionalWrite};
pub use broker::{
    Acks, Broker, CreateTopics, CreatedTopic, MorePartitions, Produced, Reassigning, ReplicaChange,
    TopicFailure,
};
pub use config::KafkaConfig;
pub use coordinator_broker::CoordinatorBroker;
pub use coordinator_broker::traffic::{TopicTraffic, Traffic};
pub use error::KafkaError;
pub use identity::Identity;
pub use listener::{Listener, SaslMechanism};
/// The cluster node, and the types of consumer groups and metadata that [`Broker`] uses.
pub use rivven_coordinator as coordinator;
pub use rivven_coordinator::ClusterCoordinator;
/// Users, ACLs, quotas and endpoints.
pub use rivven_coordinator::metadata::security;
pub use rivven_coordinator::replication::{
    OffsetRequest, OffsetTarget, ReadBudget, ReadRequest, ReadResult,
};
pub use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Durability, EpochEnd, LeaderEpoch, LogConfig, Offset, PartitionId,
    ProducerEpoch, ProducerId, RackId, RecordBatch, TopicId, TopicName,
};
pub use server::{KafkaServer, ReservedAddress};
pub use tls::principal_rules::PrincipalRules;
pub use tls::{ClientAuth, ServerTls, ServerTlsBuilder};
pub use token::{TokenError, TokenVerifier, VerifiedToken};
