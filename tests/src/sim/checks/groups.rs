//! Checks the state of the consumer groups on each node.

use rivven_coordinator::RaftState;
use rivven_coordinator::consumer_groups::Group;
use rivven_core_types::{PartitionId, Term};

use crate::sim::state::context::{Node, RunContext};

/// Checks the group state that a node has applied.
pub(crate) fn check_groups(ctx: &RunContext, node: &Node) {
    let groups = node.coordinator.groups();
    let state = groups.applied_state();
    let mut history = ctx.history();
    let at = (state.applied().get(), state.hash());
    if history.group_hashes.get(&node.number) == Some(&(node.instance, at)) {
        return;
    }
    history
        .group_hashes
        .insert(node.number, (node.instance, at));
    let known = *history.group_states.entry(at.0).or_insert(at.1);
    drop(history);
    if known != at.1 {
        let detail = format!("at index {}: {known:016x} and {:016x}", at.0, at.1);
        ctx.violate("equal index, equal groups", detail);
    }
    let raft = groups.raft_status();
    if groups.is_coordinator() && raft.state == RaftState::Leader {
        for group in state.groups() {
            check_group(ctx, group, raft.term);
        }
    }
}

fn check_group(ctx: &RunContext, group: &Group, term: Term) {
    let mut history = ctx.history();
    let Some(seen) = history.groups.get_mut(group.id()) else {
        return;
    };
    // A coordinator that wakes from a pause may apply entries before it learns of its successor.
    if term < seen.term {
        return;
    }
    seen.term = term;
    let checked = [
        ("a partition has one owner", seen.on_state(group)),
        ("assigned partitions stay assigned", seen.on_target(group)),
    ];
    drop(history);
    for (invariant, found) in checked {
        if let Err(detail) = found {
            ctx.violate(invariant, format!("{:?}: {detail}", group.id()));
        }
    }
}

/// Whether every group with members is stable.
pub(crate) fn settled(ctx: &RunContext, partitions: &[PartitionId]) -> bool {
    let coordinator = ctx.running().into_iter();
    let mut coordinator = coordinator.filter(|node| node.coordinator.groups().is_coordinator());
    let Some(node) = coordinator.next() else {
        return false;
    };
    let state = node.coordinator.groups().applied_state();
    let history = ctx.history();
    history.groups.iter().all(|(id, seen)| {
        let group = state.group(id);
        group.is_some_and(|group| seen.is_settled(group, partitions))
    })
}
