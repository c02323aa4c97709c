//! Gives a node its share of bytes, replicas and leaders. Replicas move only to such a node, and only
//! from nodes above their share, so the bytes that move are those that it lacks.

use std::collections::BTreeSet;

use rivven_core_types::{Arrange as _, BrokerId, Gather as _, MoveReason};

use crate::balancer::model::{Freedom, Load, Model, traffic_of};
use crate::balancer::shares::is_short_without;
use crate::balancer::timers::Timers;

/// A node may end up off its share of bytes by that share divided by this.
const SLACK_DIVISOR: u64 = 25;

/// The totals of the nodes that take replicas. Filling does not change them.
#[derive(Debug, Clone, Copy)]
struct Totals {
    bytes: u64,
    replicas: u64,
}

/// `may_end` is false while nothing may move, which says nothing about whether a node is full.
pub(super) fn plan(
    model: &mut Model<'_>,
    timers: &mut Timers,
    filling: &mut BTreeSet<BrokerId>,
    may_end: bool,
) {
    let totals = Totals {
        bytes: model.total(|load| load.bytes),
        replicas: model.total(|load| load.replicas),
    };
    for node in 0..model.nodes.len() {
        model.nodes[node].byte_share = model.share(node, totals.bytes);
    }
    let now = model.now;
    let delay = model.settings.fill_delay;
    let id_of = |model: &Model<'_>, node: usize| model.nodes[node].node.id;
    let is_empty = |model: &Model<'_>, node: usize| {
        model.nodes[node].replicas == 0 && model.share(node, totals.replicas) >= 2
    };
    let is_short = |model: &Model<'_>, node: usize| is_short_without(model, node, 0);
    let empty = model.takers().filter(|node| is_empty(model, *node));
    filling.extend(empty.map(|node| id_of(model, node)));
    let short = model.takers().filter(|node| is_short(model, *node));
    timers
        .short
        .update(now, short.map(|node| id_of(model, node)));

    let mut due = Vec::new();
    let takers: BTreeSet<usize> = model.takers().gather();
    for node in takers {
        let id = id_of(model, node);
        let timer = if filling.contains(&id) {
            &timers.up
        } else {
            &timers.short
        };
        match timer.left(id, now, delay) {
            Some(left) if left.is_zero() => due.push(node),
            Some(left) => model.delay(MoveReason::Fill, node, left),
            None => {}
        }
    }
    if due.is_empty() {
        return;
    }
    let is_resting = model.freedom.contains(&Freedom::Resting);
    let partitions = &model.cluster.partitions;
    for load in &mut model.nodes {
        load.held
            .arrange_by_key(|partition| partitions[*partition].bytes);
    }
    for node in due {
        take_bytes(model, node, totals);
        take_replicas(model, node, totals);
        let id = id_of(model, node);
        let has_work =
            model.nodes[node].is_receiving || filling.contains(&id) && take_leaders(model, node);
        if has_work {
            filling.insert(id);
        } else if may_end
            && model.search()
            && !is_empty(model, node)
            && !(is_resting && is_short(model, node))
        {
            filling.remove(&id);
        }
    }
}

/// The nodes above their share of `total`, with their surplus.
fn donors(model: &Model<'_>, total: u64, amount: fn(&Load<'_>) -> u64) -> Vec<(u64, usize)> {
    let surplus = |node: usize| {
        (
            amount(&model.nodes[node]).saturating_sub(model.share(node, total)),
            node,
        )
    };
    let mut donors: Vec<_> = model
        .takers()
        .map(surplus)
        .filter(|(surplus, _)| *surplus > 0)
        .collect();
    donors.sort_unstable();
    donors
}

