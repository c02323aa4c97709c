//! The planner's phases that move replicas: repair, drain, rack and balance.
//!
//! A node's *share* is its target replica count, a range from `low` to `high`.

use super::model::{Model, NO_NODE, number};
use super::types::{Limiting, NodeState, Phase};
use crate::config::RackMode;
use crate::hash::pair_hash;

/// Replaces lost replicas, then empties the draining nodes.
pub(super) fn repair(model: &mut Model<'_>) {
    for phase in [Phase::Repair, Phase::Drain] {
        for partition in 0..model.partitions() {
            for place in 0..model.replicas(partition).len() {
                let slot = model.replicas(partition)[place];
                let due = match phase {
                    Phase::Repair => slot == NO_NODE,
                    _ => model
                        .node(slot)
                        .is_some_and(|node| model.nodes[node].state == NodeState::Draining),
                };
                if !due {
                    continue;
                }
                match choose_target(model, partition, place) {
                    Some(to) => model.shift(partition, place, to, phase),
                    None => report(model, partition, place),
                }
            }
        }
    }
}

/// Chooses a new node for the replica at index `place` of the partition's replica list. It prefers
/// racks that hold few of the partition's replicas, and then the node furthest below its target
/// replica count.
fn choose_target(model: &Model<'_>, partition: usize, place: usize) -> Option<usize> {
    let replicas = model.replicas(partition);
    let racks_matter = model.goals.rack_mode != RackMode::Off;
    let per_rack = model.per_rack(replicas.len());
    let cap = model.cap();
    let key = u64::from(number(partition));
    let mut best: Option<(Rank, usize)> = None;
    for (rack, nodes) in model.racks.iter().enumerate() {
        let crowd = if racks_matter && !nodes.is_empty() {
            model.in_rack(partition, rack, place)
        } else {
            0
        };
        if model.goals.rack_mode == RackMode::Strict && crowd >= per_rack {
            continue;
        }
        // All racks that stay within the per-rack limit rank equally.
        let crowded = crowd.saturating_sub(per_rack.saturating_sub(1));
        for node in nodes {
            if model.nodes[*node].load() >= cap || replicas.contains(&number(*node)) {
                continue;
            }
            let need = need(model, *node);
            if best.is_some_and(|(rank, _)| (crowded, need) > (rank.0, rank.1)) {
                continue;
            }
            let rank = Rank(
                crowded,
                need,
                model.topic_count(*node, partition),
                pair_hash(key, model.nodes[*node].hash),
            );
            if best.is_none_or(|(other, _)| rank < other) {
                best = Some((rank, *node));
            }
        }
    }
    best.map(|(_, node)| node)
}

/// The rank of a candidate node for a replica. The lowest wins.
///
/// In order: by how many replicas its rack would exceed the per-rack limit, the result of `need`,
/// the node's replica count for the topic, and a hash to break ties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank(usize, (u8, u64), usize, u64);

/// Returns a sort key that is lowest for the node that most needs another replica.
///
/// The first field compares the node's replica count with its target range: 0 if below `low`, 1 if
/// below `high`, otherwise 2. The second is the count with one more replica, in thousandths of
/// `high`.
fn need(model: &Model<'_>, node: usize) -> (u8, u64) {
    let share = model.shares[node];
    let load = model.nodes[node].load();
    let class = if load < share.low {
        0
    } else if load < share.high {
        1
    } else {
        2
    };
    // Dividing by the target accounts for the weight. Thousandths keep small targets comparable.
    let full = load.saturating_add(1).saturating_mul(1_000) / share.high.max(1);
    (class, full)
}

fn report(model: &mut Model<'_>, partition: usize, place: usize) {
    let replicas = model.replicas(partition);
    let needed = replicas.len() as u64;
    let holds = |node: usize| model.replicas(partition).contains(&number(node));
    let stays = replicas
        .iter()
        .enumerate()
        .filter(|(at, slot)| {
            let node = model.node(**slot);
            *at != place && node.is_some_and(|node| model.nodes[node].is_active())
        })
        .count() as u64;
    let usable = |node: &&usize| !holds(**node);
    let free = model.racks.iter().flatten().filter(usable).count() as u64;
    let cap = model.cap();
    let open = model
        .racks
        .iter()
        .flatten()
        .filter(|node| !holds(**node) && model.nodes[**node].load() < cap)
        .count() as u64;
    let example = Some(model.id(partition));
    let (limiting, available) = if free == 0 {
        (Limiting::Nodes, stays)
    } else if open == 0 {
        (Limiting::Capacity, stays)
    } else {
        let racks = model.racks.iter().filter(|rack| !rack.is_empty()).count();
        (Limiting::Racks, racks as u64)
    };
    model.record_shortage(limiting, (needed, available), example);
    let places = cap.saturating_mul(model.racks.iter().flatten().count() as u64);
    if limiting == Limiting::Capacity && places < model.total_slots() {
        let total = model.total_slots();
        model.record_shortage(Limiting::TotalCapacity, (total, places), None);
    }
}

