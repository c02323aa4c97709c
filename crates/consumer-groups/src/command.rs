//! The commands that Raft replicates, and their results.

mod migration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{PartitionId, RackId, TopicId, TopicName, UnixMillis, limits};

use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;

pub(crate) use migration::{ClassicDetails, UpgradedMember};
pub use migration::{ClassicJoin, Downgrade, Upgrade};

/// Version of the encoding of commands and results. Appending a field or variant keeps the version;
/// any other change raises it.
const VERSION: u8 = 1;
/// Maximum number of operations in one command.
pub const MAX_OPS: usize = 4_096;
/// Maximum size of an encoded list of results, in bytes.
const MAX_RESULTS_BYTES: usize = 8 * 1024 * 1024;

/// Upper bound on the encoded size of a record's numbers and tags, in bytes.
const SMALL: usize = 64;
/// Upper bound on the encoded size of a partition, in bytes.
const PARTITION: usize = 24;

/// Returns the encoded size of an id or name: its text and its length.
const fn text(text: &str) -> usize {
    text.len() + 2
}

/// One Raft command: a list of operations, in the order in which the coordinator accepted them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The coordinator's wall-clock time. The state machine keeps the maximum over all commands, so
    /// its clock never goes back.
    pub at: UnixMillis,
    /// The operations.
    pub ops: Vec<Op>,
}

/// How a client identifies itself. It is shown to operators, and used to recognize a client that
/// repeatedly joins and leaves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClientInfo {
    /// The client's `client.id`.
    pub id: String,
    /// The address that the client connects from.
    pub host: String,
}

/// A heartbeat of the consumer protocol (KIP-848). It is replicated only if it changes the group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: MemberId,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member epoch, or one of [`Epoch::JOIN`], [`Epoch::LEAVE`] and [`Epoch::LEAVE_STATIC`].
    pub epoch: Epoch,
    /// The member's rack; `None` if unknown or unchanged.
    pub rack: Option<RackId>,
    /// The client's id and host.
    pub client: ClientInfo,
    /// How long the member may take to release revoked partitions, in milliseconds; `None` if
    /// unchanged.
    pub rebalance_timeout_ms: Option<u32>,
    /// The subscribed topics; `None` if unchanged.
    pub topics: Option<Vec<TopicName>>,
    /// The subscription pattern, or empty for no pattern; `None` if unchanged.
    pub pattern: Option<String>,
    /// The preferred server-side assignor; `None` if unchanged.
    pub assignor: Option<String>,
    /// The partitions that the member owns; `None` if unchanged.
    pub owned: Option<Partitions>,
}

impl Heartbeat {
    /// Returns an upper bound on the encoded size of the texts and lists, except the group id.
    fn estimated_bytes(&self) -> usize {
        let topics = self.topics.iter().flatten().map(|t| text(t.as_str()));
        let owned = self.owned.as_ref().map_or(0, |o| o.len() * PARTITION);
        text(self.member.as_str())
            + self.instance.as_ref().map_or(0, |i| text(i.as_str()))
            + self.rack.as_ref().map_or(0, |r| text(r.as_str()))
            + text(&self.client.id)
            + text(&self.client.host)
            + self.pattern.as_ref().map_or(0, |p| text(p))
            + self.assignor.as_ref().map_or(0, |a| text(a))
            + topics.sum::<usize>()
            + owned
    }

    /// Returns whether the heartbeat reports no changes: all the fields that clients omit when
    /// unchanged are `None`.
    pub(crate) const fn has_no_optional_fields(&self) -> bool {
        self.owned.is_none()
            && self.topics.is_none()
            && self.pattern.is_none()
            && self.assignor.is_none()
            && self.rack.is_none()
            && self.rebalance_timeout_ms.is_none()
    }
}

/// A compact list of partitions: pairs of an index into [`SetTarget::topics`] and that topic's
/// partition indexes.
#[doc(hidden)]
pub type TopicRuns = Vec<(u32, Vec<u32>)>;

