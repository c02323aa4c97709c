//! The cluster metadata that clients are given.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::broker::compat::TopicSettings;
use rivven_coordinator::metadata::{BrokerRecord, ConfigStore, MirrorState, TopicOptions};
use rivven_coordinator::offsets_topic;
use rivven_core_types::{BrokerId, Gather as _, LeaderEpoch, RackId, TopicId, TopicName};
use rpds::RedBlackTreeMapSync;

/// A broker that clients may connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerInfo {
    /// The broker's id.
    pub id: BrokerId,
    /// The host advertised to clients.
    pub host: String,
    /// The port advertised to clients.
    pub port: u16,
    /// The broker's rack.
    pub rack: Option<RackId>,
}

impl BrokerInfo {
    pub(crate) fn of(broker: &BrokerRecord) -> Self {
        Self {
            id: broker.id,
            host: broker.info.client_addr.host().to_owned(),
            port: broker.info.client_addr.port(),
            rack: broker.info.rack.clone(),
        }
    }
}

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicInfo {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's id.
    pub id: TopicId,
    /// The partitions, by index. Partitions with equal state may share one `Arc`.
    pub partitions: Vec<Arc<PartitionInfo>>,
    /// The topic's configuration.
    pub settings: TopicSettings,
}

impl TopicInfo {
    /// Whether this is the read-only view of the consumer groups.
    pub(crate) fn is_internal(&self) -> bool {
        self.id == offsets_topic::ID
    }
}

/// A partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionInfo {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Assigned replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// In-sync replicas.
    pub isr: Vec<BrokerId>,
    /// Replicas that are not available.
    pub offline_replicas: Vec<BrokerId>,
}

/// A snapshot of the cluster metadata, with topics indexed by name and by id.
///
/// A dead broker should leave the broker list in the snapshot in which its leaderships move. If it
/// stays, admin clients wait for it, and a librdkafka consumer that starts at `latest` may skip
/// records. The server never names a leader that is not in the list.
#[derive(Debug, Clone, Default)]
pub struct ClusterSnapshot {
    cluster_id: String,
    controller: Option<BrokerId>,
    brokers: BTreeMap<BrokerId, BrokerInfo>,
    // These maps share structure with their clones, so the cost of building the next snapshot is
    // proportional to the number of changed topics.
    topics: RedBlackTreeMapSync<Box<str>, Arc<TopicInfo>>,
    ids: RedBlackTreeMapSync<TopicId, Arc<TopicInfo>>,
    options: RedBlackTreeMapSync<TopicId, TopicOptions>,
    configs: ConfigStore,
    pub(crate) mirrors: MirrorState,
    stores_overrides: bool,
    /// `__consumer_offsets`, which is found by its name and id but is not among `topics`.
    internal: Option<Arc<TopicInfo>>,
    lists_internal: bool,
}

impl ClusterSnapshot {
    /// Creates a snapshot. Topics are passed as `Arc`s, so that a newer snapshot can reuse the
    /// unchanged ones.
    pub fn new(
        cluster_id: impl Into<String>,
        controller: Option<BrokerId>,
        brokers: impl IntoIterator<Item = BrokerInfo>,
        topics: impl IntoIterator<Item = Arc<TopicInfo>>,
    ) -> Self {
        let mut snapshot = Self::default();
        snapshot.set_brokers(cluster_id.into(), controller, brokers);
        for topic in topics {
            snapshot.put_topic(topic, TopicOptions::default());
        }
        snapshot
    }

    pub(crate) fn set_brokers(
        &mut self,
        cluster_id: String,
        controller: Option<BrokerId>,
        brokers: impl IntoIterator<Item = BrokerInfo>,
    ) {
        self.cluster_id = cluster_id;
        self.controller = controller;
        self.brokers = brokers.into_iter().map(|b| (b.id, b)).gather();
    }

    /// Adds a topic, replacing any topic with the same id or name.
    pub fn put_topic(&mut self, topic: Arc<TopicInfo>, options: TopicOptions) {
        let namesake = self.topic(topic.name.as_str()).map(|old| old.id);
        for id in namesake.into_iter().chain([topic.id]) {
            self.remove_topic(&id);
        }
        if options != TopicOptions::default() {
            self.options.insert_mut(topic.id, options);
        }
        self.ids.insert_mut(topic.id, Arc::clone(&topic));
        self.topics
            .insert_mut(Box::from(topic.name.as_str()), topic);
    }

    /// Sets the one partition of `__consumer_offsets`, or removes that topic.
    pub(crate) fn set_offsets_topic(&mut self, partition: Option<PartitionInfo>, is_listed: bool) {
        let mut options = TopicOptions::default();
        (options.cleanup.compact, options.cleanup.delete) = (true, false);
        self.options.insert_mut(offsets_topic::ID, options);
        self.lists_internal = is_listed;
        self.internal = partition.map(|partition| {
            Arc::new(TopicInfo {
                name: offsets_topic::NAME.clone(),
                id: offsets_topic::ID,
                partitions: vec![Arc::new(partition)],
                settings: TopicSettings {
                    min_isr: 1,
                    ..TopicSettings::default()
                },
            })
        });
    }

    /// What a client gets that asks for all topics, by name.
    pub(crate) fn listed_topics(&self) -> impl Iterator<Item = &Arc<TopicInfo>> {
        let mut internal = self.internal.as_ref().filter(|_| self.lists_internal);
        let mut others = self.topics().peekable();
        std::iter::from_fn(move || {
            let other = others.next_if(|other| internal.is_none_or(|own| other.name < own.name));
            other.or_else(|| internal.take())
        })
    }

    pub(crate) fn remove_topic(&mut self, id: &TopicId) {
        if let Some(topic) = self.ids.get(id) {
            self.topics.remove_mut(topic.name.as_str());
            self.ids.remove_mut(id);
            self.options.remove_mut(id);
        }
    }

    /// Sets the config overrides, and marks the cluster as one that stores them. A Rivven cluster
    /// does so from metadata level 4.
    pub fn set_configs(&mut self, configs: ConfigStore) {
        self.configs = configs;
        self.stores_overrides = true;
    }

    /// The config overrides of the cluster, its brokers, topics and groups.
    pub const fn configs(&self) -> &ConfigStore {
        &self.configs
    }

    pub(crate) const fn stores_overrides(&self) -> bool {
        self.stores_overrides
    }

    /// The options in effect for the topic with `id`.
    pub fn topic_options(&self, id: &TopicId) -> TopicOptions {
        self.options.get(id).copied().unwrap_or_default()
    }

    /// The cluster's id as clients see it.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The controller, if it is known and among the brokers.
    pub fn controller(&self) -> Option<BrokerId> {
        self.controller.filter(|id| self.brokers.contains_key(id))
    }

    /// The broker `id`.
    pub fn broker(&self, id: BrokerId) -> Option<&BrokerInfo> {
        self.brokers.get(&id)
    }

    /// All brokers, by id.
    pub fn brokers(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.brokers.values()
    }

    /// The topic `name`.
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicInfo>> {
        let internal = || self.internal.as_ref().filter(|t| t.name.as_str() == name);
        self.topics.get(name).or_else(internal)
    }

    /// The topic with `id`.
    pub fn topic_by_id(&self, id: &TopicId) -> Option<&Arc<TopicInfo>> {
        let internal = || self.internal.as_ref().filter(|t| t.id == *id);
        self.ids.get(id).or_else(internal)
    }

    /// All topics except the internal one, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicInfo>> {
        self.topics.values()
    }
}
