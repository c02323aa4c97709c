//! The rules for the copy of one partition, without I/O.

pub(crate) mod agreement;
pub(crate) mod batches;
pub(crate) mod checkpoint;
pub(crate) mod copy;
pub(crate) mod transactions;
