//! The placer's state: the nodes, the assignment table and the resulting loads.
//!
//! A *member* is a node that is currently in the cluster. Nodes are addressed by two kinds of small
//! integer. A *slot* is a node name's permanent number, which it keeps even after the node is
//! removed. A *position* is an index into the members, which are sorted by name. Placement
//! decisions use only positions and names, so the order of adding nodes never affects a result.
//!
//! The *focused* topic is the one being placed. It is the only topic whose load per node is kept
//! ready for lookup.

pub(crate) mod ring;
pub(crate) mod table;
pub(crate) mod topology;

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, NodeName, RackId, TopicName};

use crate::ledger::table::Table;

/// The load of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeLoad {
    /// The number of replicas on the node, including those that it is the preferred leader of.
    pub replicas: u64,
    /// The number of partitions that have the node as preferred leader.
    pub leaders: u64,
}

impl NodeLoad {
    const fn is_empty(self) -> bool {
        self.replicas == 0 && self.leaders == 0
    }

    /// Counts one more replica, and one more leader if `leads`. The counters saturate, which would
    /// take 2^64 replicas.
    #[inline]
    fn credit(&mut self, leads: bool) {
        self.replicas = self.replicas.saturating_add(1);
        self.leaders = self.leaders.saturating_add(u64::from(leads));
    }

    fn debit(&mut self, leads: bool) {
        self.replicas = self.replicas.saturating_sub(1);
        self.leaders = self.leaders.saturating_sub(u64::from(leads));
    }

    fn add(&mut self, other: Self) {
        self.replicas = self.replicas.saturating_add(other.replicas);
        self.leaders = self.leaders.saturating_add(other.leaders);
    }

    fn subtract(&mut self, other: Self) {
        self.replicas = self.replicas.saturating_sub(other.replicas);
        self.leaders = self.leaders.saturating_sub(other.leaders);
    }
}

/// A node's permanent number, assigned when its name is first seen and kept after its removal.
pub(crate) type Slot = u32;

/// A node that is currently in the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) name: NodeName,
    pub(crate) rack: Option<RackId>,
    pub(crate) weight: u32,
    pub(crate) slot: Slot,
}

#[derive(Debug, Clone)]
struct KnownNode {
    name: NodeName,
    /// The node's index in `Ledger::members`, or `None` if it is not in the cluster now.
    position: Option<usize>,
}

/// A node's load from all topics and from the topic being placed, stored together because most
/// decisions read both.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Loads {
    /// The load from all topics.
    pub(crate) all: NodeLoad,
    /// The load from the topic being placed.
    pub(crate) topic: NodeLoad,
}

/// The assignments of one topic.
#[derive(Debug, Clone, Default)]
struct TopicTable {
    partitions: Table,
    /// The topic's load per node, cached if that is cheaper than recounting. Empty while this topic
    /// is being placed, because `Ledger::loads` holds the counts then.
    loads: Vec<(Slot, NodeLoad)>,
    totals: NodeLoad,
}

/// The nodes, sorted by name, and the replicas of every partition. The loads always match the
/// stored replicas, so a node that is removed and added again has its previous load.
#[derive(Debug, Clone, Default)]
pub(crate) struct Ledger {
    members: Vec<Member>,
    known: Vec<KnownNode>,
    slots: BTreeMap<NodeName, Slot>,
    /// Every topic except the one in `focus`.
    topics: BTreeMap<TopicName, TopicTable>,
    /// The topic being placed, or placed most recently. `Loads::topic` counts its replicas.
    focus: Option<(TopicName, TopicTable)>,
    /// The load of each node, including removed nodes, indexed by `Slot`.
    loads: Vec<Loads>,
    /// The sum of the loads of the nodes that are in the cluster.
    totals: NodeLoad,
}

fn number(length: usize) -> Slot {
    // More than 2^32 names do not fit in memory.
    Slot::try_from(length).unwrap_or(Slot::MAX)
}

impl Ledger {
    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    #[inline]
    pub(crate) const fn totals(&self) -> NodeLoad {
        self.totals
    }

    pub(crate) fn position(&self, node: &NodeName) -> Option<usize> {
        self.members.binary_search_by(|m| m.name.cmp(node)).ok()
    }

    #[inline]
    pub(crate) fn position_of_slot(&self, slot: Slot) -> Option<usize> {
        self.known.get(slot as usize)?.position
    }

    /// Returns the name of the node with the number `slot`.
    pub(crate) fn name_of_slot(&self, slot: Slot) -> &NodeName {
        &self.known[slot as usize].name
    }

    pub(crate) fn load(&self, node: &NodeName) -> Option<NodeLoad> {
        self.members
            .get(self.position(node)?)
            .map(|m| self.loads(m.slot).all)
    }

