//! Disk work outside the shards: syncing logs, saving high watermarks, pacing appends, checking free
//! space and detecting a stalled disk.

pub(super) mod backlog;
pub(super) mod checkpoints;
pub(super) mod flusher;
pub(super) mod free_space;
mod sync_pool;
pub(super) mod watchdog;
