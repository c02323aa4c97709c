//! The resources that all connections share: connection limits, memory budgets, and each client's
//! use of them.

pub(crate) mod admission;
pub(crate) mod client;
pub(crate) mod memory;
