//! The recommended strategy. It balances to within one replica, in a few memory accesses per
//! choice.
//!
//! Nodes and racks are compared by their *fill*: the load per weight that they would have with one
//! more replica.
//!
//! Each rack keeps its least loaded nodes in a bit set. A replica goes to the rack with the lowest
//! fill that does not hold the partition yet. Within the rack it goes to the next node of the set,
//! starting from an index given by the partition's hash.
//!
//! A fill counts the topic's own replicas first, so that a topic spreads over all nodes even if one
//! is new and empty. The replicas of all topics break ties, so that the extra replicas of topics
//! that do not divide evenly go to different nodes. While a topic still has more replicas to place
//! than there are nodes, this tie-break is off: it would put the same nodes together in many
//! partitions.
//!
//! A second bit set holds the nodes that lead the fewest partitions. The leader comes from this set
//! and followers from outside it where possible, so that these nodes remain available as leaders.
//! Leaders then end up as even as replicas. The choice depends only on the current loads, and not
//! on their history.

use super::choice::{Choice, Few, Request, Rules, scale};
use super::least::{CLOSED, Fill, Least, Overlap, fill};
use crate::error::PlacementError;
use crate::ledger::topology::{Seat, Topology};
use crate::ledger::{Ledger, Loads, Slot};

/// Derives a hash for each replica of a partition, with distinct upper bits (Fibonacci hashing:
/// Knuth, volume 3, 6.4).
#[inline]
fn spread(hash: u64, place: usize) -> u64 {
    const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;
    hash.wrapping_mul(GOLDEN.wrapping_add(2 * place as u64))
}

/// Maximum number of racks for the fast path, which keeps a set of racks in one `u64`.
const MAX_PLAIN_RACKS: usize = 64;

/// A node chosen for a replica, as its rack and its index within the rack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pick {
    rack: usize,
    at: usize,
}

/// A rack's load per weight with one more replica: `(count + 1) * of / weight` in units of 2^-16,
/// rounded down.
///
/// `count` is the rack's replica count, and `of` the weight of the heaviest rack. The value
/// advances to the next count without a division, as in Bresenham's line algorithm.
#[derive(Debug, Clone, Copy, Default)]
struct Steps {
    value: u64,
    remainder: u64,
    /// The increase of `value` per replica, rounded down.
    step: u64,
    step_remainder: u64,
    weight: u64,
}

impl Steps {
    fn new(count: u64, weight: u64, of: u64) -> Self {
        let weight = weight.max(1);
        let one = u128::from(of) << 16;
        let exact = u128::from(count.saturating_add(1)).saturating_mul(one);
        let quotient = |n: u128| u64::try_from(n / u128::from(weight)).unwrap_or(u64::MAX);
        let remainder = |n: u128| u64::try_from(n % u128::from(weight)).unwrap_or(0);
        Self {
            value: quotient(exact),
            remainder: remainder(exact),
            step: quotient(one),
            step_remainder: remainder(one),
            weight,
        }
    }

    #[inline]
    const fn advance(&mut self) {
        self.value = self.value.saturating_add(self.step);
        // No overflow: both terms are below the weight, which is a sum of node weights.
        self.remainder += self.step_remainder;
        if self.remainder >= self.weight {
            self.remainder -= self.weight;
            self.value = self.value.saturating_add(1);
        }
    }
}

#[derive(Debug, Clone)]
struct Rack {
    /// The rack's nodes with a weight above 0, as indices into `Topology::seats`. The other fields
    /// address a node by its index in this list.
    nodes: Vec<usize>,
    /// A copy of the `Topology::seats` entry of each node in `nodes`.
    seats: Vec<Seat>,
    /// Tracks the nodes with the fewest replicas per weight: of the topic being placed, and then of
    /// all topics.
    filled: Least,
    /// Tracks the nodes that lead the fewest partitions per weight: of the topic being placed, and
    /// then of all topics.
    leading: Least,
    /// The nodes with the fewest replicas, split by whether they also lead the fewest partitions.
    short: Overlap,
    /// The nodes that hold a replica of the topic being placed.
    touched: Vec<usize>,
    /// The nodes that lead a partition of the topic being placed. May contain duplicates.
    led: Vec<usize>,
    weight: u64,
    /// The rack's load per weight with one more replica, counting only the topic being placed.
    /// `load` counts all topics.
    topic: Steps,
    load: Steps,
    open: usize,
}

