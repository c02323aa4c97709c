//! The messages between a group member and its coordinator, and the interface that carries them.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{BoxFuture, LogIndex, TopicId, TopicName, limits};
use serde::{Deserialize, Serialize};

use super::TopicPartition;
use crate::command::{Committer, Heartbeat, OffsetToCommit};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::GroupId;

/// Version of the encoding. Appending an enum variant keeps the version; any other change raises it.
const VERSION: u8 = 1;

/// Carries a [`GroupMember`](crate::GroupMember)'s requests to the group coordinator.
///
/// [`ConsumerCoordinator`](crate::ConsumerCoordinator) implements this trait for members in its own
/// process. An implementation for remote members sends the request to the node that leads the
/// groups, which passes it to [`ConsumerCoordinator::serve`](crate::ConsumerCoordinator::serve).
pub trait GroupConnection: Send + Sync + 'static {
    /// Makes one attempt to deliver `request`, and returns the response.
    ///
    /// Report a network failure or an unknown leader as [`MemberResponse::unavailable`]. The member
    /// retries with backoff, and drops the future if an attempt takes more than 10 s.
    fn send(&self, request: MemberRequest) -> BoxFuture<'static, MemberResponse>;
}

impl<T: GroupConnection + ?Sized> GroupConnection for Arc<T> {
    fn send(&self, request: MemberRequest) -> BoxFuture<'static, MemberResponse> {
        T::send(self, request)
    }
}

/// A heartbeat, an offset commit or an offset fetch. A [`GroupConnection`] forwards it unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRequest(pub(crate) Call);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Call {
    Heartbeat(Box<Heartbeat>),
    Commit {
        group: GroupId,
        by: Committer,
        offsets: Vec<OffsetToCommit>,
    },
    Fetch {
        group: GroupId,
        partitions: Vec<TopicPartition>,
        /// The highest log index that the member has seen. A coordinator with an older state must
        /// refuse, because it may lack the last commit of a partition's previous owner.
        seen: LogIndex,
    },
}

impl MemberRequest {
    /// Returns the group that the request is for.
    pub fn group(&self) -> &GroupId {
        match &self.0 {
            Call::Heartbeat(heartbeat) => &heartbeat.group,
            Call::Commit { group, .. } | Call::Fetch { group, .. } => group,
        }
    }

    /// Whether the request reads committed offsets. If transactions commit offsets too, confirm the
    /// leadership with a quorum before serving it: the member cannot tell that an answer lacks theirs.
    pub const fn reads_offsets(&self) -> bool {
        matches!(self.0, Call::Fetch { .. })
    }

    /// Encodes the request in a versioned binary format. Fails above 4 MiB.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(VERSION, self, limits::MAX_COMMAND_BYTES)
    }

    /// Decodes the output of [`MemberRequest::encode`]. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(VERSION, bytes, limits::MAX_COMMAND_BYTES)
    }
}

/// The result of a [`MemberRequest`], which may be an error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberResponse(pub(crate) Result<Reply, Failure>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Heartbeat(HeartbeatReply),
    /// The offsets are committed at or before this log index.
    Committed(LogIndex),
    /// The committed offsets, in the order of the request.
    Offsets(Vec<Option<i64>>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeartbeatReply {
    pub(crate) epoch: Epoch,
    pub(crate) interval_ms: u32,
    pub(crate) session_timeout_ms: u32,
    /// The index of the last log entry that the coordinator has applied.
    pub(crate) applied: LogIndex,
    /// The member's whole assignment.
    pub(crate) topics: Vec<AssignedTopic>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AssignedTopic {
    pub(crate) id: TopicId,
    /// `None` if the topic has been deleted and the group has not rebalanced yet.
    pub(crate) name: Option<TopicName>,
    pub(crate) partitions: Vec<u32>,
}

/// An error with its underlying cause, if one is known.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) error: GroupError,
    pub(crate) cause: Option<String>,
}

impl Failure {
    pub(crate) fn unavailable(cause: impl fmt::Display) -> Self {
        Self {
            error: GroupError::NotAvailable,
            cause: Some(cause.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Some(cause) => write!(f, "{}: {cause}", self.error),
            None => write!(f, "{}", self.error),
        }
    }
}

impl MemberResponse {
    /// Reports that the request did not reach a coordinator, or that no response came back.
    ///
    /// The member retries. If it runs out of time, its error includes `cause`.
    pub fn unavailable(cause: impl fmt::Display) -> Self {
        Self(Err(Failure::unavailable(cause)))
    }

    /// Refuses the request. The member retries if [`GroupError::is_retriable`] is true.
    pub const fn refused(error: GroupError) -> Self {
        Self(Err(Failure { error, cause: None }))
    }

    /// Returns the error, if the request failed.
    ///
    /// After [`GroupError::NotCoordinator`], a connection should look up the leader again.
    pub fn error(&self) -> Option<&GroupError> {
        self.0.as_ref().err().map(|failure| &failure.error)
    }

    /// Encodes the response in a versioned binary format. Fails above 4 MiB.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(VERSION, self, limits::MAX_COMMAND_BYTES)
    }

    /// Decodes the output of [`MemberResponse::encode`]. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(VERSION, bytes, limits::MAX_COMMAND_BYTES)
    }
}
