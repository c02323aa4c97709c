//! The messages between nodes, other than those of Raft, replication and the in-process client.

use bytes::Bytes;
use rivven_core_types::{
    Address, BrokerId, ClusterId, Incarnation, Lane, LeaderEpoch, LogIndex, NodeEpoch, NodeName,
    Offset, PartitionEpoch, PartitionId, Proposed, RaftGroupId, RaftNodeId, RpcError, RpcKind,
    RpcRequest, RpcResponse,
};
use rivven_metadata::{LevelRange, Rejection};
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method, decode, encode, frame};

pub(crate) const BOOTSTRAP_PROBE: Method<ProbeRequest, ProbeReply> = Method::new(
    RpcKind::BOOTSTRAP_PROBE,
    Codec::META,
    Codec {
        encode: ProbeReply::to_response,
        decode: ProbeReply::from_response,
    },
);
pub(crate) const BOOTSTRAP_COMMIT: Method<CommitRequest, CommitReply> =
    Method::new(RpcKind::BOOTSTRAP_COMMIT, Codec::META, Codec::META);
pub(crate) const CLUSTER_JOIN: Method<JoinRequest, JoinReply> =
    Method::new(RpcKind::CLUSTER_JOIN, Codec::META, Codec::META);
pub(crate) const BROKER_HEARTBEAT: Method<(HeartbeatRequest, Bytes), HeartbeatReply> =
    Method::new(RpcKind::BROKER_HEARTBEAT, Codec::WITH_BODY, Codec::META).on(Lane::Control);
/// The handler encodes the response itself, in the form that the request asks for.
pub(crate) const LOG_CLAIMS: Method<(ClaimsRequest, Bytes), ClaimsReply> = Method::new(
    RpcKind::LOG_CLAIMS,
    Codec::WITH_BODY,
    Codec {
        decode: ClaimsReply::from_response,
        ..Codec::META
    },
);

/// A node's progress in joining a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Formation {
    /// Uninitialized: the node has no cluster id.
    Uninitialized,
    /// The node has a cluster id, but its Raft log is still empty.
    Announced(ClusterId),
    /// The node is a member: its Raft log has entries.
    Member(ClusterId),
}

/// `BOOTSTRAP_PROBE`: asks for a peer's formation state and its list of initial members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeRequest {
    pub(crate) name: NodeName,
}

/// Identifies a node that forms or joins a cluster, and says where to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberInfo {
    pub(crate) name: NodeName,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft_id: RaftNodeId,
    pub(crate) address: Address,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeReply {
    /// The responding node.
    pub(crate) node: MemberInfo,
    pub(crate) formation: Formation,
    /// The sorted names of the initial members, including the responder. Empty until it knows all
    /// of them.
    pub(crate) members: Vec<NodeName>,
    /// The cluster's record of the requester's name, if there is one.
    pub(crate) known_as: Option<KnownAs>,
    /// The metadata levels (feature versions) that the responder's build supports. They are sent in
    /// the response body, apart from the other fields, because builds that know only level 1
    /// neither send nor expect them.
    #[serde(skip, default = "unreported_levels")]
    pub(crate) levels: LevelRange,
}

const fn unreported_levels() -> LevelRange {
    LevelRange::FIRST_ONLY
}

impl ProbeReply {
    pub(crate) fn to_response(&self) -> Result<RpcResponse, RpcError> {
        let body = if self.levels == LevelRange::FIRST_ONLY {
            Bytes::new()
        } else {
            encode(&self.levels)?
        };
        frame(encode(self)?, body)
    }

    pub(crate) fn from_response(response: &RpcResponse) -> Result<Self, RpcError> {
        let mut reply: Self = decode(&response.meta)?;
        if !response.body.is_empty() {
            reply.levels = decode(&response.body)?;
        }
        Ok(reply)
    }
}

/// The incarnation (data directory id) that last registered under a node name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownAs {
    pub(crate) incarnation: Incarnation,
    /// Whether an operator has removed it, so that another incarnation may take the name.
    pub(crate) removed: bool,
}

/// `CLUSTER_JOIN`: asks to add the node as a learner of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) node: MemberInfo,
    /// Whether a member forwarded the request to the leader.
    pub(crate) forwarded: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinReply {
    /// The node is now a member, or already was.
    Accepted,
    /// The node should retry later.
    Retry { reason: String },
    /// The name is registered with another data directory, whose incarnation is `known`.
    NameTaken { known: Incarnation },
    /// An operator has removed this node. It can never rejoin with this data directory.
    Removed,
}

/// The node that an operator wants to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoveTarget {
    pub(crate) name: NodeName,
    /// Whether the operator accepts that records will be lost, or already are.
    pub(crate) accept_loss: bool,
}

