//! A source and a sink in memory, for examples and tests.
//!
//! Each call yields before and after it takes effect, so that other tasks can get in between.

mod faults;
mod log;
mod sink;
mod source;

pub use sink::MemorySink;
pub use source::MemorySource;
