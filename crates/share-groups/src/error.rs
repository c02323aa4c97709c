//! The errors of share groups.

use serde::{Deserialize, Serialize};

/// Why a request has failed. Unless a variant says otherwise, nothing has changed.
// The order is part of the wire format. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ShareError {
    /// This node is not the coordinator. Retry at the coordinator.
    #[error("not the group coordinator")]
    NotCoordinator,
    /// The request did not complete. The change may still take effect. Retriable.
    #[error("the group coordinator cannot store the state of share groups")]
    Unavailable,
    /// Share groups are not enabled yet, because some node runs an older version.
    #[error("share groups are not enabled until all nodes are upgraded to metadata level 9")]
    NotEnabled,
    /// The request breaks this rule.
    #[error("invalid request: {0}")]
    InvalidRequest(String),
    /// There is no such share group.
    #[error("the share group does not exist")]
    GroupNotFound,
    /// Another kind of group has this id. All kinds of groups share one namespace.
    #[error("the group id belongs to a consumer group")]
    OtherKind,
    /// The group has members, which must leave first.
    #[error("the share group has members")]
    NonEmptyGroup,
    /// The group has no such member. The member must join again.
    #[error("unknown member")]
    UnknownMember,
    /// The member's epoch is not valid. The member must join again.
    #[error("the member never had this epoch")]
    FencedMemberEpoch,
    /// The group has this many members.
    #[error("the share group has {0} members, which is the limit")]
    GroupMaxSize(usize),
    /// The replicated state has reached its size limit.
    #[error(
        "the groups have reached limits.max_group_state_bytes; delete unused groups or raise it"
    )]
    OverBudget,
    /// The partition does not exist, or is not known yet.
    #[error("unknown topic or partition")]
    UnknownPartition,
    /// Another leader, a reset or a deletion has ended this node's locks. An acknowledgement may or
    /// may not have been stored.
    #[error("not the leader of the partition")]
    NotLeader,
    /// The member does not hold the record, for example because its lock has expired.
    #[error("the member does not hold the record at offset {0}")]
    NotAcquired(i64),
    /// The group's config forbids renewals.
    #[error("share.renew.acknowledge.enable is false for this group")]
    RenewalDisabled,
    /// A read starts outside the log.
    #[error("the offset is outside the log")]
    OffsetOutOfRange,
    /// The partition's log cannot be read. Retriable.
    #[error("the log cannot be read")]
    Storage,
    /// The group cannot start on a partition until the config is corrected.
    #[error(
        "share.auto.offset.reset must be latest, earliest, or by_duration: with an ISO 8601 \
         duration such as PT1H"
    )]
    InvalidOffsetReset,
}

impl ShareError {
    /// Kafka's error code.
    pub const fn code(&self) -> i16 {
        match self {
            Self::NotCoordinator => 16,
            Self::Unavailable => 15,
            Self::NotEnabled => 35,
            Self::InvalidRequest(_) => 42,
            Self::GroupNotFound | Self::OtherKind => 69,
            Self::NonEmptyGroup => 68,
            Self::UnknownMember => 25,
            Self::FencedMemberEpoch => 110,
            Self::GroupMaxSize(_) | Self::OverBudget => 81,
            Self::UnknownPartition => 3,
            Self::NotLeader => 6,
            Self::NotAcquired(_) | Self::RenewalDisabled => 121,
            Self::OffsetOutOfRange => 1,
            Self::Storage => 56,
            Self::InvalidOffsetReset => 40,
        }
    }
}

/// Fails with [`ShareError::InvalidRequest`] unless the `rule` holds.
pub(crate) fn require(holds: bool, rule: &str) -> Result<(), ShareError> {
    (holds.then_some(())).ok_or_else(|| ShareError::InvalidRequest(rule.to_owned()))
}
