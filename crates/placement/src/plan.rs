//! Plans the fewest moves from the current assignment to a balanced one.
//!
//! A node's *share* is the number of replicas that it should hold, given the weights, the per-node
//! replica limit and the rack constraints.
//!
//! [`plan`] is a pure function. Its phases run in order, and no phase undoes an earlier one:
//!
//! 1. *repair* replaces replicas that are missing or on lost nodes.
//! 2. *drain* moves all replicas off draining nodes.
//! 3. *rack* spreads partitions whose replicas share a rack unnecessarily.
//! 4. *balance* moves replicas only from nodes above their share to nodes below it. The number of
//!    moves is therefore minimal: the sum of all nodes' excess.
//! 5. *leaders* evens out the preferred leaders, which copies no data.
//!
//! Shares do not depend on the moves. Every move brings a node closer to its share, so planning
//! again after some moves yields the remaining ones.

mod balance;
pub(crate) mod leaders;
mod model;
pub(crate) mod shares;
mod stats;
mod types;
pub(crate) mod waves;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{PartitionId, TopicId};

use model::Model;

pub use stats::{NodeSummary, Stats};
pub use types::{
    Assignment, ClusterView, Goals, LeaderMove, Limiting, Move, NodeState, Phase, PlacedPartition,
    Shortage, ViewNode,
};
pub use waves::{Limits, Risk};

/// Maximum number of times that the planner runs its replica phases. It repeats them only while
/// some replica cannot be placed.
const MAX_ATTEMPTS: usize = 16;

/// The moves of a rebalance and their effect. See [`plan`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The [`Assignment::version`] that the plan is based on. Plan again if the version has
    /// changed.
    pub base_version: u64,
    /// The replica moves, most important first.
    pub moves: Vec<Move>,
    /// Changes of the preferred leader, to apply after the partition's moves. They copy no data.
    pub leader_moves: Vec<LeaderMove>,
    /// The balance of the current assignment.
    pub before: Stats,
    /// The balance after the whole plan.
    pub after: Stats,
    /// Each node's load before and after, sorted by node id.
    pub nodes: Vec<NodeSummary>,
    /// The goals that cannot be met, and the resources that are lacking.
    pub shortages: Vec<Shortage>,
    /// The target number of replicas in the whole cluster.
    pub total_replicas: u64,
}

impl Plan {
    /// Returns whether the plan changes nothing.
    pub fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.leader_moves.is_empty()
    }

    /// Returns the total number of bytes to copy.
    pub fn bytes(&self) -> u64 {
        self.moves
            .iter()
            .fold(0, |sum, m| sum.saturating_add(m.bytes))
    }
}

/// Plans the moves from `current` to an assignment that fits `view` and `goals`.
///
/// The order of nodes and partitions does not matter. If a node or partition is listed twice, the
/// first entry counts. [`PartitionPlacer::plan_rebalance`](crate::PartitionPlacer::plan_rebalance)
/// is a simpler form that works with names.
pub fn plan(current: &Assignment, view: &ClusterView, goals: &Goals) -> Plan {
    let mut model = Model::new(current, view, goals);
    let before = stats::summarize(&model);
    let loads_before = stats::loads(&model);
    model.shares = shares::compute(&model);
    // Balancing may free capacity for replicas that could not be placed in an earlier pass.
    for _ in 0..MAX_ATTEMPTS {
        let before = model.shifts;
        model.shortages.clear();
        let complete = arrange(&mut model);
        if complete || model.shifts == before {
            break;
        }
    }
    if goals.leaders {
        elect(&mut model);
    }
    // Drop moves that returned a replica to its original node.
    model.moves.retain(|step| step.from != Some(step.to));
    let leader_moves = model.leader_moves(current);
    let after = stats::summarize(&model);
    Plan {
        base_version: current.version,
        nodes: stats::nodes(&model, &loads_before),
        total_replicas: model.total_slots(),
        leader_moves,
        before,
        after,
        moves: std::mem::take(&mut model.moves),
        shortages: std::mem::take(&mut model.shortages),
    }
}

/// Runs the repair, drain, rack and balance phases once. Returns whether the first three placed
/// every replica that they had to move.
fn arrange(model: &mut Model<'_>) -> bool {
    balance::repair(model);
    let mut spread = true;
    if model.goals.racks {
        spread = balance::spread_racks(model);
        // Recompute the target replica counts. A node of weight 0 may just have lost replicas, and
        // the other nodes divide all replicas except those that it keeps.
        model.shares = shares::compute(model);
    }
    if model.goals.balance {
        balance::even_out(model);
    }
    spread && model.shortages.is_empty()
}

/// Evens out the preferred leaders among the active nodes.
fn elect(model: &mut Model<'_>) {
    let mut leaders = vec![0u64; model.nodes.len()];
    let mut candidates = leaders::Candidates::default();
    // A partition's leader candidates are only its replicas on active nodes. `places` maps each
    // candidate to its index in the partition's full replica list.
    let mut places = Vec::with_capacity(model.partitions());
    for partition in 0..model.partitions() {
        let replicas = model.replicas(partition).iter().enumerate();
        let active: Vec<(usize, usize)> = replicas
            .filter_map(|(place, node)| Some((place, model.node(*node)?)))
            .filter(|(_, node)| model.nodes[*node].is_active())
            .collect();
        if let Some((_, first)) = active.first() {
            leaders[*first] += 1;
        }
        let topic = model.id(partition).topic;
        let may_change = |topics: &BTreeSet<TopicId>| topics.contains(&topic);
        let movable: &[(usize, usize)] =
            match model.goals.leaders_of.as_ref().is_none_or(may_change) {
                true => active.as_slice(),
                false => &[],
            };
        candidates.push(movable.iter().map(|(_, node)| *node));
        places.push(active.iter().map(|(place, _)| *place).collect::<Vec<_>>());
    }
    let weight = |node: &model::Node| if node.is_active() { node.weight } else { 0 };
    let weights: Vec<u32> = model.nodes.iter().map(weight).collect();
    if leaders::is_even_enough(&leaders, &weights, model.goals.tolerance_percent) {
        return;
    }
    for (partition, place) in leaders::even_out(leaders, weights, candidates) {
        let chosen = places[partition][place];
        model.replicas_mut(partition).swap(0, chosen);
    }
}

impl Model<'_> {
    /// Returns a leader move for each partition whose first replica after its moves is not the
    /// chosen leader.
    fn leader_moves(&self, current: &Assignment) -> Vec<LeaderMove> {
        let mut moved: BTreeMap<PartitionId, Vec<&Move>> = BTreeMap::new();
        for step in &self.moves {
            moved.entry(step.partition).or_default().push(step);
        }
        let mut moves = Vec::new();
        for partition in 0..self.partitions() {
            let now = self.replicas(partition).first();
            let Some(to) = now.and_then(|slot| self.broker(*slot)) else {
                continue;
            };
            let placed = &current.partitions[self.source[partition]];
            let first = match moved.get(&placed.id) {
                None => placed.replicas.first().copied(),
                Some(steps) => {
                    let start = placed.replicas.clone();
                    let after = steps
                        .iter()
                        .fold(start, |replicas, step| step.apply(&replicas));
                    after.first().copied()
                }
            };
            if let Some(from) = first.filter(|from| *from != to) {
                moves.push(LeaderMove {
                    partition: placed.id,
                    from,
                    to,
                });
            }
        }
        moves
    }
}
