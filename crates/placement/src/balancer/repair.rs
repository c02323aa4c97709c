//! Rebuilds lost replicas, and gives up the copies that cannot end well.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Arrange as _, BrokerId, MoveReason, RackId};

use super::model::{Freedom, HARD_LIMIT_PERCENT, Model};
use super::timers::{Timers, patience};
use super::{Cancellation, Condition, Node, Obstacle};

/// How far a target may be headed above the hard limit before its copies are cancelled, in points.
/// It keeps a copy that has just fitted from being cancelled and started again.
const CANCEL_POINTS: u64 = 2;

pub(super) fn cancel(model: &mut Model<'_>, timers: &Timers) {
    if model.cluster.transfers.is_empty() {
        return;
    }
    let by_id = model.partitions_by_id();
    let patience = patience(model.settings);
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
        let is_stalled = timers.is_stalled(model, running);
        let load = &mut model.nodes[to];
        let keeps_falling = load.node.condition == Condition::Down
            && timers.unsteady.has_passed(running.to, model.now, patience);
        let percent = HARD_LIMIT_PERCENT + CANCEL_POINTS;
        let why = if keeps_falling || timers.down.has_passed(running.to, model.now, patience) {
            Cancellation::TargetDown
        } else if running.reason == Some(MoveReason::Repair)
            && running.from.is_some_and(|from| in_sync.contains(&from))
        {
            Cancellation::SourceBack
        } else if (load.node.disk).is_some_and(|disk| disk.excess(load.incoming, percent) > 0) {
            load.incoming = load.incoming.saturating_sub(running.bytes_left);
            Cancellation::TargetFull
        } else if is_stalled {
            Cancellation::Stalled
        } else {
            continue;
        };
        model.freedom[partition] = Freedom::Fixed;
        model.proposal.cancel.push((*running, why));
    }
}

/// The nodes that are down unexpectedly, and have replicas.
pub(super) fn down(model: &Model<'_>) -> Vec<usize> {
    let is_down = |node: &usize| {
        let load = &model.nodes[*node];
        load.node.condition == Condition::Down
            && !load.held.is_empty()
            && !load.node.is_in_maintenance
    };
    (0..model.nodes.len()).filter(is_down).collect()
}

/// The guard against a network partition. Returns `None` during an outage, and otherwise how long
/// repairs must still wait after the last one.
pub(super) fn guard(model: &mut Model<'_>, timers: &mut Timers) -> Option<Duration> {
    let down = down(model);
    if is_outage(model, down.len()) {
        let down = down.iter().map(|node| model.nodes[*node].node.id).collect();
        model.proposal.obstacles.push(Obstacle::Outage { down });
        timers.outage = Some(model.now);
        return None;
    }
    // After an outage the nodes return one by one, and the last one is not lost.
    let end = timers.outage.map(|at| at + patience(model.settings));
    Some(end.unwrap_or_default().saturating_sub(model.now))
}

/// Plans the repairs of the `lost` replicas, which are partitions and nodes. A node that loses replicas
/// this way is added to `filling`, since it may return.
pub(super) fn rebuild(
    model: &mut Model<'_>,
    mut lost: Vec<(usize, usize)>,
    filling: &mut BTreeSet<BrokerId>,
) {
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
    let mut racks: BTreeMap<&RackId, Vec<&Node>> = BTreeMap::new();
    let mut nodes = 0;
    for load in &model.nodes {
        let is_down = load.node.condition == Condition::Down && !load.node.is_in_maintenance;
        if is_down && load.held.is_empty() {
            continue;
        }
        nodes += 1;
        if let Some(rack) = &load.node.rack {
            racks.entry(rack).or_default().push(load.node);
        }
    }
    let is_lost = |rack: &Vec<&Node>| {
        let is_planned = rack.iter().all(|node| node.is_in_maintenance);
        rack.len() > 1 && !is_planned && rack.iter().all(|node| node.condition == Condition::Down)
    };
    down * 3 > nodes || racks.values().any(is_lost)
}
