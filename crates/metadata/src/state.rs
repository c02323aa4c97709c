//! The cluster's metadata at one log index: an immutable value that is cheap to clone.

mod assignments;
pub(crate) mod balancer;
pub(crate) mod bucket;
mod configs;
pub(crate) mod digest;
mod feed;
pub(crate) mod history;
pub(crate) mod min_isr;
pub(crate) mod mirror_cuts;
pub(crate) mod mirrors;
mod partition_table;
pub(crate) mod unsettled;

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use rivven_core_types::{
    BrokerId, ClusterId, FencedState, LogIndex, NodeName, PartitionId, PartitionState, ProducerId,
    RaftNodeId, TopicId, TopicName,
};

use self::assignments::Assignments;
use self::digest::{Kind, record_hash};
use self::feed::ChangeFeed;
use self::history::{History, PartitionHistory};
use self::partition_table::PartitionTable;
use crate::command::{Command, Origin};
use crate::configs::{ConfigResource, ConfigStore, Configs};
use crate::levels::{LevelRange, MetadataLevel};
use crate::placement::Reassignment;
use crate::records::{BrokerRecord, TopicRecord};
use crate::rejection::Rejection;
use crate::security::SecurityState;
use crate::topic_options::TopicOptions;

/// Maximum number of partitions in a cluster.
pub const MAX_PARTITIONS: u32 = 1_000_000;

/// A callback that receives the state after each applied batch and each installed snapshot. It runs
/// on the thread that applies entries, and must not block.
pub type Publisher = Arc<dyn Fn(Arc<ClusterState>) + Send + Sync>;

/// A partition's record and the log index of its last change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionEntry {
    pub(crate) state: Arc<PartitionState>,
    pub(crate) changed: LogIndex,
    /// Members of the last known ISR whose disks were replaced after they held the partition's
    /// records. Their logs say nothing about what was committed, whatever they contain now. A
    /// broker leaves this list when it is in sync again or the partition continues without it.
    pub(crate) lost: Vec<BrokerId>,
}

/// The cluster's metadata at one log index. Cloning is O(1): the maps share their nodes.
#[derive(Debug, Clone)]
pub struct ClusterState {
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) applied: LogIndex,
    pub(crate) next_producer_id: ProducerId,
    brokers: RedBlackTreeMapSync<BrokerId, BrokerRecord>,
    names: RedBlackTreeMapSync<NodeName, BrokerId>,
    raft_ids: RedBlackTreeMapSync<RaftNodeId, BrokerId>,
    topics: RedBlackTreeMapSync<TopicId, TopicRecord>,
    topic_names: RedBlackTreeMapSync<TopicName, TopicId>,
    /// The topic names that contain a dot, each keyed by its form with `_` in place of `.`. The
    /// stored name is always `Some`. `None` is used only as the lower bound of a search.
    dotted_names: RedBlackTreeSetSync<(String, Option<TopicName>)>,
    /// The timestamp limits of the topics that have one.
    topic_options: RedBlackTreeMapSync<TopicId, TopicOptions>,
    configs: ConfigStore,
    unsettled: unsettled::Unsettled,
    /// The default min ISR that each broker has reported.
    min_isr_reports: RedBlackTreeMapSync<BrokerId, u32>,
    partitions: PartitionTable<PartitionEntry>,
    /// The partitions of which each broker holds a replica.
    assignments: Assignments,
    /// The recently changed partitions.
    changes: ChangeFeed,
    /// The partitions without a leader.
    leaderless: RedBlackTreeSetSync<PartitionId>,
    /// The reassignments in progress.
    reassignments: RedBlackTreeMapSync<PartitionId, Reassignment>,
    /// The brokers that are being drained of replicas.
    draining: RedBlackTreeSetSync<BrokerId>,
    /// Whether a rebalance of replicas is requested.
    rebalancing: bool,
    balancer: balancer::BalancerState,
    mirrors: mirrors::MirrorState,
    bucket: bucket::BucketState,
    /// The active metadata level.
    level: MetadataLevel,
    /// The levels that each broker supports, if they differ from [`LevelRange::FIRST_ONLY`].
    levels: RedBlackTreeMapSync<BrokerId, LevelRange>,
    security: Arc<SecurityState>,
    history: History,
    hash: u64,
}

