//! The members of a running cluster: joins, voter changes and removals, and SWIM's view of which
//! members are alive.

pub(crate) mod addresses;
mod boot_counter;
pub(crate) mod changes;
pub(crate) mod failure_detector;
pub(crate) mod listing;
pub(crate) mod probe;
mod turns;
