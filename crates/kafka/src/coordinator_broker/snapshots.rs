//! Converts the coordinator's metadata into the snapshots that clients are served from.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use rivven_coordinator::metadata::{ClusterState, MetadataLevel, TopicRecord};
use rivven_coordinator::{ClusterCoordinator, offsets_topic};
use rivven_core_types::{
    BrokerId, Gather as _, LeaderEpoch, MonoTime, NodeName, PartitionState, TopicId, TopicName,
    Unpoisoned,
};

use super::listing::{Listing, Liveness};
use crate::broker::compat::TopicSettings;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};

/// Keeps a `ClusterSnapshot` up to date with the node's metadata.
#[derive(Debug)]
pub(super) struct Snapshots {
    coordinator: ClusterCoordinator,
    published: Mutex<Published>,
    /// Unlike `published`, this lock is not held while a snapshot is built.
    snapshot: Mutex<CachedSnapshot>,
}

/// A copy of the snapshot in [`Published`], for callers that arrive while it is being rebuilt.
#[derive(Debug, Default)]
struct CachedSnapshot {
    cluster: Arc<ClusterSnapshot>,
    /// When the snapshot was last known to be current.
    checked_at: MonoTime,
}

/// At most `1 / SNAPSHOT_SHARE` of the time is spent building snapshots. With tens of thousands of
/// topics a snapshot takes tens of milliseconds, and a broker that joins or leaves changes the
/// metadata hundreds of times per second.
const SNAPSHOT_SHARE: u32 = 10;
/// Maximum staleness of a snapshot given to a caller.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_millis(500);

/// The number of deleted topics whose names are remembered.
const MAX_DELETED_TOPICS: usize = 10_000;

/// Where the consumer groups are, and with them `__consumer_offsets`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct GroupsLocation {
    pub(super) coordinator: Option<BrokerId>,
    pub(super) voters: Vec<BrokerId>,
    /// Whether consumer groups are in use. As in Kafka, the list of all topics includes
    /// `__consumer_offsets` only then.
    pub(super) is_used: bool,
}

impl GroupsLocation {
    fn partition(&self, state: &ClusterState) -> PartitionInfo {
        let others = self
            .voters
            .iter()
            .copied()
            .filter(|id| Some(*id) != self.coordinator);
        let replicas: Vec<_> = self.coordinator.into_iter().chain(others).collect();
        let (isr, offline_replicas) = replicas
            .iter()
            .partition(|id| state.is_active(**id) || Some(**id) == self.coordinator);
        // Report no leader epoch, so that clients do not check for a truncation, which cannot
        // happen in this topic.
        PartitionInfo {
            leader: self.coordinator,
            leader_epoch: LeaderEpoch::new(-1),
            replicas,
            isr,
            offline_replicas,
        }
    }
}

/// The last snapshot, and the state that it was built from.
#[derive(Debug, Default)]
struct Published {
    state: Option<Arc<ClusterState>>,
    built_at: MonoTime,
    /// How long the snapshot took to build.
    build_time: Duration,
    controller: Option<BrokerId>,
    listing: Listing,
    groups: GroupsLocation,
    have_groups_moved: bool,
    /// The recently deleted topics, oldest first.
    deleted: VecDeque<(TopicId, TopicName)>,
    snapshot: Arc<ClusterSnapshot>,
}

impl Snapshots {
    pub(super) fn new(coordinator: ClusterCoordinator) -> Self {
        let snapshots = Self {
            coordinator,
            published: Mutex::default(),
            snapshot: Mutex::default(),
        };
        snapshots.refresh(true);
        snapshots
    }

    /// A snapshot at most [`MAX_SNAPSHOT_AGE`] old.
    pub(super) fn recent(&self) -> Arc<ClusterSnapshot> {
        let checked_at = self.snapshot().checked_at;
        let age = self.coordinator.now().since(checked_at);
        self.refresh(age > MAX_SNAPSHOT_AGE);
        Arc::clone(&self.snapshot().cluster)
    }

    /// A snapshot that includes every metadata change that this node has applied.
    pub(super) fn latest(&self) -> Arc<ClusterSnapshot> {
        self.refresh(true);
        Arc::clone(&self.snapshot().cluster)
    }

    pub(super) fn set_groups(&self, mut groups: GroupsLocation) {
        let mut published = self.published.lock().unpoisoned();
        groups.is_used |= published.groups.is_used;
        published.have_groups_moved |= published.groups != groups;
        published.groups = groups;
    }

    /// The names of recently deleted topics.
    pub(super) fn deleted_topics(&self) -> BTreeMap<TopicId, TopicName> {
        self.published
            .lock()
            .unpoisoned()
            .deleted
            .iter()
            .cloned()
            .gather()
    }

