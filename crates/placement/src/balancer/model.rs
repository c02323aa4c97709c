//! The cluster as it will be after the running copies and the steps planned so far. Nodes and
//! partitions are indexes here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId, RackId};
use smallvec::SmallVec;

use super::{Cluster, Condition, Disk, Node, Partition, Proposal, Rules, Settings, Step};
use crate::RackMode;

pub(super) const HARD_LIMIT_PERCENT: u64 = Disk::HARD_LIMIT_PERCENT;

/// How far below the disk limit relief ends, in points.
pub(super) const RELIEF_POINTS: u64 = 10;

/// How far below the disk limit the goals after relief stay, in points. It exceeds
/// [`RELIEF_POINTS`], so that they never refill a disk that was relieved.
const BALANCE_POINTS: u64 = 15;

/// Maximum number of searches for a target in one plan, which bounds its time.
const fn max_searches(rules: Rules) -> usize {
    match rules {
        Rules::First => 10_000,
        // These compare topics too, which takes longer.
        Rules::Second => 4_000,
    }
}

/// The searches that a goal gets even if the earlier goals have used up all.
const MIN_SEARCHES: usize = 1_000;

/// What a node holds and serves.
#[derive(Debug)]
pub(super) struct Load<'a> {
    pub(super) node: &'a Node,
    pub(super) rack: usize,
    /// The partitions that it held before this plan.
    pub(super) held: Vec<usize>,
    pub(super) bytes: u64,
    pub(super) replicas: u64,
    pub(super) leaders: u64,
    /// The bytes per second of the partitions that it leads.
    pub(super) traffic: u64,
    /// The bytes that copies will add to its disk.
    pub(super) incoming: u64,
    /// The bytes that leave its disk when their copies are complete.
    pub(super) outgoing: u64,
    pub(super) is_receiving: bool,
    /// The use of its disk up to which any further copy may fill it, in percent.
    pub(super) ceiling: u64,
    /// Whether it has been up for long enough to take part in moves for balance.
    pub(super) is_settled: bool,
    /// Whether it has not stayed up for a while. It may be in a crash loop, so it takes no copy.
    pub(super) is_unsteady: bool,
    /// Whether it has failed to catch up lately. It is then the last choice for a copy.
    pub(super) is_doubtful: bool,
    /// Whether it is expected back soon, so that its share is kept for it.
    pub(super) is_awaited: bool,
    /// Its share of the bytes, once the goal of filling has run.
    pub(super) byte_share: u64,
}

impl Load<'_> {
    /// Whether it has a share, and may take replicas and leaders.
    pub(super) fn takes(&self) -> bool {
        self.node.condition == Condition::Up && self.node.weight > 0
    }

    /// The bytes that it lacks to take `more` and stay within `percent` of its disk.
    pub(super) fn missing(&self, more: u64, percent: u64) -> u64 {
        let (more, percent) = (
            self.incoming.saturating_add(more),
            percent.min(self.ceiling),
        );
        (self.node.disk).map_or(0, |disk| disk.excess(more, percent))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freedom {
    Free,
    Resting,
    /// It is in sync, and this plan moves it.
    Planned,
    /// It lacks a copy, and does not move.
    Lacking,
    /// It moves or will move, or its size is unknown.
    Busy,
    /// It is pinned, has an unknown node, or is moved by an operator.
    Fixed,
}

#[derive(Debug)]
pub(super) struct Model<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) settings: &'a Settings,
    pub(super) now: Duration,
    /// Sorted by id.
    pub(super) nodes: Vec<Load<'a>>,
    pub(super) replicas: Vec<SmallVec<usize, 4>>,
    pub(super) freedom: Vec<Freedom>,
    /// The weight of the nodes that take replicas.
    weight: u64,
    pub(super) mean_bytes: u64,
    /// Whether an operator has asked for this plan. It then covers all nodes, and all moves to the end.
    pub(super) is_requested: bool,
    /// The goals and nodes for which the proposal names a cause.
    pub(super) explained: BTreeSet<(MoveReason, usize)>,
    searches: usize,
    pub(super) proposal: Proposal,
}

pub(super) const fn traffic_of(partition: &Partition) -> u64 {
    partition.rate_in.saturating_add(partition.rate_out)
}

/// `amount * by / over`, without overflow. It is 0 if `over` is.
pub(super) fn scale(amount: u64, by: u64, over: u64) -> u64 {
    let scaled = (u128::from(amount) * u128::from(by)).checked_div(over.into());
    scaled.map_or(0, |scaled| u64::try_from(scaled).unwrap_or(u64::MAX))
}

