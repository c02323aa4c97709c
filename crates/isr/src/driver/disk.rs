//! Disk work outside the shards: syncing logs, checking free space and detecting a stalled disk.

pub(super) mod flusher;
pub(super) mod free_space;
pub(super) mod watchdog;
