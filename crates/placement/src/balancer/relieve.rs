//! Moves replicas off the disks that are above the limit.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{Arrange as _, BrokerId, MoveReason};

use super::Condition;
use super::model::{Freedom, Model, RELIEF_POINTS};
use super::timers::Timers;

/// How long a node needs to delete a replica that has moved, and to report its disk again.
const DELETION_TIME: Duration = Duration::from_secs(5);

pub(super) fn plan(model: &mut Model<'_>, timers: &Timers, relieving: &mut BTreeSet<BrokerId>) {
    let limit = model.settings.disk_limit_percent;
    let (goal, mut due) = (limit.saturating_sub(RELIEF_POINTS), Vec::new());
    for node in 0..model.nodes.len() {
        let load = &model.nodes[node];
        let id = load.node.id;
        let runs = matches!(load.node.condition, Condition::Up | Condition::Unfit);
        let Some(disk) = load.node.disk.filter(|_| runs) else {
            continue;
        };
        let above = |percent| disk.excess(0, percent).saturating_sub(load.outgoing);
        let excess = above(goal);
        if above(limit) > 0 {
            relieving.insert(id);
        } else if excess == 0 {
            relieving.remove(&id);
        }
        let gave = timers.gave.get(&id);
        let is_deleting = gave.is_some_and(|at| model.now.saturating_sub(*at) < DELETION_TIME);
        if relieving.contains(&id) {
            // Two such disks would otherwise pass a replica back and forth.
            model.nodes[node].ceiling = goal;
            due.extend((!is_deleting).then_some((node, excess)));
        }
    }
    for (node, excess) in due {
        relieve(model, node, excess);
    }
}

fn relieve(model: &mut Model<'_>, node: usize, mut excess: u64) {
    // Moving many tiny replicas frees nothing.
    let least = (excess / 1_000).max(1);
    let may_move = |partition: &usize| {
        matches!(model.freedom[*partition], Freedom::Free | Freedom::Resting)
            && model.bytes_of(*partition) >= least
    };
    let mut candidates: Vec<usize> = (model.nodes[node].held.iter().copied())
        .filter(may_move)
        .collect();
    candidates.arrange_by_key(|partition| Reverse(model.bytes_of(*partition)));
    let known = model.proposal.obstacles.clone();
    // The largest that the excess covers comes first. If there is none, the smallest ends it.
    while excess > 0 && !candidates.is_empty() {
        let covered = candidates.partition_point(|partition| model.bytes_of(*partition) > excess);
        let partition = candidates.remove(covered.min(candidates.len() - 1));
        // A target that ended up near the limit would soon need relief itself.
        let percent = (model.settings.disk_limit_percent).saturating_sub(RELIEF_POINTS / 2);
        if let Some(to) = model.place_or_wait(partition, node, MoveReason::Relieve, percent) {
            model.copy(partition, node, to, MoveReason::Relieve);
            excess = excess.saturating_sub(model.bytes_of(partition));
        }
    }
    if excess == 0 {
        model.proposal.obstacles = known;
    }
}
