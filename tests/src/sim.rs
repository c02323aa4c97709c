//! Whole nodes in one thread on a paused clock, with in-memory network and in-memory disks.
//!
//! The nodes are the real ones: coordinator, openraft on redb, replication, segment log, SWIM. Only
//! the ports are others. Nothing here sleeps in real time: the paused tokio clock jumps to the next
//! timer as soon as nothing else can run.
//!
//! [`SimCluster`] is the cluster for a test that plays its own scenario; [`run_swarm`] plays a seed:
//! clients, faults drawn from the seed, recovery, and a check of every invariant.

mod addresses;
mod administrator;
mod backups;
mod classic_members;
mod clients;
mod clock;
mod clones;
mod copies;
mod disk_thread;
mod failed_syncs;
mod group_history;
mod group_seat;
mod history;
mod lives;
mod marks;
mod members;
mod nemesis;
mod network;
mod observer;
mod operational;
mod panics;
mod plan;
mod readers;
mod shrink;
mod slow_links;
mod staff;
mod stage;
mod swarm;
mod timestamps;
mod trace;
mod views;
mod world;

pub use clock::SimClock;
pub use marks::Mark;
pub use network::{SimNetwork, Traffic, Weather};
pub use shrink::{Shrunk, shrink};
pub use stage::Violation;
pub use swarm::{SwarmOptions, SwarmReport, run_swarm};
pub use timestamps::Timestamps;
pub use world::{Boot, SimCluster, SimNode};
