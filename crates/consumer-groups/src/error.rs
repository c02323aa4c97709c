//! The errors of group requests and assignors.

use rivven_core_types::TopicId;
use serde::{Deserialize, Serialize};

use crate::epoch::Epoch;
use crate::ids::{GroupId, InstanceId, MemberId};

/// An invalid id or assignor input. Assignors keep no state, so nothing has changed, and the same
/// input fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AssignError {
    /// A group, member or instance id is empty.
    #[error("{what} must not be empty")]
    EmptyId {
        /// The kind of id.
        what: &'static str,
    },
    /// A group, member or instance id is too long.
    #[error("{what} is {length} bytes long; at most {max} are allowed")]
    IdTooLong {
        /// The kind of id.
        what: &'static str,
        /// The id's length, in bytes.
        length: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// Two subscriptions have the same member id.
    #[error("member {member} is given twice")]
    DuplicateMember {
        /// The duplicate member id.
        member: MemberId,
    },
    /// Two members have the same static instance id (KIP-345 fences the older one).
    #[error("instance {instance} is claimed by the members {first} and {second}")]
    DuplicateInstance {
        /// The duplicate instance id.
        instance: InstanceId,
        /// The member with the smaller id.
        first: MemberId,
        /// The member with the greater id.
        second: MemberId,
    },
    /// The group has more members than the limit.
    #[error("the group has {members} members; at most {max} are allowed")]
    TooManyMembers {
        /// The number of members.
        members: usize,
        /// The maximum number of members.
        max: usize,
    },
    /// A topic has more partitions than the limit.
    #[error("topic {topic} has {partitions} partitions; at most {max} are allowed")]
    TooManyPartitions {
        /// The topic.
        topic: TopicId,
        /// The number of partitions.
        partitions: u32,
        /// The maximum number of partitions.
        max: u32,
    },
}

/// The reason that a group request failed. Nothing has changed, unless the variant says otherwise.
///
/// [`GroupError::code`] returns the Kafka error code. Client requests get only codes that common
/// clients handle well. In particular, an internal failure is never -1, which stops a librdkafka
/// consumer permanently.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupError {
    /// This node does not coordinate the groups. Retry on the node that does. A change that was
    /// already in flight may still be committed.
    #[error("not the group coordinator")]
    NotCoordinator,
    /// The coordinator was just elected, or cannot commit at the moment. Retriable. A change that
    /// timed out may still be committed.
    #[error("the group coordinator is loading")]
    LoadInProgress,
    /// No coordinator can be reached. Retriable.
    #[error("no group coordinator is available")]
    NotAvailable,
    /// The group id is empty or too long.
    #[error("invalid group id: {0}")]
    InvalidGroupId(String),
    /// The group does not exist.
    #[error("group {0} does not exist")]
    GroupNotFound(GroupId),
    /// The group cannot be deleted, because it has members.
    #[error("group {0} has members")]
    NonEmptyGroup(GroupId),
    /// The group has no such member. The client must rejoin.
    #[error("unknown member")]
    UnknownMember,
    /// The client joined without a member id, and must join again with this one (KIP-394).
    #[error("join again as member {0}")]
    MemberIdRequired(MemberId),
    /// Another member has taken over the instance id.
    #[error("the instance id belongs to another member")]
    FencedInstance,
    /// The instance id is in use by a member that has not left.
    #[error("the instance id is still in use")]
    UnreleasedInstance,
    /// The member's epoch differs from the one that the coordinator has (KIP-848). The member must
    /// rejoin.
    #[error("the member epoch is not the current one, {0}")]
    FencedMemberEpoch(Epoch),
    /// An offset commit or fetch carried an outdated member epoch. Retry after the next heartbeat.
    #[error("the member epoch is stale")]
    StaleMemberEpoch,
    /// The generation is not the current one (classic protocol).
    #[error("illegal generation")]
    IllegalGeneration,
    /// The group is rebalancing, and the member must rejoin (classic protocol).
    #[error("a rebalance is in progress")]
    RebalanceInProgress,
    /// The member has no assignor in common with the group, or its protocol type differs from the
    /// group's.
    #[error("inconsistent group protocol")]
    InconsistentProtocol,
    /// The session timeout is outside the allowed range.
    #[error("the session time-out must be within {min_ms} and {max_ms} ms")]
    InvalidSessionTimeout {
        /// The minimum, in milliseconds.
        min_ms: u32,
        /// The maximum, in milliseconds.
        max_ms: u32,
    },
    /// The group is full.
    #[error("the group has {0} members, which is the limit")]
    GroupMaxSize(usize),
    /// There are too many groups.
    #[error("there are {0} groups, which is the limit")]
    TooManyGroups(usize),
    /// The coordinator has no assignor of this name.
    #[error("assignor {0:?} is not supported; there are uniform, sticky, range and roundrobin")]
    UnsupportedAssignor(String),
    /// The subscription pattern is invalid.
    #[error("invalid subscription pattern: {0}")]
    InvalidRegex(String),
    /// The request is invalid; the text says why.
    #[error("invalid request: {0}")]
    InvalidRequest(String),
    /// The offset's metadata is too long.
    #[error("the metadata of an offset may have {0} bytes")]
    MetadataTooLarge(usize),
    /// The topic or partition does not exist.
    #[error("unknown topic or partition")]
    UnknownPartition,
    /// A member subscribes to the topic, so a non-member must not change its offsets.
    #[error("the group is subscribed to the topic")]
    SubscribedToTopic,
    /// The request exceeds the maximum size of a Raft command.
    #[error("the change has {length} bytes; at most {max} can be committed at once")]
    TooLarge {
        /// The request's size, in bytes.
        length: usize,
        /// The maximum size, in bytes.
        max: usize,
    },
    /// The operation was computed from an outdated state. The coordinator retries by itself.
    #[error("computed on an older state")]
    Superseded,
    /// The group has run out of epochs, after 2^31 changes.
    #[error("the epochs of the group are exhausted")]
    EpochsExhausted,
    /// The group has members that use the other group protocol, and the coordinator may not convert
    /// it yet. Retriable: the client joins once they have left or the group can be converted.
    #[error("group {0} has members of the other group protocol; they must leave first")]
    OtherProtocol(GroupId),
    /// The request would grow the state of all groups beyond its limit, given in bytes.
    #[error(
        "consumer groups and their offsets have reached the limit of {0} bytes; delete unused groups or \
         raise the limit"
    )]
    StateFull(usize),
    /// A member of the consumer protocol cannot join this classic group; the text says why.
    #[error("the classic group cannot be converted to the consumer protocol: {0}")]
    NotConvertible(String),
    /// An open transaction may still change the partition's committed offset (KIP-447). Retriable.
    #[error("an open transaction has staged an offset for the partition")]
    UnstableOffset,
    /// A share group has this id. All kinds of groups share one namespace. Not retriable.
    #[error("group {0} is a share group")]
    ShareGroup(GroupId),
}