impl Rack {
    fn new(nodes: &[usize], topology: &Topology) -> Self {
        let weight = |node: &usize| u64::from(topology.seats[*node].weight);
        Self {
            nodes: nodes.to_vec(),
            seats: nodes.iter().map(|node| topology.seats[*node]).collect(),
            filled: Least::default(),
            leading: Least::default(),
            short: Overlap::default(),
            touched: Vec::new(),
            led: Vec::new(),
            weight: nodes.iter().map(weight).sum(),
            topic: Steps::default(),
            load: Steps::default(),
            open: 0,
        }
    }

    /// Picks a least loaded node that is not `taken`. It avoids the nodes that lead the fewest
    /// partitions, to keep them available as leaders.
    #[inline]
    fn follower(&self, hash: u64, taken: impl Fn(usize) -> bool) -> Option<usize> {
        let found = self.short.find_first_alone(hash, &taken);
        found.or_else(|| self.filled.find(hash, taken))
    }

    /// Finds a better leader than the chosen node `at`: a node of this rack that is equally loaded
    /// and leads the fewest partitions. Returns `None` unless `at` is among the least loaded.
    #[inline]
    fn leader(&self, hash: u64, at: usize, taken: impl Fn(usize) -> bool) -> Option<usize> {
        if !self.filled.is_least(at) {
            return None;
        }
        self.short.find_both(hash, taken)
    }

    /// Returns the rack's load per weight with one more replica.
    #[inline]
    const fn fill(&self, heed_totals: bool) -> Fill {
        if self.open == 0 {
            return CLOSED;
        }
        let in_all = if heed_totals { self.load.value } else { 0 };
        fill(self.topic.value, in_all)
    }

    /// Updates the replica load of node `at` to `fill`, and its leader load to `leads` if that is
    /// given.
    #[inline]
    fn set(&mut self, at: usize, fill: Fill, leads: Option<Fill>) {
        let mut others = self.filled.set(at, fill);
        if let Some(leads) = leads {
            others |= self.leading.set(at, leads);
        }
        if others {
            self.short.rebuild(&self.filled, &self.leading);
        } else {
            self.short.renew(at, &self.filled, &self.leading);
        }
    }
}

/// The state of the balanced strategy: the load per weight of every node and rack, for the topic
/// being placed.
///
/// It tracks its own placements incrementally, and must be rebuilt after any other change of the
/// loads or nodes.
#[derive(Debug, Clone)]
pub(crate) struct Balancer {
    racks: Vec<Rack>,
    rack_fills: Least,
    /// The nodes chosen for the most recent partition.
    picks: Vec<Pick>,
    cap: u64,
    max_rack_weight: u64,
    /// The number of nodes with a weight above 0.
    usable: usize,
    /// Whether the replica count of all topics breaks ties in the topic's own count.
    heed_totals: bool,
    /// Whether the stored loads are still those of the previous topic.
    stale: bool,
}

impl Balancer {
    pub(crate) fn new(ledger: &Ledger, topology: &Topology, cap: u64) -> Self {
        let rack = |nodes: &Vec<usize>| Rack::new(nodes, topology);
        let racks: Vec<Rack> = topology.racks.iter().map(rack).collect();
        let mut this = Self {
            rack_fills: Least::default(),
            max_rack_weight: racks.iter().map(|rack| rack.weight).max().unwrap_or(1),
            racks,
            picks: Vec::new(),
            cap,
            usable: topology.eligible.iter().sum(),
            heed_totals: true,
            stale: false,
        };
        this.refill(ledger, topology);
        this
    }

    /// Notes that another topic is being placed. The next `prepare` updates the stored loads.
    pub(crate) fn change_topic(&mut self) {
        self.stale = true;
    }

