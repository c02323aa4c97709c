//! Runs the Raft core, openraft's `Raft` and its main task: builds an instance on the store,
//! rebuilds it after a panic, triggers snapshots and heartbeats, and starts an election early when
//! the leader's process exits. It also compares the members' histories.

mod comparison;
mod heartbeats;
pub(crate) mod instance;
mod leader_watch;
mod rebuild;
mod snapshot_trigger;
pub(crate) mod supervisor;
