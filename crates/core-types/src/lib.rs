#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

#[cfg(feature = "compression")]
#[doc(hidden)]
pub mod compression;
pub mod coordination;
pub mod limits;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod remote;
pub mod text;
pub mod transaction;
pub mod watch;
pub mod wire;

mod batch;
mod cluster;
mod compaction;
mod environment;
mod lean;
mod network;
mod planted;
mod poison;
mod state_machine;
mod storage;
#[cfg(feature = "test-util")]
pub mod test_util;

pub use batch::{
    BatchBuilder, BatchError, BatchHeader, Compression, HEADER_BYTES, LENGTH_PREFIX_BYTES, Record,
    RecordBatch, RecordIter, partition_for_key, split_batches, split_stored_batches,
};
pub use bytes::Bytes;
pub use cluster::balancing::{Ailment, MoveReason};
pub use cluster::epochs::{LeaderEpoch, LogIndex, NodeEpoch, Offset, PartitionEpoch, Term};
pub use cluster::ids::{
    BrokerId, ClusterId, Incarnation, InvalidId, LogDirId, NodeName, PartitionId, PartitionIndex,
    ProducerEpoch, ProducerId, RackId, RaftGroupId, RaftNodeId, TopicId, TopicName,
};
pub use cluster::node::{Address, NodeInfo};
#[doc(hidden)]
pub use cluster::partition_map::{PartitionGroup, PartitionMap};
pub use cluster::partition_state::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, Durability, FencedState,
    IsrMember, LogConfig, PartitionState, RecoveryState,
};
#[doc(hidden)]
pub use compaction::{CleanableRange, Cleaning, CompactionState};
pub use compaction::{CleaningJob, CleaningProgress, CleaningRequest, CleanupConfig, RecordCodecs};
pub use environment::clock::{Clock, MonoTime, SystemClock, UnixMillis};
pub use environment::entropy::{Entropy, OsEntropy, Rng};
pub use environment::executor::{BoxFuture, IoExecutor, SharedIoExecutor};
pub use lean::{Arrange, Gather};
pub use network::datagram::Datagram;
pub use network::endpoint::{Bind, BindError, Endpoint};
pub use network::rpc::{
    HandshakeRefusal, Lane, PeerIdentity, PeerRpc, Reply, RpcError, RpcHandler, RpcRequest,
    RpcResponse,
};
pub use network::rpc_kind::RpcKind;
#[doc(hidden)]
pub use planted::{PLANTED_BUGS, PlantedBug, planted};
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use planted::{PlantError, PlantedBugGuard, plant};
pub use poison::Unpoisoned;
pub use state_machine::{
    Admission, ApplyStop, CommittedEntry, FrozenState, ProposeError, Proposed, Proposer,
    RestoreError, StateMachine,
};
pub use storage::log_store::{JournalJob, LogStore, NewLog, OpenedLog, RemovalJob};
pub use storage::region::{LogRegion, RegionReader};
pub use storage::replica_log::{
    Appended, EpochEnd, FlushJob, FlushTicket, LogError, LogSlice, ReadAheadJob, ReplicaLog,
    ScrubOutcome, ScrubTicket, ScrubbedTo, TimestampedOffset,
};
#[doc(hidden)]
pub use storage::sector_journal::{JournalError, SectorJournal};
pub use storage::transactions::{AbortedIndex, aborted_transactions, scan_with_markers};
pub use storage::trim::{BackgroundTrim, TrimJob};
pub use storage::vfs::{DiskRoom, OpenMode, OsVfs, Shortage, Vfs, VfsFile};
