//! The durable Raft log and vote.
//!
//! [`store`] takes openraft's writes, shows them to readers through the in-memory [`tail`], and
//! queues them for the [`writer`]. The writer appends each batch to the [`journal`] with one fsync.
//! A checkpoint later moves half of the journal into the [`database`].

pub(crate) mod database;
pub(crate) mod disk;
mod journal;
pub(crate) mod store;
mod tail;
mod term_ends;
pub(crate) mod vfs_backend;
pub(crate) mod writer;
