//! The parts of the replica fetch protocol that shards and fetch loops share: the messages, the
//! leader's fetch sessions (KIP-227) and the replication quotas (KIP-73).

pub(super) mod pieces;
pub(super) mod protocol;
pub(super) mod session;
pub(super) mod throttle;
mod token_bucket;
