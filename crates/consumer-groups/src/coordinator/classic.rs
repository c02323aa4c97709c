//! The classic group protocol, in which the group's leader computes the assignment: JoinGroup,
//! SyncGroup, Heartbeat and LeaveGroup.

mod admission;
pub(super) mod barrier;
pub(crate) mod embedded;
mod join;
mod leave;
mod mixed;
mod sync;
