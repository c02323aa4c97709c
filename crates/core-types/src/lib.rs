#![doc = include_str!("../README.md")]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

#[cfg(feature = "compression")]
#[doc(hidden)]
pub mod compression;
pub mod limits;
pub mod watch;
pub mod wire;

mod batch;
mod clock;
mod cluster;
mod entropy;
mod epochs;
mod ids;
mod network;
mod node;
mod partition_map;
mod planted;
mod replica_log;
mod rpc;
mod rpc_helpers;
mod sector_journal;
mod state_machine;
#[cfg(feature = "test-util")]
pub mod test_util;
mod vfs;

pub use batch::{
    BatchBuilder, BatchError, BatchHeader, Compression, HEADER_BYTES, LENGTH_PREFIX_BYTES, Record,
    RecordBatch, RecordIter, split_batches,
};
pub use bytes::Bytes;
pub use clock::{Clock, MonoTime, SystemClock, UnixMillis};
pub use cluster::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, Durability, FencedState,
    IsrMember, LogConfig, PartitionState, RecoveryState,
};
pub use entropy::{Entropy, OsEntropy, Rng};
pub use epochs::{LeaderEpoch, LogIndex, NodeEpoch, Offset, PartitionEpoch, Term};
pub use ids::{
    BrokerId, ClusterId, Incarnation, InvalidId, LogDirId, NodeName, PartitionId, PartitionIndex,
    ProducerEpoch, ProducerId, RackId, RaftGroupId, RaftNodeId, TopicId, TopicName,
};
pub use network::{Bind, BindError, Endpoint};
pub use node::{Address, NodeInfo};
#[doc(hidden)]
pub use partition_map::{PartitionGroup, PartitionMap};
#[doc(hidden)]
pub use planted::{PLANTED_BUGS, PlantedBug, planted};
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use planted::{PlantError, PlantedBugGuard, plant};
pub use replica_log::{
    Appended, EpochEnd, FlushJob, FlushTicket, JournalJob, LogError, LogSlice, LogStore, OpenedLog,
    ReadAheadJob, RemovalJob, ReplicaLog, ScrubOutcome, ScrubTicket, ScrubbedTo, TimestampedOffset,
};
pub use rpc::{
    BoxFuture, Datagram, HandshakeRefusal, IoExecutor, Lane, PeerIdentity, PeerRpc, Reply,
    RpcError, RpcHandler, RpcKind, RpcRequest, RpcResponse, SharedIoExecutor,
};
#[doc(hidden)]
pub use sector_journal::{JournalError, SectorJournal};
pub use state_machine::{
    Admission, ApplyStop, CommittedEntry, FrozenState, ProposeError, Proposed, Proposer,
    RestoreError, StateMachine,
};
pub use vfs::{DiskRoom, OpenMode, OsVfs, Vfs, VfsFile};
