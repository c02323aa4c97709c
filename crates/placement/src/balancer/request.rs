//! A rebalance that an operator has asked for.

use std::time::Duration;

use rivven_core_types::MoveReason;

use super::model::{Freedom, Model};
use super::shares::Shares;
use super::timers::Timers;
use super::{Cluster, Rules, Settings, leaders, racks, spread};
use crate::{LeaderMove, Move, Phase, Plan};

/// Adds the moves to `plan` that spread each partition over the racks, and give every node its share of
/// each topic, of the bytes and of the leaders.
///
/// `plan` has the repairs and drains of the same cluster, from [`crate::plan()`] without further goals.
/// The new moves are those of a [`super::Balancer`] with [`Rules::Second`] that fills all nodes, and knows
/// no delay, no rest and no pin. Start the moves of one partition in their order, and plan again until
/// nothing is left: a plan has at most 4,000 of them.
pub fn rebalance(plan: &mut Plan, cluster: &Cluster, settings: &Settings) {
    let mut settings = settings.clone();
    settings.rules = Rules::Second;
    if cluster
        .partitions
        .iter()
        .any(|p| p.bytes.is_none() && !p.in_sync.is_empty())
    {
        // Some of the sizes would mislead, so no difference in bytes counts.
        settings.fill_min_bytes = u64::MAX;
    }
    let mut model = Model::new(cluster, &settings, Duration::ZERO);
    model.is_requested = true;
    for (partition, known) in cluster.partitions.iter().enumerate() {
        if model.replicas[partition].len() == known.replicas.len() {
            model.freedom[partition] = Freedom::Free;
        }
    }
    let by_id = model.partitions_by_id();
    for step in &plan.moves {
        if let (Some(partition), Some(to)) = (by_id.get(&step.partition), model.index_of(step.to)) {
            model.shift(
                *partition,
                step.from.and_then(|from| model.index_of(from)),
                to,
            );
        }
    }
    racks::plan(&mut model, &Timers::default());
    let shares = Shares::assign(&mut model);
    let takers = Vec::from_iter(model.takers());
    spread::plan(&mut model, &shares, &takers);
    leaders::plan(&mut model);

    plan.moves
        .extend(model.proposal.copies.iter().map(|step| Move {
            partition: step.partition,
            from: Some(step.from),
            to: step.to,
            phase: match step.reason {
                MoveReason::Rack => Phase::Rack,
                _ => Phase::Balance,
            },
            bytes: step.bytes,
        }));
    plan.leader_moves
        .extend(model.proposal.leaders.iter().map(|step| LeaderMove {
            partition: step.partition,
            from: step.from,
            to: step.to,
        }));
    summarize(plan, &model);
}

/// Updates the figures that describe the result.
fn summarize(plan: &mut Plan, model: &Model<'_>) {
    for summary in &mut plan.nodes {
        if let Some(node) = model.index_of(summary.node) {
            summary.replicas.1 = model.nodes[node].replicas;
            summary.leaders.1 = model.nodes[node].leaders;
        }
    }
    for step in &model.proposal.copies {
        if let Ok(to) = plan
            .nodes
            .binary_search_by_key(&step.to, |summary| summary.node)
        {
            plan.nodes[to].incoming += 1;
        }
        if let Ok(from) = plan
            .nodes
            .binary_search_by_key(&step.from, |summary| summary.node)
        {
            plan.nodes[from].outgoing += 1;
        }
    }
    let takers = model.nodes.iter().filter(|load| load.takes());
    plan.after.replicas = range(takers.clone().map(|load| load.replicas));
    plan.after.leaders = range(takers.clone().map(|load| load.leaders));
    let mut racks = Vec::from_iter(takers.map(|load| load.rack));
    racks.sort_unstable();
    racks.dedup();
    let is_crowded = |partition: &usize| {
        let replicas = &model.replicas[*partition];
        let most = replicas.len().div_ceil(racks.len().max(1));
        replicas
            .iter()
            .any(|node| model.crowd(*partition, *node, *node) >= most)
    };
    plan.after.rack_violations = (0..model.replicas.len()).filter(is_crowded).count() as u64;
}

fn range(counts: impl Iterator<Item = u64> + Clone) -> (u64, u64) {
    (counts.clone().min().unwrap_or(0), counts.max().unwrap_or(0))
}
