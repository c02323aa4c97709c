//! The placer, which assigns replicas to nodes.

use std::sync::OnceLock;

use rivven_core_types::limits::{MAX_PARTITIONS_PER_TOPIC, MAX_REPLICATION_FACTOR};
use rivven_core_types::{NodeInfo, NodeName, RackId, TopicName};

use crate::config::{PlacementConfig, PlacementOptions, PlacementStrategy, RackMode};
use crate::error::PlacementError;
use crate::hash::TopicKey;
use crate::ledger::ring::{Ring, WalkScratch};
use crate::ledger::table::ReplicaSlots;
use crate::ledger::topology::Topology;
use crate::ledger::{Ledger, NodeLoad, Slot};
use crate::plan::leaders::{Candidates, are_within_shares, even_out};
use crate::strategy::balanced::Balancer;
use crate::strategy::choice::{Few, Request, Rules};
use crate::strategy::copyset::Copysets;
use crate::strategy::{bounded_load, consistent_hash, scan};

mod lookup;
mod rebalance;

pub use rebalance::{Reassignment, Rebalance};

/// The weight of a node added without one, as in [`NodeInfo::new`].
const DEFAULT_WEIGHT: u32 = 100;

/// Decides which nodes hold a partition and which of them leads it.
///
/// The placer stores every assignment that it made or received through [`Self::adopt`], and the
/// strategies that heed load balance new partitions against them. It is deterministic: the same
/// nodes, added in any order, and the same sequence of assignments give the same replicas in every
/// process. Its memory grows with the number of nodes and partitions, which the caller must bound.
/// [`Self::owners`] looks up keys without storing anything.
#[derive(Debug, Clone)]
pub struct PartitionPlacer {
    config: PlacementConfig,
    options: PlacementOptions,
    ledger: Ledger,
    derived: Derived,
    /// The number of replicas that the running `place_topic` call has yet to place, or 0 outside
    /// such a call.
    expected: usize,
}

/// Caches derived from the ledger. They are built on first use after a change, so that adding a
/// thousand nodes sorts only once.
#[derive(Debug, Clone, Default)]
struct Derived {
    topology: OnceLock<Topology>,
    ring: OnceLock<Ring>,
    balancer: Option<Balancer>,
    copysets: Option<Copysets>,
    walk: WalkScratch,
}

impl Derived {
    /// Invalidates the caches after a change of the nodes.
    fn forget_members(&mut self) {
        self.topology.take();
        self.ring.take();
        self.forget_table();
    }

    /// Invalidates the caches that depend on loads. Needed after any change of the loads except
    /// placing a new partition, which keeps those caches valid.
    fn forget_table(&mut self) {
        self.balancer = None;
        self.copysets = None;
    }
}

impl Default for PartitionPlacer {
    /// Creates a placer with the default [`PlacementConfig`] and no nodes.
    fn default() -> Self {
        Self::new(PlacementConfig::default())
    }
}

impl PartitionPlacer {
    /// Creates a placer without nodes. If `config` is invalid, assignments fail with an error. Call
    /// [`PlacementConfig::validate`] to check it earlier.
    pub fn new(config: PlacementConfig) -> Self {
        Self::with_options(config, PlacementOptions::default())
    }

    /// Like [`Self::new`], with additional rack options.
    pub fn with_options(config: PlacementConfig, options: PlacementOptions) -> Self {
        Self {
            config,
            options,
            ledger: Ledger::default(),
            derived: Derived::default(),
            expected: 0,
        }
    }

    /// Adds a node, or updates the rack and weight of the node with that name. The addresses are
    /// ignored: [`Self::add_named`] needs none.
    ///
    /// A node of weight 0, such as one being drained, keeps its replicas and receives no new ones.
    pub fn add_node(&mut self, node: &NodeInfo) {
        self.put(&node.name, node.rack.as_ref(), node.weight);
    }

