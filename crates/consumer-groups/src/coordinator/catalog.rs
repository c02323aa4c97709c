//! The topics of the cluster, as the coordinator asks for them.

use std::collections::BTreeSet;

use rivven_core_types::{RackId, TopicId, TopicName};

use super::consumer::compile;
use super::embedded::consumer_topics;
use crate::state::Group;

/// The protocol type of classic groups whose members are consumers.
pub(super) const CONSUMERS: &str = "consumer";

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicShape {
    /// Its id.
    pub id: TopicId,
    /// Its name.
    pub name: TopicName,
    /// How many partitions it has.
    pub partitions: u32,
}

/// Port: the topics of the cluster, as far as this node knows them.
pub trait TopicCatalog: Send + Sync {
    /// Changes with every change of the topics.
    fn version(&self) -> u64;
    /// The topic of that name.
    fn by_name(&self, name: &TopicName) -> Option<TopicShape>;
    /// The topic with that id.
    fn by_id(&self, id: TopicId) -> Option<TopicShape>;
    /// All topics, by name.
    fn all(&self) -> Vec<TopicShape>;
    /// Changes when replicas come into other racks, on one node; asked for now and then.
    fn racks_version(&self) -> u64;
    /// The racks that hold a replica, per partition, each once and in order; empty when racks are not known.
    fn racks(&self, id: TopicId) -> Vec<Vec<RackId>>;
    /// Reports a configuration error in the catalog. A `GroupMember` that joins fails with this text.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }
}

/// The topics that the members of a group have subscribed to.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct SubscribedTopics {
    names: BTreeSet<String>,
    patterns: Vec<regex_lite::Regex>,
}

impl SubscribedTopics {
    /// `None` when the members are no consumers: what a classic member wants is read from its metadata.
    pub fn of(group: &Group) -> Option<Self> {
        let mut topics = Self::default();
        if let Some(consumer) = group.consumer() {
            let mut patterns = BTreeSet::new();
            for member in consumer.members() {
                let names = member.topics.iter().map(ToString::to_string);
                topics.names.extend(names);
                patterns.insert(member.pattern.as_str());
            }
            // Each was checked when its member sent it.
            let compiled = patterns.into_iter().filter_map(|p| compile(p).ok()?);
            topics.patterns.extend(compiled);
            return Some(topics);
        }
        let classic = group.classic()?;
        if classic.member_count() > 0 && classic.protocol_type() != CONSUMERS {
            return None;
        }
        for member in classic.members() {
            let (_, metadata) = member.protocols.first()?;
            topics.names.extend(consumer_topics(metadata.clone())?);
        }
        Some(topics)
    }

    /// Whether a member reads the topic of that name, or would if it existed.
    pub fn contains(&self, topic: &str) -> bool {
        self.names.contains(topic) || self.patterns.iter().any(|p| p.is_match(topic))
    }
}
