//! How an application's state and commands are encoded, and how their types may change: versioned
//! records, the check that stored data still means the same, and the serde features that the
//! encoding cannot carry.

pub(crate) mod digest;
mod fit;
mod omitted;
pub(crate) mod past;
pub(crate) mod record;
pub(crate) mod shape;
pub(crate) mod stored;
pub(crate) mod switch;
#[cfg(test)]
mod tests;
mod tracer;
