//! A backup's point in time, and all that it holds besides records.

pub(super) mod cut;
pub(super) mod keys;
mod mirrors;
pub(super) mod state;
