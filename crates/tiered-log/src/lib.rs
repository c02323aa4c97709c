#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

pub mod backup;
mod checking;
mod document;
mod folder;
mod gaps;
mod layout;
mod ledger;
mod object;
mod obstacle;
mod ownership;
pub mod planner;
mod reader;
mod restore;
mod schedule;
pub mod service;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod sizes;
mod sweeping;
#[cfg(test)]
mod tests;
mod tiering;
mod writer;

pub use document::{load, save};
pub use gaps::Gaps;
pub use layout::{Layout, StoredObject};
pub use obstacle::Obstacle;
pub use reader::retention::{Retained, Retention};
pub use reader::{Hole, Reader, Slice};
pub use rivven_core_types::remote::{BlobError, BlobStore, Chain, LateMarker, ObjectId, RemoteLog};
pub use rivven_core_types::transaction::AbortedTransaction;
pub use rivven_core_types::{
    BatchBuilder, BatchError, BoxFuture, Bytes, ClusterId, Entropy, EpochEnd, LeaderEpoch,
    MonoTime, Offset, OsEntropy, PartitionId, TimestampedOffset, TopicId, TopicName, UnixMillis,
    split_stored_batches,
};
pub use writer::{Upload, Writer};
