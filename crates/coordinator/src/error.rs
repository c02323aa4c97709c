//! The error type of the coordinator.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    Address, BrokerId, Incarnation, LogError, NodeName, PartitionId, ProposeError, RpcError,
    Shortage,
};
use rivven_isr::ReplicationError;
use rivven_metadata::Rejection;
use rivven_placement::PlacementError;
use rivven_raft_store::RaftStoreError;
use rivven_segment_log::SegmentLogError;
use rivven_swim::SwimError;
use rivven_transport::TransportError;

use crate::settings::ConfigError;

/// Why a coordinator call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CoordinatorError {
    /// The data directory cannot be used. Nothing was started.
    #[error("cannot use the data directory: {0}")]
    DataDir(#[source] io::Error),
    /// A thread or task of this node ended unexpectedly. The outcome of its work is unknown.
    #[error("a task of this node was lost: {0}")]
    Task(#[source] io::Error),
    /// A Raft store could not be opened, or has failed.
    #[error(transparent)]
    RaftStore(#[from] RaftStoreError),
    /// The transport could not be bound.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// SWIM could not be started.
    #[error(transparent)]
    Swim(#[from] SwimError),
    /// The directory of the partition logs cannot be used.
    #[error(transparent)]
    LogStore(#[from] SegmentLogError),
    /// A partition log could not be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The replication manager returned an error.
    #[error(transparent)]
    Replication(#[from] ReplicationError),
    /// The cluster knows this node's name with another data directory, so this directory is empty
    /// or is the wrong one. Nothing changed. An operator must restore the old directory or remove
    /// the node from the cluster.
    #[error(
        "{name} is a member of the cluster already, with the data directory of incarnation {known} \
         (reported by {by}); the one given here is of incarnation {found}. Restore the old data directory; if \
         it is lost, run `rivven-node node remove {name}` against another node, then start this \
         one again: it joins as a new member"
    )]
    NameTaken {
        /// This node.
        name: NodeName,
        /// The peer that reported the conflict.
        by: NodeName,
        /// The incarnation (the id of a data directory) that the cluster knows under this name.
        known: Incarnation,
        /// The incarnation of this data directory.
        found: Incarnation,
    },
    /// An operator has removed this node from the cluster. It can never rejoin with this data
    /// directory.
    #[error(
        "{name} was removed from the cluster (reported by {by}). To join again as a new member, move the whole \
         data directory away and start with an empty one"
    )]
    Removed {
        /// This node.
        name: NodeName,
        /// The node that reported the removal.
        by: NodeName,
    },
    /// Another process runs on a copy of this data directory. Either this process is the clone and has
    /// changed nothing in the cluster, or the other has taken over while this one did not respond.
    #[error(
        "this data directory is a clone: another process runs as {name} on a newer copy of it (reported by {by}). \
         To add a node, give it a new node_id and an empty data directory; to move {name}, stop the other \
         process first. If this is the original, a copy has taken over while it did not respond: keep this \
         directory, because it may have records that the copy lacks"
    )]
    Cloned {
        /// This node.
        name: NodeName,
        /// The peer that is in contact with the other process.
        by: NodeName,
    },
    /// The data directory is an older copy, such as a restored backup, and the node learned that
    /// only after it had registered. It catches up at its next start.
    #[error(
        "the data directory of {name} is an older copy (reported by {by}), and the node has already served from it. \
         Start it again: it then catches up from the other nodes. Records acknowledged after the copy was \
         made may be lost"
    )]
    StaleDataDir {
        /// This node.
        name: NodeName,
        /// The peer that has seen a newer state of this data directory.
        by: NodeName,
    },
    /// The data directory, or a part of it, was deleted, moved or replaced while the node was
    /// running. The node has stopped, because a restart would not find what it writes.
    #[error(
        "{} was deleted or replaced while the node was running, so it has stopped. Put the original \
         back, or restore or replace the node as docs/operate/disaster-recovery.md describes",
        path.display()
    )]
    #[non_exhaustive]
    DataDirLost {
        /// The directory or file.
        path: std::path::PathBuf,
    },
    /// The cluster was recovered from a loss of quorum without this node, so this node's data is no
    /// longer consistent with the cluster's.
    #[error(
        "the cluster was recovered from a lost quorum without {name} (reported by {by}). Do not start it on this data \
         directory again. To add it as a new node, move the directory away, run `rivven-node node remove \
         {name}` against {by}, and start it with an empty one"
    )]
    Excluded {
        /// This node.
        name: NodeName,
        /// The survivor that rejected this node.
        by: NodeName,
    },
    /// This node was restored from a backup, and its history is not that of a peer. It has taken no
    /// part in the cluster.
    #[error(
        "the backup of {name} and the data of {peer} have different histories, because a restore went back in time \
         and abandoned one of them. Restore from a backup that was used then or made since, or replace the node. \
         To return to the abandoned history, restore every node from it"
    )]
    #[non_exhaustive]
    OtherHistory {
        /// This node.
        name: NodeName,
        /// The peer with the other history.
        peer: NodeName,
    },
    /// A recovery from a lost quorum was interrupted after it had changed part of the data
    /// directory.
    #[error(
        "a recovery of this data directory was interrupted; run `rivven-node cluster recover-quorum` again"
    )]
    RecoveryInterrupted,
    /// The proposal failed. The inner error says whether the command may still be applied.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The controller rejected the command. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// No valid placement exists. Nothing changed.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// A call to a peer failed.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// The request is invalid. Nothing changed.
    #[error("invalid request: {0}")]
    InvalidRequest(String),
    /// The cluster would exceed [`crate::StateLimits::max_partitions`]. Nothing changed.
    #[error(
        "the cluster has {existing} partitions, and {requested} more would exceed the limit of {max}; \
         delete topics or raise the limit"
    )]
    TooManyPartitions {
        /// The partitions to be added.
        requested: usize,
        /// The partitions that exist or are being created.
        existing: usize,
        /// The limit.
        max: usize,
    },
    /// The replica assignment that the caller gave for new partitions is invalid. Nothing changed.
    #[error("invalid replica assignment: {0}")]
    InvalidAssignment(String),
    /// The preferred replica of a partition cannot lead now. Nothing changed. Retry after the
    /// replica has caught up.
    #[error(
        "broker {broker}, which partition {partition} prefers as leader, is not in sync or not active"
    )]
    PreferredLeaderNotAvailable {
        /// The partition.
        partition: PartitionId,
        /// The preferred replica, which is the first in the partition's replica list.
        broker: BrokerId,
    },
    /// The command did not complete in time. It may still be applied, and it is safe to retry.
    #[error("not done in time; it may still happen")]
    NotYet,
    /// This broker is not registered with the controller yet. Nothing changed, and the call can be
    /// retried.
    #[error("this broker is not registered yet")]
    NotRegistered,
    /// The state machine returned a result that this version does not expect.
    #[error("unexpected result from the metadata state machine: {0}")]
    UnexpectedAnswer(String),
    /// The node is shutting down.
    #[error("shutting down")]
    Shutdown,
    /// The configuration is invalid or incomplete. Nothing was started.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The operating system could not create a runtime. Nothing was started.
    #[error("cannot start a runtime: {0}")]
    Runtime(#[source] io::Error),
    /// The host name of a listen address could not be resolved. Nothing was started.
    #[error("cannot resolve {address}: {source}")]
    Resolve {
        /// The address.
        address: Address,
        /// The cause.
        source: io::Error,
    },
    /// The node did not become ready in time. It keeps trying.
    #[error("{name} is not ready after {timeout:?}: {}", reasons.join("; "))]
    #[non_exhaustive]
    NotReady {
        /// This node.
        name: NodeName,
        /// How long the caller waited.
        timeout: Duration,
        /// What the node waits for, with the names or addresses of the peers concerned.
        reasons: Vec<String>,
    },
    /// A background job that cannot start again has panicked, so the node has stopped.
    #[error(
        "{job} has panicked, which is a bug; restart the node, and report the panic in its log"
    )]
    #[non_exhaustive]
    JobPanicked {
        /// The job's name.
        job: &'static str,
    },
    /// The node has failed permanently for the given cause, and should be shut down.
    #[error("the node has failed: {0}")]
    Failed(#[source] Arc<Self>),
}

impl CoordinatorError {
    /// Whether file descriptors or disk space ran out, so that a retry may succeed.
    pub(crate) fn is_shortage(&self) -> bool {
        match self {
            Self::DataDir(source)
            | Self::Log(LogError::Io(source))
            | Self::RaftStore(RaftStoreError::Io { source, .. }) => Shortage::of(source).is_some(),
            Self::Log(error) => error.is_shortage(),
            _ => false,
        }
    }
}
