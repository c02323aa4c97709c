//! Checks the partition logs in one node's backup.

use std::path::Path;

use rivven_cluster::coordinator::segment_log::{self, PartitionReport, Rollback};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{BrokerId, Durability, LogError, OsVfs};

/// Describes each log in the data directory of `node` that is corrupt, has lost records, or would not be served.
pub(super) fn problems(data: &Path, node: &str, metadata: &ClusterState) -> Vec<String> {
    let dir = data.join("logs");
    find_problems(&dir, node, metadata)
        .unwrap_or_else(|error| vec![format!("cannot read {}: {error}", dir.display())])
}

fn find_problems(dir: &Path, node: &str, metadata: &ClusterState) -> Result<Vec<String>, LogError> {
    let logs = segment_log::inspect(&OsVfs, dir, true)?;
    let mut rollbacks = segment_log::find_rollbacks(&OsVfs, dir, &logs)?;
    rollbacks.retain(|rollback| is_damage(rollback, node, metadata));
    let unusable = logs
        .into_iter()
        .filter_map(|log| Some((log.partition, problem(log, metadata)?)));
    let rolled_back = rollbacks.into_iter().map(|it| (it.partition, it.problem));
    let describe = |(partition, problem)| format!("the log {partition}: {problem}");
    Ok(unusable.chain(rolled_back).map(describe).collect())
}

fn problem(log: PartitionReport, metadata: &ClusterState) -> Option<String> {
    // The metadata is empty if it could not be read, which is reported separately.
    let is_unknown = metadata.broker_count() > 0
        && metadata.partition(&log.partition).is_none()
        && !metadata.is_deleted_topic(&log.partition.topic);
    if is_unknown && log.end > log.log_start {
        return Some("the metadata does not know it, so `raft` may be an older copy".to_owned());
    }
    log.problem
}

/// Whether the node should have had the records that its log lacks.
fn is_damage(rollback: &Rollback, node: &str, metadata: &ClusterState) -> bool {
    let Some(partition) = metadata.partition(&rollback.partition) else {
        return false;
    };
    let is_node = |id: &BrokerId| {
        let broker = metadata.broker(*id);
        broker.is_some_and(|it| it.info.name.as_str() == node)
    };
    if rollback.follows_crash {
        // Only an electable replica with `durability=fsync` syncs its records before they count as committed.
        let electable = [&partition.isr, &partition.elr, &partition.last_known_isr];
        partition.durability == Durability::Fsync && electable.into_iter().flatten().any(is_node)
    } else {
        partition.replicas.iter().any(is_node)
    }
}
