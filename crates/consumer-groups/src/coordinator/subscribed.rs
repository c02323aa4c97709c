//! Resolves the subscriptions of a group of the consumer protocol to the topics that exist.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, RackId, TopicId, TopicName};

use super::catalog::{TopicCatalog, TopicShape};
use super::consumer::compile;
use super::viewers::{Scope, Viewers};
use crate::digest;
use crate::shared::Shared;
use crate::state::{ConsumerGroup, ConsumerMember};

/// A group's subscriptions, resolved to the topics that exist.
#[derive(Default)]
pub(super) struct SubscribedShapes {
    /// The existing topics that any member subscribes to, by id.
    pub(super) topics: BTreeMap<TopicId, TopicShape>,
    /// The distinct subscriptions.
    pub(super) subscriptions: Vec<Subscription>,
    /// Each member's index into `subscriptions`, in the order of the group's members.
    pub(super) of_members: Vec<usize>,
    /// The racks of each topic's partitions, in the order of `topics`. `None` if no member has a
    /// rack.
    pub(super) racks: Option<Vec<Vec<Vec<RackId>>>>,
}

pub(super) struct Subscription {
    /// The topics to assign from, sorted.
    pub(super) topics: Vec<TopicId>,
    /// The topics that match the pattern, but that the member may not describe.
    hidden: Vec<TopicId>,
}

pub(super) fn has_racks(consumer: &ConsumerGroup) -> bool {
    consumer.members().any(|m| m.rack.is_some())
}

impl SubscribedShapes {
    pub(super) fn of(
        consumer: &ConsumerGroup,
        viewers: &Viewers,
        catalog: &dyn TopicCatalog,
    ) -> Self {
        let mut wanted = Self::default();
        let has_acls = catalog.acl_version().is_some();
        let mut matches: BTreeMap<&str, Vec<TopicShape>> = BTreeMap::new();
        let mut indexes: BTreeMap<(&[TopicName], &str, Scope<'_>), usize> = BTreeMap::new();
        let mut last: Option<((&Shared<Vec<TopicName>>, _, _), usize)> = None;
        for member in consumer.members() {
            let (pattern, scope) = (member.pattern.as_str(), viewers.scope(member, has_acls));
            let key = (&member.topics, pattern, scope);
            let index = match last {
                // Most members share the same subscription.
                Some((of, index)) if of == key => index,
                _ => {
                    let entry = indexes.entry((member.topics.as_slice(), pattern, scope));
                    *entry.or_insert_with(|| {
                        let matched = matches.entry(pattern);
                        let matched = matched.or_insert_with(|| matching(pattern, catalog));
                        wanted.add(member, matched, scope, catalog)
                    })
                }
            };
            last = Some((key, index));
            wanted.of_members.push(index);
        }
        // A topic that is hidden from all members does not concern the group.
        for subscription in &mut wanted.subscriptions {
            (subscription.hidden).retain(|id| wanted.topics.contains_key(id));
        }
        if has_racks(consumer) {
            let topics = wanted.topics.keys();
            wanted.racks = Some(topics.map(|id| catalog.racks(*id)).collect());
        }
        wanted
    }

    /// Adds the subscription of `member`, and returns its index.
    fn add(
        &mut self,
        member: &ConsumerMember,
        matched: &[TopicShape],
        scope: Scope<'_>,
        catalog: &dyn TopicCatalog,
    ) -> usize {
        let targeted: BTreeSet<TopicId> = match scope {
            Scope::TargetOf(_) => member.target.iter().map(|p| p.topic).gather(),
            Scope::All | Scope::Of(_) => BTreeSet::new(),
        };
        let named = member.topics.iter();
        let mut found: Vec<TopicShape> = named.filter_map(|name| catalog.by_name(name)).collect();
        let mut hidden = Vec::new();
        for topic in matched {
            let is_visible = match scope {
                Scope::All => true,
                Scope::Of(viewer) => catalog.may_describe(viewer, &topic.name),
                Scope::TargetOf(_) => targeted.contains(&topic.id),
            };
            if is_visible {
                found.push(topic.clone());
            } else {
                hidden.push(topic.id);
            }
        }
        let mut topics: Vec<TopicId> = found.iter().map(|topic| topic.id).collect();
        topics.sort_unstable();
        topics.dedup();
        self.topics.extend(found.into_iter().map(|t| (t.id, t)));
        self.subscriptions.push(Subscription { topics, hidden });
        self.subscriptions.len() - 1
    }

    /// Returns a hash of the topics and their partition counts. If members have racks, it also
    /// covers the racks of the replicas (KIP-1101). If some members may not describe a topic that
    /// others read, it covers which.
    pub(super) fn fingerprint(&self) -> u64 {
        let shapes: Vec<(TopicId, u32)> =
            self.topics.values().map(|t| (t.id, t.partitions)).collect();
        let of_topics = match &self.racks {
            None => digest::record_hash(digest::Kind::Head, &shapes),
            Some(racks) => digest::record_hash(digest::Kind::Head, &(shapes, racks)),
        };
        let hidden: Vec<_> = self.subscriptions.iter().map(|s| &s.hidden).collect();
        if hidden.iter().all(|hidden| hidden.is_empty()) {
            return of_topics;
        }
        digest::record_hash(digest::Kind::Head, &(of_topics, hidden, &self.of_members))
    }
}

/// The topics whose names match `pattern`, which was validated when its member sent it.
fn matching(pattern: &str, catalog: &dyn TopicCatalog) -> Vec<TopicShape> {
    let Ok(Some(pattern)) = compile(pattern) else {
        return Vec::new();
    };
    let mut topics = catalog.all();
    topics.retain(|topic| pattern.is_match(topic.name.as_str()));
    topics
}
