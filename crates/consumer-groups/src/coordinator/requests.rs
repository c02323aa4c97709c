//! The coordinator's requests and responses.

use bytes::Bytes;

use super::viewers::Viewer;
use crate::command::{ClassicMember, ClientInfo, Heartbeat, Op};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MemberId};
use crate::partitions::Partitions;

/// Identifies a request until its response is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// A request to the coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Kafka's JoinGroup.
    Join(JoinRequest),
    /// Kafka's SyncGroup.
    Sync(SyncRequest),
    /// Kafka's Heartbeat, of the classic protocol.
    ClassicHeartbeat(ClassicHeartbeat),
    /// Kafka's LeaveGroup.
    Leave(LeaveRequest),
    /// Kafka's ConsumerGroupHeartbeat (KIP-848).
    Heartbeat(Box<Heartbeat>),
    /// A standalone operation: committing offsets, deleting offsets, or deleting a group.
    Propose(Op),
    /// Like [`Request::Heartbeat`], from a client that may describe only some topics. The member's
    /// subscription pattern matches only those.
    HeartbeatOf(Box<Heartbeat>, Viewer),
}

/// The response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Response {
    /// The response to [`Request::Join`].
    Joined(Result<Joined, GroupError>),
    /// The response to [`Request::Sync`].
    Synced(Result<Synced, GroupError>),
    /// The response to [`Request::Leave`], with one result per member.
    Left(Result<Vec<Result<(), GroupError>>, GroupError>),
    /// The response to [`Request::Heartbeat`].
    Heartbeat(Result<HeartbeatAnswer, GroupError>),
    /// The response to [`Request::ClassicHeartbeat`] or [`Request::Propose`].
    Done(Result<(), GroupError>),
}

/// A request to join a classic group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The group.
    pub group: GroupId,
    /// The member's id; `None` if it has none yet.
    pub member: Option<MemberId>,
    /// The id to assign if the member has none. The caller must make it unique.
    pub fresh_id: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The client's id and host.
    pub client: ClientInfo,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member may take to rejoin during a rebalance, in milliseconds.
    pub rebalance_timeout_ms: u32,
    /// The group's protocol type, such as `consumer`.
    pub protocol_type: String,
    /// The assignors that the member supports, in order of preference, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
    /// Whether the client can repeat its join with the id that it is given (KIP-394).
    pub knows_member_id_required: bool,
    /// Whether the client, as group leader, can be told to skip the assignment (KIP-814).
    pub knows_skip_assignment: bool,
}

impl JoinRequest {
    pub(super) fn into_member(self, id: MemberId) -> ClassicMember {
        ClassicMember {
            id,
            instance: self.instance,
            client: self.client,
            session_timeout_ms: self.session_timeout_ms,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            protocols: self.protocols,
            assignment: Bytes::new(),
        }
    }
}

/// The response to a successful classic join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The group's generation.
    pub generation: Epoch,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen assignor.
    pub protocol: String,
    /// The id of the group leader, which computes the assignment.
    pub leader: String,
    /// The member's id.
    pub member: MemberId,
    /// Each member's id, instance id and subscription. Empty unless the recipient is the group
    /// leader.
    pub members: Vec<(MemberId, Option<InstanceId>, Bytes)>,
    /// Whether the group leader must not compute an assignment, because the current one stays valid
    /// (KIP-814).
    pub skip_assignment: bool,
}

/// A classic member's request for its assignment. The group leader's request carries all
/// assignments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncRequest {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member's generation.
    pub generation: Epoch,
    /// The protocol type that the member expects; `None` skips the check.
    pub protocol_type: Option<String>,
    /// The assignor that the member expects; `None` skips the check.
    pub protocol: Option<String>,
    /// Each member's assignment. Only the group leader sends this.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// A classic member's assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synced {
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen assignor.
    pub protocol: String,
    /// The assignment as the group leader encoded it.
    pub assignment: Bytes,
}

/// A heartbeat of the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicHeartbeat {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member's generation.
    pub generation: Epoch,
}

/// A request to remove members from a group. Classic members send it to leave; an operator can use
/// it for either protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveRequest {
    /// The group.
    pub group: GroupId,
    /// The members to remove.
    pub members: Vec<Leaving>,
}

/// Identifies a member in a [`LeaveRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaving {
    /// The member's id; `None` if only the instance id is known.
    pub member: Option<MemberId>,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
}

/// The response to a heartbeat of the consumer protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeartbeatAnswer {
    /// The member.
    pub member: MemberId,
    /// The member epoch.
    pub epoch: Epoch,
    /// The time until the next heartbeat, in milliseconds.
    pub interval_ms: u32,
    /// The partitions that the member may own; `None` if unchanged.
    pub assignment: Option<Partitions>,
}

impl Request {
    /// Returns the group and member if this is a join of the consumer protocol, after which the
    /// member is fenced if the response cannot be delivered. Returns `None` for a static member,
    /// whose partitions are kept until its session expires.
    #[cfg(any(test, feature = "tokio"))]
    pub(crate) fn joins(&self) -> Option<(GroupId, MemberId)> {
        match self {
            Self::Heartbeat(beat) | Self::HeartbeatOf(beat, _)
                if beat.epoch == Epoch::JOIN && beat.instance.is_none() =>
            {
                Some((beat.group.clone(), beat.member.clone()))
            }
            _ => None,
        }
    }

    /// Turns [`Request::HeartbeatOf`] into [`Request::Heartbeat`] and its viewer.
    pub(super) fn without_viewer(self) -> (Self, Option<Viewer>) {
        match self {
            Self::HeartbeatOf(beat, viewer) => (Self::Heartbeat(beat), Some(viewer)),
            other => (other, None),
        }
    }

    /// Returns the group that the request names.
    pub(super) fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Join(join) => Some(&join.group),
            Self::Sync(sync) => Some(&sync.group),
            Self::ClassicHeartbeat(beat) => Some(&beat.group),
            Self::Leave(leave) => Some(&leave.group),
            Self::Heartbeat(beat) | Self::HeartbeatOf(beat, _) => Some(&beat.group),
            Self::Propose(op) => op.group(),
        }
    }

    /// Returns the group and member that sent the request, if a member sent it.
    pub(super) fn sender(&self) -> Option<(&GroupId, &MemberId)> {
        match self {
            Self::Join(join) => Some((&join.group, join.member.as_ref()?)),
            Self::Sync(sync) => Some((&sync.group, &sync.member)),
            Self::ClassicHeartbeat(beat) => Some((&beat.group, &beat.member)),
            Self::Heartbeat(beat) | Self::HeartbeatOf(beat, _) => Some((&beat.group, &beat.member)),
            Self::Propose(Op::Commit { group, by, .. }) => Some((group, by.member.as_ref()?)),
            Self::Leave(_) | Self::Propose(_) => None,
        }
    }

    /// Builds the response that fails this request with `error`.
    pub fn refusal(&self, error: GroupError) -> Response {
        match self {
            Self::Join(_) => Response::Joined(Err(error)),
            Self::Sync(_) => Response::Synced(Err(error)),
            Self::Leave(_) => Response::Left(Err(error)),
            Self::Heartbeat(_) | Self::HeartbeatOf(..) => Response::Heartbeat(Err(error)),
            Self::ClassicHeartbeat(_) | Self::Propose(_) => Response::Done(Err(error)),
        }
    }
}
