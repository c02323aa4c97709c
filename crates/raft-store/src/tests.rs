//! Tests of the crate as a whole.

mod barrier;
mod cluster;
mod conformance;
mod crash;
mod determinism;
mod failed_sync;
mod lease;
mod listening;
mod membership;
mod node;
mod offline;
pub(crate) mod store;
mod versions;
mod world;
