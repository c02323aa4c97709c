//! Checks the partition logs in one node's backup.

use std::path::Path;

use rivven_cluster::coordinator::segment_log::{self, PartitionReport};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{Durability, LogError, Offset, OsVfs, PartitionState};

/// Describes each log in the data directory of `node` that is corrupt or has lost records.
pub(super) fn problems(data: &Path, node: &str, metadata: &ClusterState) -> Vec<String> {
    let dir = data.join("logs");
    find_problems(&dir, node, metadata)
        .unwrap_or_else(|error| vec![format!("cannot read {}: {error}", dir.display())])
}

fn find_problems(dir: &Path, node: &str, metadata: &ClusterState) -> Result<Vec<String>, LogError> {
    let mut expected = segment_log::expected_logs(&OsVfs, dir)?;
    // The node may have been deleting a log, or catching up without syncing it.
    expected.retain(|id, _| {
        let partition = metadata.partition(id);
        partition.is_some_and(|partition| holds(node, partition, metadata))
    });
    let mut problems = Vec::new();
    for log in segment_log::inspect(&OsVfs, dir, true)? {
        let committed = expected.remove(&log.partition).unwrap_or(Offset::ZERO);
        let partition = metadata.partition(&log.partition);
        let is_synced = partition.is_some_and(|it| it.durability == Durability::Fsync);
        if let Some(problem) = &log.problem {
            problems.push(format!("the log {}: {problem}", log.partition));
        } else if is_synced && is_short(&log, committed) {
            problems.push(format!(
                "the log {} ends at offset {}, but had committed records up to {committed}",
                log.partition, log.end
            ));
        }
    }
    let missing = expected.keys();
    problems.extend(missing.map(|id| format!("the log {id} is missing")));
    Ok(problems)
}

/// Whether the metadata says that `node` has, or last had, the committed records.
fn holds(node: &str, partition: &PartitionState, metadata: &ClusterState) -> bool {
    let sets = [&partition.isr, &partition.elr, &partition.last_known_isr];
    let mut brokers = sets
        .into_iter()
        .flatten()
        .filter_map(|id| metadata.broker(*id));
    brokers.any(|broker| broker.info.name.as_str() == node)
}

fn is_short(log: &PartitionReport, committed: Offset) -> bool {
    // The inspection does not read a log whose reset or removal was interrupted.
    let is_unread = log.segments.is_empty() && log.remark.is_some();
    !log.lazy && !is_unread && log.end < committed
}
