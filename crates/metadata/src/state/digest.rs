//! The incremental hash of the state: the sum (mod 2^64) of one hash per record. An update hashes
//! only the changed records, and insertion order does not matter.

use serde::Serialize;

use rivven_core_types::wire;

/// Distinguishes records of different kinds that have the same bytes, and versions the hash.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    Cluster = 1,
    Broker = 2,
    Topic = 3,
    Partition = 4,
    Producers = 5,
    Reassignment = 6,
    Draining = 7,
    Rebalancing = 8,
    Level = 9,
    Levels = 10,
    TopicOptions = 11,
    Configs = 12,
    // The numbers 13 and 14 are used by `rivven-auth`.
    PartitionHistory = 15,
    Unsettled = 16,
    DeletedTopic = 17,
    MinIsrReport = 18,
    FollowsMinIsr = 19,
    Balancer = 20,
    Mirror = 21,
    Bucket = 22,
}

/// Returns the hash of one record.
pub(crate) fn record_hash<T: Serialize>(kind: Kind, record: &T) -> u64 {
    wire::hash(kind as u8, record)
}
