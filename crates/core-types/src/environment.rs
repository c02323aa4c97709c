//! The sources of non-determinism that the simulator replaces: time, randomness and scheduling.

pub(crate) mod clock;
pub(crate) mod entropy;
pub(crate) mod executor;
