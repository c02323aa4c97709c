//! Fixtures for all tests of the crate, and the randomized tests that span its folders.

pub(crate) use std::path::{Path, PathBuf};
pub(crate) use std::sync::Arc;

pub(crate) use rivven_core_types::test_util::MemVfs;
pub(crate) use rivven_core_types::{
    BatchBuilder, LeaderEpoch, LogError, Offset, PartitionId, RecordBatch, ReplicaLog, TopicId, Vfs,
};

pub(crate) use crate::{SegmentLog, SegmentLogConfig, SegmentLogStore};

pub(crate) mod compaction;
mod journal;
mod model;
mod planted;
mod power_loss;
pub(crate) mod transactions;

pub(crate) const DIR: &str = "/data/logs";

pub(crate) fn partition() -> PartitionId {
    PartitionId::new(TopicId::from_bytes([7; 16]), 3)
}

pub(crate) fn o(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

pub(crate) fn e(epoch: i32) -> LeaderEpoch {
    LeaderEpoch::new(epoch)
}

/// Small segments and a dense index, so that few batches reach every case.
pub(crate) fn config() -> SegmentLogConfig {
    SegmentLogConfig {
        segment_bytes: 400,
        index_interval_bytes: 150,
        // Fewer than one log has, so that files are closed all the time.
        max_open_files: 2,
        journal_bytes: 16 << 10,
    }
}

pub(crate) fn store(vfs: &MemVfs) -> SegmentLogStore {
    SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config()).unwrap()
}

pub(crate) fn open(vfs: &MemVfs) -> (SegmentLog, u64) {
    store(vfs).open_log(partition()).unwrap()
}

pub(crate) fn open_error(vfs: &MemVfs) -> LogError {
    store(vfs).open_log(partition()).map(|_| ()).unwrap_err()
}

pub(crate) fn batch(records: usize, value: &[u8], timestamp: i64) -> RecordBatch {
    let mut builder = BatchBuilder::new(timestamp);
    for i in 0..records {
        builder = builder.record(timestamp + i64::try_from(i).unwrap(), None, Some(value));
    }
    builder.build().unwrap()
}

pub(crate) fn at(base: i64, epoch: i32, records: usize) -> RecordBatch {
    batch(records, b"value", base).restamped(o(base), e(epoch))
}

/// Appends `count` batches of two records in `epoch`, which is assigned first.
pub(crate) fn fill(log: &mut dyn ReplicaLog, epoch: i32, count: usize) {
    log.assign_epoch(e(epoch), log.log_end()).unwrap();
    for _ in 0..count {
        let timestamp = log.log_end().get().wrapping_mul(10);
        let batch = batch(2, b"some value", timestamp);
        log.append_as_leader(e(epoch), &batch).unwrap();
    }
}

/// A new disk, and a log on it after [`fill`].
pub(crate) fn filled(epoch: i32, count: usize) -> (MemVfs, SegmentLog) {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    fill(&mut log, epoch, count);
    (vfs, log)
}

pub(crate) fn flush(log: &mut dyn ReplicaLog) {
    if let Some(ticket) = log.begin_flush() {
        let result = ticket.job.run();
        log.finish_flush(ticket.end, ticket.generation, result)
            .unwrap();
    }
}

/// Everything from the log start below `limit`.
pub(crate) fn contents(log: &dyn ReplicaLog, limit: Offset) -> Result<Vec<u8>, LogError> {
    let mut bytes = Vec::new();
    let mut from = log.log_start();
    while from < limit {
        let slice = log.read(from, limit, 300)?;
        if slice.bytes.is_empty() {
            break;
        }
        bytes.extend_from_slice(&slice.bytes);
        from = slice.next;
    }
    Ok(bytes)
}

pub(crate) fn everything(log: &dyn ReplicaLog) -> Vec<u8> {
    contents(log, log.log_end()).unwrap()
}

pub(crate) fn segment_files(vfs: &MemVfs) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join(partition().to_string());
    let mut paths = vfs.read_dir(&dir).unwrap();
    paths.retain(|p| p.extension().is_some_and(|e| e == "log"));
    paths
}

pub(crate) fn file(name: &str) -> PathBuf {
    Path::new(DIR).join(partition().to_string()).join(name)
}
