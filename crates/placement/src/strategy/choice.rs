//! The logic that all strategies share: node eligibility, rack rules and the per-node replica
//! limit.
//!
//! A node is addressed by its index in `Topology::seats`. It is *open* if it can take a replica of
//! the partition being placed.

use smallvec::SmallVec;

use crate::config::RackMode;
use crate::error::PlacementError;
use crate::ledger::topology::Topology;
use crate::ledger::{Ledger, Loads, NodeLoad};

/// A short list of node indices, rack indices or per-rack counts. Up to four are stored inline.
pub(crate) type Few = SmallVec<usize, 4>;

/// A partition to place, with the placer's current state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) ledger: &'a Ledger,
    pub(crate) topology: &'a Topology,
    pub(crate) rules: Rules,
    /// The hash of topic and partition.
    pub(crate) hash: u64,
    pub(crate) replication_factor: usize,
    /// The nodes that already hold the partition and keep their replica, preferred leader first.
    pub(crate) survivors: &'a [usize],
}

/// The configured limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// Maximum number of replicas on a node.
    pub(crate) cap: u64,
    pub(crate) rack_mode: RackMode,
    /// See [`crate::PlacementOptions::max_skew_percent`].
    pub(crate) max_skew_percent: u32,
}

/// The state of choosing one partition's replicas.
#[derive(Debug)]
pub(crate) struct Choice<'a> {
    ledger: &'a Ledger,
    pub(crate) topology: &'a Topology,
    rules: Rules,
    needed: usize,
    /// The topic's replica and leader counts after this partition is placed. `totals` counts all
    /// topics.
    pub(crate) topic_totals: NodeLoad,
    pub(crate) totals: NodeLoad,
    pub(crate) chosen: Few,
    /// Per rack: the number of this partition's replicas.
    used: Few,
    /// Per rack: the number of nodes that can still be chosen.
    open: Few,
}

impl<'a> Choice<'a> {
    /// Starts with the replicas that the partition keeps. Fails if there are not enough nodes or
    /// racks for the rest.
    pub(crate) fn new(request: &Request<'a>) -> Result<Self, PlacementError> {
        let Request {
            ledger, topology, ..
        } = *request;
        let survivors = request.survivors;
        let needed = request.replication_factor;
        let missing = needed.saturating_sub(survivors.len());
        let after = |held: NodeLoad| NodeLoad {
            replicas: held
                .replicas
                .saturating_add(u64::try_from(missing).unwrap_or(u64::MAX)),
            leaders: held.leaders.saturating_add(u64::from(survivors.is_empty())),
        };
        let mut choice = Self {
            ledger,
            topology,
            rules: request.rules,
            needed,
            topic_totals: after(ledger.topic_totals()),
            totals: after(ledger.totals()),
            chosen: Few::new(),
            used: std::iter::repeat_n(0, topology.racks.len()).collect(),
            open: Few::from(topology.eligible.as_slice()),
        };
        if choice.rules.cap != u64::MAX {
            for (seat, rack) in topology.seats.iter().zip(&topology.rack_of) {
                let full = ledger.loads(seat.slot).all.replicas >= choice.rules.cap;
                choice.open[*rack] -= usize::from(seat.weight > 0 && full);
            }
        }
        for node in survivors {
            choice.take(*node);
        }
        choice.check(survivors)?;
        Ok(choice)
    }

