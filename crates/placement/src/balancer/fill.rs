//! Decides which nodes are to get their share, and when they have it.

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason};

use super::model::Model;
use super::shares::{Shares, is_short_without};
use super::timers::Timers;
use super::{Hold, leaders, spread};

/// `levelled` has the nodes of `filling` for which the leaders have been evened out since their last copy.
pub(super) fn plan(
    model: &mut Model<'_>,
    timers: &mut Timers,
    filling: &mut BTreeSet<BrokerId>,
    levelled: &mut BTreeSet<BrokerId>,
) {
    let shares = Shares::assign(model);
    let due = due(model, &shares, timers, filling);
    levelled.retain(|id| filling.contains(id));
    if due.is_empty() {
        return;
    }
    // The shares depend on all sizes. A leader reports its own within seconds.
    let mut partitions = model.cluster.partitions.iter();
    if let Some(unknown) = partitions.find(|p| p.bytes.is_none() && !p.in_sync.is_empty()) {
        for node in due {
            model.hold(MoveReason::Fill, node, Hold::UnknownSize(unknown.id));
        }
        return;
    }
    let holds = spread::plan(model, &shares, &due);
    let is_copying = due.iter().any(|node| model.nodes[*node].is_receiving);
    let ids = due.iter().map(|node| model.nodes[*node].node.id);
    let waiting = Vec::from_iter(ids.filter(|id| filling.contains(id) && !levelled.contains(id)));
    // Copies take leaderships along, so the leaders come last.
    if !is_copying && !waiting.is_empty() && !leaders::plan(model) {
        levelled.extend(waiting);
    }
    for node in due {
        let id = model.nodes[node].node.id;
        let cause = holds.get(&node).copied().unwrap_or(Hold::NoUsefulMove);
        if model.nodes[node].is_receiving {
            filling.insert(id);
            levelled.remove(&id);
        } else if !spread::is_final(cause) {
            model.hold(MoveReason::Fill, node, cause);
        } else if model.has_searches() {
            let is_empty = is_empty(model, &shares, node);
            if is_empty || is_short_without(model, node, 0) {
                model.hold(MoveReason::Fill, node, cause);
            }
            if levelled.contains(&id) && !is_empty {
                filling.remove(&id);
            }
        }
    }
}

fn is_empty(model: &Model<'_>, shares: &Shares, node: usize) -> bool {
    let replicas = shares.of_replicas(model, node);
    replicas.has == 0 && replicas.low >= 2
}

fn is_relieved(model: &Model<'_>, node: usize) -> bool {
    model.nodes[node].ceiling < 100
}

/// The nodes whose delay has passed. The proposal says how long the others wait.
fn due(
    model: &mut Model<'_>,
    shares: &Shares,
    timers: &mut Timers,
    filling: &mut BTreeSet<BrokerId>,
) -> Vec<usize> {
    let short = model
        .takers()
        .filter(|node| is_short_without(model, *node, 0));
    timers
        .short
        .update(model.now, short.map(|node| model.nodes[node].node.id));
    let mut due = Vec::new();
    for node in 0..model.nodes.len() {
        let id = model.nodes[node].node.id;
        // A node that gives replicas away in an emergency is filled when that is over.
        if !model.nodes[node].takes() || is_relieved(model, node) {
            continue;
        }
        if is_empty(model, shares, node) {
            filling.insert(id);
        }
        let timer = if filling.contains(&id) {
            &timers.up
        } else {
            &timers.short
        };
        // A rebalance or a new topic may have given the node its share meanwhile.
        let replicas = shares.of_replicas(model, node);
        let lacks = replicas.has < replicas.low || is_short_without(model, node, 0);
        let is_fit = !model.nodes[node].is_doubtful && !model.nodes[node].is_unsteady;
        match timer.left(id, model.now, model.settings.fill_delay) {
            Some(Duration::ZERO) if is_fit => due.push(node),
            Some(Duration::ZERO) if lacks => {
                model.hold(MoveReason::Fill, node, Hold::Unsettled(id))
            }
            Some(left) if lacks => model.delay(MoveReason::Fill, node, left),
            _ => {}
        }
    }
    due
}
