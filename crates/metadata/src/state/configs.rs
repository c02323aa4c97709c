//! The configs in the state, and the rule against topic names that collide.

use rivven_core_types::{TopicId, TopicName};

use super::ClusterState;
use super::digest::Kind;
use crate::configs::{ConfigResource, ConfigStore, Configs, TopicConfig};
use crate::records::TopicRecord;
use crate::rejection::Rejection;
use crate::topic_options::TopicOptions;

impl ClusterState {
    /// Returns the config overrides of the cluster, its brokers, topics and groups.
    pub const fn configs(&self) -> &ConfigStore {
        &self.configs
    }

    /// Returns the options in effect for a topic, or the defaults if the topic does not exist.
    pub fn topic_options(&self, id: &TopicId) -> TopicOptions {
        if !self.topics.contains_key(id) {
            return TopicOptions::default();
        }
        let overrides = self.configs.get(&ConfigResource::Topic(*id));
        // The timestamp limits are stored as values, because level 3 sets them too.
        let stored = self.topic_options.get(id).copied().unwrap_or_default();
        TopicOptions {
            timestamp_before_max_ms: stored.timestamp_before_max_ms,
            timestamp_after_max_ms: stored.timestamp_after_max_ms,
            ..self.configs.resolve(overrides, 1).options
        }
    }

    /// Returns all values in effect for a topic.
    pub fn topic_config(&self, topic: &TopicRecord) -> TopicConfig {
        let options = self.topic_options(&topic.id);
        let overrides = self.configs.get(&ConfigResource::Topic(topic.id));
        TopicConfig {
            tiering: crate::configs::Tiering::resolve(overrides, self.configs.cluster()),
            ..TopicConfig::new(topic.min_isr, topic.durability, topic.log, options)
        }
    }

    /// Checks that no other topic has this name but for `.` and `_`. As in Kafka, such names are
    /// refused because metric systems confuse them.
    ///
    /// # Errors
    /// [`Rejection::TopicNameCollides`].
    pub fn check_collision(&self, name: &TopicName) -> Result<(), Rejection> {
        let plain = undotted(name);
        let from = (plain.clone(), None);
        let dotted = self
            .dotted_names
            .range(from..)
            .take_while(|(its, _)| *its == plain);
        let dotted = dotted.filter_map(|(_, other)| other.clone());
        let without_dots = TopicName::new(plain.as_str()).ok();
        let without_dots = without_dots.filter(|other| self.topic(other).is_some());
        match dotted.chain(without_dots).find(|other| other != name) {
            Some(existing) => Err(Rejection::TopicNameCollides {
                name: name.clone(),
                existing,
            }),
            None => Ok(()),
        }
    }

    /// Keeps the index of [`Self::check_collision`] up to date.
    pub(super) fn index_name(&mut self, name: &TopicName, exists: bool) {
        if !name.as_str().contains('.') {
            return;
        }
        let entry = (undotted(name), Some(name.clone()));
        if exists {
            self.dotted_names.insert_mut(entry);
        } else {
            self.dotted_names.remove_mut(&entry);
        }
    }

    /// Stores the timestamp limits of `options`.
    pub(crate) fn set_topic_options(&mut self, id: TopicId, options: TopicOptions) {
        let old = self.topic_options.get(&id).map(|old| (id, old.overrides()));
        let new = Some((id, options.overrides())).filter(|(_, set)| !set.is_empty());
        self.rehash(Kind::TopicOptions, old.as_ref(), new.as_ref());
        match new {
            Some((_, set)) => self
                .topic_options
                .insert_mut(id, TopicOptions::default().with(&set)),
            None => drop(self.topic_options.remove_mut(&id)),
        }
    }

    pub(crate) fn set_configs(&mut self, resource: ConfigResource, overrides: Configs) {
        let old = self.configs.get(&resource);
        if *old == overrides {
            return;
        }
        let old = (!old.is_empty()).then_some((&resource, old));
        let new = (!overrides.is_empty()).then_some((&resource, &overrides));
        self.hash = super::rehashed(self.hash, Kind::Configs, old.as_ref(), new.as_ref());
        self.configs.set(resource, overrides);
    }
}

fn undotted(name: &TopicName) -> String {
    name.as_str().replace('.', "_")
}
