//! The network interfaces: [`PeerRpc`] calls a peer, [`RpcHandler`] serves requests, and
//! [`Datagram`] is a UDP socket.

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cluster::ids::{ClusterId, Incarnation, NodeName};

/// A boxed future, as returned by the traits of this crate.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Which of the three connections to a peer carries a call. Traffic on one lane never blocks
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Raft messages and broker heartbeats. They are small and never queue behind other traffic.
    Control,
    /// Metadata calls.
    Rpc,
    /// Record replication and snapshots.
    Bulk,
}

impl Lane {
    /// All lanes, highest priority first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Rpc, Self::Bulk];

    /// A stable lower-case name, for metrics and logs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Rpc => "rpc",
            Self::Bulk => "bulk",
        }
    }
}

/// The method that a request calls. The numbers are part of the wire protocol and must never
/// change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RpcKind(pub u16);

macro_rules! rpc_kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $label:literal;)*) => {
        impl RpcKind {
            $($(#[$doc])* pub const $name: Self = Self($number);)*

            /// A stable lower-case name, for metrics and logs.
            pub const fn name(self) -> &'static str {
                match self.0 {
                    $($number => $label,)*
                    _ => crate::network::rpc_kind::other_kind_name(self),
                }
            }
        }
    };
}

rpc_kinds! {
    /// Raft AppendEntries.
    RAFT_APPEND = 0x0101, "raft_append";
    /// Raft RequestVote.
    RAFT_VOTE = 0x0102, "raft_vote";
    /// Raft pre-vote (Ongaro's thesis, section 9.6).
    RAFT_PRE_VOTE = 0x0103, "raft_pre_vote";
    /// Raft InstallSnapshot.
    RAFT_SNAPSHOT = 0x0104, "raft_snapshot";
    /// Raft leadership transfer.
    RAFT_TRANSFER = 0x0105, "raft_transfer";
    /// A follower asks the leader for the index that it must have applied before it serves a
    /// linearizable read (Ongaro's thesis, section 6.4).
    RAFT_READ_INDEX = 0x0106, "raft_read_index";
    /// A follower keeps a call to its leader open, to detect immediately when the leader's process
    /// exits.
    RAFT_WATCH_LEADER = 0x0107, "raft_watch_leader";
    /// A member of a Raft group forwards a proposal to the group's leader.
    RAFT_PROPOSE = 0x0108, "raft_propose";
    /// The initial members of a Raft group exchange their identities to form the group.
    RAFT_BOOTSTRAP = 0x0109, "raft_bootstrap";
    /// A follower's fetch of records from a partition leader.
    REPLICA_FETCH = 0x0201, "replica_fetch";
    /// A follower without a controller reports its replica state and learns the leader epoch.
    REPLICA_STATE = 0x0202, "replica_state";
    /// A replica registers with a static controller, polls it, or proposes an ISR change.
    REPLICA_CONTROL = 0x0203, "replica_control";
    /// A proposal forwarded to the Raft leader.
    PROPOSE = 0x0301, "propose";
    /// A broker's heartbeat to the controller, which renews its session.
    BROKER_HEARTBEAT = 0x0302, "broker_heartbeat";
    /// An uninitialized node asks whether a peer is uninitialized too.
    BOOTSTRAP_PROBE = 0x0303, "bootstrap_probe";
    /// The initializing node announces the cluster id and the first voters.
    BOOTSTRAP_COMMIT = 0x0304, "bootstrap_commit";
    /// The controller asks a broker for its log end offsets, to recover a partition that has no
    /// electable replica.
    LOG_CLAIMS = 0x0305, "log_claims";
    /// A node asks to join a cluster.
    CLUSTER_JOIN = 0x0306, "cluster_join";
    /// An operator requests the removal of a node from the cluster.
    CLUSTER_REMOVE = 0x0307, "cluster_remove";
    /// A liveness probe over a connection, for a member whose datagrams do not arrive.
    MEMBER_PROBE = 0x0308, "member_probe";
    /// A node announces the generation of its data directory, and learns which generation the peer
    /// has recorded.
    GENERATION = 0x0309, "generation";
    /// A node that does not replicate Raft group 1 asks for that group's leader.
    GROUP_LEADER = 0x0401, "group_leader";
    /// An in-process client calls the group coordinator on another node.
    CLIENT_GROUP = 0x0501, "client_group";
    /// An in-process client appends to a partition that another node leads.
    CLIENT_PRODUCE = 0x0502, "client_produce";
    /// An in-process client reads from a partition that another node leads.
    CLIENT_FETCH = 0x0503, "client_fetch";
}

