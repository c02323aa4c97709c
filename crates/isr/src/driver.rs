//! The tokio driver. Each module imports only those below it in this list.
//!
//! - `standalone`: replication without the cluster coordinator.
//! - `manager`: the public entry point, which routes requests to shards and runs background tasks.
//! - `shard`: the loops that own the partitions and their logs.
//! - `fetcher`: a follower's fetch loop.
//! - `disk`: the flusher, the free-space check and the stall detector.
//! - `command`: the requests that a shard executes.
//! - `fetch`: fetch messages, fetch sessions and replication quotas.
//! - `api`: the public types and interfaces.

mod api;
mod command;
mod disk;
mod fetch;
mod fetcher;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod manager;
mod shard;
mod standalone;
#[cfg(test)]
mod tests;

pub use api::cleaner::CleanerConfig;
pub use api::defaults::TokioExecutor;
pub use api::demotions::Demotions;
pub use api::events::{ReplicaEvent, ReplicaEventStream, ReplicaEvents, TruncationReason};
pub use api::load::{PartitionTraffic, Waits};
pub use api::read_budget::ReadBudget;
pub use api::setup_error::SetupError;
pub use api::throttle::ReplicaThrottle;
pub use api::tier::{LocalLimits, RemoteTier};
pub use api::write_order::{WriteOrder, WriteTurn};
pub use api::{
    ControllerError, Fetched, LocalBroker, LocalLog, MetadataUpdate, PartitionController, Produce,
    ProduceOptions, Produced, ReplicationPorts,
};
pub use manager::ReplicationManager;
pub use manager::records::CommittedRecord;
pub use manager::transactions::OpenTransactions;
pub use standalone::api::PartitionReplication;
pub use standalone::builder::ReplicationManagerBuilder;
pub use standalone::follower_fetcher::FollowerFetcher;
pub use standalone::static_controller::StaticController;
