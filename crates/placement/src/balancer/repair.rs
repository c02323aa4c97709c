//! Rebuilds the replicas of lost nodes, and gives up the copies that cannot end well.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Arrange as _, BrokerId, MoveReason, RackId};

use super::model::{Freedom, HARD_LIMIT_PERCENT, Model};
use super::timers::Timers;
use super::{Cancellation, Condition, Obstacle};

/// How long a copy waits for a target that is down, and a repair after an outage, unless the repair
/// delay is shorter.
const TARGET_PATIENCE: Duration = Duration::from_secs(60);

/// How far a target may be headed above the hard limit before its copies are cancelled, in points.
/// It keeps a copy that has just fitted from being cancelled and started again.
const CANCEL_POINTS: u64 = 2;

pub(super) fn cancel(model: &mut Model<'_>, timers: &Timers) {
    if model.cluster.transfers.is_empty() {
        return;
    }
    let (by_id, patience) = (
        model.partitions_by_id(),
        TARGET_PATIENCE.min(model.settings.repair_delay),
    );
    for running in model
        .cluster
        .transfers
        .iter()
        .filter(|t| t.reason.is_some())
    {
        let (Some(&partition), Some(to)) =
            (by_id.get(&running.partition), model.index_of(running.to))
        else {
            continue;
        };
        let in_sync = &model.cluster.partitions[partition].in_sync;
        let load = &mut model.nodes[to];
        let percent = HARD_LIMIT_PERCENT + CANCEL_POINTS;
        let why = if timers.down.has_passed(running.to, model.now, patience) {
            Cancellation::TargetDown
        } else if running.reason == Some(MoveReason::Repair)
            && running.from.is_some_and(|from| in_sync.contains(&from))
        {
            Cancellation::SourceBack
        } else if (load.node.disk).is_some_and(|disk| disk.excess(load.incoming, percent) > 0) {
            load.incoming = load.incoming.saturating_sub(running.bytes_left);
            Cancellation::TargetFull
        } else {
            continue;
        };
        model.freedom[partition] = Freedom::Fixed;
        model.proposal.cancel.push((*running, why));
    }
}

/// Plans the repairs. A node that loses replicas this way is added to `filling`, since it may return.
pub(super) fn plan(model: &mut Model<'_>, timers: &mut Timers, filling: &mut BTreeSet<BrokerId>) {
    let is_down = |node: &usize| {
        let load = &model.nodes[*node];
        load.node.condition == Condition::Down && !load.held.is_empty()
    };
    let down: Vec<usize> = (0..model.nodes.len()).filter(is_down).collect();
    if is_outage(model, down.len()) {
        let down = down.iter().map(|node| model.nodes[*node].node.id).collect();
        model.proposal.obstacles.push(Obstacle::Outage { down });
        timers.outage = Some(model.now);
        return;
    }
    // After an outage the nodes return one by one, and the last one is not lost.
    let patience = TARGET_PATIENCE.min(model.settings.repair_delay);
    let grace = (timers.outage).map_or(Duration::ZERO, |at| {
        (at + patience).saturating_sub(model.now)
    });
    let mut lost = Vec::new();
    for node in down {
        let load = &model.nodes[node];
        match timers
            .down
            .left(load.node.id, model.now, model.settings.repair_delay)
            .map(|left| left.max(grace))
        {
            Some(Duration::ZERO) => {
                lost.extend(load.held.iter().map(|partition| (*partition, node)))
            }
            left => model.delay(MoveReason::Repair, node, left.unwrap_or_default()),
        }
    }
    let partitions = &model.cluster.partitions;
    if let Some((pinned, _)) = lost
        .iter()
        .find(|(partition, _)| partitions[*partition].is_pinned)
    {
        let example = partitions[*pinned].id;
        model.proposal.obstacles.push(Obstacle::Pinned { example });
    }
    // Without a complete copy there is nothing to copy from.
    lost.retain(|(partition, _)| {
        let known = &partitions[*partition];
        model.freedom[*partition] != Freedom::Fixed
            && known.bytes.is_some()
            && !known.in_sync.is_empty()
    });
    lost.arrange_by_key(|(partition, _)| {
        let known = &partitions[*partition];
        (known.in_sync.len(), Reverse(known.bytes))
    });
    for (partition, from) in lost {
        if let Some(to) =
            model.place_or_wait(partition, from, MoveReason::Repair, HARD_LIMIT_PERCENT)
        {
            model.copy(partition, from, to, MoveReason::Repair);
            filling.insert(model.nodes[from].node.id);
        }
    }
}

/// Whether more than a third of the nodes is down, or a whole rack of several nodes. A node that is down
/// and has no replicas left does not count.
fn is_outage(model: &Model<'_>, down: usize) -> bool {
    let mut racks: BTreeMap<&RackId, (usize, usize)> = BTreeMap::new();
    let mut nodes = 0;
    for load in &model.nodes {
        let is_down = load.node.condition == Condition::Down;
        if is_down && load.held.is_empty() {
            continue;
        }
        nodes += 1;
        if let Some(rack) = &load.node.rack {
            let (all, down) = racks.entry(rack).or_default();
            (*all, *down) = (*all + 1, *down + usize::from(is_down));
        }
    }
    down * 3 > nodes || racks.values().any(|(all, down)| *all > 1 && all == down)
}
