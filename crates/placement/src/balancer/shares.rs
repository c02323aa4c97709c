//! What each node should hold, given the weights and the racks.

use std::collections::BTreeMap;

use super::model::{Load, Model};
use crate::plan::shares::of_one_partition;

/// A node is short if it lacks its share of bytes divided by this.
pub(super) const SHORT_DIVISOR: u64 = 4;

/// A share that is this close to a whole number is that number.
const EPSILON: f64 = 1e-6;

/// Whether `node` would have to be filled if it gave `bytes` away.
pub(super) fn is_short_without(model: &Model<'_>, node: usize, bytes: u64) -> bool {
    let load = &model.nodes[node];
    let lacks = load
        .byte_share
        .saturating_sub(load.bytes.saturating_sub(bytes));
    lacks > load.byte_share / SHORT_DIVISOR && lacks >= model.settings.fill_min_bytes
}

/// A node keeps its share during a restart, so that the shares of the others do not change.
pub(super) fn has_share(load: &Load<'_>) -> bool {
    load.takes() || load.is_awaited
}

/// The number of a partition's replicas that are shared out. The others stay where they are.
pub(super) fn factor(model: &Model<'_>, partition: usize) -> usize {
    let replicas = model.replicas[partition].iter();
    replicas
        .filter(|node| has_share(&model.nodes[**node]))
        .count()
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a share is not negative, and the cast saturates"
)]
const fn whole(share: f64) -> u64 {
    share as u64
}

/// What a node has of something, and the range in which that counts as its share.
#[derive(Debug, Clone, Copy)]
pub(super) struct Standing {
    pub(super) has: u64,
    pub(super) low: u64,
    pub(super) high: u64,
}

impl Standing {
    /// For things that cannot be divided, the share may be rounded either way.
    pub(super) fn counted(has: u64, share: f64) -> Self {
        Self {
            has,
            low: whole(share + EPSILON),
            high: whole(share + 1.0 - EPSILON),
        }
    }

    /// The distance from the range.
    pub(super) const fn error(self) -> u64 {
        self.low.saturating_sub(self.has) + self.has.saturating_sub(self.high)
    }

    /// Twice the distance from the middle of the range. It is negative below that.
    pub(super) fn surplus(self) -> i128 {
        2 * i128::from(self.has) - i128::from(self.low) - i128::from(self.high)
    }

    /// How the sum of the squared errors changes if this node gives `amount` to `taker`.
    pub(super) fn after_giving(self, amount: u64, taker: Self) -> std::cmp::Ordering {
        let cost = |of: Self, has| u128::from(Self { has, ..of }.error()).pow(2);
        let before = cost(self, self.has).saturating_add(cost(taker, taker.has));
        let given = cost(self, self.has.saturating_sub(amount));
        let taken = cost(taker, taker.has.saturating_add(amount));
        given.saturating_add(taken).cmp(&before)
    }
}

#[derive(Debug)]
pub(super) struct Shares {
    /// For each [`factor`] and each node: its share of one such partition.
    fractions: Vec<Vec<f64>>,
    /// Each node's share of all replicas.
    replicas: Vec<f64>,
}

impl Shares {
    /// Computes the shares, and stores those of the bytes in the model.
    pub(super) fn assign(model: &mut Model<'_>) -> Self {
        // For each factor: the number of partitions, and their bytes.
        let mut totals: Vec<(f64, f64)> = Vec::new();
        for partition in 0..model.replicas.len() {
            let factor = factor(model, partition);
            totals.resize(totals.len().max(factor + 1), (0.0, 0.0));
            totals[factor].0 += 1.0;
            totals[factor].1 += model.bytes_of(partition) as f64;
        }
        let fractions = Vec::from_iter((0..totals.len()).map(|factor| fractions(model, factor)));
        let mut replicas = Vec::new();
        for (node, load) in model.nodes.iter_mut().enumerate() {
            let parts = || totals.iter().zip(&fractions);
            replicas.push(parts().map(|((count, _), of)| count * of[node]).sum());
            load.byte_share = whole(parts().map(|((_, bytes), of)| bytes * of[node]).sum());
        }
        Self {
            fractions,
            replicas,
        }
    }

    pub(super) fn of_replicas(&self, model: &Model<'_>, node: usize) -> Standing {
        Standing::counted(model.nodes[node].replicas, self.replicas[node])
    }

    pub(super) fn fractions(&self, factor: usize) -> &[f64] {
        &self.fractions[factor]
    }
}

fn fractions(model: &Model<'_>, factor: usize) -> Vec<f64> {
    let mut racks: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (node, load) in model.nodes.iter().enumerate() {
        if has_share(load) {
            racks.entry(load.rack).or_default().push(node);
        }
    }
    let weight = |node: &usize| model.nodes[*node].node.weight;
    let weights = Vec::from_iter(
        racks
            .values()
            .map(|nodes| nodes.iter().map(weight).collect()),
    );
    let parts = of_one_partition(factor, &weights).into_iter().flatten();
    let mut fractions = vec![0.0; model.nodes.len()];
    for (node, part) in racks.values().flatten().zip(parts) {
        fractions[*node] = part;
    }
    fractions
}