impl RpcKind {
    /// A kind for an application's own requests. These 256 kinds never collide with a built-in one.
    pub const fn user(number: u8) -> Self {
        Self(0x8000 + number as u16)
    }

    /// Whether this is a request between the members of a Raft group.
    pub const fn is_raft(self) -> bool {
        self.0 >> 8 == 0x01
    }

    /// Whether this is a request between the replicas of a partition.
    pub const fn is_replication(self) -> bool {
        self.0 >> 8 == 0x02
    }

    /// Whether a peer that belongs to no cluster yet may send this request to a cluster member.
    pub const fn is_bootstrap(self) -> bool {
        matches!(
            self,
            Self::BOOTSTRAP_PROBE | Self::BOOTSTRAP_COMMIT | Self::RAFT_BOOTSTRAP
        )
    }

    /// Whether a request of this kind is read-only, and therefore safe to replay at any later time,
    /// even by an attacker who has recorded it. Only such requests may be sent before the handshake
    /// completes (QUIC 0-RTT; RFC 9001, section 9.2).
    ///
    /// A heartbeat is not idempotent, because it extends a session. Neither is a fetch, because it
    /// reports the follower's position.
    pub const fn is_idempotent(self) -> bool {
        matches!(
            self,
            Self::RAFT_PRE_VOTE
                | Self::RAFT_READ_INDEX
                | Self::BOOTSTRAP_PROBE
                | Self::LOG_CLAIMS
                | Self::MEMBER_PROBE
                | Self::GROUP_LEADER
        )
    }
}

impl fmt::Debug for RpcKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:#06x})", self.name(), self.0)
    }
}

/// A request to a peer.
#[derive(Debug, Clone)]
pub struct RpcRequest {
    /// The method.
    pub kind: RpcKind,
    /// The lane to use. The response returns on the same lane.
    pub lane: Lane,
    /// The message, of at most [`crate::limits::MAX_RPC_META_BYTES`]. Built-in kinds encode it with
    /// [`crate::wire`].
    pub meta: Bytes,
    /// Raw bytes sent alongside the message. They are never copied through serde.
    pub body: Bytes,
    /// How long the caller waits. The remaining time is sent to the peer.
    pub deadline: Duration,
}

/// A peer's response.
#[derive(Debug, Clone, Default)]
pub struct RpcResponse {
    /// The message. Built-in kinds encode it with [`crate::wire`].
    pub meta: Bytes,
    /// Raw bytes sent alongside the message.
    pub body: Bytes,
}

/// Why a call failed.
///
/// "Maybe executed" means that the peer may have run the request. Only an idempotent request may be
/// retried in that case.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// No address is known for the peer. Not executed; retry once the membership is known.
    #[error("no address known for {peer}")]
    UnknownPeer {
        /// The peer.
        peer: NodeName,
    },
    /// No connection could be made. Not executed; retriable.
    #[error("cannot reach {peer}: {reason}")]
    Unreachable {
        /// The peer.
        peer: NodeName,
        /// The cause.
        reason: String,
    },
    /// The connection broke while the call was in flight. Maybe executed.
    #[error("the connection to {peer} was lost while a call was in flight")]
    ConnectionLost {
        /// The peer.
        peer: NodeName,
    },
    /// No response arrived before the deadline. Maybe executed.
    #[error("no answer from {peer} within {waited:?}")]
    Timeout {
        /// The peer.
        peer: NodeName,
        /// How long the caller waited.
        waited: Duration,
    },
    /// The local send queue or the peer's queue is full. Not executed; retry later.
    #[error("the queue towards {peer} is full")]
    Overloaded {
        /// The peer.
        peer: NodeName,
    },
    /// The handshake failed because of a wrong secret, a foreign cluster, a wrong name or no common
    /// version. Not executed; an operator has to fix the configuration.
    #[error("handshake with {peer} refused: {reason}")]
    Handshake {
        /// The peer.
        peer: NodeName,
        /// The cause.
        reason: HandshakeRefusal,
    },
    /// The message is longer than the lane allows. Not executed; not retriable.
    #[error("message of {length} bytes exceeds the limit of {max} on the {lane:?} lane")]
    TooLarge {
        /// Length of the message, in bytes.
        length: usize,
        /// Limit, in bytes.
        max: usize,
        /// The lane.
        lane: Lane,
    },
    /// The peer has no handler for this kind. It runs an older version, or has not finished
    /// starting.
    #[error("the peer does not serve {kind:?}")]
    UnknownKind {
        /// The method.
        kind: RpcKind,
    },
    /// The peer could not decode the request, or this node could not decode the response. Not
    /// executed.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The peer refused the request, for the given reason. Not executed.
    #[error("refused by the peer: {0}")]
    Refused(String),
    /// The peer accepted the request but could not respond. Its handler panicked, the response
    /// exceeds the lane's limit, or a call that the peer made in turn has an unknown outcome. Maybe
    /// executed.
    #[error("{peer} could not answer: {reason}")]
    AnswerFailed {
        /// The peer.
        peer: NodeName,
        /// The cause.
        reason: String,
    },
    /// This node is shutting down.
    #[error("shutting down")]
    Shutdown,
}

