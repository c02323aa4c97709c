#![cfg_attr(feature = "tokio", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "tokio"),
    doc = "Kafka-style consumer groups as state machines without I/O: see [`GroupCoordinator`]."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod assignor;
mod command;
mod compat;
mod coordinator;
mod digest;
#[cfg(feature = "tokio")]
mod driver;
mod epoch;
mod error;
mod ids;
#[cfg(feature = "tokio")]
mod member;
#[cfg(feature = "tokio")]
mod metrics;
mod partitions;
mod shared;
mod snapshot;
mod state;
mod state_machine;
mod static_catalog;
#[cfg(test)]
mod tests;
mod transaction;

#[cfg(feature = "tokio")]
pub use self::metrics::METRICS;
pub use assignor::{
    Assignment, AssignorKind, GroupSpec, MemberSpec, TopicSpec, assign_cooperatively,
};
pub use command::{
    Batch, ClassicMember, ClientInfo, Committer, Heartbeat, MAX_OPS, OffsetToCommit, Op, OpResult,
    decode_results,
};
pub use coordinator::{
    ClassicHeartbeat, DEFAULT_MAX_STATE_BYTES, GroupConfig, GroupCoordinator, GroupOverrides,
    HeartbeatAnswer, JoinRequest, Joined, LeaveRequest, Leaving, MAX_QUEUED_OPS, Proposal, Request,
    Response, SyncRequest, Synced, Ticket, TopicCatalog, TopicShape, View, Viewer,
};
#[cfg(feature = "tokio")]
pub use driver::{ConsumerCoordinator, ConsumerCoordinatorBuilder, GroupPorts};
pub use epoch::Epoch;
pub use error::{AssignError, GroupError};
pub use ids::{GroupId, InstanceId, MAX_GROUP_ID_BYTES, MAX_GROUP_MEMBERS, MAX_ID_BYTES, MemberId};
#[cfg(feature = "tokio")]
pub use member::{
    AssignmentChanges, GroupConnection, GroupMember, GroupMemberBuilder, MemberAssignment,
    MemberError, MemberRequest, MemberResponse, TopicPartition,
};
pub use partitions::Partitions;
pub use rivven_core_types::wire::WireError;
pub use rivven_core_types::{
    BoxFuture, Bytes, Clock, LogIndex, MonoTime, PartitionId, ProposeError, Proposed, Proposer,
    RackId, RaftGroupId, StateMachine, SystemClock, Term, TopicId, TopicName, UnixMillis,
};
pub use shared::Shared;
pub use state::{
    ClassicGroup, CommittedOffset, ConsumerGroup, ConsumerMember, Group, GroupPhase, GroupsState,
    MAX_GROUPS, MAX_OFFSET_METADATA_BYTES, MemberState, Removal,
};
pub use state_machine::{GroupsStateMachine, GroupsWatch, Publisher};
pub use static_catalog::StaticCatalog;
pub use transaction::{GroupOffsets, PreparedOffsets};

// Internals that the other crates of this workspace use.
#[doc(hidden)]
pub use command::{ClassicJoin, ClassicRound, Downgrade, SetTarget, TopicRuns, Upgrade};
#[doc(hidden)]
pub use coordinator::{SubscribedTopics, chosen_assignor};
