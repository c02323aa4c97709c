#![cfg_attr(feature = "tokio", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "tokio"),
    doc = "Kafka-style log replication. Without the `tokio` feature this is the sans-IO core."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod checksummed;
mod compat;
mod config;
mod core;
#[cfg(feature = "tokio")]
mod driver;
mod error;
mod mem_log;
#[cfg(feature = "tokio")]
mod metrics;
mod simple_log;

#[cfg(feature = "tokio")]
pub use self::metrics::{METRICS, TRUNCATIONS_METRIC};
#[cfg(feature = "tokio")]
#[allow(deprecated, reason = "released paths")]
pub use compat::manager::{Fetch, FetchedPartition};
#[allow(deprecated, reason = "released paths")]
pub use compat::{ConsumerRead, OffsetSpec, ReadIn};
pub use config::ReplicationConfig;
#[doc(hidden)]
pub use core::CompactStatus;
pub use core::{
    AckId, Acked, Acks, ActiveProducer, AlterResult, ClusterView, DeleteIn, ExportRequest,
    Exported, FetchPartition, FetchPosition, FetchReply, Flushed, LogConflict, LogHistory,
    MirrorLog, MirrorRole, OffsetRequest, OffsetTarget, Output, PartitionReplica, PartitionStatus,
    ProduceIn, ReadOptions, ReadRequest, ReadResult, ReplicaFetch, ReplicaFetched, ReplicaRole,
    ReplicaStatus, Settings, UncleanElections,
};
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use driver::fuzzing;
#[cfg(feature = "tokio")]
pub use driver::{
    CleanerConfig, CommittedRecord, ControllerError, Demotions, Fetched, FollowerFetcher,
    LocalBroker, LocalLimits, LocalLog, MetadataUpdate, OpenTransactions, PartitionController,
    PartitionReplication, PartitionTraffic, Produce, ProduceOptions, Produced, ReadBudget,
    RemoteTier, ReplicaEvent, ReplicaEventStream, ReplicaEvents, ReplicaThrottle,
    ReplicationManager, ReplicationManagerBuilder, ReplicationPorts, SetupError, StaticController,
    TokioExecutor, TruncationReason, Waits, WriteOrder, WriteTurn,
};
pub use error::ReplicationError;
pub use mem_log::{MemLog, MemLogStore};
pub use rivven_core_types::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, BatchBuilder, BatchError,
    BatchHeader, Bind, BoxFuture, BrokerId, Bytes, CleanupConfig, Durability, Endpoint,
    LeaderEpoch, LogConfig, LogError, LogStore, MonoTime, NodeEpoch, NodeName, Offset,
    PartitionEpoch, PartitionId, PartitionState, RecordBatch, RecordCodecs, RecoveryState,
    ReplicaLog, RpcHandler, TopicId, split_batches, split_stored_batches,
};
pub use simple_log::{SimpleLog, SimpleLogAdapter, SimpleLogStore, conformance};