/// A new target assignment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct SetTarget {
    /// The group.
    pub group: GroupId,
    /// The group epoch for which the assignment was computed. A target for a later epoch supersedes
    /// it.
    pub epoch: Epoch,
    /// A hash of the topic metadata (ids, partition counts and, if relevant, racks) for which the
    /// assignment was computed.
    pub fingerprint: u64,
    /// The topics that `members` refers to.
    pub topics: Vec<TopicId>,
    /// The members whose target changes, each with its new partitions.
    pub members: Vec<(MemberId, TopicRuns)>,
}

/// A member of the classic protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicMember {
    /// The member's id.
    pub id: MemberId,
    /// The instance id of a static member (KIP-345).
    pub instance: Option<InstanceId>,
    /// The client's id and host.
    pub client: ClientInfo,
    /// The session timeout, in milliseconds.
    pub session_timeout_ms: u32,
    /// How long the member may take to rejoin during a rebalance, in milliseconds.
    pub rebalance_timeout_ms: u32,
    /// The assignors that the member supports, in order of preference, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
    /// The member's assignment, as the group leader encoded it.
    pub assignment: Bytes,
}

impl ClassicMember {
    /// Returns an upper bound on the member's encoded size in a [`ClassicRound`], where its
    /// assignment is still empty.
    pub(crate) fn bytes_in_a_round(&self) -> usize {
        /// Maximum encoded size of a number or a length prefix.
        const VARINT: usize = 5;
        let instance = self.instance.as_ref().map_or("", InstanceId::as_str);
        let texts = [
            self.id.as_str(),
            instance,
            &self.client.id,
            &self.client.host,
        ];
        let protocols = self.protocols.iter().flat_map(|(n, m)| [n.len(), m.len()]);
        let lengths = texts.into_iter().map(str::len).chain(protocols);
        lengths.map(|length| VARINT + length).sum::<usize>() + 4 * VARINT
    }
}

/// The result of the JoinGroup phase of a classic rebalance. It starts a new generation, which
/// waits for the group leader's assignment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ClassicRound {
    /// The group.
    pub group: GroupId,
    /// The previous generation. The operation fails with `Superseded` if the group has a different
    /// one.
    pub after: Epoch,
    /// The group's protocol type, such as `consumer`.
    pub protocol_type: String,
    /// The chosen assignor.
    pub protocol: String,
    /// The group leader, which computes the assignment.
    pub leader: MemberId,
    /// All members. An empty list makes the group empty.
    pub members: Vec<ClassicMember>,
}

/// An offset to commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetToCommit {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last record read, or -1.
    pub leader_epoch: i32,
    /// Arbitrary text from the consumer.
    pub metadata: Box<str>,
}

/// The sender of an offset commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committer {
    /// The member; `None` for a tool or a consumer that has not joined the group.
    pub member: Option<MemberId>,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The generation or member epoch; negative if there is none.
    pub epoch: Epoch,
}

