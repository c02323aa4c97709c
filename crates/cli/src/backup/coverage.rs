//! Finds the partitions that have moved from nodes without a backup yet to nodes that had theirs.

use std::collections::BTreeSet;

use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::PartitionId;

use crate::console::some_of;

/// The partitions of which `node` has a log, by its own metadata. An unfinished copy does not count.
fn held(node: &str, state: &ClusterState) -> Vec<PartitionId> {
    let Some(own) = state.brokers().find(|it| it.info.name.as_str() == node) else {
        return Vec::new();
    };
    let is_complete = |id: &PartitionId| {
        state
            .reassignment(id)
            .is_none_or(|it| it.original.contains(&own.id))
    };
    state
        .partitions_of(own.id)
        .map(|it| it.id)
        .filter(is_complete)
        .collect()
}

/// Describes the partitions that have existed throughout, and are in no backup. Each backup is a node with its metadata.
pub(super) fn problem(backups: &[(&str, &ClusterState)]) -> Option<String> {
    let covered = BTreeSet::from_iter(backups.iter().flat_map(|(node, state)| held(node, state)));
    let states = backups.iter().map(|(_, state)| *state);
    let oldest = states.clone().min_by_key(|state| state.applied())?;
    let newest = states.max_by_key(|state| state.applied())?;
    let mut names = Vec::new();
    for topic in newest.topics() {
        let lacking = oldest
            .partitions_of_topic(topic.id)
            .filter(|it| !covered.contains(&it.id));
        names.extend(lacking.map(|it| format!("{}-{}", topic.name, it.id.index)));
    }
    (!names.is_empty()).then(|| format!(
        "no backup has {}, because replicas moved between the backups; run `rivven-node balancer pause`, and back up all nodes again",
        some_of(&names)))
}