    /// Returns the permanent number of a node, allocating one on first use.
    pub(crate) fn slot(&mut self, node: &NodeName) -> Slot {
        if let Some(slot) = self.slots.get(node) {
            return *slot;
        }
        let slot = number(self.known.len());
        self.known.push(KnownNode {
            name: node.clone(),
            position: None,
        });
        self.loads.push(Loads::default());
        self.slots.insert(node.clone(), slot);
        slot
    }

    /// Adds or updates a node. Returns whether anything that affects placement changed.
    pub(crate) fn put_member(
        &mut self,
        name: &NodeName,
        rack: Option<&RackId>,
        weight: u32,
    ) -> bool {
        match self.members.binary_search_by(|m| m.name.cmp(name)) {
            Ok(at) => {
                let member = &mut self.members[at];
                let changed = member.rack.as_ref() != rack || member.weight != weight;
                member.rack = rack.cloned();
                member.weight = weight;
                changed
            }
            Err(at) => {
                let slot = self.slot(name);
                self.totals.add(self.loads(slot).all);
                let member = Member {
                    name: name.clone(),
                    rack: rack.cloned(),
                    weight,
                    slot,
                };
                self.members.insert(at, member);
                self.renumber(at);
                true
            }
        }
    }

    /// Removes a node but keeps its assignments. Returns whether it was in the cluster.
    pub(crate) fn remove_member(&mut self, node: &NodeName) -> bool {
        let Some(at) = self.position(node) else {
            return false;
        };
        let member = self.members.remove(at);
        self.totals.subtract(self.loads(member.slot).all);
        self.known[member.slot as usize].position = None;
        self.renumber(at);
        true
    }

    fn renumber(&mut self, from: usize) {
        for (position, member) in self.members.iter().enumerate().skip(from) {
            self.known[member.slot as usize].position = Some(position);
        }
    }

    /// Adds load to a node for replicas that the ledger does not store.
    pub(crate) fn add_load(&mut self, node: &NodeName, load: NodeLoad) {
        let slot = self.slot(node);
        self.loads[slot as usize].all.add(load);
        if self.known[slot as usize].position.is_some() {
            self.totals.add(load);
        }
    }

    /// Makes `topic` the topic being placed, and loads its replica and leader counts into each
    /// node's `Loads::topic`.
    pub(crate) fn focus(&mut self, topic: &str) -> Result<(), rivven_core_types::InvalidId> {
        if self.is_focus(topic) {
            return Ok(());
        }
        let topic = TopicName::new(topic)?;
        self.unfocus();
        let mut table = self.topics.remove(&topic).unwrap_or_default();
        if table.loads.is_empty() {
            for replicas in table.partitions.replicas() {
                for (place, slot) in replicas.iter().enumerate() {
                    self.loads[*slot as usize].topic.credit(place == 0);
                }
            }
        }
        for (slot, load) in std::mem::take(&mut table.loads) {
            self.loads[slot as usize].topic = load;
        }
        self.focus = Some((topic, table));
        Ok(())
    }

    pub(crate) fn is_focus(&self, topic: &str) -> bool {
        self.focus
            .as_ref()
            .is_some_and(|(name, _)| name.as_str() == topic)
    }

    fn unfocus(&mut self) {
        let Some((name, mut table)) = self.focus.take() else {
            return;
        };
        // Cache the loads only if restoring them is cheaper than recounting the replicas.
        let keep = table.totals.replicas > self.loads.len() as u64;
        for (slot, loads) in (0..).zip(&mut self.loads) {
            let load = std::mem::take(&mut loads.topic);
            if keep && !load.is_empty() {
                table.loads.push((slot, load));
            }
        }
        if !table.partitions.is_empty() {
            self.topics.insert(name, table);
        }
    }

    /// Returns a node's load from all topics and from the topic being placed.
    #[inline]
    pub(crate) fn loads(&self, slot: Slot) -> Loads {
        self.loads.get(slot as usize).copied().unwrap_or_default()
    }

    /// Returns the number of replicas and leaders of the topic being placed.
    #[inline]
    pub(crate) fn topic_totals(&self) -> NodeLoad {
        self.focus
            .as_ref()
            .map(|(_, t)| t.totals)
            .unwrap_or_default()
    }

    /// Returns the replicas of a partition of the topic being placed.
    #[inline]
    pub(crate) fn focused_replicas(&self, partition: u32) -> &[Slot] {
        let focus = self.focus.as_ref();
        focus.map_or(&[], |(_, table)| table.partitions.get(partition))
    }

    /// Reserves capacity for more partitions of the topic being placed.
    pub(crate) fn reserve(&mut self, partitions: usize) {
        if let Some((_, table)) = &mut self.focus {
            table.partitions.reserve(partitions);
        }
    }

