//! The coordinator's view of the cluster's topics.

use std::collections::BTreeSet;

use rivven_core_types::{RackId, TopicId, TopicName, UnixMillis};

use super::classic::embedded::consumer_topics;
use super::config::GroupOverrides;
use super::consumer::compile;
use super::viewers::Viewer;
use crate::ids::GroupId;
use crate::state::{CONSUMERS, Group};

/// A topic's id, name and partition count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicShape {
    /// The topic's id.
    pub id: TopicId,
    /// The topic's name.
    pub name: TopicName,
    /// The number of partitions.
    pub partitions: u32,
}

/// Tells the coordinator which topics exist, as far as this node knows.
///
/// [`StaticCatalog`](crate::StaticCatalog) implements it for a fixed list. The methods must not
/// block.
pub trait TopicCatalog: Send + Sync {
    /// Returns a number that changes whenever the topics change.
    fn version(&self) -> u64;
    /// Looks up a topic by name.
    fn by_name(&self, name: &TopicName) -> Option<TopicShape>;
    /// Looks up a topic by id.
    fn by_id(&self, id: TopicId) -> Option<TopicShape>;
    /// Returns all topics, sorted by name.
    fn all(&self) -> Vec<TopicShape>;
    /// Returns a number that changes when replicas move to other racks. The coordinator calls this
    /// occasionally, and compares only values from the same node.
    fn racks_version(&self) -> u64;
    /// Returns, for each partition, the sorted and distinct racks that hold a replica. Empty if
    /// racks are unknown.
    fn racks(&self, id: TopicId) -> Vec<Vec<RackId>>;
    /// Reports a configuration error in the catalog. A `GroupMember` that joins fails with this text.
    fn validate(&self) -> Result<(), String> {
        Ok(())
    }
    /// Returns whether every replica of the groups runs a release that knows the extensions: groups
    /// with members of both protocols, [`Op::RemoveOffsets`](crate::Op::RemoveOffsets), and group
    /// ids above 249 bytes. An older replica stops at such a command. The default is `false`. Once
    /// it is `true`, it must stay so.
    fn allows_extensions(&self) -> bool {
        false
    }
    /// Returns the settings in which a group differs from the coordinator's configuration.
    fn overrides(&self, _group: &GroupId) -> GroupOverrides {
        GroupOverrides::default()
    }
    /// Returns whether the client of a [`Request::HeartbeatOf`](crate::Request::HeartbeatOf) may
    /// know of a topic. The default is `true`.
    fn may_describe(&self, _viewer: &Viewer, _topic: &TopicName) -> bool {
        true
    }
    /// Returns a number that changes whenever a result of [`TopicCatalog::may_describe`] may have
    /// changed. [`TopicCatalog::version`] must change with it. The default, `None`, means that there
    /// are no ACLs.
    fn acl_version(&self) -> Option<u64> {
        None
    }
    /// Returns until when a topic was a mirror of another cluster's, or the largest time if it still is.
    /// The retention of its [marked](crate::CommittedOffset::is_marked) offsets starts then, unless the
    /// copying has gone on without them. The default, `None`, means that it never was a mirror.
    fn mirrored_until(&self, _topic: TopicId) -> Option<UnixMillis> {
        None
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
    /// Collects the group's subscriptions. A classic member's topics are parsed from its JoinGroup
    /// metadata. Returns `None` if the members are not consumers or that metadata is malformed.
    pub fn of(group: &Group) -> Option<Self> {
        let mut topics = Self::default();
        if let Some(consumer) = group.consumer() {
            let mut patterns = BTreeSet::new();
            for member in consumer.members() {
                let names = member.topics.iter().map(ToString::to_string);
                topics.names.extend(names);
                patterns.insert(member.pattern.as_str());
            }
            // Each pattern was validated when its member sent it.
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

    /// Returns whether any member subscribes to this topic name, whether or not the topic exists.
    pub fn contains(&self, topic: &str) -> bool {
        self.names.contains(topic) || self.patterns.iter().any(|p| p.is_match(topic))
    }
}