impl<'a> Model<'a> {
    pub(super) fn new(cluster: &'a Cluster, settings: &'a Settings, now: Duration) -> Self {
        let mut racks: BTreeMap<Option<&RackId>, usize> = BTreeMap::new();
        let load = |node: &'a Node| {
            let rack = (node.rack.as_ref()).filter(|_| settings.rack_mode != RackMode::Off);
            let next = racks.len();
            Load {
                node,
                rack: *racks.entry(rack).or_insert(next),
                held: Vec::new(),
                bytes: 0,
                replicas: 0,
                leaders: 0,
                traffic: 0,
                incoming: 0,
                outgoing: 0,
                is_receiving: false,
                ceiling: 100,
                is_settled: true,
                is_unsteady: false,
                is_doubtful: false,
                is_awaited: false,
                byte_share: 0,
            }
        };
        let mut nodes: Vec<Load<'a>> = cluster.nodes.iter().map(load).collect();
        nodes.sort_by_key(|load| load.node.id);
        let takers = || nodes.iter().filter(|load| load.takes());
        let mut model = Self {
            cluster,
            settings,
            now,
            weight: takers().map(|load| u64::from(load.node.weight)).sum(),
            nodes,
            replicas: Vec::with_capacity(cluster.partitions.len()),
            freedom: Vec::with_capacity(cluster.partitions.len()),
            mean_bytes: 0,
            is_requested: false,
            explained: BTreeSet::new(),
            searches: 0,
            proposal: Proposal::default(),
        };
        cluster
            .partitions
            .iter()
            .for_each(|partition| model.add(partition));
        model.add_transfers();
        model.mean_bytes = scale(model.total(|l| l.bytes), 1, model.total(|l| l.replicas));
        model
    }

    fn add(&mut self, partition: &Partition) {
        let index = self.replicas.len();
        let known = partition
            .replicas
            .iter()
            .filter_map(|id| self.index_of(*id));
        let replicas: SmallVec<usize, 4> = known.collect();
        let is_whole = (partition.replicas.iter()).all(|id| partition.in_sync.contains(id));
        self.freedom.push(match partition.bytes {
            _ if partition.is_pinned || replicas.len() < partition.replicas.len() => Freedom::Fixed,
            Some(_) if is_whole => Freedom::Free,
            Some(_) => Freedom::Lacking,
            None => Freedom::Busy,
        });
        for (place, node) in replicas.iter().enumerate() {
            self.nodes[*node].held.push(index);
            self.count(partition, *node, place == 0, u64::saturating_add);
        }
        self.replicas.push(replicas);
    }

    fn add_transfers(&mut self) {
        if self.cluster.transfers.is_empty() {
            return;
        }
        let by_id = self.partitions_by_id();
        for running in &self.cluster.transfers {
            let Some(&partition) = by_id.get(&running.partition) else {
                continue;
            };
            if running.reason.is_none() {
                self.freedom[partition] = Freedom::Fixed;
            } else if self.freedom[partition] == Freedom::Lacking {
                self.freedom[partition] = Freedom::Busy;
            }
            let (bytes, growth) = (self.bytes_of(partition), self.growth(partition));
            if let Some(to) = self.index_of(running.to) {
                let load = &mut self.nodes[to];
                load.incoming =
                    (load.incoming).saturating_add(running.bytes_left.saturating_add(growth));
                load.is_receiving = true;
            }
            if let Some(from) = running.from.and_then(|from| self.index_of(from)) {
                self.nodes[from].outgoing = self.nodes[from].outgoing.saturating_add(bytes);
            }
        }
    }

    /// Adds a replica to a node's load, or takes it away.
    fn count(
        &mut self,
        partition: &Partition,
        node: usize,
        leads: bool,
        change: fn(u64, u64) -> u64,
    ) {
        let load = &mut self.nodes[node];
        load.bytes = change(load.bytes, partition.bytes.unwrap_or(0));
        load.replicas = change(load.replicas, 1);
        if leads {
            load.leaders = change(load.leaders, 1);
            load.traffic = change(load.traffic, traffic_of(partition));
        }
    }

    pub(super) fn has_first_rules(&self) -> bool {
        self.settings.rules == Rules::First
    }

    /// Whether the node may be given leaderships. On a full disk, they would refuse records.
    pub(super) fn may_lead(&self, node: usize) -> bool {
        let load = &self.nodes[node];
        let is_full = load
            .node
            .disk
            .is_some_and(|disk| disk.excess(0, HARD_LIMIT_PERCENT) > 0);
        load.takes() && load.is_settled && (!is_full || self.has_first_rules())
    }

    pub(super) fn index_of(&self, id: BrokerId) -> Option<usize> {
        self.nodes
            .binary_search_by_key(&id, |load| load.node.id)
            .ok()
    }

    pub(super) fn partitions_by_id(&self) -> BTreeMap<PartitionId, usize> {
        let partitions = self.cluster.partitions.iter().enumerate();
        partitions
            .map(|(index, partition)| (partition.id, index))
            .collect()
    }

    pub(super) fn let_rest(&mut self, resting: &BTreeMap<PartitionId, Duration>) {
        for (partition, freedom) in self.cluster.partitions.iter().zip(&mut self.freedom) {
            if *freedom == Freedom::Free && resting.contains_key(&partition.id) {
                *freedom = Freedom::Resting;
            }
        }
    }

    pub(super) fn bytes_of(&self, partition: usize) -> u64 {
        self.cluster.partitions[partition].bytes.unwrap_or(0)
    }

    /// What a partition grows by while it is copied.
    fn growth(&self, partition: usize) -> u64 {
        let rate = self.cluster.partitions[partition].rate_in;
        scale(self.bytes_of(partition), rate, self.settings.copy_rate)
    }

    /// The sum over the nodes that take replicas.
    pub(super) fn total(&self, amount: impl Fn(&Load<'_>) -> u64) -> u64 {
        let takers = self.nodes.iter().filter(|load| load.takes());
        takers.map(amount).fold(0, u64::saturating_add)
    }

    /// A node's part of `total`.
    pub(super) fn share(&self, node: usize, total: u64) -> u64 {
        scale(total, self.nodes[node].node.weight.into(), self.weight)
    }

    /// `amount` as it would be on a node of weight 100.
    pub(super) fn weighted(&self, node: usize, amount: u64) -> u64 {
        scale(amount, 100, self.nodes[node].node.weight.into())
    }

    pub(super) fn takers(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].takes())
    }

    pub(super) fn holds(&self, node: usize, partition: usize) -> bool {
        self.replicas[partition].contains(&node)
    }

    /// The use of a disk up to which the goals after relief may fill it, in percent.
    pub(super) const fn balance_percent(&self) -> u64 {
        self.settings
            .disk_limit_percent
            .saturating_sub(BALANCE_POINTS)
    }

    /// The bytes that `node` lacks to take a partition and stay within `percent` of its disk.
    pub(super) fn missing(&self, partition: usize, node: usize, percent: u64) -> u64 {
        self.nodes[node].missing(self.needed(partition), percent)
    }

    /// The bytes that a partition has when its copy ends.
    fn needed(&self, partition: usize) -> u64 {
        (self.bytes_of(partition)).saturating_add(self.growth(partition))
    }

    /// The number of a partition's replicas in the rack of `node`, without the one on `except`.
    pub(super) fn crowd(&self, partition: usize, except: usize, node: usize) -> usize {
        let rack = self.nodes[node].rack;
        let is_inside = |other: &&usize| **other != except && self.nodes[**other].rack == rack;
        let count = self.replicas[partition].iter().filter(is_inside).count();
        if self.has_first_rules() {
            count.min(1)
        } else {
            count
        }
    }

    /// Whether the partition would be spread less evenly over the racks after the move.
    pub(super) fn narrows(&self, partition: usize, from: usize, to: usize) -> bool {
        self.crowd(partition, from, to) > self.crowd(partition, from, from)
    }

    /// Whether `to` may take the replica, whatever its disk.
    pub(super) fn may_take(&self, partition: usize, from: usize, to: usize) -> bool {
        let (load, most) = (&self.nodes[to], self.settings.max_partitions_per_node);
        load.takes()
            && !load.is_unsteady
            && !self.holds(to, partition)
            && (most == 0 || load.replicas < most.into())
            && !(self.settings.rack_mode == RackMode::Strict && self.narrows(partition, from, to))
    }

    /// Whether a goal after relief may move the replica.
    pub(super) fn may_balance(&self, partition: usize, from: usize, to: usize) -> bool {
        self.freedom[partition] == Freedom::Free
            && self.nodes[to].is_settled
            && self.may_take(partition, from, to)
            && !self.narrows(partition, from, to)
            && self.missing(partition, to, self.balance_percent()) == 0
    }

    /// Counts a search for a target. Returns false once the plan has used up its searches.
    pub(super) const fn search(&mut self) -> bool {
        self.searches += 1;
        self.searches <= max_searches(self.settings.rules)
    }

    pub(super) const fn has_searches(&self) -> bool {
        self.searches < max_searches(self.settings.rules)
    }

    /// Keeps a goal that cannot be met from using up the searches of the next one.
    pub(super) fn renew_searches(&mut self) {
        self.searches = self
            .searches
            .min(max_searches(self.settings.rules) - MIN_SEARCHES);
    }

    /// The best node for a replica, among those that `is_wanted` accepts and on which it fits. Health
    /// comes first, then racks, then space, and then even bytes and counts.
    pub(super) fn best_target(
        &self,
        partition: usize,
        from: usize,
        percent: u64,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        // A large replica goes by the nodes' bytes, and a small one by their counts.
        let size = self.bytes_of(partition) as f64;
        let (unit, needed) = (self.mean_bytes.max(1) as f64, self.needed(partition));
        let mut best: Option<(bool, usize, bool, f64, usize)> = None;
        for (to, load) in self
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, load)| load.takes())
        {
            let by_bytes = (load.bytes as f64 + size / 2.0) * size / (unit * unit);
            let cost = (by_bytes + load.replicas as f64 + 0.5) / f64::from(load.node.weight);
            let cannot_win = best.is_some_and(|best| (false, 0, false, cost, to) >= best);
            if cannot_win
                || load.missing(needed, percent) > 0
                || !self.may_take(partition, from, to)
                || !is_wanted(to)
            {
                continue;
            }
            let is_tight = load.missing(needed, self.settings.disk_limit_percent) > 0;
            let is_last_choice = load.is_doubtful || is_tight && self.has_first_rules();
            let rank = (
                is_last_choice,
                self.crowd(partition, from, to),
                is_tight,
                cost,
                to,
            );
            if best.is_none_or(|best| rank < best) {
                best = Some(rank);
            }
        }
        best.map(|(.., to)| to)
    }

    /// Like [`Self::best_target`] among all nodes. If there is none, the proposal says why.
    pub(super) fn place_or_wait(
        &mut self,
        partition: usize,
        from: usize,
        reason: MoveReason,
        percent: u64,
    ) -> Option<usize> {
        if !self.search() {
            return None;
        }
        let found = self.best_target(partition, from, percent, |_| true);
        if found.is_none() {
            let needed = self.needed(partition);
            let allowed = self
                .takers()
                .filter(|to| self.may_take(partition, from, *to));
            match allowed
                .map(|to| (self.nodes[to].missing(needed, percent), to))
                .min()
            {
                Some((missing, to)) => self.wait_for_space(partition, reason, to, missing),
                None => self.wait_for_node(partition, from, reason),
            }
        }
        found
    }

    /// Gives a replica to `to`, in place of `from` if that has one.
    pub(super) fn shift(&mut self, partition: usize, from: Option<usize>, to: usize) {
        let shifted = &self.cluster.partitions[partition];
        let (bytes, growth) = (self.bytes_of(partition), self.growth(partition));
        let place = self.replicas[partition]
            .iter()
            .position(|node| Some(*node) == from);
        match place {
            Some(place) => {
                let from = std::mem::replace(&mut self.replicas[partition][place], to);
                self.count(shifted, from, place == 0, u64::saturating_sub);
                self.nodes[from].outgoing = self.nodes[from].outgoing.saturating_add(bytes);
            }
            None => self.replicas[partition].push(to),
        }
        self.count(shifted, to, place == Some(0), u64::saturating_add);
        let load = &mut self.nodes[to];
        load.incoming = load.incoming.saturating_add(bytes.saturating_add(growth));
        load.is_receiving = true;
        self.freedom[partition] = match self.freedom[partition] {
            Freedom::Free | Freedom::Planned => Freedom::Planned,
            _ => Freedom::Busy,
        };
    }

    fn step(&self, partition: usize, from: usize, to: usize, reason: MoveReason) -> Step {
        Step {
            partition: self.cluster.partitions[partition].id,
            from: self.nodes[from].node.id,
            to: self.nodes[to].node.id,
            reason,
            bytes: self.bytes_of(partition),
        }
    }

    /// Plans a copy.
    pub(super) fn copy(&mut self, partition: usize, from: usize, to: usize, reason: MoveReason) {
        (self.proposal.copies).push(self.step(partition, from, to, reason));
        self.shift(partition, Some(from), to);
    }

    /// Plans that the replica on `to` leads the partition.
    pub(super) fn lead(&mut self, partition: usize, to: usize, reason: MoveReason) {
        let (led, from) = (
            &self.cluster.partitions[partition],
            self.replicas[partition][0],
        );
        let step = self.step(partition, from, to, reason);
        self.proposal.leaders.push(Step { bytes: 0, ..step });
        for (node, leads) in [(from, true), (to, false)] {
            self.count(led, node, leads, u64::saturating_sub);
            self.count(led, node, !leads, u64::saturating_add);
        }
        let replicas = &mut self.replicas[partition];
        let place = replicas.iter().position(|node| *node == to);
        replicas.swap(0, place.unwrap_or(0));
        self.freedom[partition] = Freedom::Busy;
    }
}
