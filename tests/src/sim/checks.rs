//! The invariants that are checked while a run is in progress.

pub(crate) mod compaction;
pub(crate) mod durability;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod observer;
pub(crate) mod panics;