/// Moves replicas out of racks that hold more of a partition than necessary. Returns whether no
/// violation remains.
pub(super) fn spread_racks(model: &mut Model<'_>) -> bool {
    if model.goals.rack_mode == RackMode::Off {
        return true;
    }
    let mut spread = true;
    for partition in 0..model.partitions() {
        while let Some(place) = crowded_place(model, partition) {
            let rack = model
                .node(model.replicas(partition)[place])
                .map(|node| model.nodes[node].rack);
            let target = choose_target(model, partition, place);
            // A move helps only if the target rack is below its limit.
            let per_rack = model.per_rack(model.replicas(partition).len());
            let gains = target.filter(|to| {
                let into = model.nodes[*to].rack;
                Some(into) != rack && model.in_rack(partition, into, place) < per_rack
            });
            let Some(to) = gains else {
                spread = false;
                break;
            };
            model.shift(partition, place, to, Phase::Rack);
        }
    }
    spread
}

/// Returns the list index of a replica to move out of a rack that holds too many of the partition's
/// replicas. It prefers the fullest node, and then a follower.
fn crowded_place(model: &Model<'_>, partition: usize) -> Option<usize> {
    let replicas = model.replicas(partition);
    let per_rack = model.per_rack(replicas.len());
    let crowded = |place: usize, slot: u32| {
        let node = model.node(slot)?;
        let inside = model.in_rack(partition, model.nodes[node].rack, place);
        (inside >= per_rack).then_some((place, node))
    };
    replicas
        .iter()
        .enumerate()
        .filter_map(|(place, slot)| crowded(place, *slot))
        .max_by_key(|(place, node)| (need(model, *node), *place))
        .map(|(place, _)| place)
}

/// Moves replicas from nodes above their target replica count to nodes below it.
pub(super) fn even_out(model: &mut Model<'_>) {
    if is_even_enough(model) {
        return;
    }
    // One pass suffices unless the per-rack limit blocks a move that a later move makes possible.
    // The loop ends because every move reduces the total deviation from the targets.
    loop {
        let before = model.shifts;
        fill_underloaded(model);
        relieve_overloaded(model);
        if model.shifts == before {
            return;
        }
    }
}

/// Returns whether every node is within `Goals::tolerance_percent` of its target replica count.
/// Always `false` for a tolerance of 0.
fn is_even_enough(model: &Model<'_>) -> bool {
    let percent = u64::from(model.goals.tolerance_percent);
    if percent == 0 {
        return false;
    }
    let off = |(node, share): (&super::model::Node, &super::shares::Share)| {
        let tolerated = (share.high.saturating_mul(percent) / 100).max(1);
        let (held, above) = (node.load(), share.high.saturating_add(tolerated));
        node.is_usable() && (held > above || held.saturating_add(tolerated) < share.low)
    };
    !model.nodes.iter().zip(&model.shares).any(off)
}

fn usable(model: &Model<'_>) -> Vec<usize> {
    model.racks.iter().flatten().copied().collect()
}

/// Moves replicas to each node that is below the lower end of its target range.
fn fill_underloaded(model: &mut Model<'_>) {
    let mut short: Vec<usize> = usable(model);
    short.retain(|node| model.nodes[*node].load() < model.shares[*node].low);
    // A node for which no replica can be found is dropped from the list, because moves to other
    // nodes will not make one available.
    while let Some((at, to)) = neediest(model, &short) {
        let lacking = model.shares[to].low - model.nodes[to].load();
        let found = sources(model, to).into_iter().find_map(|from| {
            // A source that is not above its target range gives only the one replica that it can
            // spare.
            let surplus = model.nodes[from]
                .load()
                .saturating_sub(model.shares[from].high);
            let replicas = best_replicas(model, from, to, lacking.min(surplus.max(1)));
            (!replicas.is_empty()).then_some(replicas)
        });
        let Some(replicas) = found else {
            short.swap_remove(at);
            continue;
        };
        for (partition, place) in replicas {
            model.shift(partition, place, to, Phase::Balance);
        }
    }
}

