//! Runs whole nodes in one thread, on a paused clock, with an in-memory network and in-memory
//! disks.
//!
//! The nodes run the production code: coordinator, openraft on redb, replication, segment log and
//! SWIM. Only the injected interfaces differ. Nothing sleeps in real time, because tokio's paused
//! clock jumps to the next timer as soon as no task can run.
//!
//! [`SimCluster`] is the cluster for a test with its own scenario. [`run_swarm`] runs one seed:
//! clients, faults drawn from the seed, recovery, and a check of every invariant.
//!
//! Each folder imports only from those above it:
//!
//! | Folder | Contents |
//! |:--|:--|
//! | `world` | the simulated machines: clocks, disks, network, and the trace of their events |
//! | `state` | what the tasks of a run share: history, counters, coverage marks |
//! | `checks` | the invariants that are checked during a run |
//! | `clients` | producers, consumers, group members and an administrator |
//! | `faults` | the fault schedule and each kind of fault |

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
