#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod append;
mod batch_reader;
mod checkpoint;
mod config;
mod cut_record;
mod damage;
mod data_dir;
mod dump;
mod durable_mark;
mod epoch_table;
mod eviction;
mod files;
mod flush;
mod inspect;
mod journal;
mod log;
mod meta;
mod missing;
mod on_demand;
mod open_files;
mod preallocation;
mod read_ahead;
mod reading;
mod records;
mod recovery;
mod removal;
mod replica_log;
mod resting;
mod retention;
mod scrub;
mod segment;
mod segment_age;
mod segment_index;
mod shutdown;
mod store;
mod stored_logs;
mod sync_gate;
#[cfg(test)]
mod tests;
mod trash;

pub use config::{SegmentLogConfig, SegmentLogError};
#[doc(hidden)]
pub use dump::{dump_bytes, dump_bytes_from};
pub use inspect::{PartitionReport, SegmentReport, inspect};
pub use log::SegmentLog;
pub use records::{RecordError, Records, StoredRecord};
pub use rivven_core_types::{
    Appended, BatchBuilder, BatchError, Bytes, Clock, Compression, Durability, LeaderEpoch,
    LogConfig, LogError, LogSlice, LogStore, Offset, OsVfs, PartitionId, RecordBatch, ReplicaLog,
    SystemClock, TopicId, UnixMillis, Vfs, split_batches,
};
pub use store::SegmentLogStore;
