//! The sans-IO replication protocol: no clock, sockets or threads.

pub(crate) mod compaction;
pub(crate) mod conflict;
mod consumer;
pub(crate) mod deletion;
mod follower;
mod history;
mod isr;
mod leader;
pub(crate) mod mirror;
mod partition;
#[cfg(feature = "tokio")]
pub(crate) mod pipelined;
mod produce;
mod producers;
mod purgatory;
mod read;
mod remote;
mod shortage;
mod sorted_deque;
mod standalone;
mod status;
mod tier;
pub(crate) mod transactions;
mod types;

pub use conflict::{LogConflict, UncleanElections};
pub use deletion::DeleteIn;
pub use history::LogHistory;
pub use isr::AlterResult;
pub use mirror::{MirrorLog, MirrorRole};
pub use partition::PartitionReplica;
pub use producers::ActiveProducer;
pub use purgatory::AckId;
pub use read::{FetchPartition, OffsetRequest, OffsetTarget, ReadOptions, ReadRequest, ReadResult};
pub use status::{CompactStatus, PartitionStatus, ReplicaRole, ReplicaStatus};
pub use tier::{ExportRequest, Exported};
pub use types::{
    Acked, Acks, ClusterView, FetchPosition, FetchReply, Flushed, Output, ProduceIn, ReplicaFetch,
    ReplicaFetched, Settings,
};

#[cfg(test)]
pub(crate) mod test_batches;
#[cfg(test)]
mod tests;
