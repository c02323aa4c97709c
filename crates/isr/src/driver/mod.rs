//! The tokio driver: shards that own partitions, fetch loops and the flusher.

mod alter;
mod api;
mod builder;
mod command;
mod events;
mod fetcher;
mod flusher;
mod follower;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod inner;
mod manager;
mod network;
mod protocol;
mod published;
mod records;
mod room;
mod scrubber;
mod seed;
mod serve;
mod session;
mod setup_error;
mod shard;
mod state_report;
mod static_controller;
#[cfg(test)]
mod tests;
mod throttle;
mod token_bucket;
mod watchdog;

pub use api::{
    ControllerError, Fetch, FetchPartition, Fetched, FetchedPartition, LocalBroker, LocalLog,
    MetadataUpdate, PartitionController, Produce, Produced, ReplicationPorts,
};
pub use builder::ReplicationManagerBuilder;
pub use events::{ReplicaEvent, ReplicaEvents, TruncationReason};
pub use follower::FollowerFetcher;
pub use manager::ReplicationManager;
pub use records::CommittedRecord;
pub use seed::{PartitionReplication, TokioExecutor};
pub use setup_error::SetupError;
pub use static_controller::StaticController;