/// One change to the groups. It is validated against the state when it is applied, and changes
/// nothing if it is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Op {
    /// A member of the consumer protocol joins, changes its subscription, confirms its assignment,
    /// or leaves.
    Heartbeat(Shared<Heartbeat>),
    /// Installs a new target assignment.
    SetTarget(Box<SetTarget>),
    /// The topics that a group subscribes to have changed.
    TopicsChanged {
        /// The group.
        group: GroupId,
        /// The group epoch that the coordinator saw.
        epoch: Epoch,
        /// The new hash of the subscribed topics' metadata.
        fingerprint: u64,
    },
    /// Removes a member of the consumer protocol that exceeded its session or rebalance timeout.
    Fence {
        /// The group.
        group: GroupId,
        /// The member.
        member: MemberId,
        /// The member epoch when the timeout expired.
        epoch: Epoch,
    },
    /// Starts a new generation of a classic group.
    ClassicRound(Box<ClassicRound>),
    /// Stores the assignment that a classic group's leader computed.
    ClassicSync {
        /// The group.
        group: GroupId,
        /// The generation.
        generation: Epoch,
        /// Each member's assignment. A member that is not listed gets an empty one.
        assignments: Vec<(MemberId, Bytes)>,
    },
    /// A static member of a stable classic group has returned with a new member id (KIP-345).
    ClassicReplace {
        /// The group.
        group: GroupId,
        /// The generation.
        generation: Epoch,
        /// The member's previous id.
        old: MemberId,
        /// The member's new record.
        member: Box<ClassicMember>,
    },
    /// Removes members that left, that an operator removed, or whose classic session expired.
    RemoveMembers {
        /// The group.
        group: GroupId,
        /// The removal applies only if the group still has this epoch; `None` for any epoch.
        epoch: Option<Epoch>,
        /// The members to remove. Unknown ids are ignored.
        members: Vec<MemberId>,
    },
    /// Commits offsets atomically.
    Commit {
        /// The group.
        group: GroupId,
        /// The sender.
        by: Committer,
        /// The offsets.
        offsets: Vec<OffsetToCommit>,
    },
    /// Deletes offsets, even if a member has subscribed to their topic since the operation was
    /// proposed. Coordinators use [`Op::RemoveOffsets`] instead; this variant exists because stored
    /// logs may contain it.
    DeleteOffsets {
        /// The group.
        group: GroupId,
        /// The partitions whose offsets to delete.
        partitions: Vec<PartitionId>,
    },
    /// Deletes the offsets of deleted topics, in all groups.
    DeleteTopics {
        /// The topics.
        topics: Vec<TopicId>,
    },
    /// Deletes the offsets of `partitions` that were committed at or before `before`. Also deletes
    /// the group if it then has no members and no offsets. Used for offset expiry (KIP-211).
    Expire {
        /// The group.
        group: GroupId,
        /// The group epoch that the coordinator saw.
        epoch: Epoch,
        /// The latest commit time to delete.
        before: UnixMillis,
        /// The partitions whose offsets to delete.
        partitions: Vec<PartitionId>,
    },
    /// Deletes an empty group and its offsets.
    DeleteGroup {
        /// The group.
        group: GroupId,
    },
    /// Deletes offsets at a client's request. The group stays, even if it has nothing left.
    RemoveOffsets {
        /// The group.
        group: GroupId,
        /// The group epoch at which no member subscribed to the partitions' topics.
        epoch: Epoch,
        /// The partitions whose offsets to delete.
        partitions: Vec<PartitionId>,
    },
    /// A member of the consumer protocol joins a classic group, which converts the group.
    Upgrade(Box<Upgrade>),
    /// A classic member joins or rejoins a group of the consumer protocol.
    ClassicJoin(Box<ClassicJoin>),
    /// Converts a group that has only classic members left to a classic group.
    Downgrade(Box<Downgrade>),
}

/// The outcome of an operation.
pub type OpResult = Result<(), GroupError>;

/// A [`Batch`] of borrowed operations, with the same encoding.
#[derive(Serialize)]
struct BorrowedBatch<'a> {
    at: UnixMillis,
    ops: Vec<&'a Op>,
}

impl Batch {
    /// Encodes a command from borrowed operations. Fails above [`limits::MAX_COMMAND_BYTES`].
    pub fn encode_ops<'a>(
        at: UnixMillis,
        ops: impl IntoIterator<Item = &'a Op>,
    ) -> Result<Bytes, WireError> {
        let ops = ops.into_iter().collect();
        wire::encode(
            VERSION,
            &BorrowedBatch { at, ops },
            limits::MAX_COMMAND_BYTES,
        )
    }

    /// Encodes the command. Fails above [`limits::MAX_COMMAND_BYTES`].
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(VERSION, self, limits::MAX_COMMAND_BYTES)
    }

    /// Decodes a command. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(VERSION, bytes, limits::MAX_COMMAND_BYTES)
    }
}

/// Encodes the results of a command.
pub(crate) fn encode_results(results: &Vec<OpResult>) -> Result<Bytes, WireError> {
    wire::encode(VERSION, results, MAX_RESULTS_BYTES)
}