    /// Brings the stored loads up to date for the topic being placed. `expected` is the number of
    /// its replicas still to be placed, or 0 if unknown.
    pub(crate) fn prepare(&mut self, ledger: &Ledger, topology: &Topology, expected: usize) {
        let heed_totals = expected <= self.usable;
        let same = heed_totals == self.heed_totals;
        if same && !self.stale {
            return;
        }
        self.heed_totals = heed_totals;
        self.stale = false;
        if same && heed_totals && ledger.topic_totals().replicas == 0 {
            self.begin_topic(topology);
        } else {
            self.refill(ledger, topology);
        }
    }

    /// Switches to a topic that has no replicas yet. Only the nodes that held replicas of the
    /// previous topic need an update.
    fn begin_topic(&mut self, topology: &Topology) {
        let mut racks = std::mem::take(&mut self.racks);
        for rack in &mut racks {
            rack.topic = Steps::new(0, rack.weight, self.max_rack_weight);
            for at in rack.touched.drain(..) {
                let first = scale(1, rack.seats[at].weight, topology.max_weight);
                rack.filled.restart(at, first);
            }
            for at in rack.led.drain(..) {
                let first = scale(1, rack.seats[at].weight, topology.max_weight);
                rack.leading.restart(at, first);
            }
            rack.filled.settle();
            rack.leading.settle();
            rack.short.rebuild(&rack.filled, &rack.leading);
        }
        self.refill_racks(racks);
    }

    fn refill(&mut self, ledger: &Ledger, topology: &Topology) {
        let mut racks = std::mem::take(&mut self.racks);
        for rack in &mut racks {
            let (mut in_all, mut of_topic) = (0u64, 0u64);
            let (mut filled, mut leading) = (Vec::new(), Vec::new());
            rack.touched.clear();
            rack.led.clear();
            for (at, seat) in rack.seats.iter().enumerate() {
                let loads = ledger.loads(seat.slot);
                in_all = in_all.saturating_add(loads.all.replicas);
                of_topic = of_topic.saturating_add(loads.topic.replicas);
                if loads.topic.replicas > 0 {
                    rack.touched.push(at);
                }
                if loads.topic.leaders > 0 {
                    rack.led.push(at);
                }
                filled.push(self.fill_of(topology, seat.weight, loads));
                leading.push(self.leads_of(topology, seat.weight, loads));
            }
            rack.load = Steps::new(in_all, rack.weight, self.max_rack_weight);
            rack.topic = Steps::new(of_topic, rack.weight, self.max_rack_weight);
            rack.open = filled.iter().filter(|fill| **fill != CLOSED).count();
            rack.filled = Least::new(filled);
            rack.leading = Least::new(leading);
            rack.short = Overlap::new(&rack.filled, &rack.leading);
        }
        self.refill_racks(racks);
    }

    fn refill_racks(&mut self, racks: Vec<Rack>) {
        let fill = |rack: &Rack| rack.fill(self.heed_totals);
        let fills = racks.iter().map(fill).collect();
        self.rack_fills = Least::new(fills);
        self.racks = racks;
    }

    /// Returns whether the fast path applies: no per-node replica limit, no skew limit, enough
    /// nodes and at most 64 racks.
    pub(crate) const fn is_plain(&self, rules: &Rules, replication_factor: usize) -> bool {
        rules.cap == u64::MAX
            && rules.max_skew_percent == 0
            && self.usable >= replication_factor
            && self.racks.len() <= MAX_PLAIN_RACKS
    }

    /// The fast path of [`Self::select`], for a partition that has no replicas yet. Requires
    /// [`Self::is_plain`]. Stores the chosen nodes in `picks`.
    #[inline]
    fn select_plainly(&mut self, hash: u64, factor: usize, racks_matter: bool) {
        let (mut served, mut exhausted) = (0u64, 0u64);
        // Whether a rack may get more than one of this partition's replicas.
        let mut crowded = !racks_matter;
        self.picks.clear();
        while self.picks.len() < factor {
            let hash = spread(hash, self.picks.len());
            let Some(rack) = self.rack_fills.find_outside(hash, served | exhausted) else {
                if served == 0 {
                    // Unreachable, because there are enough nodes.
                    break;
                }
                served = 0;
                crowded = true;
                continue;
            };
            let picks = &self.picks;
            let taken = |at: usize| crowded && picks.contains(&Pick { rack, at });
            match self.racks[rack].follower(hash, taken) {
                Some(at) => {
                    self.picks.push(Pick { rack, at });
                    served |= u64::from(racks_matter) << rack;
                }
                None => exhausted |= 1 << rack,
            }
        }
        self.elect(hash, true, crowded);
    }

