//! The driver, three managers in one process on paused time.

mod cluster;
mod compaction;
mod conflicts;
mod corruption;
mod disk_full;
mod events;
mod failures;
mod fetch_limits;
mod fetchers;
mod follower_reads;
mod large_batches;
mod long_polls;
mod over_tcp;
mod pacing;
mod pipelining;
mod read_ahead;
mod removal;
mod sessions;
mod shutdown;
mod slow_disk;
mod standalone;
pub(super) mod support;
mod threads;
mod throttle;
mod tier;
mod transactions;
mod write_order;
