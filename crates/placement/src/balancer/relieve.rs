//! Moves replicas off the disks that are above the limit.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{Arrange as _, BrokerId, MoveReason};

use super::model::{Freedom, HARD_LIMIT_PERCENT, Model, RELIEF_POINTS};
use super::timers::Timers;
use super::{Condition, Hold};
use crate::Risk;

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
        let deleted_at = timers.gave.get(&id).map(|at| *at + DELETION_TIME);
        let deleting = deleted_at.unwrap_or_default().saturating_sub(model.now);
        if relieving.contains(&id) {
            // Two such disks would otherwise pass a replica back and forth.
            model.nodes[node].ceiling = goal;
            if deleting.is_zero() {
                due.push((node, excess));
            } else if model.nodes[node].outgoing == 0 && !model.has_first_rules() {
                model.delay(MoveReason::Relieve, node, deleting);
            }
        }
    }
    for (node, excess) in due {
        relieve(model, node, excess);
    }
}

/// Why relief must leave the replica on `node`, if it must.
fn restraint(model: &Model<'_>, partition: usize, node: usize) -> Option<Hold> {
    let known = &model.cluster.partitions[partition];
    match model.freedom[partition] {
        Freedom::Resting => None,
        // A full disk takes its replicas out of sync, so those must be able to leave.
        Freedom::Lacking if !model.has_first_rules() => {
            match Risk::of(
                Some(model.nodes[node].node.id),
                &known.in_sync,
                known.min_in_sync,
            ) {
                Risk::Safe => None,
                Risk::UnderMinIsr => Some(Hold::UnderMinIsr(known.id)),
                Risk::NoSource => Some(Hold::NoSource(known.id)),
            }
        }
        _ => model.restraint(partition),
    }
}

/// Whether the move would spread the partition less evenly, and leave most of its replicas in one rack.
fn makes_majority(model: &Model<'_>, partition: usize, from: usize, to: usize) -> bool {
    model.narrows(partition, from, to)
        && model.crowd(partition, from, to) >= model.replicas[partition].len() / 2
}

fn relieve(model: &mut Model<'_>, node: usize, excess: u64) {
    // Moving many tiny replicas frees nothing.
    let least = (excess / 1_000).max(1);
    let mut cause = Hold::NoUsefulMove;
    let mut candidates = Vec::new();
    for partition in model.nodes[node].held.iter().copied() {
        match restraint(model, partition, node) {
            Some(hold) => cause = hold,
            None if model.bytes_of(partition) >= least => candidates.push(partition),
            None => {}
        }
    }
    candidates.arrange_by_key(|partition| Reverse(model.bytes_of(*partition)));
    // A target that ended up near the limit would soon need relief itself.
    let percent = model
        .settings
        .disk_limit_percent
        .saturating_sub(RELIEF_POINTS / 2);
    let mut relief = Relief {
        node,
        excess,
        candidates,
    };
    let known = model.proposal.obstacles.clone();
    if !model.has_first_rules() {
        relief.shed(model, |model, partition| {
            let keeps_racks = |to| !model.narrows(partition, node, to);
            let to = model.best_target(partition, node, percent, keeps_racks)?;
            // A search that fails counts when it is repeated below, so that some are left for that.
            model.search().then_some(to)
        });
    }
    relief.shed(model, |model, partition| {
        let to = model.place_or_wait(partition, node, MoveReason::Relieve, percent)?;
        if makes_majority(model, partition, node, to)
            && !is_critical(model, node)
            && !model.has_first_rules()
        {
            cause = Hold::Racks(model.cluster.partitions[partition].id);
            return None;
        }
        Some(to)
    });
    if relief.excess == 0 {
        model.proposal.obstacles = known;
    } else if model.nodes[node].outgoing == 0
        && (relief.candidates.is_empty() || cause != Hold::NoUsefulMove)
    {
        model.hold(MoveReason::Relieve, node, cause);
    }
}

/// Whether the disk will soon refuse records, which would cost all its partitions their copy in its rack.
fn is_critical(model: &Model<'_>, node: usize) -> bool {
    let load = &model.nodes[node];
    load.node
        .disk
        .is_some_and(|disk| disk.excess(0, HARD_LIMIT_PERCENT) > load.outgoing)
}

/// What one disk has yet to give away.
struct Relief {
    node: usize,
    excess: u64,
    /// The partitions that may leave, the largest first.
    candidates: Vec<usize>,
}

impl Relief {
    /// Moves the candidates for which `target` finds a node, until the excess is gone.
    fn shed(
        &mut self,
        model: &mut Model<'_>,
        mut target: impl FnMut(&mut Model<'_>, usize) -> Option<usize>,
    ) {
        let mut untried = self.candidates.clone();
        // The largest that the excess covers comes first. If there is none, the smallest ends it.
        while self.excess > 0 && !untried.is_empty() && model.has_searches() {
            let covered =
                untried.partition_point(|partition| model.bytes_of(*partition) > self.excess);
            let partition = untried.remove(covered.min(untried.len() - 1));
            if let Some(to) = target(model, partition) {
                model.copy(partition, self.node, to, MoveReason::Relieve);
                self.excess = self.excess.saturating_sub(model.bytes_of(partition));
            }
        }
        self.candidates
            .retain(|partition| model.holds(self.node, *partition));
    }
}