    /// Places an unassigned partition on the fast path, which requires [`Self::is_plain`]. Updates
    /// the loads here and in the ledger, and appends the chosen nodes to `slots`, preferred leader
    /// first.
    #[inline]
    pub(crate) fn place_plainly(
        &mut self,
        ledger: &mut Ledger,
        topology: &Topology,
        (hash, factor, racks_matter): (u64, usize, bool),
        slots: &mut Vec<Slot>,
    ) {
        self.select_plainly(hash, factor, racks_matter);
        self.note(topology, |place, slot| {
            slots.push(slot);
            ledger.credit(slot, place == 0)
        });
    }

    /// Chooses a partition's nodes, preferred leader first, as indices into `Topology::seats`.
    pub(crate) fn select(&mut self, request: &Request<'_>) -> Result<Few, PlacementError> {
        let factor = request.replication_factor;
        let racks_matter = request.rules.rack_mode != crate::config::RackMode::Off;
        if request.survivors.is_empty() && self.is_plain(&request.rules, factor) {
            self.select_plainly(request.hash, factor, racks_matter);
            return Ok(self.positions());
        }
        let choice = Choice::new(request)?;
        self.rack_fills.settle();
        let mut chosen = Few::from(request.survivors);
        self.picks.clear();
        // `served` lists the racks that got a replica in the current round over the racks.
        // `exhausted` lists those that cannot take any.
        let mut served = Few::new();
        let mut exhausted = Few::new();
        let mut limit_skew = racks_matter && request.rules.max_skew_percent > 0;
        if racks_matter {
            self.serve_survivors(request, &choice, &mut served);
        }
        while chosen.len() < factor {
            let hash = spread(request.hash, chosen.len());
            let skip = |rack: usize| served.contains(&rack) || exhausted.contains(&rack);
            let Some(rack) = self.rack_fills.find(hash, skip) else {
                if !served.is_empty() {
                    served.clear();
                    continue;
                }
                if limit_skew {
                    limit_skew = false;
                    exhausted.clear();
                    continue;
                }
                // Unreachable, because `Choice::new` checked that enough nodes can take a replica.
                return Err(PlacementError::NotEnoughNodes {
                    needed: request.replication_factor,
                    available: chosen.len(),
                });
            };
            let nodes = &self.racks[rack].nodes;
            let found = self.racks[rack].follower(hash, |at| chosen.contains(&nodes[at]));
            let overloaded = |at: &usize| limit_skew && choice.is_overloaded(nodes[*at]);
            match found.filter(|at| !overloaded(at)) {
                Some(at) => {
                    chosen.push(nodes[at]);
                    self.picks.push(Pick { rack, at });
                    if racks_matter {
                        served.push(rack);
                    }
                }
                None => exhausted.push(rack),
            }
        }
        if !request.survivors.is_empty() {
            return Ok(chosen);
        }
        // Under a skew limit, do not swap the leader for an equally loaded node. Two nodes with
        // equal load from this topic may differ in total load, which is what the limit checks.
        self.elect(request.hash, request.rules.max_skew_percent == 0, true);
        Ok(self.positions())
    }

    fn positions(&self) -> Few {
        let position = |pick: &Pick| self.racks[pick.rack].nodes[pick.at];
        self.picks.iter().map(position).collect()
    }

