#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod admission;
mod api;
mod broker;
mod client;
mod compression;
mod config;
mod connection;
mod coordinator_broker;
mod embedded;
mod error;
mod fetch_response;
mod frame;
mod frame_reader;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group_broker;
mod handlers;
mod memory;
mod metrics;
mod quote;
mod requests;
mod server;
mod snapshot;
#[cfg(test)]
mod tests;
mod timestamps;
mod topic_config;
mod wire;

pub use broker::{
    Acks, Broker, CreateTopics, CreatedTopic, FetchPartition, FetchRequest, Fetched,
    FetchedRecords, ListedOffset, MorePartitions, NewTopic, OffsetQuery, Produced, Reassigning,
    ReplicaChange, TopicFailure,
};
pub use config::KafkaConfig;
pub use coordinator_broker::CoordinatorBroker;
pub use error::{BrokerError, CurrentLeader, KafkaError};
pub use group_broker::GroupBroker;
/// The cluster node, and the types of consumer groups and metadata that [`Broker`] uses.
pub use rivven_coordinator as coordinator;
pub use rivven_coordinator::ClusterCoordinator;
pub use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Durability, EpochEnd, LeaderEpoch, LogConfig, Offset, PartitionId,
    ProducerEpoch, ProducerId, RackId, RecordBatch, TopicId, TopicName,
};
pub use server::{KafkaServer, ReservedAddress};
pub use snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};
pub use topic_config::TopicSettings;
