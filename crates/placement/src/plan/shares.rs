//! Computes each node's *share*, its target replica count, by weighted water-filling. Shares
//! respect the per-node replica limit and the rack constraints.

use super::model::Model;
use crate::config::RackMode;

/// A node's target replica count, from `low` to `high`. The two differ by at most one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Share {
    pub(super) low: u64,
    pub(super) high: u64,
}

/// A rack or node that receives replicas in proportion to its weight, but at least `least` and at
/// most `most`.
#[derive(Debug, Clone, Copy)]
struct Taker {
    weight: u128,
    least: u128,
    most: u128,
}

/// An exact replica count as a fraction. It is an integer if it was clamped to a minimum or
/// maximum.
#[derive(Debug, Clone, Copy)]
struct Part {
    numerator: u128,
    denominator: u128,
}

impl Part {
    const fn whole(number: u128) -> Self {
        Self {
            numerator: number,
            denominator: 1,
        }
    }

    fn floor(self) -> u128 {
        self.numerator / self.denominator
    }

    fn ceil(self) -> u128 {
        self.numerator.div_ceil(self.denominator)
    }
}

/// Divides `total` replicas among `takers` in proportion to their weights, in integer arithmetic.
///
/// Each iteration fixes some takers at a bound: either those above their maximum or those below
/// their minimum, whichever group is further out in total. The others divide the remainder, until
/// no bound is violated.
fn divide(total: Part, takers: &[Taker]) -> Vec<Part> {
    let mut parts: Vec<Option<Part>> = vec![None; takers.len()];
    loop {
        let fixed: u128 = parts.iter().flatten().map(|p| p.numerator).sum();
        // Clamped shares are integers, so the remainder has the denominator of the total.
        let left = total.numerator.saturating_sub(fixed * total.denominator);
        let free = || takers.iter().zip(&parts).filter(|(_, part)| part.is_none());
        let weight: u128 = free().map(|(taker, _)| taker.weight).sum::<u128>().max(1);
        let denominator = total.denominator * weight;
        // All values below are numerators over the common denominator.
        let of = |taker: &Taker| left * taker.weight;
        let above = |t: &Taker| of(t).saturating_sub(t.most.saturating_mul(denominator));
        let below = |t: &Taker| t.least.saturating_mul(denominator).saturating_sub(of(t));
        let excess: u128 = free().map(|(t, _)| above(t)).fold(0, u128::saturating_add);
        let deficit: u128 = free().map(|(t, _)| below(t)).fold(0, u128::saturating_add);
        if excess == 0 && deficit == 0 {
            let part = |(taker, part): (&Taker, &Option<Part>)| {
                part.unwrap_or(Part {
                    numerator: of(taker),
                    denominator,
                })
            };
            return takers.iter().zip(&parts).map(part).collect();
        }
        let clamped: Vec<Option<Part>> = takers
            .iter()
            .zip(&parts)
            .map(|(taker, part)| match part {
                Some(part) => Some(*part),
                None if excess >= deficit => (above(taker) > 0).then(|| Part::whole(taker.most)),
                None => (below(taker) > 0).then(|| Part::whole(taker.least)),
            })
            .collect();
        parts = clamped;
    }
}

/// Divides the `factor` replicas of one partition among `racks`, which have the weights of their nodes.
/// Each node gets at most one replica, and the racks get equal numbers as far as they have nodes.
pub(crate) fn of_one_partition(factor: usize, racks: &[Vec<u32>]) -> Vec<Vec<f64>> {
    let places = |depth: usize| {
        racks
            .iter()
            .map(|rack| rack.len().min(depth))
            .sum::<usize>()
    };
    let depth = (1..factor)
        .find(|depth| places(*depth) >= factor)
        .unwrap_or(factor);
    let rack = |weights: &Vec<u32>| Taker {
        weight: weights.iter().copied().map(u128::from).sum(),
        least: weights.len().min(depth.saturating_sub(1)) as u128,
        most: weights.len().min(depth) as u128,
    };
    let node = |weight: &u32| Taker {
        weight: u128::from(*weight),
        least: 0,
        most: 1,
    };
    let within = |(weights, part): (&Vec<u32>, Part)| {
        let nodes = Vec::from_iter(weights.iter().map(node));
        let parts = divide(part, &nodes).into_iter();
        parts
            .map(|part| part.numerator as f64 / part.denominator as f64)
            .collect()
    };
    let takers = Vec::from_iter(racks.iter().map(rack));
    let parts = divide(Part::whole(factor as u128), &takers);
    racks.iter().zip(parts).map(within).collect()
}

