//! Reads what a node has stored of a log.

use std::path::Path;
use std::sync::Arc;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LogError, Offset, PartitionId};
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore, awaits_replay, dump_bytes_from};

use super::cluster::LOG_JOURNAL_BYTES;

/// The batches below `end` that the node would find after `kill -9`. Some may be only in its journal.
pub fn stored_batches(
    disk: &MemVfs,
    logs: &Path,
    partition: PartitionId,
    end: Offset,
) -> Result<Vec<u8>, LogError> {
    let disk = disk.copy();
    disk.heal();
    if awaits_replay(&disk, &logs.join(partition.to_string()))? {
        let config = SegmentLogConfig {
            journal_bytes: LOG_JOURNAL_BYTES,
            ..SegmentLogConfig::default()
        };
        SegmentLogStore::open(logs, Arc::new(disk.clone()), config)
            .map_err(std::io::Error::other)?;
    }
    dump_bytes_from(&disk, logs, partition, end)
}
