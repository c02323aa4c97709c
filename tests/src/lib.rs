//! Tools that test whole clusters: the simulator, chaos and endurance runs, and the fuzzer.
//!
//! The modules that run real processes are re-exported from `rivven-harness`.

pub mod chaos;
pub mod compacted;
pub mod endurance;
pub mod fuzz;
mod queue_history;
pub mod sim;

pub use rivven_harness::{
    Doing, Failure, Status, check, demo, flights, http, kafka, process, wait,
};
