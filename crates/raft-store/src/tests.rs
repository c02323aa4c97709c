//! Tests that span several modules. `support` holds the simulated nodes and network.

mod cluster;
mod conformance;
mod crash;
mod determinism;
mod evolution;
mod failed_sync;
mod lease;
mod listening;
mod membership;
mod node;
mod offline;
mod snapshot_install;
pub(crate) mod store;
mod support;
mod versions;
mod wired;