impl GroupError {
    /// Returns the Kafka error code.
    pub const fn code(&self) -> i16 {
        match self {
            Self::NotCoordinator => 16,
            Self::NotAvailable => 15,
            // For `OtherProtocol`, Kafka uses code 69 (GROUP_ID_NOT_FOUND), but that stops clients
            // permanently.
            Self::LoadInProgress | Self::Superseded | Self::OtherProtocol(_) => 14,
            Self::InvalidGroupId(_) => 24,
            Self::GroupNotFound(_) | Self::NotConvertible(_) | Self::ShareGroup(_) => 69,
            Self::NonEmptyGroup(_) => 68,
            Self::UnknownMember => 25,
            Self::MemberIdRequired(_) => 79,
            Self::FencedInstance => 82,
            Self::UnreleasedInstance => 111,
            Self::FencedMemberEpoch(_) => 110,
            Self::StaleMemberEpoch => 113,
            Self::IllegalGeneration => 22,
            Self::RebalanceInProgress => 27,
            Self::InconsistentProtocol => 23,
            Self::InvalidSessionTimeout { .. } => 26,
            Self::GroupMaxSize(_) | Self::TooManyGroups(_) | Self::StateFull(_) => 81,
            Self::UnsupportedAssignor(_) => 112,
            Self::InvalidRegex(_) => 128,
            Self::InvalidRequest(_) | Self::EpochsExhausted => 42,
            Self::MetadataTooLarge(_) => 12,
            Self::UnknownPartition => 3,
            Self::SubscribedToTopic => 86,
            Self::TooLarge { .. } => 10,
            Self::UnstableOffset => 88,
        }
    }

    /// Returns whether the same request may succeed later.
    pub const fn is_retriable(&self) -> bool {
        matches!(
            self,
            Self::NotCoordinator
                | Self::NotAvailable
                | Self::LoadInProgress
                | Self::Superseded
                | Self::OtherProtocol(_)
                | Self::RebalanceInProgress
                | Self::StaleMemberEpoch
                | Self::UnreleasedInstance
                | Self::GroupMaxSize(_)
                | Self::MemberIdRequired(_)
                | Self::UnstableOffset
        )
    }
}