    /// Builds a new snapshot if the metadata has changed. Unless `latest` is set, it does nothing
    /// while another caller is building one, or too soon after the last build.
    fn refresh(&self, latest: bool) {
        let called_at = self.coordinator.now();
        let mut published = if latest {
            self.published.lock().unpoisoned()
        } else {
            match self.published.try_lock() {
                Ok(published) => published,
                Err(TryLockError::Poisoned(published)) => published.into_inner(),
                Err(TryLockError::WouldBlock) => return,
            }
        };
        if latest && self.snapshot().checked_at > called_at {
            // The previous lock holder built a snapshot after this call started.
            return;
        }
        let now = self.coordinator.now();
        let pause = published.build_time * (SNAPSHOT_SHARE - 1);
        if !latest && now.since(published.built_at) < pause {
            return;
        }
        let state = self.coordinator.cluster_state();
        let controller = self.coordinator.controller();
        let liveness = |name: &NodeName| Liveness::of(&self.coordinator, name);
        if published.refresh(&state, controller, now, liveness) {
            published.build_time = self.coordinator.now().since(now);
            let mut snapshot = self.snapshot();
            snapshot.cluster.clone_from(&published.snapshot);
        }
        self.snapshot().checked_at = now;
    }

    fn snapshot(&self) -> MutexGuard<'_, CachedSnapshot> {
        self.snapshot.lock().unpoisoned()
    }
}

impl Published {
    /// Rebuilds the snapshot if needed, and returns whether it did.
    fn refresh(
        &mut self,
        state: &Arc<ClusterState>,
        controller: Option<BrokerId>,
        now: MonoTime,
        liveness: impl Fn(&NodeName) -> Liveness,
    ) -> bool {
        let same_state = self
            .state
            .as_ref()
            .is_some_and(|before| Arc::ptr_eq(before, state));
        if !same_state {
            self.listing.follow(state.brokers());
        }
        // A broker can leave the list without any metadata change.
        let has_left = self.listing.expire(state, liveness);
        let have_moved = std::mem::take(&mut self.have_groups_moved);
        if same_state && self.controller == controller && !has_left && !have_moved {
            return false;
        }
        let mut snapshot = ClusterSnapshot::clone(&self.snapshot);
        self.refresh_topics(&mut snapshot, state);
        let internal = offsets_topic::is_served(state).then(|| self.groups.partition(state));
        snapshot.set_offsets_topic(internal, self.groups.is_used);
        if state.level() >= MetadataLevel::FOURTH {
            snapshot.set_configs(state.configs().clone());
        }
        snapshot.mirrors = state.mirrors().clone();
        let listed = state.brokers().filter(|b| self.listing.contains(b.id));
        let brokers = listed.map(BrokerInfo::of);
        let cluster_id = state
            .cluster_id()
            .map(|id| id.to_string())
            .unwrap_or_default();
        snapshot.set_brokers(cluster_id, controller, brokers);
        self.snapshot = Arc::new(snapshot);
        self.state = Some(Arc::clone(state));
        self.controller = controller;
        self.built_at = now;
        true
    }

    fn refresh_topics(&mut self, snapshot: &mut ClusterSnapshot, state: &ClusterState) {
        let availability_changed = self.state.as_ref().is_none_or(|before| {
            let active = |s: &ClusterState| -> Vec<BrokerId> {
                s.brokers()
                    .filter(|b| b.is_active())
                    .map(|b| b.id)
                    .collect()
            };
            active(before) != active(state)
        });
        let mut changed: BTreeSet<TopicId> = BTreeSet::new();
        if let Some(before) = &self.state {
            changed.extend(state.changed_since(before).iter().map(|id| id.topic));
        }
        if availability_changed {
            changed.extend(state.topics().map(|topic| topic.id));
        }
        for id in &changed {
            match state.topic_by_id(id) {
                Some(topic) => {
                    snapshot.put_topic(Arc::new(topic_info(topic, state)), state.topic_options(id));
                }
                None => {
                    let old = self.snapshot.topic_by_id(id);
                    self.deleted.extend(old.map(|old| (*id, old.name.clone())));
                    if self.deleted.len() > MAX_DELETED_TOPICS {
                        self.deleted.pop_front();
                    }
                    snapshot.remove_topic(id);
                }
            }
        }
    }
}

fn topic_info(topic: &TopicRecord, state: &ClusterState) -> TopicInfo {
    let partition = |p: &PartitionState| PartitionInfo {
        leader: p.leader,
        leader_epoch: p.leader_epoch,
        replicas: p.replicas.clone(),
        isr: p.isr.clone(),
        offline_replicas: p
            .replicas
            .iter()
            .copied()
            .filter(|id| !state.is_active(*id))
            .collect(),
    };
    // Partitions with equal state share one `Arc`. Thousands of partitions on a few brokers have
    // few distinct states.
    let mut distinct = BTreeMap::new();
    let partitions = state.partitions_of_topic(topic.id).map(|p| {
        let known = distinct.entry((p.leader, p.leader_epoch, &p.replicas, &p.isr));
        Arc::clone(known.or_insert_with(|| Arc::new(partition(p))))
    });
    TopicInfo {
        name: topic.name.clone(),
        id: topic.id,
        partitions: partitions.collect(),
        settings: TopicSettings {
            min_isr: topic.min_isr,
            durability: topic.durability,
            log: topic.log,
        },
    }
}
