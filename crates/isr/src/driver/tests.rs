//! The driver, three managers in one process on paused time.

mod cluster;
mod damage;
mod events;
mod failures;
mod follower_reads;
mod over_tcp;
mod pacing;
mod read_ahead;
mod removal;
mod room;
mod sessions;
mod shutdown;
mod standalone;
pub(super) mod support;
mod threads;
mod throttle;