    fn check(&self, survivors: &[usize]) -> Result<(), PlacementError> {
        let needed = self.needed;
        let available = survivors.len() + self.open.iter().sum::<usize>();
        if available < needed {
            let idle = |node: &&usize| self.weight(**node) == 0;
            let idle = survivors.iter().filter(idle).count();
            let nodes = self.topology.eligible.iter().sum::<usize>() + idle;
            return Err(if nodes < needed {
                PlacementError::NotEnoughNodes {
                    needed,
                    available: nodes,
                }
            } else {
                PlacementError::NoCapacity {
                    needed,
                    available,
                    cap: u32::try_from(self.rules.cap).unwrap_or(u32::MAX),
                }
            });
        }
        if self.rules.rack_mode == RackMode::Strict {
            let needed = needed.min(self.topology.usable_racks());
            let reachable = self.used.iter().zip(&self.open);
            let available = reachable.filter(|(used, open)| **used + **open > 0).count();
            // Kept replicas that share a rack reduce the number of racks that the partition can
            // span.
            let racks_held = self.used.iter().filter(|used| **used > 0).count();
            let lost = survivors.len().saturating_sub(racks_held);
            let attainable = available.min(self.needed.saturating_sub(lost));
            if attainable < needed {
                return Err(PlacementError::NoRackCapacity {
                    needed,
                    available: attainable,
                });
            }
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn is_complete(&self) -> bool {
        self.chosen.len() >= self.needed
    }

    /// Returns whether the node can be chosen: its weight is above 0, it is not full, and it is not
    /// chosen yet.
    #[inline]
    pub(crate) fn is_open(&self, node: usize) -> bool {
        self.weight(node) > 0 && self.has_capacity(node, self.load(node))
    }

    /// Returns whether a node with `load` is below `max_partitions_per_node` and not chosen yet.
    /// The caller checks the weight.
    #[inline]
    pub(crate) fn has_capacity(&self, node: usize, load: NodeLoad) -> bool {
        load.replicas < self.rules.cap && !self.chosen.contains(&node)
    }

    /// Returns the number of nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.topology.seats.len()
    }

    #[inline]
    pub(crate) fn weight(&self, node: usize) -> u32 {
        self.topology.seats[node].weight
    }

    /// Returns the node's load from all topics and from the topic being placed.
    #[inline]
    pub(crate) fn loads(&self, node: usize) -> Loads {
        self.ledger.loads(self.topology.seats[node].slot)
    }

    /// Returns the node's total load.
    #[inline]
    pub(crate) fn load(&self, node: usize) -> NodeLoad {
        self.loads(node).all
    }

    #[inline]
    pub(crate) fn take(&mut self, node: usize) {
        let rack = self.topology.rack_of[node];
        self.open[rack] -= usize::from(self.is_open(node));
        self.used[rack] += 1;
        self.chosen.push(node);
    }

    /// Returns the fewest replicas of this partition in any rack that can take another. The next
    /// replica should go to such a rack.
    #[inline]
    pub(crate) fn least_used(&self) -> usize {
        let racks = self.used.iter().zip(&self.open);
        racks
            .filter(|(_, open)| **open > 0)
            .map(|(used, _)| *used)
            .min()
            .unwrap_or(0)
    }

    /// Returns the rack rules that choosing the node would violate, as bits, so that a lower result
    /// is better.
    ///
    /// Bit 1: the node has reached the limit of `max_skew_percent`. Bit 0: its rack holds more than
    /// `least_used` of the partition's replicas.
    #[inline]
    pub(crate) fn rack_breaches(&self, node: usize, least_used: usize) -> u8 {
        if self.rules.rack_mode == RackMode::Off {
            return 0;
        }
        let crowded = self.is_crowded(node, least_used);
        let overloaded = self.rules.max_skew_percent > 0 && self.is_overloaded(node);
        u8::from(overloaded) << 1 | u8::from(crowded)
    }

    /// Returns whether the node's rack holds more of the partition's replicas than another rack
    /// with capacity.
    #[inline]
    fn is_crowded(&self, node: usize, least_used: usize) -> bool {
        self.used[self.topology.seats[node].rack as usize] > least_used
    }

    /// Returns whether the node has reached the limit of `max_skew_percent`.
    pub(crate) fn is_overloaded(&self, node: usize) -> bool {
        let percent = match (self.rules.rack_mode, self.rules.max_skew_percent) {
            (RackMode::Strict | RackMode::Off, _) | (_, 0) => return false,
            (RackMode::Prefer, percent) => 100 + u64::from(percent),
        };
        let bound = self.bound(self.weight(node), self.totals.replicas, (percent, 100));
        self.load(node).replicas >= bound
    }

    /// Returns the load limit of a node of `weight`: its weighted share of `total`, times `slack`,
    /// rounded up. `slack` is a fraction, as (numerator, denominator).
    #[inline]
    pub(crate) fn bound(&self, weight: u32, total: u64, slack: (u64, u64)) -> u64 {
        bound(total, (weight, self.topology.total_weight), slack)
    }

    /// Chooses the preferred leader: moves the chosen node that leads the fewest partitions per
    /// weight to the front. A hash breaks ties. Does nothing if the partition kept replicas,
    /// because the first of those leads.
    pub(crate) fn elect(&mut self, request: &Request<'_>) {
        if !request.survivors.is_empty() {
            return;
        }
        let first = self
            .chosen
            .iter()
            .enumerate()
            .filter(|(_, node)| self.weight(**node) > 0)
            .min_by_key(|(_, node)| {
                let loads = self.loads(**node);
                (
                    self.scaled(**node, loads.topic.leaders),
                    self.scaled(**node, loads.all.leaders),
                    crate::hash::pair_hash(request.hash, self.topology.hashes[**node]),
                    **node,
                )
            })
            .map(|(place, _)| place);
        if let Some(place) = first {
            self.chosen.swap(0, place);
        }
    }

    /// Returns the node's load per weight with `held + 1` replicas. One replica on the node with
    /// the greatest weight counts 65,536.
    pub(crate) fn scaled(&self, node: usize, held: u64) -> u64 {
        let count = held.saturating_add(1);
        scale(count, self.weight(node), self.topology.max_weight)
    }
}

/// Returns `count * max_weight / weight` in units of 2^-16, so that loads of nodes with different
/// weights are comparable. Saturates.
#[inline]
pub(crate) fn scale(count: u64, weight: u32, max_weight: u32) -> u64 {
    if weight == max_weight {
        return count.saturating_mul(1 << 16);
    }
    part(count, u64::from(max_weight) << 16, u64::from(weight))
}

/// Returns `a * b / c`, rounded down and saturating. A `c` of 0 is treated as 1.
#[inline]
pub(crate) fn part(a: u64, b: u64, c: u64) -> u64 {
    let c = c.max(1);
    // Avoid the 128-bit division, which is several times slower.
    match a.checked_mul(b) {
        Some(product) => product / c,
        None => {
            let exact = u128::from(a) * u128::from(b) / u128::from(c);
            u64::try_from(exact).unwrap_or(u64::MAX)
        }
    }
}

/// Returns `ceil(slack * total * weight / total weight)`. `weights` is (weight, total weight).
fn bound(total: u64, weights: (u32, u64), slack: (u64, u64)) -> u64 {
    let product = (slack.0.checked_mul(total)).and_then(|n| n.checked_mul(u64::from(weights.0)));
    let divisor = slack.1.checked_mul(weights.1);
    if let (Some(product), Some(divisor)) = (product, divisor) {
        return product.div_ceil(divisor.max(1));
    }
    let product = u128::from(slack.0) * u128::from(total) * u128::from(weights.0);
    let exact = product.div_ceil((u128::from(slack.1) * u128::from(weights.1)).max(1));
    u64::try_from(exact).unwrap_or(u64::MAX)
}
