//! Runs clusters of real `rivven-node` processes: a process launcher, a Kafka client, checkers for what
//! the client reads, and the demo.
//!
//! It talks to nodes only through their ports and files, so it builds without the simulator, the
//! benchmarks and the fuzzer. Those are in `rivven-tests`.

pub mod check;
pub mod demo;
mod failure;
pub mod flights;
pub mod http;
pub mod kafka;
pub mod process;
mod status;
pub mod wait;

pub use failure::{Doing, Failure};
pub use status::Status;