impl Default for ClusterState {
    fn default() -> Self {
        Self {
            cluster_id: None,
            applied: LogIndex::default(),
            next_producer_id: ProducerId::default(),
            brokers: RedBlackTreeMapSync::new_sync(),
            names: RedBlackTreeMapSync::new_sync(),
            raft_ids: RedBlackTreeMapSync::new_sync(),
            topics: RedBlackTreeMapSync::new_sync(),
            topic_names: RedBlackTreeMapSync::new_sync(),
            topic_options: RedBlackTreeMapSync::new_sync(),
            dotted_names: RedBlackTreeSetSync::new_sync(),
            configs: ConfigStore::default(),
            unsettled: unsettled::Unsettled::default(),
            min_isr_reports: RedBlackTreeMapSync::new_sync(),
            partitions: PartitionTable::new(),
            assignments: Assignments::new(),
            changes: ChangeFeed::default(),
            leaderless: RedBlackTreeSetSync::new_sync(),
            reassignments: RedBlackTreeMapSync::new_sync(),
            draining: RedBlackTreeSetSync::new_sync(),
            rebalancing: false,
            balancer: balancer::BalancerState::default(),
            mirrors: mirrors::MirrorState::default(),
            bucket: bucket::BucketState::default(),
            level: MetadataLevel::FIRST,
            levels: RedBlackTreeMapSync::new_sync(),
            security: Arc::default(),
            history: History::default(),
            hash: 0,
        }
    }
}

