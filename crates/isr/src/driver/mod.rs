//! The tokio driver: shards that own partitions, follower fetchers, the flusher.

mod alter;
mod api;
mod command;
mod events;
mod fetcher;
mod flusher;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod inner;
mod manager;
mod protocol;
mod published;
mod room;
mod scrubber;
mod seed;
mod serve;
mod session;
mod shard;
#[cfg(test)]
mod tests;
mod throttle;
mod token_bucket;
mod watchdog;

pub use api::{
    ControllerError, Fetch, FetchPartition, Fetched, FetchedPartition, LocalBroker, LocalLog,
    MetadataUpdate, PartitionController, Produce, Produced, ReplicationPorts,
};
pub use events::{ReplicaEvent, ReplicaEvents, TruncationReason};
pub use manager::ReplicationManager;
pub use seed::{PartitionReplication, TokioExecutor};
