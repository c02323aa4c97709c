//! Topics that may have been given an override which the metadata does not show.
//!
//! Commands below metadata level 4 store values, not overrides, so `retention.ms=-1` left no trace.
//! A cluster default must not take the place of such a value. Level 6 therefore *settles* each
//! earlier topic: it stores the value of each [`Guarded`] config as an override.
//!
//! A snapshot does not say at which level a topic was created; the Raft log does. What a node has
//! learned from the log is no part of the replicated state. It takes effect only in a
//! [`Settlement`], which the controller proposes and all nodes apply alike.

use std::sync::{Arc, Mutex};

use rivven_core_types::{TopicId, Unpoisoned};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::digest::Kind;
use super::{ClusterState, Publisher};
use crate::command::Command;
use crate::command::levels::{LevelCommand, Settlement};
use crate::configs::{ConfigChange, ConfigResource, Configs, Guarded, GuardedSet};
use crate::levels::MetadataLevel;
use crate::records::TopicRecord;
use crate::rejection::Rejection;

/// Maximum number of topics in a [`Settlement`], which keeps it within the size of a command.
/// Further topics get overrides.
const MAX_INHERITING_TOPICS: usize = 200_000;

#[derive(Debug, Clone, Default)]
pub(super) struct Unsettled {
    /// The topics that are not settled yet, from level 6 on. Below level 6 no topic is settled, and
    /// this set is not used.
    topics: RedBlackTreeSetSync<TopicId>,
    /// The configs that the applied commands show to follow the cluster default. Neither hashed nor
    /// part of a snapshot, so no command may read it.
    inheriting: RedBlackTreeMapSync<TopicId, GuardedSet>,
    /// The original replicated state, if this is a copy that [`keeping_records`] has changed.
    replicated: Option<Arc<ClusterState>>,
}

impl ClusterState {
    /// Returns the command that gives the topics from before metadata level 6 their overrides, if
    /// it is due. `default_min_isr` is the node's default of `min.insync.replicas`.
    ///
    /// The command exempts the topics that this node knows from the log to follow the cluster
    /// defaults. If the command is not proposed, the next change of a topic's or the cluster's
    /// configs settles the topics without any exemption.
    pub fn settlement_due(&self, default_min_isr: u32) -> Option<Command> {
        if self.unsettled.topics.is_empty() {
            return None;
        }
        let known = self.unsettled.inheriting.iter().take(MAX_INHERITING_TOPICS);
        Some(Command::Level(LevelCommand::SettleConfigs(Settlement {
            default_min_isr,
            inheriting: known.map(|(id, keys)| (*id, *keys)).collect(),
        })))
    }