/// Decodes the results of a command, in the order of its operations.
pub fn decode_results(bytes: &[u8]) -> Result<Vec<OpResult>, WireError> {
    wire::decode(VERSION, bytes, MAX_RESULTS_BYTES)
}

impl Op {
    /// Returns the group that the operation changes, or `None` if it applies to all groups.
    pub fn group(&self) -> Option<&GroupId> {
        match self {
            Self::Heartbeat(heartbeat) => Some(&heartbeat.group),
            Self::SetTarget(target) => Some(&target.group),
            Self::ClassicRound(round) => Some(&round.group),
            Self::Upgrade(upgrade) => Some(&upgrade.join.group),
            Self::ClassicJoin(join) => Some(&join.heartbeat.group),
            Self::Downgrade(downgrade) => Some(&downgrade.group),
            Self::TopicsChanged { group, .. }
            | Self::RemoveOffsets { group, .. }
            | Self::Fence { group, .. }
            | Self::ClassicSync { group, .. }
            | Self::ClassicReplace { group, .. }
            | Self::RemoveMembers { group, .. }
            | Self::Commit { group, .. }
            | Self::DeleteOffsets { group, .. }
            | Self::Expire { group, .. }
            | Self::DeleteGroup { group } => Some(group),
            Self::DeleteTopics { .. } => None,
        }
    }

    /// Returns an upper bound on the operation's encoded size, in bytes.
    pub(crate) fn estimated_bytes(&self) -> usize {
        let group = self.group().map_or(0, |group| text(group.as_str()));
        let member = |m: &ClassicMember| {
            let protocols = m.protocols.iter().map(|(n, b)| text(n) + b.len() + 5);
            SMALL
                + text(m.id.as_str())
                + m.instance.as_ref().map_or(0, |i| text(i.as_str()))
                + text(&m.client.id)
                + text(&m.client.host)
                + protocols.sum::<usize>()
                + m.assignment.len()
        };
        let assigned = |assignments: &[(MemberId, Bytes)]| -> usize {
            let sizes = assignments
                .iter()
                .map(|(id, b)| text(id.as_str()) + b.len() + 5);
            sizes.sum()
        };
        let rest = match self {
            Self::Heartbeat(h) => h.estimated_bytes(),
            Self::SetTarget(t) => {
                let members = t.members.iter().map(|(id, runs)| {
                    let runs = runs.iter().map(|(_, indexes)| 10 + indexes.len() * 3);
                    text(id.as_str()) + 5 + runs.sum::<usize>()
                });
                t.topics.len() * 16 + members.sum::<usize>()
            }
            Self::ClassicRound(r) => {
                text(&r.protocol_type)
                    + text(&r.protocol)
                    + text(r.leader.as_str())
                    + r.members.iter().map(member).sum::<usize>()
            }
            Self::ClassicSync { assignments, .. } => assigned(assignments),
            Self::Upgrade(upgrade) => upgrade.estimated_bytes(),
            Self::ClassicJoin(j) => j.heartbeat.estimated_bytes() + j.details.estimated_bytes(),
            Self::Downgrade(d) => text(&d.protocol) + assigned(&d.assignments),
            Self::ClassicReplace {
                old, member: new, ..
            } => text(old.as_str()) + member(new),
            Self::RemoveMembers { members, .. } => members.iter().map(|m| text(m.as_str())).sum(),
            Self::Fence { member, .. } => text(member.as_str()),
            Self::Commit { by, offsets, .. } => {
                let offsets = offsets.iter().map(|o| PARTITION + 20 + text(&o.metadata));
                by.member.as_ref().map_or(0, |m| text(m.as_str()))
                    + by.instance.as_ref().map_or(0, |i| text(i.as_str()))
                    + offsets.sum::<usize>()
            }
            Self::DeleteOffsets { partitions, .. }
            | Self::RemoveOffsets { partitions, .. }
            | Self::Expire { partitions, .. } => partitions.len() * PARTITION,
            Self::DeleteTopics { topics } => topics.len() * 16,
            Self::TopicsChanged { .. } | Self::DeleteGroup { .. } => 0,
        };
        SMALL + group + rest
    }
}
