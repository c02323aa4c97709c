//! Spreads the replicas that share a rack unnecessarily.

use std::collections::BTreeMap;

use rivven_core_types::MoveReason;

use super::model::{Freedom, Model};
use super::timers::Timers;
use super::{Condition, Hold};

pub(super) fn plan(model: &mut Model<'_>, timers: &Timers) {
    let mut racks: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for node in model.takers() {
        racks.entry(model.nodes[node].rack).or_default().push(node);
    }
    if racks.len() < 2 {
        return;
    }
    let delay = model.settings.fill_delay;
    let ids = model.nodes.iter().map(|load| load.node.id);
    let ready = Vec::from_iter(
        ids.map(|id| model.is_requested || timers.up.has_passed(id, model.now, delay)),
    );
    for partition in 0..model.replicas.len() {
        while let Some(from) = crowded(model, partition, &racks) {
            // Racks matter more than a rest, and no other move for balance undoes this one.
            if model.freedom[partition] == Freedom::Resting {
                model.freedom[partition] = Freedom::Free;
            }
            if !separate(model, partition, from, &ready) {
                break;
            }
        }
    }
}

fn widens(model: &Model<'_>, partition: usize, from: usize, to: usize) -> bool {
    model.crowd(partition, from, to) < model.crowd(partition, from, from)
}

/// The replica to move, if one of `racks` has a free node and fewer of the partition's replicas.
fn crowded(
    model: &Model<'_>,
    partition: usize,
    racks: &BTreeMap<usize, Vec<usize>>,
) -> Option<usize> {
    let crowd = |node: &usize| model.crowd(partition, *node, *node);
    let may_give =
        |node: &usize| crowd(node) > 0 && model.nodes[*node].node.condition == Condition::Up;
    let rank = |node: &usize| {
        let load = &model.nodes[*node];
        let amounts = [load.bytes, load.replicas].map(|amount| model.weighted(*node, amount));
        (crowd(node), load.takes(), amounts)
    };
    let replicas = model.replicas[partition].iter().copied();
    let from = replicas.filter(may_give).max_by_key(rank)?;
    let mut free = racks
        .values()
        .filter_map(|nodes| nodes.iter().find(|to| !model.holds(**to, partition)));
    free.any(|to| widens(model, partition, from, *to))
        .then_some(from)
}

/// Moves the replica to one of the `ready` nodes in another rack, or says why not. Returns whether it moves.
fn separate(model: &mut Model<'_>, partition: usize, from: usize, ready: &[bool]) -> bool {
    if let Some(cause) = model.restraint(partition) {
        model.hold(MoveReason::Rack, from, cause);
        return false;
    }
    if !model.search() {
        return false;
    }
    let is_elsewhere = |to: usize| ready[to] && widens(model, partition, from, to);
    let percent = model.balance_percent();
    if let Some(to) = model.best_target(partition, from, percent, is_elsewhere) {
        model.copy(partition, from, to, MoveReason::Rack);
        return true;
    }
    let is_allowed =
        |to: &usize| widens(model, partition, from, *to) && model.may_take(partition, from, *to);
    let allowed = model.takers().filter(is_allowed);
    let closest = allowed
        .map(|to| (model.missing(partition, to, percent), to))
        .min();
    match closest {
        Some((0, to)) => model.hold(
            MoveReason::Rack,
            from,
            Hold::Unsettled(model.nodes[to].node.id),
        ),
        Some((missing, to)) => model.wait_for_space(partition, MoveReason::Rack, to, missing),
        None => model.wait_for_node(partition, from, MoveReason::Rack),
    }
    false
}
