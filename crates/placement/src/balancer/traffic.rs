//! Moves leaders off the nodes that serve much more than their share of the clients' traffic.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rivven_core_types::{Arrange as _, BrokerId, MoveReason};

use super::model::{Freedom, Model, traffic_of};
use super::shares::is_short_without;
use super::timers::Timers;
use super::{Hold, Obstacle};

/// A node is hot if it exceeds its share by that share divided by this.
const HOT_DIVISOR: u64 = 4;

/// A hot node gives leaders away until it exceeds its share by at most that share divided by this.
const COOL_DIVISOR: u64 = 10;

/// A move must lower the higher traffic of its two nodes by the share divided by this.
const GAIN_DIVISOR: u64 = 50;

/// The traffic above which a node is hot, of the `total` on all nodes.
pub(super) fn hot_above(model: &Model<'_>, node: usize, total: u64) -> u64 {
    let share = model.share(node, total);
    share.saturating_add((share / HOT_DIVISOR).max(model.settings.hot_min_rate))
}

pub(super) fn plan(model: &mut Model<'_>, timers: &mut Timers, filling: &BTreeSet<BrokerId>) {
    let total = model.total(|load| load.traffic);
    let is_hot =
        |model: &Model<'_>, node: usize| model.nodes[node].traffic > hot_above(model, node, total);
    let mut hot: Vec<usize> = model.takers().filter(|node| is_hot(model, *node)).collect();
    (timers.hot).update(model.now, hot.iter().map(|node| model.nodes[*node].node.id));
    hot.arrange_by_key(|node| Reverse(model.weighted(*node, model.nodes[*node].traffic)));
    for node in hot {
        let id = model.nodes[node].node.id;
        let left = timers.hot.left(id, model.now, model.settings.hot_delay);
        if let Some(left) = left.filter(|left| !left.is_zero()) {
            if !model.has_first_rules() {
                model.delay(MoveReason::Traffic, node, left);
            }
            continue;
        }
        let traffic = model.nodes[node].traffic;
        let partitions = &model.cluster.partitions;
        let held = model.nodes[node].held.iter().copied();
        let mut led: Vec<usize> = held
            .filter(|partition| model.replicas[*partition][0] == node)
            .collect();
        led.arrange_by_key(|partition| Reverse(traffic_of(&partitions[*partition])));
        let before = model.proposal.leaders.len();
        shed(model, node, &led, total, move_leader);
        if model.proposal.leaders.len() > before {
            continue;
        }
        match led.first().map(|busiest| &partitions[*busiest]) {
            Some(busiest) if traffic_of(busiest) > hot_above(model, node, total) => {
                let (partition, node) = (busiest.id, id);
                (model.proposal.obstacles).push(Obstacle::HotPartition { partition, node });
                continue;
            }
            // A leadership that has just moved may help again after its rest, and costs no copy.
            _ if led
                .iter()
                .any(|partition| model.freedom[*partition] == Freedom::Resting) => {}
            _ if filling.contains(&id) => {}
            _ => shed(model, node, &led, total, move_replica),
        }
        if model.nodes[node].traffic == traffic {
            let mut busy = led
                .iter()
                .filter(|partition| traffic_of(&partitions[**partition]) > 0);
            let cause = busy.find_map(|partition| model.restraint(*partition));
            model.hold(
                MoveReason::Traffic,
                node,
                cause.unwrap_or(Hold::NoUsefulMove),
            );
        }
    }
}

/// Offers the partitions in `led` to other nodes until `node` is cool.
fn shed(
    model: &mut Model<'_>,
    node: usize,
    led: &[usize],
    total: u64,
    give: fn(&mut Model<'_>, usize, usize, u64),
) {
    let share = model.share(node, total);
    let gain = (share / GAIN_DIVISOR).max(1);
    for partition in led.iter().copied() {
        let is_cool = model.nodes[node].traffic <= share.saturating_add(share / COOL_DIVISOR);
        // Many quiet partitions can be hot together, so each needs to carry only a little.
        if is_cool || traffic_of(&model.cluster.partitions[partition]) <= gain / 100 {
            break;
        }
        if model.freedom[partition] == Freedom::Free {
            give(model, partition, node, gain);
        }
    }
}

/// The coolest of `candidates`, if it would stay cooler than `from` is now.
fn coolest(
    model: &Model<'_>,
    partition: usize,
    (from, gain): (usize, u64),
    candidates: impl Iterator<Item = usize>,
) -> Option<usize> {
    let more = traffic_of(&model.cluster.partitions[partition]);
    let after = |to: usize| model.weighted(to, model.nodes[to].traffic.saturating_add(more));
    let to = candidates.min_by_key(|to| after(*to))?;
    let before = model.weighted(from, model.nodes[from].traffic.saturating_sub(gain));
    (after(to) < before).then_some(to)
}

fn move_leader(model: &mut Model<'_>, partition: usize, from: usize, gain: u64) {
    let followers = model.replicas[partition][1..].iter().copied();
    let candidates = followers.filter(|to| model.may_lead(*to));
    if let Some(to) = coolest(model, partition, (from, gain), candidates) {
        model.lead(partition, to, MoveReason::Traffic);
    }
}

fn move_replica(model: &mut Model<'_>, partition: usize, from: usize, gain: u64) {
    if !model.search() {
        return;
    }
    // Filling would bring a replica back.
    if is_short_without(model, from, model.bytes_of(partition)) {
        return;
    }
    let candidates = model
        .takers()
        .filter(|to| model.may_balance(partition, from, *to));
    if let Some(to) = coolest(model, partition, (from, gain), candidates) {
        model.copy(partition, from, to, MoveReason::Traffic);
    }
}
