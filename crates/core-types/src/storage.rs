//! The storage interfaces (the file system and partition logs), and the write-ahead journal that
//! the Raft store and the segment log share.

pub(crate) mod log_store;
pub(crate) mod region;
pub(crate) mod replica_log;
pub(crate) mod sector_journal;
pub(crate) mod transactions;
pub(crate) mod trim;
pub(crate) mod vfs;
