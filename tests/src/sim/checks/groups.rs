//! Checks the state of the consumer groups on each node.

use rivven_coordinator::consumer_groups::Group;
use rivven_core_types::PartitionId;

use crate::sim::state::context::{Node, Stage};

/// Checks the group state that a node has applied.
pub(crate) fn look_at_groups(stage: &Stage, node: &Node) {
    let groups = node.coordinator.groups();
    let state = groups.applied_state();
    let mut history = stage.history();
    let at = (state.applied().get(), state.hash());
    if history.group_hashes.get(&node.number) == Some(&(node.life, at)) {
        return;
    }
    history.group_hashes.insert(node.number, (node.life, at));
    let known = *history.group_states.entry(at.0).or_insert(at.1);
    drop(history);
    if known != at.1 {
        let detail = format!("at index {}: {known:016x} and {:016x}", at.0, at.1);
        stage.violate("equal index, equal groups", detail);
    }
    if groups.is_coordinator() {
        state.groups().for_each(|group| look_at_group(stage, group));
    }
}

fn look_at_group(stage: &Stage, group: &Group) {
    let mut history = stage.history();
    let Some(seen) = history.groups.get_mut(group.id()) else {
        return;
    };
    let checked = [
        ("a partition has one owner", seen.on_state(group)),
        ("assigned partitions stay assigned", seen.on_target(group)),
    ];
    drop(history);
    for (invariant, found) in checked {
        if let Err(detail) = found {
            stage.violate(invariant, format!("{:?}: {detail}", group.id()));
        }
    }
}

/// Whether every group with members is stable.
pub(crate) fn settled(stage: &Stage, partitions: &[PartitionId]) -> bool {
    let coordinator = stage.living().into_iter();
    let mut coordinator = coordinator.filter(|node| node.coordinator.groups().is_coordinator());
    let Some(node) = coordinator.next() else {
        return false;
    };
    let state = node.coordinator.groups().applied_state();
    let history = stage.history();
    history.groups.iter().all(|(id, seen)| {
        let group = state.group(id);
        group.is_some_and(|group| seen.is_settled(group, partitions))
    })
}
