//! The write path: appending to the active segment, and making the appended data durable.

pub(super) mod append;
pub(super) mod eviction;
pub(super) mod flush;
mod preallocation;