/// Asks the donor with the greatest surplus for one replica at a time. `choose` returns the partition,
/// and by how much it lowers the surplus. A donor for which it returns `None` is not asked again.
fn take(
    model: &mut Model<'_>,
    to: usize,
    mut donors: Vec<(u64, usize)>,
    wants_more: impl Fn(&Model<'_>) -> bool,
    choose: impl Fn(&Model<'_>, usize, u64) -> Option<(usize, u64)>,
) {
    while wants_more(model)
        && let Some((surplus, from)) = donors.pop()
        && model.search()
    {
        if let Some((partition, gain)) = choose(model, from, surplus) {
            model.copy(partition, from, to, MoveReason::Fill);
            let rest = (surplus.saturating_sub(gain), from);
            if rest.0 > 0 {
                donors.insert(donors.partition_point(|other| *other < rest), rest);
            }
        }
    }
}

fn take_bytes(model: &mut Model<'_>, to: usize, totals: Totals) {
    let share = model.share(to, totals.bytes);
    let lacks = |model: &Model<'_>| share.saturating_sub(model.nodes[to].bytes);
    let choose = |model: &Model<'_>, from: usize, surplus: u64| {
        let held = &model.nodes[from].held;
        let lacks = lacks(model);
        // The size at which the node reaches its shares of bytes and of replicas together.
        let places = model
            .share(to, totals.replicas)
            .saturating_sub(model.nodes[to].replicas);
        let ideal = lacks / places.max(1);
        // A move brings the two nodes closer to their shares if it is smaller than this sum.
        let useful = surplus.saturating_add(lacks) / 10 * 9;
        let most = useful.min(lacks.saturating_add(lacks.max(share / SLACK_DIVISOR)));
        let end = held.partition_point(|partition| model.bytes_of(*partition) <= most);
        let exact = surplus.min(lacks).saturating_add(share / SLACK_DIVISOR);
        let within = held[..end].partition_point(|partition| model.bytes_of(*partition) <= exact);
        let first = held[..within].partition_point(|partition| model.bytes_of(*partition) < ideal);
        // A donor that gave one tiny replica after the other would keep its bytes and lose its replicas.
        let least = match model.nodes[from].replicas > model.share(from, totals.replicas) {
            true => share / 10_000,
            false => ideal / 4,
        };
        let least = least.max(1);
        let smaller = held[..first]
            .iter()
            .rev()
            .take_while(|p| model.bytes_of(**p) >= least);
        let mut candidates = held[first..within]
            .iter()
            .chain(smaller)
            .chain(&held[within..end]);
        let partition = *candidates.find(|partition| model.may_balance(**partition, from, to))?;
        Some((partition, model.bytes_of(partition)))
    };
    let donors = donors(model, totals.bytes, |load| load.bytes);
    take(
        model,
        to,
        donors,
        |model| lacks(model) > share / SLACK_DIVISOR,
        choose,
    );
}

/// Takes small replicas, as far as they leave the bytes even.
fn take_replicas(model: &mut Model<'_>, to: usize, totals: Totals) {
    let slack = |model: &Model<'_>, node| model.share(node, totals.bytes) / SLACK_DIVISOR;
    let choose = |model: &Model<'_>, from: usize, _| {
        let [theirs, own] = [from, to].map(|node| model.share(node, totals.bytes));
        let room = (own.saturating_add(slack(model, to))).saturating_sub(model.nodes[to].bytes);
        let spare =
            (model.nodes[from].bytes.saturating_add(slack(model, from))).saturating_sub(theirs);
        let held = model.nodes[from].held.iter().copied();
        let mut small = held.take_while(|partition| model.bytes_of(*partition) <= room.min(spare));
        Some((
            small.find(|partition| model.may_balance(*partition, from, to))?,
            1,
        ))
    };
    let share = model.share(to, totals.replicas);
    let donors = donors(model, totals.replicas, |load| load.replicas);
    take(
        model,
        to,
        donors,
        |model| model.nodes[to].replicas < share,
        choose,
    );
}

/// Takes leaderships from nodes with more than their share, as far as that leaves the traffic even.
/// Returns whether it has taken any.
fn take_leaders(model: &mut Model<'_>, to: usize) -> bool {
    let leaders = model.total(|load| load.leaders);
    let traffic = model.total(|load| load.traffic);
    let share = model.share(to, traffic);
    let most = share.saturating_add((share / 10).max(model.settings.hot_min_rate / 2));
    let before = model.proposal.leaders.len();
    for partition in model.nodes[to].held.clone() {
        let from = model.replicas[partition][0];
        let own = &model.nodes[to];
        let more = traffic_of(&model.cluster.partitions[partition]);
        if own.leaders < model.share(to, leaders)
            && matches!(model.freedom[partition], Freedom::Free | Freedom::Resting)
            && model.nodes[from].takes()
            && model.nodes[from].leaders > model.share(from, leaders)
            && own.traffic.saturating_add(more) <= most
        {
            model.lead(partition, to, MoveReason::Fill);
        }
    }
    model.proposal.leaders.len() > before
}
