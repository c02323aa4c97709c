//! The goals of [`super::Rules::First`], as far as they differ. Their results must not change.

mod fill;

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, MoveReason};

use super::model::{Freedom, Model};
use super::timers::{Timers, restart_time};
use super::{Condition, Obstacle, relieve, repair, traffic};

pub(super) fn plan(
    model: &mut Model<'_>,
    timers: &mut Timers,
    filling: &mut BTreeSet<BrokerId>,
    relieving: &mut BTreeSet<BrokerId>,
) {
    repair::cancel(model, timers);
    if let Some(grace) = repair::guard(model, timers) {
        let lost = on_lost_nodes(model, timers, grace);
        repair::rebuild(model, lost, filling);
    }
    let mut partitions = model.cluster.partitions.iter();
    if partitions.any(|p| p.bytes.is_none() && !p.in_sync.is_empty()) {
        return;
    }
    let repairs = model.proposal.copies.len();
    model.let_rest(timers.resting());
    relieve::plan(model, timers, relieving);
    let mut hindrance = hindrance(timers, model);
    if hindrance.is_some() || model.proposal.copies.len() == repairs {
        if hindrance.is_none() && model.cluster.is_operator_at_work {
            hindrance = Some(Obstacle::OperatorAtWork);
        }
        spread_racks(model, timers);
        fill::plan(model, timers, filling, hindrance.is_none());
        traffic::plan(model, timers, filling);
    }
    if let Some(hindrance) = hindrance {
        model.withhold(repairs, hindrance);
    }
}

/// The replicas of the nodes that have stayed down, as partitions and nodes.
fn on_lost_nodes(model: &mut Model<'_>, timers: &Timers, grace: Duration) -> Vec<(usize, usize)> {
    let mut lost = Vec::new();
    for node in repair::down(model) {
        let load = &model.nodes[node];
        let left = timers
            .down
            .left(load.node.id, model.now, model.settings.repair_delay);
        let left = left.unwrap_or_default().max(grace);
        if left.is_zero() {
            lost.extend(load.held.iter().map(|partition| (*partition, node)));
        } else {
            model.delay(MoveReason::Repair, node, left);
        }
    }
    lost
}

fn count_racks(model: &Model<'_>, nodes: impl Iterator<Item = usize>) -> usize {
    let racks: BTreeSet<usize> = nodes.map(|node| model.nodes[node].rack).gather();
    racks.len()
}

fn spread_racks(model: &mut Model<'_>, timers: &Timers) {
    let delay = model.settings.fill_delay;
    let is_settled = |node: usize| {
        timers
            .up
            .has_passed(model.nodes[node].node.id, model.now, delay)
    };
    let racks = count_racks(model, model.takers());
    if racks < 2 || !model.takers().all(is_settled) {
        return;
    }
    for partition in 0..model.replicas.len() {
        let replicas = model.replicas[partition].iter().copied();
        let is_crowded =
            |node: &usize| model.nodes[*node].takes() && model.crowd(partition, *node, *node) > 0;
        let crowded = replicas.clone().filter(is_crowded);
        let Some(from) = crowded.max_by_key(|node| model.weighted(*node, model.nodes[*node].bytes))
        else {
            continue;
        };
        if model.freedom[partition] != Freedom::Free
            || count_racks(model, replicas) >= racks
            || !model.search()
        {
            continue;
        }
        let is_elsewhere = |to| model.crowd(partition, from, to) == 0;
        if let Some(to) = model.best_target(partition, from, model.balance_percent(), is_elsewhere)
        {
            model.copy(partition, from, to, MoveReason::Rack);
        }
    }
}

/// Why only repairs may run now, if that is so.
fn hindrance(timers: &Timers, model: &Model<'_>) -> Option<Obstacle> {
    let cluster = model.cluster;
    let settings = model.settings;
    let now = model.now;
    if let Some(weak) = (cluster.partitions.iter()).find(|p| p.in_sync.len() < p.min_in_sync) {
        return Some(Obstacle::UnderMinIsr { example: weak.id });
    }
    let is_outage = |obstacle: &Obstacle| matches!(obstacle, Obstacle::Outage { .. });
    let has_outage = model.proposal.obstacles.iter().any(is_outage);
    let restart_time = restart_time(settings);
    let restarting = model.nodes.iter().find(|load| match load.node.condition {
        Condition::Down if load.held.is_empty() => false,
        Condition::Down => {
            has_outage
                || !timers
                    .down
                    .has_passed(load.node.id, now, settings.repair_delay)
        }
        _ => !timers.up.has_passed(load.node.id, now, restart_time),
    });
    let restarting = restarting.map(|load| Obstacle::Restarting { node: load.node.id });
    restarting.or_else(|| cluster.is_upgrading.then_some(Obstacle::Upgrading))
}