impl RpcError {
    /// Whether the peer may have run the request.
    pub const fn maybe_executed(&self) -> bool {
        matches!(
            self,
            Self::ConnectionLost { .. } | Self::Timeout { .. } | Self::AnswerFailed { .. }
        )
    }
}

/// Why a handshake was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HandshakeRefusal {
    /// The peer could not prove that it knows the shared secret, or uses another security mode.
    #[error("authentication failed: the peers do not share the same secret or security mode")]
    Authentication,
    /// The peer belongs to another cluster.
    #[error("foreign cluster: ours is {ours}, the peer's is {theirs}")]
    ForeignCluster {
        /// This node's cluster.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The node at the address has an unexpected name.
    #[error("expected node {expected} at that address, found {found}")]
    WrongNode {
        /// The name that this node dialed.
        expected: NodeName,
        /// The name that the peer presented.
        found: NodeName,
    },
    /// The two nodes have no protocol version in common.
    #[error(
        "no common protocol version: we speak {our_min}..={our_max}, the peer {peer_min}..={peer_max}"
    )]
    Version {
        /// This node's lowest version.
        our_min: u8,
        /// This node's highest version.
        our_max: u8,
        /// The peer's lowest version.
        peer_min: u8,
        /// The peer's highest version.
        peer_max: u8,
    },
    /// A certificate is not trusted: it is from another CA, has expired, is on the deny list, or is
    /// for another cluster.
    #[error("untrusted peer: {reason}")]
    UntrustedPeer {
        /// Which certificate was rejected, and why.
        reason: String,
    },
}

/// The identity of a connection's peer, as established by the handshake. Handlers must trust this,
/// and never a name inside a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The peer's name.
    pub name: NodeName,
    /// The incarnation of the peer's data directory.
    pub incarnation: Incarnation,
    /// The peer's cluster, or `None` if it has not joined one yet.
    ///
    /// The transport enforces that a node with a cluster id accepts only [`RpcKind::is_bootstrap`]
    /// calls from a peer without one.
    pub cluster: Option<ClusterId>,
}

/// Calls peers by name.
pub trait PeerRpc: Send + Sync + 'static {
    /// Calls `peer`. The future is cancel-safe: dropping it abandons the call.
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>>;
}

/// A handler's response, either immediate or deferred. An immediate response is 3.7 times cheaper
/// than a task per request.
pub enum Reply {
    /// The response is ready.
    Now(Result<RpcResponse, RpcError>),
    /// The response comes from a future. The transport runs it, and drops it at the request's
    /// deadline.
    Later(BoxFuture<'static, Result<RpcResponse, RpcError>>),
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Now(result) => f.debug_tuple("Now").field(result).finish(),
            Self::Later(_) => f.write_str("Later(..)"),
        }
    }
}

/// Serves requests. `handle` must not block; return slow work as [`Reply::Later`].
pub trait RpcHandler: Send + Sync + 'static {
    /// Handles one request from an authenticated peer.
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply;
}

/// A bound datagram socket.
pub trait Datagram: Send + Sync + 'static {
    /// Sends one datagram, without any delivery guarantee.
    fn send_to<'a>(
        &'a self,
        payload: &'a [u8],
        to: SocketAddr,
    ) -> BoxFuture<'a, std::io::Result<()>>;
    /// Receives one datagram into `buffer`, and returns its length and its sender.
    fn recv_from<'a>(
        &'a self,
        buffer: &'a mut [u8],
    ) -> BoxFuture<'a, std::io::Result<(usize, SocketAddr)>>;
    /// The bound address.
    fn local_addr(&self) -> std::io::Result<SocketAddr>;
}

/// Runs a node's blocking I/O loops, such as the Raft log writer and the log flusher.
///
/// In production each loop has its own operating system thread, so that a blocking call never
/// stalls an async worker. The simulator runs the loops inline on its paused runtime, because the
/// simulated clock would run ahead of a separate thread.
pub trait IoExecutor: Send + Sync + 'static {
    /// Runs `task` to completion under the given name. The task may block.
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>);
}

/// A shared handle to an [`IoExecutor`].
pub type SharedIoExecutor = Arc<dyn IoExecutor>;
