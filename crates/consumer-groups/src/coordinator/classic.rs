//! The classic group protocol, in which the group's leader computes the assignment: JoinGroup,
//! SyncGroup, Heartbeat and LeaveGroup.

pub(super) mod barrier;
pub(super) mod embedded;
mod join;
mod leave;
mod sync;