    /// Checks that a change of the cluster defaults is safe to propose. At metadata levels 4 and 5
    /// a default also reaches the topics whose override was not stored.
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`], if such a topic could lose records.
    pub fn check_new_defaults(
        &self,
        change: &ConfigChange,
        default_min_isr: u32,
    ) -> Result<(), Rejection> {
        if !(MetadataLevel::FOURTH..MetadataLevel::SIXTH).contains(&self.level) {
            return Ok(());
        }
        let state = self.unsettled.replicated.as_deref().unwrap_or(self);
        let old = state.configs.cluster();
        let new = state
            .configs
            .changed(&ConfigResource::Cluster, old.clone(), change)?;
        let weakened = Guarded::ALL
            .into_iter()
            .filter(|key| key.is_weakened(old, &new, default_min_isr));
        for key in weakened {
            let is_exposed = |topic: &&TopicRecord| {
                let inheriting = state.known_to_inherit(&topic.id);
                let (_, lacking) = state.lacking_overrides(topic, inheriting, default_min_isr);
                lacking.contains_key(key.name())
            };
            if let Some(topic) = state.topics().find(is_exposed) {
                let (default, name) = (key.cluster_name(), key.name());
                return Err(Rejection::InvalidConfig {
                    reason: format!(
                        "{default} could override a {name} that topic {} got before metadata \
                         level 4: finish the upgrade of all nodes first, or set {name} on the topic",
                        topic.name
                    ),
                });
            }
        }
        Ok(())
    }

    /// Returns the overrides that a topic has, and those that settling it would add.
    pub(crate) fn lacking_overrides(
        &self,
        topic: &TopicRecord,
        inheriting: GuardedSet,
        default_min_isr: u32,
    ) -> (Configs, Configs) {
        let min_isr = default_min_isr.min(self.replication_factor(topic)).max(1);
        let config = self.topic_config(topic);
        let overrides = self.configs.topic_overrides(topic.id, &config, min_isr);
        let lacking = Guarded::lacking(&config, &overrides, inheriting, min_isr);
        (overrides, lacking)
    }

    /// Iterates over the topics that level 6 has yet to settle.
    pub(crate) fn unsettled_topics(&self) -> impl Iterator<Item = &TopicId> {
        self.unsettled.topics.iter()
    }

    pub(crate) fn is_unsettled(&self, id: &TopicId) -> bool {
        self.unsettled.topics.contains(id)
    }

    pub(crate) fn mark_unsettled(&mut self, id: TopicId) {
        self.rehash(Kind::Unsettled, None, Some(&id));
        self.unsettled.topics.insert_mut(id);
    }

    /// Records that a topic was settled or deleted.
    pub(crate) fn mark_settled(&mut self, id: TopicId) {
        self.unsettled.inheriting.remove_mut(&id);
        if self.unsettled.topics.remove_mut(&id) {
            self.rehash(Kind::Unsettled, Some(&id), None);
        }
    }

    /// Notes that the configs for which `is_named` holds do or do not follow the cluster default.
    pub(crate) fn note_inheriting(
        &mut self,
        id: TopicId,
        inherits: bool,
        is_named: impl Fn(Guarded) -> bool,
    ) {
        if self.level < MetadataLevel::SIXTH {
            let old = self.known_to_inherit(&id);
            let named = Guarded::ALL.into_iter().filter(|key| is_named(*key));
            let new = named.fold(old, |set, key| set.with(key, inherits));
            if new != old {
                self.unsettled.inheriting.insert_mut(id, new);
            }
        }
    }

    fn known_to_inherit(&self, id: &TopicId) -> GuardedSet {
        let known = self.unsettled.inheriting.get(id);
        known.copied().unwrap_or_default()
    }

    /// Whether a cluster default may be in effect in place of an override.
    fn may_lose_records(&self) -> bool {
        (self.level < MetadataLevel::SIXTH || !self.unsettled.topics.is_empty())
            && Guarded::any_has_default(self.configs.cluster())
    }

    /// Returns this state with the overrides that keep the records of unsettled topics.
    fn with_lacking_overrides(&self) -> Self {
        let mut kept = self.clone();
        let is_open = |topic: &&TopicRecord| {
            self.level < MetadataLevel::SIXTH || self.is_unsettled(&topic.id)
        };
        for topic in self.topics().filter(is_open) {
            let inheriting = self.known_to_inherit(&topic.id);
            let (mut overrides, mut lacking) =
                self.lacking_overrides(topic, inheriting, topic.min_isr);
            // Elections depend on the min ISR, so only a command can change it.
            lacking.remove(Guarded::MinIsr.name());
            overrides.extend(lacking);
            let config = self.configs.resolve(&overrides, topic.min_isr);
            if config != self.topic_config(topic) {
                let (id, log) = (topic.id, config.log);
                let record = TopicRecord {
                    log,
                    ..topic.clone()
                };
                kept.topics.insert_mut(id, record);
                kept.configs.set(ConfigResource::Topic(id), overrides);
            }
        }
        kept
    }

    /// Whether [`Self::with_lacking_overrides`] gives both states the same topics and configs.
    fn has_configs_of(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.unsettled, &other.unsettled);
        self.level == other.level
            && self.topics.ptr_eq(&other.topics)
            && self.configs.is_same(&other.configs)
            && ours.topics.ptr_eq(&theirs.topics)
            && ours.inheriting.ptr_eq(&theirs.inheriting)
    }
}

/// Wraps the publisher of a broker, which must not delete records because of a cluster default
/// that may have taken the place of an override from before metadata level 4.
///
/// Until level 6 has settled such a topic, the published states show it with the retention, the
/// `cleanup.policy` and the `unclean.leader.election.enable` that keep its records. Their hash is
/// that of the replicated state, which does not change.
pub fn keeping_records(publisher: Publisher) -> Publisher {
    // The last changed state. Most commands change no config, and then cost no scan of the topics.
    let last: Mutex<Option<Arc<ClusterState>>> = Mutex::default();
    Arc::new(move |state: Arc<ClusterState>| {
        let mut last = last.lock().unpoisoned();
        let earlier = last.take();
        if !state.may_lose_records() {
            return publisher(state);
        }
        let is_current = |earlier: &Arc<ClusterState>| {
            let replicated = earlier.unsettled.replicated.as_ref();
            replicated.is_some_and(|replicated| replicated.has_configs_of(&state))
        };
        let mut kept = match earlier.filter(is_current) {
            Some(earlier) => ClusterState {
                topics: earlier.topics.clone(),
                configs: earlier.configs.clone(),
                ..ClusterState::clone(&state)
            },
            None => state.with_lacking_overrides(),
        };
        kept.unsettled.replicated = Some(state);
        publisher(Arc::clone(last.insert(Arc::new(kept))));
    })
}