    /// Chooses the preferred leader: moves the node that leads the fewest partitions to the front
    /// of `picks`.
    ///
    /// If `others` is set, an equally loaded node of the same rack may replace a chosen node in
    /// order to lead. `crowded` means that a rack may hold more than one of the chosen nodes.
    #[inline]
    fn elect(&mut self, hash: u64, others: bool, crowded: bool) {
        let mut best: Option<((Fill, u64), usize, usize)> = None;
        for (place, pick) in self.picks.iter().enumerate() {
            let rack = &self.racks[pick.rack];
            let hash = spread(hash, place);
            // Skip this rack if even its node with the fewest leaderships cannot beat the best
            // candidate.
            if best.is_some_and(|(other, ..)| other <= (rack.leading.least(), hash)) {
                continue;
            }
            let is_picked = |at: usize| self.picks.contains(&Pick { at, ..*pick });
            let taken = |at: usize| at == pick.at || crowded && is_picked(at);
            let another = match others {
                true => rack.leader(hash, pick.at, taken),
                false => None,
            };
            let (at, leads) = match another {
                Some(at) => (at, rack.leading.least()),
                None => (pick.at, rack.leading.fill(pick.at)),
            };
            let rank = (leads, hash);
            if best.is_none_or(|(other, ..)| rank < other) {
                best = Some((rank, place, at));
            }
        }
        if let Some((_, place, at)) = best {
            self.picks[place].at = at;
            self.picks.swap(0, place);
        }
    }

    /// Adds to `served` each rack that already holds more of the partition's replicas than the
    /// least used rack, so that the missing replicas go to other racks first.
    fn serve_survivors(&self, request: &Request<'_>, choice: &Choice<'_>, served: &mut Few) {
        let least = choice.least_used();
        for node in request.survivors {
            let rack = request.topology.rack_of[*node];
            if choice.rack_breaches(*node, least) & 1 == 1 && !served.contains(&rack) {
                served.push(rack);
            }
        }
    }

    /// Updates the stored loads of the nodes in `picks`, after the ledger has recorded their
    /// partition.
    pub(crate) fn update(&mut self, ledger: &Ledger, topology: &Topology) {
        self.note(topology, |_, slot| ledger.loads(slot));
    }

    /// Like [`Self::update`], but calls `loads` for each chosen node's new loads. Its arguments are
    /// the node's index in the replica list and its permanent number.
    #[inline]
    fn note(&mut self, topology: &Topology, mut loads: impl FnMut(usize, Slot) -> Loads) {
        for (place, pick) in self.picks.iter().enumerate() {
            let seat = self.racks[pick.rack].seats[pick.at];
            let loads = loads(place, seat.slot);
            let fill = self.fill_of(topology, seat.weight, loads);
            let leads = match place == 0 || fill == CLOSED {
                true => Some(self.leads_of(topology, seat.weight, loads)),
                false => None,
            };
            let rack = &mut self.racks[pick.rack];
            rack.open -= usize::from(fill == CLOSED);
            rack.load.advance();
            rack.topic.advance();
            if loads.topic.replicas == 1 {
                rack.touched.push(pick.at);
            }
            if place == 0 {
                rack.led.push(pick.at);
            }
            rack.set(pick.at, fill, leads);
        }
        let small = self.rack_fills.is_small();
        for pick in &self.picks {
            let fill = self.racks[pick.rack].fill(self.heed_totals);
            match small {
                true => self.rack_fills.put_unsettled(pick.rack, fill),
                false => self.rack_fills.put(pick.rack, fill),
            }
        }
        if !small {
            self.rack_fills.settle();
        }
    }

    /// Returns a node's replica load per weight with one more replica, or `CLOSED` if the node is
    /// full.
    #[inline]
    fn fill_of(&self, topology: &Topology, weight: u32, Loads { all, topic }: Loads) -> Fill {
        if all.replicas >= self.cap {
            return CLOSED;
        }
        let part = |held: u64| scale(held.saturating_add(1), weight, topology.max_weight);
        let in_all = match self.heed_totals {
            true => part(all.replicas),
            false => 0,
        };
        fill(part(topic.replicas), in_all)
    }

    /// Returns a node's leader load per weight if it led one more partition, or `CLOSED` if the
    /// node is full.
    #[inline]
    fn leads_of(&self, topology: &Topology, weight: u32, Loads { all, topic }: Loads) -> Fill {
        if all.replicas >= self.cap {
            return CLOSED;
        }
        let part = |held: u64| scale(held.saturating_add(1), weight, topology.max_weight);
        fill(part(topic.leaders), part(all.leaders))
    }
}
