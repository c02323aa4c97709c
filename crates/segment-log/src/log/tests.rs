//! Tests of one log.

mod basic_operations;
mod batch_runs;
mod checkpoint;
mod compaction;
mod epochs;
mod eviction;
mod faults;
mod large_batches;
mod missing_files;
mod preallocation;
mod read_ahead;
mod records;
#[cfg(target_os = "linux")]
mod regions;
mod retention;
mod retention_timestamps;
mod scrub;
mod shortages;
mod transactions;
mod trim;
