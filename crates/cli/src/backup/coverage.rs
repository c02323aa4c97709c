//! Finds the partitions that have moved from nodes without a backup yet to nodes that had theirs.

use rivven_cluster::metadata::{BrokerRecord, ClusterState};
use rivven_cluster::types::{BrokerId, FencedState, PartitionId, PartitionState};

use crate::console::some_of;

/// A node's name, and the metadata in its backup.
type Backup<'a> = (&'a str, &'a ClusterState);

/// The backup's broker, if it has a log of the partition by its own metadata. An unfinished copy does not count.
fn holder((node, state): &Backup<'_>, id: &PartitionId) -> Option<BrokerId> {
    let partition = state.partition(id)?;
    let replicas = state
        .reassignment(id)
        .map_or(&partition.replicas, |it| &it.original);
    let is_own = |broker: &BrokerId| {
        state
            .broker(*broker)
            .is_some_and(|it| it.info.name.as_str() == *node)
    };
    replicas.iter().copied().find(is_own)
}

/// The replicas that are most likely to have all committed records.
fn complete(partition: &PartitionState) -> &[BrokerId] {
    let sets = [&partition.isr, &partition.elr, &partition.last_known_isr];
    sets.into_iter()
        .find(|it| !it.is_empty())
        .unwrap_or(&partition.replicas)
}

/// `views` are the complete replicas according to each backup. One holder in one view proves nothing, because that
/// node may have been down for long.
fn is_covered(views: &[&[BrokerId]], holders: &[BrokerId]) -> bool {
    let holds = |broker| holders.contains(broker);
    views.iter().any(|view| view.iter().all(holds))
        || views.iter().all(|view| view.iter().any(holds))
}

fn member<'a>(state: &'a ClusterState, node: &str) -> Option<&'a BrokerRecord> {
    state
        .brokers()
        .find(|it| it.state != FencedState::Removed && it.info.name.as_str() == node)
}

/// Describes a member whose backup would not take part in a restore.
fn changed_member(
    backups: &[Backup<'_>],
    oldest: &ClusterState,
    newest: &ClusterState,
) -> Option<String> {
    // A restore waits for the members that the backups know, and may end without any other.
    let mut known = vec![oldest];
    let mut unknown = backups.to_vec();
    while let Some(state) = known.pop() {
        known.extend(
            unknown
                .extract_if(.., |(node, _)| member(state, node).is_some())
                .map(|(_, state)| state),
        );
    }
    if let Some((node, _)) = unknown
        .iter()
        .find(|(node, _)| member(newest, node).is_some())
    {
        return Some(format!("{node} was added after the other backups"));
    }
    backups.iter().find_map(|(node, state)| {
        let is_replaced = member(state, node)?.incarnation != member(newest, node)?.incarnation;
        is_replaced.then(|| format!("{node} was replaced after its backup"))
    })
}

/// Describes the partitions whose records from before the first backup may be in none.
pub(super) fn problem(backups: &[Backup<'_>]) -> Option<String> {
    let states = || backups.iter().map(|(_, state)| *state);
    // A node that has only just joined has no metadata yet.
    let oldest = states()
        .filter(|state| state.broker_count() > 0)
        .min_by_key(|state| state.applied())?;
    let newest = states().max_by_key(|state| state.applied())?;
    if let Some(change) = changed_member(backups, oldest, newest) {
        return Some(format!("{change}; back up all nodes again"));
    }
    let is_lacking = |id: &PartitionId| {
        // A partition that was created after the backups of its nodes is rightly in none.
        let has_moved = newest
            .brokers()
            .any(|it| newest.replica_removed_in(id, it.id).is_some());
        let views = Vec::from_iter(
            states()
                .filter_map(|state| state.partition(id))
                .map(complete),
        );
        let mut holders = Vec::from_iter(backups.iter().filter_map(|backup| holder(backup, id)));
        // A removed node cannot rejoin, so its backup is of no use.
        holders.retain(|id| {
            newest
                .broker(*id)
                .is_some_and(|it| it.state != FencedState::Removed)
        });
        (has_moved || oldest.partition(id).is_some()) && !is_covered(&views, &holders)
    };
    let has_backup = |broker: &BrokerId| {
        let name = newest.broker(*broker).map(|it| it.info.name.as_str());
        backups.iter().any(|(node, _)| Some(*node) == name)
    };
    let mut moved = Vec::new();
    let mut lost = Vec::new();
    for topic in newest.topics() {
        for id in topic.partition_ids().filter(is_lacking) {
            let name = format!("{}-{}", topic.name, id.index);
            let replicas = newest.partition(&id).map(complete).unwrap_or_default();
            if replicas.iter().any(has_backup) {
                moved.push(name);
            } else {
                lost.push(name);
            }
        }
    }
    if !moved.is_empty() {
        return Some(format!(
            "no backup is sure to have all of {}, because replicas moved between the backups; \
             run `rivven-node balancer pause`, and back up all nodes again",
            some_of(&moved)
        ));
    }
    (!lost.is_empty()).then(|| {
        format!(
            "no backup is sure to have all of {}, because the last in-sync replicas are on nodes that have left the cluster",
            some_of(&lost)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_was_out_of_sync_does_not_cover_a_moved_partition() {
        let [a, b, c] = [1, 2, 3].map(BrokerId::new);
        assert!(!is_covered(&[&[a, b], &[a], &[b, c]], &[b]));
        assert!(is_covered(&[&[a, b], &[b, c]], &[b]));
        assert!(is_covered(&[&[a], &[c]], &[a]));
        assert!(!is_covered(&[&[a], &[c]], &[]));
    }
}
