//! Summary statistics of an assignment.

use rivven_core_types::BrokerId;

use super::model::{Model, NO_NODE};
use super::types::NodeState;

/// How balanced an assignment is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// The minimum and maximum replica count of the nodes that can receive replicas.
    pub replicas: (u64, u64),
    /// The mean replica count of those nodes, in thousandths.
    pub mean_replicas_milli: u64,
    /// The minimum and maximum number of preferred leaders on those nodes.
    pub leaders: (u64, u64),
    /// The number of missing or lost replicas.
    pub missing: u64,
    /// The number of replicas on draining nodes.
    pub to_drain: u64,
    /// The number of partitions with more replicas in one rack than necessary.
    pub rack_violations: u64,
}

/// A node's load before and after a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeSummary {
    /// The node's id.
    pub node: BrokerId,
    /// The replica count before and after.
    pub replicas: (u64, u64),
    /// The number of preferred leaders before and after.
    pub leaders: (u64, u64),
    /// The number of replicas that move to the node.
    pub incoming: u64,
    /// The number of replicas that move off the node.
    pub outgoing: u64,
}

/// Returns the replica and leader count of each node.
pub(super) fn loads(model: &Model<'_>) -> Vec<(u64, u64)> {
    let mut loads: Vec<(u64, u64)> = model.nodes.iter().map(|n| (n.load(), 0)).collect();
    for partition in 0..model.partitions() {
        let first = model.replicas(partition).first().copied();
        if let Some(node) = first.and_then(|slot| model.node(slot)) {
            loads[node].1 += 1;
        }
    }
    loads
}

pub(super) fn summarize(model: &Model<'_>) -> Stats {
    let loads = loads(model);
    let usable: Vec<(u64, u64)> = model.racks.iter().flatten().map(|n| loads[*n]).collect();
    let range = |values: &dyn Fn(&(u64, u64)) -> u64| {
        let least = usable.iter().map(values).min().unwrap_or(0);
        (least, usable.iter().map(values).max().unwrap_or(0))
    };
    let total: u64 = usable.iter().map(|(replicas, _)| replicas).sum();
    let count = (usable.len() as u64).max(1);
    let mut stats = Stats {
        replicas: range(&|load| load.0),
        mean_replicas_milli: total.saturating_mul(1_000) / count,
        leaders: range(&|load| load.1),
        ..Stats::default()
    };
    for partition in 0..model.partitions() {
        let replicas = model.replicas(partition);
        let per_rack = model.per_rack(replicas.len());
        let mut violated = false;
        for (place, slot) in replicas.iter().enumerate() {
            match model.node(*slot) {
                None => stats.missing += 1,
                Some(node) => {
                    let draining = model.nodes[node].state == NodeState::Draining;
                    stats.to_drain += u64::from(draining);
                    violated |= model.in_rack(partition, model.nodes[node].rack, place) >= per_rack;
                }
            }
        }
        stats.rack_violations += u64::from(violated);
        debug_assert!(
            replicas
                .iter()
                .all(|s| *s == NO_NODE || (*s as usize) < loads.len())
        );
    }
    stats
}

pub(super) fn nodes(model: &Model<'_>, before: &[(u64, u64)]) -> Vec<NodeSummary> {
    let after = loads(model);
    let mut summaries: Vec<NodeSummary> = model
        .nodes
        .iter()
        .zip(before.iter().zip(&after))
        .map(|(node, (before, after))| NodeSummary {
            node: node.id,
            replicas: (before.0, after.0),
            leaders: (before.1, after.1),
            incoming: 0,
            outgoing: 0,
        })
        .collect();
    let find = |summaries: &[NodeSummary], id: BrokerId| {
        summaries.binary_search_by_key(&id, |s| s.node).ok()
    };
    for step in &model.moves {
        if let Some(at) = find(&summaries, step.to) {
            summaries[at].incoming += 1;
        }
        if let Some(at) = step.from.and_then(|from| find(&summaries, from)) {
            summaries[at].outgoing += 1;
        }
    }
    summaries
}
