#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

pub mod backup;
mod document;
mod layout;
mod object;
pub mod planner;
mod reader;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
#[cfg(test)]
mod tests;
mod writer;

pub use document::{load, save};
pub use layout::{Layout, StoredObject};
pub use reader::retention::{Retained, Retention};
pub use reader::{Reader, Slice};
pub use rivven_core_types::remote::{BlobError, BlobStore, Chain, ObjectId, RemoteLog};
pub use rivven_core_types::transaction::AbortedTransaction;
pub use rivven_core_types::{
    BatchBuilder, BatchError, BoxFuture, Bytes, ClusterId, Entropy, EpochEnd, LeaderEpoch, Offset,
    OsEntropy, PartitionId, TimestampedOffset, TopicId, TopicName, UnixMillis,
    split_stored_batches,
};
pub use writer::{Upload, Writer};