fn neediest(model: &Model<'_>, short: &[usize]) -> Option<(usize, usize)> {
    let lacking = |node: usize| {
        model.shares[node]
            .low
            .saturating_sub(model.nodes[node].load())
    };
    short
        .iter()
        .copied()
        .enumerate()
        .filter(|(_, node)| lacking(*node) > 0)
        .max_by_key(|(_, node)| (lacking(*node), std::cmp::Reverse(*node)))
}

/// Returns the nodes that can give a replica to node `to`, best first: those above their target
/// range, then those in the same rack, then the fullest.
fn sources(model: &Model<'_>, to: usize) -> Vec<usize> {
    let mut sources: Vec<(bool, bool, u64, usize)> = Vec::new();
    for from in usable(model) {
        let (load, share) = (model.nodes[from].load(), model.shares[from]);
        if load > share.low && from != to {
            let elsewhere = model.nodes[from].rack != model.nodes[to].rack;
            let surplus = load - share.low;
            sources.push((load <= share.high, elsewhere, u64::MAX - surplus, from));
        }
    }
    sources.sort_unstable();
    sources.into_iter().map(|(_, _, _, from)| from).collect()
}

/// Moves replicas off each node that is above its target range, to nodes below the top of theirs.
fn relieve_overloaded(model: &mut Model<'_>) {
    for from in usable(model) {
        while model.nodes[from].load() > model.shares[from].high {
            let mut takers: Vec<(bool, (u8, u64), usize)> = usable(model)
                .into_iter()
                .filter(|to| model.nodes[*to].load() < model.shares[*to].high)
                .map(|to| {
                    let elsewhere = model.nodes[from].rack != model.nodes[to].rack;
                    (elsewhere, need(model, to), to)
                })
                .collect();
            takers.sort_unstable();
            let found = takers.into_iter().find_map(|(_, _, to)| {
                let (partition, place) = best_replicas(model, from, to, 1).pop()?;
                Some((partition, place, to))
            });
            let Some((partition, place, to)) = found else {
                break;
            };
            model.shift(partition, place, to, Phase::Balance);
        }
    }
}

/// Returns up to `most` replicas to move from `from` to `to`, best first, each as its partition and
/// its index in the replica list.
///
/// Replicas that the plan already moves come first, because redirecting a move adds no copy. Next
/// it prefers topics with many replicas on the source and few on the target, then followers, then
/// small replicas. Moves that would exceed the per-rack limit are excluded.
fn best_replicas(model: &Model<'_>, from: usize, to: usize, most: u64) -> Vec<(usize, usize)> {
    let (rack_from, rack_to) = (model.nodes[from].rack, model.nodes[to].rack);
    let same_rack = rack_from == rack_to || model.goals.rack_mode == RackMode::Off;
    let held = &model.nodes[from].held;
    let mut ranked = Vec::new();
    let mut at = 0;
    while let Some(first) = held.get(at) {
        let end = model.topic_end(*first as usize);
        let count = held[at..].partition_point(|p| *p < end);
        let there = model.topic_count(to, *first as usize);
        // A higher value makes the topic a worse candidate.
        let reluctance = usize::MAX / 2 + there - count;
        let start = ranked.len();
        for partition in held[at..at + count].iter().map(|p| *p as usize) {
            let replicas = model.replicas(partition);
            let Some(place) = replicas.iter().position(|slot| *slot == number(from)) else {
                continue;
            };
            let fits = same_rack
                || model.in_rack(partition, rack_to, place) < model.per_rack(replicas.len());
            if fits && !replicas.contains(&number(to)) {
                let adds_copy = !model.is_moved(partition, place);
                let rank = (adds_copy, reluctance, place == 0, model.size(partition));
                ranked.push((rank, partition, place));
            }
        }
        // Each move narrows the topic's gap between source and target by 2, so rank the topic's
        // further replicas worse by that much.
        ranked[start..].sort_unstable();
        for (earlier, ((_, reluctance, ..), ..)) in ranked[start..].iter_mut().enumerate() {
            *reluctance += 2 * earlier;
        }
        at += count;
    }
    ranked.sort_unstable();
    ranked.truncate(usize::try_from(most).unwrap_or(usize::MAX));
    ranked
        .into_iter()
        .map(|(_, partition, place)| (partition, place))
        .collect()
}