    /// Returns the replicas of a partition of any topic.
    pub(crate) fn replicas(&self, topic: &str, partition: u32) -> &[Slot] {
        if self.is_focus(topic) {
            return self.focused_replicas(partition);
        }
        let table = TopicName::new(topic)
            .ok()
            .and_then(|topic| self.topics.get(&topic));
        table.map_or(&[], |table| table.partitions.get(partition))
    }

    /// Returns the assignment table of every topic, sorted by topic name.
    pub(crate) fn tables(&self) -> BTreeMap<&TopicName, &Table> {
        let focus = self.focus.iter().map(|(name, table)| (name, table));
        let all = self.topics.iter().chain(focus);
        all.map(|(name, table)| (name, &table.partitions)).gather()
    }

    /// Returns every distinct replica set whose nodes are all in the cluster, each as sorted
    /// indices into `members`.
    pub(crate) fn replica_sets(&self) -> std::collections::BTreeSet<Vec<usize>> {
        let focus = self.focus.as_ref().map(|(_, table)| table);
        let tables = self.topics.values().chain(focus);
        let mut sets = std::collections::BTreeSet::new();
        for replicas in tables.flat_map(|t| t.partitions.replicas()) {
            let positions = replicas.iter().map(|slot| self.position_of_slot(*slot));
            if let Some(mut set) = positions.collect::<Option<Vec<usize>>>() {
                set.sort_unstable();
                sets.insert(set);
            }
        }
        sets
    }

    /// Adds one replica of the topic being placed to a node's loads, and returns the new loads. The
    /// node must be in the cluster. This does not store the replica: the caller must also pass it
    /// to [`Self::append`].
    #[inline]
    pub(crate) fn credit(&mut self, slot: Slot, leads: bool) -> Loads {
        let loads = &mut self.loads[slot as usize];
        loads.topic.credit(leads);
        loads.all.credit(leads);
        *loads
    }

    /// Stores partitions 0, 1, ... of the topic being placed, which must have no partitions yet.
    ///
    /// `replicas` lists `factor` nodes per partition. The caller must already have added each
    /// replica to its node's load with [`Self::credit`].
    pub(crate) fn append(&mut self, replicas: &[Slot], factor: usize) {
        let Some((_, table)) = self.focus.as_mut() else {
            return;
        };
        for (partition, replicas) in (0..).zip(replicas.chunks(factor)) {
            table.partitions.push(partition, replicas);
        }
        let placed = NodeLoad {
            replicas: replicas.len() as u64,
            leaders: (replicas.len() / factor) as u64,
        };
        table.totals.add(placed);
        self.totals.add(placed);
    }

    /// Stores the replicas of an unassigned partition of the topic being placed, and adds them to
    /// the loads. All their nodes must be in the cluster.
    #[inline]
    pub(crate) fn record_new(&mut self, partition: u32, replicas: &[Slot]) {
        let Some((_, table)) = self.focus.as_mut() else {
            return;
        };
        if !table.partitions.push(partition, replicas) {
            table.partitions.replace(partition, replicas);
        }
        for (place, slot) in replicas.iter().enumerate() {
            let loads = &mut self.loads[*slot as usize];
            loads.topic.credit(place == 0);
            loads.all.credit(place == 0);
            table.totals.credit(place == 0);
            self.totals.credit(place == 0);
        }
    }

    /// Replaces the replicas of a partition of the topic being placed, and updates the loads. An
    /// empty list removes the partition.
    pub(crate) fn record(&mut self, partition: u32, replicas: &[Slot]) {
        let Some((_, table)) = self.focus.as_mut() else {
            return;
        };
        let before = table.partitions.replace(partition, replicas);
        for (place, slot) in before.iter().enumerate() {
            table.totals.debit(place == 0);
            let loads = &mut self.loads[*slot as usize];
            loads.topic.debit(place == 0);
            loads.all.debit(place == 0);
            if self.known[*slot as usize].position.is_some() {
                self.totals.debit(place == 0);
            }
        }
        for (place, slot) in replicas.iter().enumerate() {
            table.totals.credit(place == 0);
            let loads = &mut self.loads[*slot as usize];
            loads.topic.credit(place == 0);
            loads.all.credit(place == 0);
            if self.known[*slot as usize].position.is_some() {
                self.totals.credit(place == 0);
            }
        }
    }

    /// Removes a topic and its load. Returns whether the topic was present.
    pub(crate) fn forget_topic(&mut self, topic: &TopicName) -> bool {
        self.unfocus();
        let Some(table) = self.topics.remove(topic) else {
            return false;
        };
        for replicas in table.partitions.replicas() {
            for (place, slot) in replicas.iter().enumerate() {
                self.loads[*slot as usize].all.debit(place == 0);
                if self.known[*slot as usize].position.is_some() {
                    self.totals.debit(place == 0);
                }
            }
        }
        true
    }
}
