//! The errors of a group member.

use std::time::Duration;

use super::TopicPartition;
use crate::error::GroupError;

/// An error of a [`GroupMember`](crate::GroupMember).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// A name, setting or offset is invalid. The text names the value.
    #[error("{0}")]
    Invalid(String),
    /// The member does not own the partition: it was revoked, lost, or never assigned.
    #[error("this member does not own partition {0}")]
    NotOwned(TopicPartition),
    /// The deadline passed. The member keeps running. A commit that timed out may still take effect.
    #[error(
        "timed out after {timeout:?} waiting for {waiting_for}{}",
        cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default()
    )]
    #[non_exhaustive]
    Timeout {
        /// What the call waited for.
        waiting_for: String,
        /// How long it waited.
        timeout: Duration,
        /// The last failure or other known obstacle.
        cause: Option<String>,
    },
    /// The coordinator refused a request with an error that retrying cannot fix. If the request was
    /// a heartbeat, the member has stopped.
    #[error("the group coordinator refused the request: {0}")]
    Refused(GroupError),
    /// The member's background task has ended.
    #[error("the group member has stopped")]
    Stopped,
}

impl MemberError {
    pub(super) fn invalid(error: impl ToString) -> Self {
        Self::Invalid(error.to_string())
    }
}