/// `CLUSTER_REMOVE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoveRequest {
    pub(crate) target: RemoveTarget,
    pub(crate) deadline_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RemoveReply {
    /// The node is no longer a member, and can never rejoin with its data directory.
    Removed,
    /// The request was refused. Nothing changed.
    Rejected(Rejection),
    /// No node has that name.
    Unknown,
    /// The sender should retry later, possibly at another node.
    Retry { reason: String },
}

/// The response to `CLUSTER_TRANSFER`, whose message is the name of the next controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferReply {
    Started,
    NotAVoter,
}

/// `BOOTSTRAP_COMMIT`: announces the cluster id and the initial voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitRequest {
    pub(crate) cluster: ClusterId,
    pub(crate) voters: Vec<MemberInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CommitReply {
    /// The cluster id is on stable storage.
    Accepted,
    /// The receiver belongs to another cluster, or is not the node that was probed.
    Refused(String),
}

/// `PROPOSE`: the command is in the body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposeRequest {
    pub(crate) group: RaftGroupId,
    pub(crate) deadline_ms: u64,
}

/// The response to `PROPOSE`. If the command was committed, its result is in the body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposeReply {
    Committed { index: LogIndex },
    NotLeader { leader: Option<NodeName> },
    NotInitialized,
    TooLarge { length: u64, max: u64 },
    Overloaded,
    Unknown { reason: String },
    Unavailable { reason: String },
    Forbidden { reason: String },
    NotUnderstood { reason: String },
}

impl ProposeReply {
    pub(crate) const fn committed(proposed: &Proposed) -> Self {
        Self::Committed {
            index: proposed.index,
        }
    }
}

/// `BROKER_HEARTBEAT`: keeps the sender's session with the controller alive. The body holds log
/// sizes ([`crate::controller::log_sizes::SizeReport`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatRequest {
    pub(crate) broker: BrokerId,
    pub(crate) node_epoch: NodeEpoch,
    /// The last metadata index that the sender has applied.
    pub(crate) applied: LogIndex,
    /// Whether the sender's log directory works.
    pub(crate) disk_healthy: bool,
    /// Whether the sender requests a controlled shutdown (KIP-841).
    pub(crate) wants_shutdown: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HeartbeatReply {
    /// The session is alive.
    Alive {
        /// Whether the sender is fenced, so that it may neither lead nor join an ISR.
        fenced: bool,
        /// Whether the sender no longer leads any partition and may stop.
        may_stop: bool,
    },
    /// The sender must register again.
    StaleEpoch,
    /// The receiver is not the controller. `leader` is the controller, if known.
    NotController { leader: Option<NodeName> },
}

/// The response to `GROUP_LEADER`: the group coordinator, if the peer knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupLeaderReply {
    pub(crate) leader: Option<NodeName>,
    /// Whether the peer has initialized the Raft group that stores the consumer groups.
    pub(crate) formed: bool,
}

/// `LOG_CLAIMS`: asks a broker for the last leader epoch and the end offset of its logs of
/// leaderless partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimsRequest {
    /// Each partition, with the partition epoch at which it has no leader.
    pub(crate) partitions: Vec<(PartitionId, PartitionEpoch)>,
}

/// A replica's report on the end of its log, from which the controller picks the leader of a
/// leaderless partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LogClaim {
    /// The replica has not applied the partition epoch named in the request, so its log may still
    /// change.
    NotYet,
    /// The end of the log. The log with the greater (last epoch, end offset) has more of the
    /// committed records.
    Reaches {
        last_epoch: Option<LeaderEpoch>,
        log_end: Offset,
    },
    /// The log is corrupt, or its disk has failed.
    Offline,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimsReply {
    /// The node epoch of the responding broker.
    pub(crate) node_epoch: NodeEpoch,
    /// One claim per partition, in the order of the request.
    pub(crate) claims: Vec<LogClaim>,
    /// Whether the broker was restored from a backup. Sent in the response body, apart from the
    /// other fields, where earlier releases ignore it.
    #[serde(skip)]
    pub(crate) was_restored: bool,
    /// Whether an operator has marked that restore. It follows `was_restored`, and is sent only if
    /// the request has a body. A request from an earlier release has no body.
    #[serde(skip)]
    pub(crate) is_marked: bool,
}

impl ClaimsReply {
    pub(crate) fn to_response(&self, request: &RpcRequest) -> Result<RpcResponse, RpcError> {
        Ok(RpcResponse {
            meta: encode(self)?,
            body: match request.body.is_empty() {
                true => encode(&self.was_restored)?,
                false => encode(&(self.was_restored, self.is_marked))?,
            },
        })
    }

    pub(crate) fn from_response(response: &RpcResponse) -> Result<Self, RpcError> {
        let (was_restored, is_marked) = match decode(&response.body) {
            Ok(both) => both,
            Err(_) => (!response.body.is_empty() && decode(&response.body)?, false),
        };
        Ok(Self {
            was_restored,
            is_marked,
            ..decode(&response.meta)?
        })
    }
}
