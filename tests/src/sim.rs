//! Runs whole nodes in one thread, on a paused clock, with an in-memory network and in-memory
//! disks.
//!
//! The nodes run the production code: coordinator, openraft on redb, replication, segment log and
//! SWIM. Only the injected interfaces differ. Nothing sleeps in real time, because tokio's paused
//! clock jumps to the next timer as soon as no task can run.
//!
//! [`SimCluster`] is the cluster for a test with its own scenario. [`run_swarm`] runs one seed:
//! clients, faults drawn from the seed, recovery, and a check of every invariant. [`run_restores`]
//! runs one seed of backups and restores, and [`run_healing`] one of the balancer.
//!
//! Each folder imports only from those above it:
//!
//! | Folder | Contents |
//! |:--|:--|
//! | `world` | the simulated machines: clocks, disks, network, and the trace of their events |
//! | `state` | what the tasks of a run share: history, counters, coverage marks |
//! | `checks` | the invariants that are checked during a run and at its end |
//! | `clients` | producers, consumers, group members, transactions, an administrator and an operator |
//! | `faults` | the fault schedule and each kind of fault |
//! | `buckets` | a faulty bucket, backups, and their restores into new clusters |
//! | `mirrors` | a link from a faulty source, with its operator and its checks |
//! | `restores` | the scenario of backups and restores, with its own clients and checks |
//! | `healing` | the scenarios in which the cluster repairs and balances itself |

mod buckets;
mod checks;
mod clients;
mod faults;
mod healing;
mod mirrors;
mod restores;
mod shrink;
mod state;
mod swarm;
mod world;

pub use checks::isolation::CommittedRead;
pub use faults::conditions::fault_names;
pub use faults::operational::timestamps::Timestamps;
pub use healing::{run_healing, run_zones};
pub use restores::run_restores;
pub use shrink::{Shrunk, shrink};
pub use state::context::Violation;
pub use state::marks::Mark;
pub use swarm::{Feature, Features, SwarmOptions, SwarmReport, run_swarm};
pub use world::clock::SimClock;
pub use world::cluster::{Boot, SimCluster, SimNode};
pub use world::network::{SimNetwork, Traffic, Weather};
pub use world::stored::stored_batches;
