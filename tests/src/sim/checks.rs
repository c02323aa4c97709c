//! The invariants that are checked during a run and at its end.

pub(crate) mod compaction;
pub(crate) mod convergence;
pub(crate) mod durability;
pub(crate) mod final_logs;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod isolation;
pub(crate) mod observer;
pub(crate) mod panics;
pub(crate) mod queues;
pub(crate) mod transactions;
