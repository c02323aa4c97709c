//! Reads by consumers and by followers, and the two reasons for which a read waits: the leader's
//! quota, and records that are not in memory.

pub(super) mod consumer;
pub(super) mod deferred;
pub(super) mod follower;
pub(super) mod read_ahead;
