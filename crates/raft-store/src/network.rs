//! Raft's RPCs between members: their encoding, the sending and the receiving side, and the leader
//! lease that acknowledged requests establish.

pub(crate) mod claims;
pub(crate) mod exports;
pub(crate) mod history;
pub(crate) mod learners;
pub(crate) mod lease;
mod linger;
pub(crate) mod messages;
mod pipeline;
pub(crate) mod receiver;
pub(crate) mod rest;
pub(crate) mod roles;
pub(crate) mod sender;
pub(crate) mod states;