/// Computes each node's target replica count. For an active node of weight 0 that is its current
/// count, and for a draining node it is zero.
pub(super) fn compute(model: &Model<'_>) -> Vec<Share> {
    let mut pinned = 0u128;
    let mut shares = vec![Share::default(); model.nodes.len()];
    for (node, share) in model.nodes.iter().zip(&mut shares) {
        if node.is_active() && !node.is_usable() {
            let held = node.load();
            *share = Share {
                low: held,
                high: held,
            };
            pinned += u128::from(held);
        }
    }
    let total = u128::from(model.total_slots()).saturating_sub(pinned);
    let cap = u128::from(model.cap()).min(model.partitions() as u128);
    let racks: Vec<Taker> = rack_takers(model, cap);
    let parts = divide(Part::whole(total), &racks);
    for (nodes, part) in model.racks.iter().zip(parts) {
        let taker = |node: &usize| Taker {
            weight: u128::from(model.nodes[*node].weight),
            least: 0,
            most: cap,
        };
        let takers: Vec<Taker> = nodes.iter().map(taker).collect();
        for (node, part) in nodes.iter().zip(divide(part, &takers)) {
            let number = |n: u128| u64::try_from(n).unwrap_or(u64::MAX);
            shares[*node] = Share {
                low: number(part.floor()),
                high: number(part.ceil()).min(number(cap)),
            };
        }
    }
    shares
}

/// Computes the minimum and maximum load of each rack. With at least as many racks as replicas, a
/// rack takes at most one replica per partition.
fn rack_takers(model: &Model<'_>, cap: u128) -> Vec<Taker> {
    let usable = model.racks.iter().filter(|rack| !rack.is_empty()).count();
    let mut factors = std::collections::BTreeMap::<usize, u128>::new();
    for partition in 0..model.partitions() {
        *factors.entry(model.replicas(partition).len()).or_default() += 1;
    }
    let matters = model.goals.rack_mode != RackMode::Off;
    let takers = model.racks.iter().map(|nodes| {
        let room = |count: usize| count.min(nodes.len()) as u128;
        let (mut least, mut most) = (0, 0);
        for (factor, count) in &factors {
            most += count
                * room(if matters {
                    model.per_rack(*factor)
                } else {
                    *factor
                });
            if matters && usable > 0 {
                least += count * room(factor / usable);
            }
        }
        let places = cap * nodes.len() as u128;
        Taker {
            weight: nodes
                .iter()
                .map(|n| u128::from(model.nodes[*n].weight))
                .sum(),
            least: least.min(places),
            most: most.min(places),
        }
    });
    let takers: Vec<Taker> = takers.collect();
    relax(takers, model, cap)
}

/// Lifts the limit on a partition's replicas per rack if the racks cannot hold all replicas
/// otherwise, as [`RackMode::Prefer`] does.
fn relax(mut takers: Vec<Taker>, model: &Model<'_>, cap: u128) -> Vec<Taker> {
    let most: u128 = takers.iter().map(|t| t.most).sum();
    if most < u128::from(model.total_slots()) {
        for (taker, nodes) in takers.iter_mut().zip(&model.racks) {
            taker.most = cap * nodes.len() as u128;
        }
    }
    takers
}