impl ClusterState {
    /// Returns the cluster's id, or `None` before [`crate::Command::FormCluster`].
    pub const fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// Returns the log index of the last applied command, even if it was rejected.
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Iterates over all brokers, sorted by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers.values()
    }

    /// Looks up a broker by id.
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerRecord> {
        self.brokers.get(&id)
    }

    /// Looks up a broker by node name.
    pub fn broker_by_name(&self, name: &NodeName) -> Option<&BrokerRecord> {
        self.names.get(name).and_then(|id| self.brokers.get(id))
    }

    /// Looks up a broker by the Raft id of its current incarnation.
    pub fn broker_by_raft_id(&self, id: RaftNodeId) -> Option<&BrokerRecord> {
        self.raft_ids.get(&id).and_then(|id| self.brokers.get(id))
    }

    /// Returns the number of brokers, including fenced and removed ones.
    pub fn broker_count(&self) -> usize {
        self.brokers.size()
    }

    /// Returns whether the broker may lead and be in an ISR.
    pub fn is_active(&self, broker: BrokerId) -> bool {
        self.broker(broker).is_some_and(BrokerRecord::is_active)
    }

    /// Iterates over all topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &TopicRecord> {
        self.topic_names
            .values()
            .filter_map(|id| self.topics.get(id))
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &TopicName) -> Option<&TopicRecord> {
        self.topic_names
            .get(name)
            .and_then(|id| self.topics.get(id))
    }

    /// Looks up a topic by id.
    pub fn topic_by_id(&self, id: &TopicId) -> Option<&TopicRecord> {
        self.topics.get(id)
    }

    /// Returns the number of topics.
    pub fn topic_count(&self) -> usize {
        self.topics.size()
    }

    /// Looks up a partition's record.
    pub fn partition(&self, id: &PartitionId) -> Option<&PartitionState> {
        self.partitions.get(id).map(|entry| &*entry.state)
    }

    /// Returns a shared reference to a partition's record, for callers that keep it without a copy.
    pub fn shared_partition(&self, id: &PartitionId) -> Option<Arc<PartitionState>> {
        self.partitions
            .get(id)
            .map(|entry| Arc::clone(&entry.state))
    }

    /// Returns the log index at which the partition's record last changed.
    pub fn partition_changed_at(&self, id: &PartitionId) -> Option<LogIndex> {
        self.partitions.get(id).map(|entry| entry.changed)
    }

    /// Iterates over all partitions, sorted by id.
    pub fn partitions(&self) -> impl Iterator<Item = &PartitionState> {
        self.partitions.values().map(|entry| &*entry.state)
    }

    /// Iterates over a topic's partitions, sorted by index.
    pub fn partitions_of_topic(&self, topic: TopicId) -> impl Iterator<Item = &PartitionState> {
        self.partitions.values_of(topic).map(|entry| &*entry.state)
    }

    /// Returns the number of partitions.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Iterates over the partitions of which the broker holds a replica, sorted by id. The cost is
    /// proportional to their number.
    pub fn partitions_of(&self, broker: BrokerId) -> impl Iterator<Item = &PartitionState> {
        self.assignments
            .of(broker)
            .filter_map(|id| self.partition(&id))
    }

    /// Returns the number of replicas on the broker, without visiting them.
    pub fn replica_count(&self, broker: BrokerId) -> usize {
        self.assignments.replica_count(broker)
    }

    /// Returns the number of partitions whose preferred leader is the broker, without visiting
    /// them.
    pub fn preferred_leader_count(&self, broker: BrokerId) -> usize {
        self.assignments.preferred_count(broker)
    }

    /// Counts the partitions that the broker leads.
    pub fn leaderships_of(&self, broker: BrokerId) -> usize {
        self.partitions_of(broker)
            .filter(|partition| partition.leader == Some(broker))
            .count()
    }

    /// Iterates over the partitions without a leader, sorted by id.
    pub fn leaderless(&self) -> impl Iterator<Item = &PartitionState> {
        self.leaderless.iter().filter_map(|id| self.partition(id))
    }

    /// Iterates over the leaderless partitions that need [`crate::Command::RecoverPartition`],
    /// because their ELR is empty and so no returning broker would be elected.
    ///
    /// This excludes partitions for which a member of the last known ISR came back with a different
    /// disk. Only an unclean election can recover those.
    pub fn needing_recovery(&self) -> impl Iterator<Item = &PartitionState> {
        self.leaderless()
            .filter(|partition| partition.elr.is_empty())
            .filter(|partition| self.lost_members(&partition.id).is_empty())
    }

    /// Returns the members of the partition's last known ISR that came back with a different disk
    /// and have not been in sync since.
    pub fn lost_members(&self, id: &PartitionId) -> &[BrokerId] {
        self.partitions
            .get(id)
            .map_or(&[], |entry| entry.lost.as_slice())
    }

    /// Returns the partitions that changed since the state `earlier`, sorted by log index, followed
    /// by the deleted partitions, sorted by id.
    ///
    /// The cost is proportional to the number of changes, or to the number of partitions if
    /// `earlier` is older than the retained changes. If `earlier` is in fact newer, the result has
    /// only the partitions that this state lacks. Topic ids must never be reused (KIP-516).
    pub fn changed_since(&self, earlier: &Self) -> Vec<PartitionId> {
        let remembered = self.changes.after(earlier.applied);
        let remembered = remembered.filter(|_| earlier.applied <= self.applied);
        let (mut changes, mut deleted): (Vec<_>, Vec<PartitionId>) = match remembered {
            Some(changes) => {
                let ids = changes.iter().map(|(_, id)| *id);
                let gone = ids.filter(|id| self.partition(id).is_none());
                let deleted = gone.filter(|id| earlier.partition(id).is_some()).collect();
                (changes, deleted)
            }
            None => {
                let all = self.partitions.values();
                let mut all: Vec<_> = all.map(|entry| (entry.changed, entry.state.id)).collect();
                all.sort_unstable();
                let topics = earlier.topics.values();
                let gone = topics.filter(|topic| !self.topics.contains_key(&topic.id));
                (all, gone.flat_map(TopicRecord::partition_ids).collect())
            }
        };
        changes
            .retain(|(at, id)| *at > earlier.applied && self.partition_changed_at(id) == Some(*at));
        deleted.sort_unstable();
        deleted.dedup();
        changes
            .into_iter()
            .map(|(_, id)| id)
            .chain(deleted)
            .collect()
    }

    /// Returns a hash of everything except [`ClusterState::applied`]. Equal states have equal
    /// hashes on every node.
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the users, ACLs, quotas and endpoints. Other changes of the metadata keep the `Arc`.
    pub const fn security(&self) -> &Arc<SecurityState> {
        &self.security
    }

    pub(crate) fn set_security(&mut self, new: SecurityState) {
        let others = self.hash.wrapping_sub(self.security.hash());
        self.hash = others.wrapping_add(new.hash());
        self.security = Arc::new(new);
    }

    /// Iterates over the reassignments in progress, sorted by partition.
    pub fn reassignments(&self) -> impl Iterator<Item = (&PartitionId, &Reassignment)> {
        self.reassignments.iter()
    }

    /// Returns the partition's reassignment, if one is in progress.
    pub fn reassignment(&self, id: &PartitionId) -> Option<&Reassignment> {
        self.reassignments.get(id)
    }

    /// Returns the target replicas of the partition's reassignment, or its current replicas if
    /// there is none.
    pub fn settled_replicas<'a>(&'a self, partition: &'a PartitionState) -> &'a [BrokerId] {
        let in_progress = self.reassignment(&partition.id);
        in_progress.map_or(&partition.replicas, |r| &r.target)
    }

    /// Returns the replication factor for the topic's new partitions. As in Kafka, this is the
    /// number of target replicas of partition 0. Reassignments can give partitions different
    /// numbers of replicas (KIP-455).
    pub fn replication_factor(&self, topic: &TopicRecord) -> u32 {
        let first = self.partition(&PartitionId::new(topic.id, 0));
        first.map_or(topic.replication_factor, |first| {
            u32::try_from(self.settled_replicas(first).len()).unwrap_or(u32::MAX)
        })
    }

    /// Iterates over the brokers that are being drained of replicas, sorted by id.
    pub fn draining(&self) -> impl Iterator<Item = &BrokerId> {
        self.draining.iter()
    }

    /// Returns whether the broker is being drained of replicas.
    pub fn is_draining(&self, broker: BrokerId) -> bool {
        self.draining.contains(&broker)
    }

    /// Returns whether a rebalance of replicas is requested and not finished.
    pub const fn is_rebalancing(&self) -> bool {
        self.rebalancing
    }

    /// Returns the active metadata level. Commands of higher levels are rejected.
    pub const fn level(&self) -> MetadataLevel {
        self.level
    }

    /// Returns the metadata levels that the broker's build supports.
    pub fn levels_of(&self, broker: BrokerId) -> LevelRange {
        let registered = self.levels.get(&broker).copied();
        registered.unwrap_or(LevelRange::FIRST_ONLY)
    }

    /// Returns the highest level that all brokers except removed ones support, if it is above the
    /// active level.
    pub fn next_level(&self) -> Option<MetadataLevel> {
        let registered = self.brokers().filter(|b| b.state != FencedState::Removed);
        let ranges: Vec<LevelRange> = registered.map(|b| self.levels_of(b.id)).collect();
        let to = ranges.iter().map(|levels| levels.max).min()?;
        let understood = ranges.iter().all(|levels| levels.contains(to));
        (to > self.level && understood).then_some(to)
    }

    /// Checks that the active level allows the command.
    ///
    /// # Errors
    /// [`Rejection::LevelTooLow`].
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        let (needed, active) = (command.level(), self.level);
        if needed <= active {
            return Ok(());
        }
        Err(Rejection::LevelTooLow { needed, active })
    }

    /// Returns whether the controller accepts the command from the node `sender`. A node speaks only
    /// for its own broker, and never for the controller.
    pub fn may_forward(&self, sender: &NodeName, command: &Command) -> bool {
        match command.origin() {
            Origin::Controller => false,
            Origin::Node(name) => name == sender,
            Origin::Broker(id) => self.broker(id).is_some_and(|b| b.info.name == *sender),
            Origin::AnyNode | Origin::Admin { .. } => true,
        }
    }

    /// Checks that a broker whose build supports `levels` may register at the active level.
    ///
    /// # Errors
    /// [`Rejection::LevelUnsupported`].
    pub fn check_build(&self, name: &NodeName, levels: LevelRange) -> Result<(), Rejection> {
        if levels.is_valid() && levels.contains(self.level) {
            return Ok(());
        }
        Err(Rejection::LevelUnsupported {
            broker: self.broker_by_name(name).map(|b| b.id),
            level: self.level,
            levels,
        })
    }

    pub(crate) fn set_level(&mut self, level: MetadataLevel) {
        let first = MetadataLevel::FIRST;
        let old = (self.level != first).then_some(self.level);
        let new = (level != first).then_some(level);
        self.rehash(Kind::Level, old.as_ref(), new.as_ref());
        self.level = level;
        self.configs.set_level(level);
    }

    pub(crate) fn set_levels(&mut self, broker: BrokerId, levels: LevelRange) {
        let old = self.levels.get(&broker).map(|old| (broker, *old));
        let new = (levels != LevelRange::FIRST_ONLY).then_some((broker, levels));
        self.rehash(Kind::Levels, old.as_ref(), new.as_ref());
        match new {
            Some((broker, levels)) => self.levels.insert_mut(broker, levels),
            None => drop(self.levels.remove_mut(&broker)),
        }
    }

    /// Iterates over the level ranges that brokers have registered, sorted by broker.
    pub(crate) fn levels(&self) -> impl Iterator<Item = (&BrokerId, &LevelRange)> {
        self.levels.iter()
    }

    /// Also forgets the reason of the earlier reassignment.
    pub(crate) fn set_reassignment(&mut self, id: PartitionId, new: Option<Reassignment>) {
        self.set_move_reason(id, None);
        let old = self.reassignments.get(&id).map(|old| (id, old.clone()));
        let new = new.map(|new| (id, new));
        self.rehash(Kind::Reassignment, old.as_ref(), new.as_ref());
        match new {
            Some((id, new)) => self.reassignments.insert_mut(id, new),
            None => {
                self.reassignments.remove_mut(&id);
            }
        }
    }

    pub(crate) fn set_draining(&mut self, broker: BrokerId, draining: bool) {
        let old = self.draining.contains(&broker).then_some(broker);
        let new = draining.then_some(broker);
        self.rehash(Kind::Draining, old.as_ref(), new.as_ref());
        if draining {
            self.draining.insert_mut(broker);
        } else {
            self.draining.remove_mut(&broker);
        }
    }

    pub(crate) fn set_rebalancing(&mut self, rebalancing: bool) {
        let old = self.rebalancing.then_some(true);
        let new = rebalancing.then_some(true);
        self.rehash(Kind::Rebalancing, old.as_ref(), new.as_ref());
        self.rebalancing = rebalancing;
    }

    pub(crate) fn last_broker_id(&self) -> Option<BrokerId> {
        self.brokers.last().map(|(id, _)| *id)
    }

    /// Sets the log index of a state that is being restored from a snapshot.
    pub(crate) fn begin_at(&mut self, applied: LogIndex) {
        self.applied = applied;
        self.changes = ChangeFeed::complete_after(applied);
    }

    /// Returns the lowest producer id that no broker has been given.
    pub const fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    pub(crate) fn set_cluster_id(&mut self, id: ClusterId) {
        let old = self.cluster_id;
        self.rehash(Kind::Cluster, old.as_ref(), Some(&id));
        self.cluster_id = Some(id);
    }

    pub(crate) fn set_next_producer_id(&mut self, id: ProducerId) {
        let old = (self.next_producer_id != ProducerId::default()).then_some(self.next_producer_id);
        let new = (id != ProducerId::default()).then_some(id);
        self.rehash(Kind::Producers, old.as_ref(), new.as_ref());
        self.next_producer_id = id;
    }

    pub(crate) fn put_broker(&mut self, record: BrokerRecord) {
        let old = self.brokers.get(&record.id).cloned();
        if let Some(old) = &old {
            self.raft_ids.remove_mut(&old.raft_id);
        }
        self.rehash(Kind::Broker, old.as_ref(), Some(&record));
        self.raft_ids.insert_mut(record.raft_id, record.id);
        self.names.insert_mut(record.info.name.clone(), record.id);
        self.brokers.insert_mut(record.id, record);
    }

    pub(crate) fn put_topic(&mut self, record: TopicRecord) {
        self.rehash(Kind::Topic, None, Some(&record));
        self.index_name(&record.name, true);
        self.topic_names.insert_mut(record.name.clone(), record.id);
        self.topics.insert_mut(record.id, record);
    }

    /// Replaces a topic's record. Its id and name must not change.
    pub(crate) fn replace_topic(&mut self, old: &TopicRecord, new: TopicRecord) {
        self.rehash(Kind::Topic, Some(old), Some(&new));
        self.topics.insert_mut(new.id, new);
    }

    /// Inserts or replaces a partition's record.
    pub(crate) fn put_partition(&mut self, state: PartitionState, changed: LogIndex) {
        self.record_replicas(&state);
        self.end_absences(state.id, |broker| !balancer::lacks(&state, broker));
        self.put(Arc::new(state), changed, None);
    }

    /// Records that a member of the last known ISR lost its disk. Only elections use this, so
    /// `changed_since` does not report it.
    pub(crate) fn mark_lost(&mut self, id: PartitionId, broker: BrokerId) {
        let Some(old) = self.partitions.get(&id).cloned() else {
            return;
        };
        if old.lost.contains(&broker) {
            return;
        }
        let mut new = old.clone();
        new.lost.push(broker);
        self.rehash(Kind::Partition, Some(&old), Some(&new));
        self.partitions.insert(id, new);
    }

    /// Inserts or replaces a whole partition entry from a snapshot, including the log index of its
    /// last change. It adds nothing to the list of recent changes.
    pub(crate) fn put_entry(&mut self, entry: PartitionEntry) {
        self.put(entry.state, entry.changed, Some(entry.lost));
    }

    /// Stores a partition. If `lost` is `None`, the brokers that lost their disks are derived from
    /// the old entry.
    ///
    /// Fencing calls this for each of the broker's replicas, so it copies nothing, and updates the
    /// lookup maps only where they change.
    fn put(&mut self, state: Arc<PartitionState>, changed: LogIndex, lost: Option<Vec<BrokerId>>) {
        let id = state.id;
        let old = self.partitions.get(&id);
        let is_first_change_at_index =
            lost.is_none() && old.is_none_or(|old| old.changed != changed);
        let lost = lost.unwrap_or_else(|| {
            let matters = |b: &BrokerId| state.last_known_isr.contains(b) && !state.isr.contains(b);
            let lost = old.map_or(&[][..], |old| old.lost.as_slice()).iter();
            lost.copied().filter(matters).collect()
        });
        let entry = PartitionEntry {
            state,
            changed,
            lost,
        };
        let state = &entry.state;
        let before = old.map_or(&[][..], |old| old.state.replicas.as_slice());
        self.assignments.replace(id, before, &state.replicas);
        let was_leaderless = old.is_some_and(|old| old.state.leader.is_none());
        match (was_leaderless, state.leader.is_none()) {
            (true, false) => drop(self.leaderless.remove_mut(&id)),
            (false, true) => self.leaderless.insert_mut(id),
            (true, true) | (false, false) => {}
        }
        self.hash = rehashed(self.hash, Kind::Partition, old, Some(&entry));
        if is_first_change_at_index {
            self.changes.note(changed, id);
        }
        self.partitions.insert(id, entry);
    }

    pub(crate) fn remove_topic(&mut self, topic: &TopicRecord, index: LogIndex) {
        for id in topic.partition_ids() {
            let Some(entry) = self.partitions.remove(&id) else {
                continue;
            };
            self.rehash(Kind::Partition, Some(&entry), None);
            self.assignments.replace(id, &entry.state.replicas, &[]);
            self.leaderless.remove_mut(&id);
            self.set_reassignment(id, None);
            self.end_absences(id, |_| true);
            self.set_partition_history(id, PartitionHistory::default());
            self.changes.note(index, id);
        }
        self.record_deleted_topic(topic.id, index);
        self.set_topic_options(topic.id, TopicOptions::default());
        self.rehash(Kind::Topic, Some(topic), None);
        self.set_configs(ConfigResource::Topic(topic.id), Configs::new());
        self.mark_settled(topic.id);
        self.forget_mirror_topic(topic);
        self.forget_bucket_topic(topic);
        self.set_follows_min_isr(topic.id, false);
        self.index_name(&topic.name, false);
        self.topic_names.remove_mut(&topic.name);
        self.topics.remove_mut(&topic.id);
    }

    pub(crate) fn partition_entries(&self) -> impl Iterator<Item = &PartitionEntry> {
        self.partitions.values()
    }

    fn rehash<T: Serialize>(&mut self, kind: Kind, old: Option<&T>, new: Option<&T>) {
        self.hash = rehashed(self.hash, kind, old, new);
    }
}

/// Returns the hash after replacing the record `old` with `new`.
fn rehashed<T: Serialize>(hash: u64, kind: Kind, old: Option<&T>, new: Option<&T>) -> u64 {
    let of = |record: Option<&T>| record.map_or(0, |record| record_hash(kind, record));
    hash.wrapping_sub(of(old)).wrapping_add(of(new))
}