    /// Adds a node of weight 100 by name, or updates the node with that name.
    ///
    /// `rack` is a `&str`, or `None` for a node without a rack.
    ///
    /// # Errors
    /// [`PlacementError::InvalidNode`] if the name or the rack is not valid.
    pub fn add_named<'a>(
        &mut self,
        name: impl AsRef<str>,
        rack: impl Into<Option<&'a str>>,
    ) -> Result<(), PlacementError> {
        self.add_weighted(name, rack, DEFAULT_WEIGHT)
    }

    /// Like [`Self::add_named`], with a relative capacity.
    ///
    /// A node of weight 200 receives twice as many replicas as a node of weight 100. A node of
    /// weight 0 keeps its replicas and receives no new ones.
    ///
    /// # Errors
    /// [`PlacementError::InvalidNode`] if the name or the rack is not valid.
    pub fn add_weighted<'a>(
        &mut self,
        name: impl AsRef<str>,
        rack: impl Into<Option<&'a str>>,
        weight: u32,
    ) -> Result<(), PlacementError> {
        let name = NodeName::new(name).map_err(PlacementError::InvalidNode)?;
        let rack = rack.into().map(RackId::new).transpose();
        let rack = rack.map_err(PlacementError::InvalidNode)?;
        self.put(&name, rack.as_ref(), weight);
        Ok(())
    }

    fn put(&mut self, name: &NodeName, rack: Option<&RackId>, weight: u32) {
        if self.ledger.put_member(name, rack, weight) {
            self.derived.forget_members();
        }
    }

    /// Like [`Self::remove_node`], with the name as a string.
    pub fn remove_named(&mut self, name: impl AsRef<str>) -> bool {
        NodeName::new(name).is_ok_and(|name| self.remove_node(&name))
    }

    /// Removes a node, and returns whether it was present.
    ///
    /// The node receives no new replicas, but existing assignments still name it. To replace it,
    /// assign those partitions again or call [`Self::plan_rebalance`].
    pub fn remove_node(&mut self, node: &NodeName) -> bool {
        let removed = self.ledger.remove_member(node);
        if removed {
            self.derived.forget_members();
        }
        removed
    }

    /// Adds load to a node for partitions that this placer does not store. New partitions are then
    /// balanced against that load, with no need to call `adopt` for every existing partition.
    pub fn add_load(&mut self, node: &NodeName, load: NodeLoad) {
        self.ledger.add_load(node, load);
        self.derived.forget_table();
    }

    /// Returns the names of the nodes in sorted order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.ledger.members().iter().map(|m| &m.name)
    }

    /// Returns a node's load, or `None` if the node is not present.
    pub fn node_load(&self, node: &NodeName) -> Option<NodeLoad> {
        self.ledger.load(node)
    }

    /// Returns the stored replicas of a partition, preferred leader first, or `None` if it is
    /// unassigned.
    pub fn assignment(&self, topic: impl AsRef<str>, partition: u32) -> Option<Vec<NodeName>> {
        let held = self.ledger.replicas(topic.as_ref(), partition);
        (!held.is_empty()).then(|| self.names(held))
    }

    /// Assigns `replication_factor` distinct nodes to a partition. The first is the preferred
    /// leader.
    ///
    /// Repeating the call returns the same replicas. If a node was removed or the factor changed
    /// since, the remaining replicas keep their order and only the missing ones are chosen. A lower
    /// factor drops replicas from the end.
    ///
    /// # Errors
    /// [`PlacementError::NotEnoughNodes`], [`PlacementError::NoCapacity`] and
    /// [`PlacementError::NoRackCapacity`] can be fixed by adding nodes. The other errors mean an
    /// invalid argument or configuration. An error leaves the placer unchanged.
    pub fn assign_partition(
        &mut self,
        topic: impl AsRef<str>,
        partition: u32,
        replication_factor: usize,
    ) -> Result<Vec<NodeName>, PlacementError> {
        self.check(partition, replication_factor)?;
        self.focus(topic.as_ref())?;
        let mut key = TopicKey::new(topic.as_ref());
        let assigned = self.assign(&mut key, partition, replication_factor)?;
        Ok(self.names(&assigned))
    }

    /// Assigns the partitions `0..partitions` of a topic, either all or none. Returns their
    /// replicas in partition order.
    ///
    /// # Errors
    /// As for [`Self::assign_partition`].
    pub fn assign_topic(
        &mut self,
        topic: impl AsRef<str>,
        partitions: u32,
        replication_factor: usize,
    ) -> Result<Vec<Vec<NodeName>>, PlacementError> {
        let placed = self.place_topic(topic, partitions, replication_factor)?;
        let names = |replicas: Replicas<'_>| replicas.cloned().collect();
        Ok(placed.iter().map(names).collect())
    }

    /// Like [`Self::assign_topic`], but borrows the node names instead of cloning them.
    pub fn place_topic(
        &mut self,
        topic: impl AsRef<str>,
        partitions: u32,
        replication_factor: usize,
    ) -> Result<PlacedTopic<'_>, PlacementError> {
        let topic = topic.as_ref();
        self.check(partitions.saturating_sub(1), replication_factor)?;
        self.focus(topic)?;
        let count = usize::try_from(partitions).unwrap_or(usize::MAX);
        let mut assigned: Vec<Slot> = Vec::with_capacity(count.saturating_mul(replication_factor));
        // The topic's current assignments, to restore if a partition cannot be placed.
        let mut before: Vec<ReplicaSlots> = Vec::new();
        if self.ledger.topic_totals().replicas > 0 {
            let held = |partition| ReplicaSlots::from(self.ledger.focused_replicas(partition));
            before = (0..partitions).map(held).collect();
        }
        self.ledger.reserve(count);
        let mut key = TopicKey::new(topic);
        let placed = before.is_empty()
            && self.place_plainly(&mut key, partitions, replication_factor, &mut assigned);
        let rest = if placed { 0 } else { partitions };
        for partition in 0..rest {
            let left = usize::try_from(partitions - partition).unwrap_or(usize::MAX);
            self.expected = left.saturating_mul(replication_factor);
            match self.assign(&mut key, partition, replication_factor) {
                Ok(replicas) => assigned.extend_from_slice(&replicas),
                Err(error) => {
                    before.resize_with(count, ReplicaSlots::new);
                    for (partition, replicas) in (0..=partition).zip(before) {
                        self.ledger.record(partition, &replicas);
                    }
                    self.derived.forget_table();
                    self.expected = 0;
                    return Err(error);
                }
            }
        }
        self.expected = 0;
        if self.config.strategy == PlacementStrategy::Balanced {
            self.even_out_leaders(&before, &mut assigned, replication_factor);
        }
        Ok(PlacedTopic {
            ledger: &self.ledger,
            slots: assigned,
            replication_factor,
        })
    }

    /// The fast path of [`PlacementStrategy::Balanced`], for a new topic without a per-node replica
    /// limit or a skew limit. Returns whether the fast path applied and placed the topic.
    fn place_plainly(
        &mut self,
        key: &mut TopicKey,
        partitions: u32,
        replication_factor: usize,
        assigned: &mut Vec<Slot>,
    ) -> bool {
        if self.config.strategy != PlacementStrategy::Balanced {
            return false;
        }
        let rules = self.rules();
        let ledger = &mut self.ledger;
        let derived = &mut self.derived;
        let topology = derived
            .topology
            .get_or_init(|| Topology::new(ledger.members()));
        let balancer = derived
            .balancer
            .get_or_insert_with(|| Balancer::new(ledger, topology, rules.cap));
        if !balancer.is_plain(&rules, replication_factor) {
            return false;
        }
        let racks_matter = rules.rack_mode != RackMode::Off;
        // Hash the next partition in advance, so that the CPU does it while choosing this
        // partition's nodes, which mostly waits for memory.
        let mut next = key.partition(0);
        for partition in 0..partitions {
            let hash = std::mem::replace(&mut next, key.partition(partition.wrapping_add(1)));
            let left = usize::try_from(partitions - partition).unwrap_or(usize::MAX);
            balancer.prepare(ledger, topology, left.saturating_mul(replication_factor));
            let request = (hash, replication_factor, racks_matter);
            balancer.place_plainly(ledger, topology, request, assigned);
        }
        ledger.append(assigned, replication_factor);
        true
    }

    /// Makes other replicas of the newly placed partitions their preferred leaders, until no node
    /// leads more than its weighted share or no change helps. Partitions placed earlier keep their
    /// leader.
    fn even_out_leaders(&mut self, before: &[ReplicaSlots], assigned: &mut [Slot], factor: usize) {
        let Some(topology) = self.derived.topology.get() else {
            return;
        };
        let leaders = |slot: &Slot| self.ledger.loads(*slot).all.leaders;
        let loads = assigned.iter().step_by(factor).filter_map(|slot| {
            let node = self.ledger.position_of_slot(*slot)?;
            Some((leaders(slot), topology.seats[node].weight))
        });
        let whole = topology.total_weight;
        if are_within_shares(loads, self.ledger.totals().leaders, whole) {
            return;
        }
        let position = |slot: &Slot| self.ledger.position_of_slot(*slot);
        let partitions = assigned.chunks(factor).enumerate();
        let mut candidates = Candidates::default();
        for (partition, slots) in partitions {
            let kept = before.get(partition).is_some_and(|held| !held.is_empty());
            let movable: &[Slot] = if kept { &[] } else { slots };
            candidates.push(movable.iter().filter_map(position));
        }
        let seats = topology.seats.iter();
        let leaders = seats.clone().map(|seat| leaders(&seat.slot)).collect();
        let weights = seats.map(|seat| seat.weight).collect();
        let moved = even_out(leaders, weights, candidates);
        if !moved.is_empty() {
            self.derived.forget_table();
        }
        for (partition, place) in moved {
            let first = partition * factor;
            assigned.swap(first, first + place);
            let index = u32::try_from(partition).unwrap_or(u32::MAX);
            self.ledger.record(index, &assigned[first..first + factor]);
        }
    }

    /// Records an existing assignment, for example from replicated metadata, so that later ones are
    /// balanced against it.
    ///
    /// `replicas` may name nodes that are not present. An empty list removes the partition.
    ///
    /// # Errors
    /// Fails on a duplicate node, too many replicas, a partition index out of range, an invalid
    /// topic name or an invalid configuration.
    pub fn adopt(
        &mut self,
        topic: impl AsRef<str>,
        partition: u32,
        replicas: &[NodeName],
    ) -> Result<(), PlacementError> {
        self.check(partition, replicas.len().max(1))?;
        for (place, node) in replicas.iter().enumerate() {
            if replicas.iter().take(place).any(|other| other == node) {
                return Err(PlacementError::DuplicateReplica { node: node.clone() });
            }
        }
        self.focus(topic.as_ref())?;
        let slots: Vec<Slot> = replicas.iter().map(|n| self.ledger.slot(n)).collect();
        self.ledger.record(partition, &slots);
        self.derived.forget_table();
        Ok(())
    }

    /// Removes a deleted topic, so that its load no longer counts. Returns whether it was present.
    pub fn forget_topic(&mut self, topic: impl AsRef<str>) -> bool {
        let forgotten = TopicName::new(topic).is_ok_and(|t| self.ledger.forget_topic(&t));
        if forgotten {
            self.derived.forget_table();
        }
        forgotten
    }

    fn names(&self, slots: &[Slot]) -> Vec<NodeName> {
        let names = slots.iter().map(|slot| self.ledger.name_of_slot(*slot));
        names.cloned().collect()
    }

    fn focus(&mut self, topic: &str) -> Result<(), PlacementError> {
        if !self.ledger.is_focus(topic) {
            self.ledger.focus(topic)?;
            if let Some(balancer) = &mut self.derived.balancer {
                balancer.change_topic();
            }
        }
        Ok(())
    }

    fn check(&self, partition: u32, replication_factor: usize) -> Result<(), PlacementError> {
        self.config.validate()?;
        if partition >= MAX_PARTITIONS_PER_TOPIC {
            return Err(PlacementError::PartitionOutOfRange {
                partition,
                max: MAX_PARTITIONS_PER_TOPIC,
            });
        }
        if !(1..=MAX_REPLICATION_FACTOR).contains(&replication_factor) {
            return Err(PlacementError::InvalidReplicationFactor {
                replication_factor,
                max: MAX_REPLICATION_FACTOR,
            });
        }
        Ok(())
    }

    fn assign(
        &mut self,
        key: &mut TopicKey,
        partition: u32,
        replication_factor: usize,
    ) -> Result<ReplicaSlots, PlacementError> {
        let held = self.ledger.focused_replicas(partition);
        let replaces = !held.is_empty();
        let mut survivors = Few::new();
        if replaces {
            let position = |slot: &Slot| self.ledger.position_of_slot(*slot);
            survivors.extend(held.iter().filter_map(position).take(replication_factor));
            if survivors.len() == replication_factor && held.len() == replication_factor {
                return Ok(ReplicaSlots::from(held));
            }
        }
        let chosen = self.choose(key, partition, replication_factor, &survivors)?;
        let mut replicas = ReplicaSlots::new();
        if let Some(topology) = self.derived.topology.get() {
            replicas.extend(chosen.iter().map(|node| topology.seats[*node].slot));
        }
        if replaces {
            self.ledger.record(partition, &replicas);
        } else {
            self.ledger.record_new(partition, &replicas);
        }
        match (&mut self.derived.balancer, self.derived.topology.get()) {
            (Some(balancer), Some(topology)) if !replaces => {
                balancer.update(&self.ledger, topology);
            }
            (balancer, _) => *balancer = None,
        }
        Ok(replicas)
    }

    fn rules(&self) -> Rules {
        Rules {
            cap: self.config.cap(),
            rack_mode: self.options.rack_mode(&self.config),
            max_skew_percent: self.options.max_skew_percent,
        }
    }

    fn choose(
        &mut self,
        key: &mut TopicKey,
        partition: u32,
        replication_factor: usize,
        survivors: &[usize],
    ) -> Result<Few, PlacementError> {
        let rules = self.rules();
        let ledger = &self.ledger;
        let derived = &mut self.derived;
        let topology = derived
            .topology
            .get_or_init(|| Topology::new(ledger.members()));
        let request = Request {
            ledger,
            topology,
            rules,
            hash: key.partition(partition),
            replication_factor,
            survivors,
        };
        let stripe = || scan::Stripe {
            topic: key.topic(),
            partition,
        };
        let build_ring = || Ring::build(ledger.members(), self.config.virtual_nodes);
        let ring = || derived.ring.get_or_init(build_ring);
        match self.config.strategy {
            PlacementStrategy::ConsistentHash => consistent_hash::select(&request, ring()),
            PlacementStrategy::BoundedLoad => {
                bounded_load::select(&request, ring(), &mut derived.walk)
            }
            PlacementStrategy::RoundRobin => scan::round_robin(&request, stripe()),
            PlacementStrategy::LeastLoaded => scan::least_loaded(&request),
            PlacementStrategy::RackAware => scan::rack_aware(&request, stripe()),
            PlacementStrategy::Rendezvous => scan::rendezvous(&request),
            PlacementStrategy::Balanced => {
                let balancer = derived
                    .balancer
                    .get_or_insert_with(|| Balancer::new(ledger, topology, rules.cap));
                balancer.prepare(ledger, topology, self.expected);
                balancer.select(&request)
            }
            PlacementStrategy::Copyset { scatter_width } => {
                if !matches!(&derived.copysets, Some(sets) if sets.fits(replication_factor)) {
                    derived.copysets = None;
                }
                let racks_matter = rules.rack_mode != RackMode::Off;
                let sets = derived.copysets.get_or_insert_with(|| {
                    Copysets::new(
                        ledger,
                        topology,
                        scatter_width,
                        replication_factor,
                        racks_matter,
                    )
                });
                sets.select(&request)
            }
        }
    }
}

/// The replicas of a topic's partitions, as returned by [`PartitionPlacer::place_topic`].
#[derive(Debug)]
pub struct PlacedTopic<'a> {
    ledger: &'a Ledger,
    /// The replicas of all partitions, concatenated in partition order.
    slots: Vec<Slot>,
    replication_factor: usize,
}

/// An iterator over the nodes of one partition, preferred leader first.
#[derive(Debug, Clone)]
pub struct Replicas<'a> {
    ledger: &'a Ledger,
    slots: std::slice::Iter<'a, Slot>,
}

impl PlacedTopic<'_> {
    /// Iterates over the partitions in index order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Replicas<'_>> {
        self.slots
            .chunks(self.replication_factor)
            .map(|slots| Replicas {
                ledger: self.ledger,
                slots: slots.iter(),
            })
    }
}

impl<'a> Iterator for Replicas<'a> {
    type Item = &'a NodeName;

    fn next(&mut self) -> Option<&'a NodeName> {
        self.slots
            .next()
            .map(|slot| self.ledger.name_of_slot(*slot))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.slots.size_hint()
    }
}

impl ExactSizeIterator for Replicas<'_> {}

#[cfg(test)]
mod tests;
