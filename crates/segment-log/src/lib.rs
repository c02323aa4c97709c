#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod compat;
mod config;
mod disk;
mod journal;
mod log;
mod offline;
mod recovery;
mod rollback;
mod segment;
mod state_files;
mod store;
#[cfg(test)]
mod tests;

pub use config::{SegmentLogConfig, SegmentLogError};
pub use journal::awaits_replay;
pub use log::SegmentLog;
pub use log::records::{RecordError, Records, StoredRecord};
#[doc(hidden)]
pub use offline::dump::{dump_bytes, dump_bytes_from};
pub use offline::inspect::{PartitionReport, SegmentReport, inspect};
pub use offline::rollbacks::{Rollback, find_rollbacks};
pub use offline::salvage::{Damage, Salvage};
pub use rivven_core_types::{
    Appended, BatchBuilder, BatchError, Bytes, CleaningProgress, CleaningRequest, CleanupConfig,
    Clock, Compression, Durability, LeaderEpoch, LogConfig, LogError, LogSlice, LogStore, Offset,
    OsVfs, PartitionId, RecordBatch, RecordCodecs, ReplicaLog, SystemClock, TopicId, UnixMillis,
    Vfs, split_batches, split_stored_batches,
};
pub use store::SegmentLogStore;
pub use store::kept::{KeptLog, KeptLogs, KeptReason};
