//! The mirror links, and what is stored about their topics and partitions.

use bytes::Bytes;
use rivven_core_types::{LeaderEpoch, LogIndex, Offset, PartitionId, TopicId, UnixMillis};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::digest::Kind;
use super::mirror_cuts::{CutRecord, Cuts};
use crate::records::TopicRecord;

/// A link, which copies topics from another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorLink {
    /// The log index of its creation.
    pub id: LogIndex,
    /// Its name.
    pub name: String,
    /// What it copies, and from where, in at most 32 KiB. The metadata does not read them.
    pub settings: Bytes,
    /// The source's cluster id.
    pub source_cluster: String,
    /// Whether an operator has paused it.
    pub is_paused: bool,
    /// When it was promoted.
    pub promoted_at: Option<UnixMillis>,
    /// Whether that was a failover.
    pub is_failover: bool,
}

/// A topic that is a mirror, or was one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorTopic {
    /// Its link, which may have been removed since the promotion.
    pub link: LogIndex,
    /// Its id at the source.
    pub source: TopicId,
    /// When it was promoted. Until then it is read-only.
    pub promoted_at: Option<UnixMillis>,
}

/// A partition that is a mirror, or was one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorPartition {
    /// The copier's checkpoint, of at most 256 bytes. The metadata does not read it.
    pub checkpoint: Bytes,
    pub(crate) saved_at: LogIndex,
    /// The offset at which the leader has yet to truncate its log.
    pub rewind_to: Option<Offset>,
    /// The first leader epoch in which it takes writes.
    pub promoted_in: Option<LeaderEpoch>,
    /// The end of the copied records, once a leader has reported it after the promotion.
    pub cut_over: Option<Offset>,
}

/// One fact, as it is hashed and stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MirrorRecord {
    Link(MirrorLink),
    Topic(TopicId, MirrorTopic),
    Partition(PartitionId, MirrorPartition),
    /// A link has created the ACL or the quota with this digest.
    Rule(LogIndex, u64),
    /// See [`MirrorState::is_claimed`].
    Claimed(TopicId),
    Cut(CutRecord),
    /// A key and a value of [`MirrorState::recall`].
    Fact(LogIndex, u64, u64),
}

/// The mirror links of a cluster. Cloning is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorState {
    links: RedBlackTreeMapSync<LogIndex, MirrorLink>,
    topics: RedBlackTreeMapSync<TopicId, MirrorTopic>,
    by_source: RedBlackTreeMapSync<(LogIndex, TopicId), TopicId>,
    partitions: RedBlackTreeMapSync<PartitionId, MirrorPartition>,
    rules: RedBlackTreeSetSync<(LogIndex, u64)>,
    claimed: RedBlackTreeSetSync<TopicId>,
    pub(super) cuts: Cuts,
    facts: RedBlackTreeMapSync<(LogIndex, u64), u64>,
}

impl MirrorState {
    /// The topic config under which DescribeConfigs returns [`Self::origin`], if it is asked for by name.
    pub const ORIGIN_CONFIG: &str = "mirror.origin";

    /// The cluster config under which DescribeConfigs returns a new cut, if it is asked for by name.
    pub const CUT_CONFIG: &str = "mirror.cut";

    /// Whether the link has marked its copies among the groups' offsets in this topic, so that all others
    /// were committed by clients.
    pub fn is_claimed(&self, id: TopicId) -> bool {
        self.claimed.contains(&id)
    }

    /// Iterates over the links, oldest first.
    pub fn links(&self) -> impl Iterator<Item = &MirrorLink> {
        self.links.values()
    }

    /// Looks up a link by id.
    pub fn link(&self, id: LogIndex) -> Option<&MirrorLink> {
        self.links.get(&id)
    }

    /// Looks up a topic by its local id.
    pub fn topic(&self, id: TopicId) -> Option<&MirrorTopic> {
        self.topics.get(&id)
    }

    /// Returns whether the topic is a mirror that has not been promoted.
    pub fn is_read_only(&self, id: TopicId) -> bool {
        self.topic(id)
            .is_some_and(|topic| topic.promoted_at.is_none())
    }

    /// Iterates over a link's topics, each with its local id.
    pub fn topics_of(&self, link: LogIndex) -> impl Iterator<Item = (TopicId, &MirrorTopic)> {
        let all = self.topics.iter();
        all.filter_map(move |(id, topic)| (topic.link == link).then_some((*id, topic)))
    }

    /// Returns the local id of the link's mirror of the topic `source`.
    pub fn local_id(&self, link: LogIndex, source: TopicId) -> Option<TopicId> {
        self.by_source.get(&(link, source)).copied()
    }

    /// Looks up a partition. One that was added after the promotion has no record.
    pub fn partition(&self, id: PartitionId) -> Option<&MirrorPartition> {
        self.partitions.get(&id)
    }

    /// Iterates over the records of a topic's partitions, sorted by index.
    pub fn partitions_of(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (PartitionId, &MirrorPartition)> {
        let ids = PartitionId::new(topic, 0)..=PartitionId::new(topic, u32::MAX);
        self.partitions.range(ids).map(|(id, record)| (*id, record))
    }

    /// Describes where a topic was copied from, for the cluster that reverses the link. The format is
    /// in docs/internals/formats.md.
    pub fn origin(&self, id: TopicId) -> Option<String> {
        let topic = self.topic(id)?;
        let mut words = vec![format!(
            "{:032x}",
            u128::from_be_bytes(*topic.source.as_bytes())
        )];
        if let Some(at) = topic.promoted_at {
            let ends = self
                .partitions_of(id)
                .map(|(_, p)| p.cut_over.map_or(-1, Offset::get));
            words.extend(
                [at.0]
                    .into_iter()
                    .chain(ends)
                    .map(|number| number.to_string()),
            );
        }
        Some(words.join(" "))
    }

    /// Returns whether the link has created the rule with this digest.
    pub fn owns_rule(&self, link: LogIndex, digest: u64) -> bool {
        self.rules.contains(&(link, digest))
    }

    pub(crate) fn rules_of(&self, link: LogIndex) -> impl Iterator<Item = MirrorRecord> {
        let rules = self.rules.range((link, 0)..=(link, u64::MAX));
        rules.map(|(link, digest)| MirrorRecord::Rule(*link, *digest))
    }

    /// Returns what [`crate::LinkAction::Remember`] has stored.
    pub fn recall(&self, link: LogIndex, key: u64) -> Option<u64> {
        self.facts.get(&(link, key)).copied()
    }

    pub(crate) fn facts_of(&self, link: LogIndex) -> impl Iterator<Item = MirrorRecord> {
        let facts = self.facts.range((link, 0)..=(link, u64::MAX));
        facts.map(|((link, key), value)| MirrorRecord::Fact(*link, *key, *value))
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = MirrorRecord> {
        let topics = self.topics.iter();
        let partitions = self.partitions.iter();
        (self.links().cloned().map(MirrorRecord::Link))
            .chain(topics.map(|(id, topic)| MirrorRecord::Topic(*id, *topic)))
            .chain(partitions.map(|(id, p)| MirrorRecord::Partition(*id, p.clone())))
            .chain(self.links().flat_map(|link| self.rules_of(link.id)))
            .chain(self.claimed.iter().copied().map(MirrorRecord::Claimed))
            .chain(self.cuts.records().map(MirrorRecord::Cut))
            .chain(self.links().flat_map(|link| self.facts_of(link.id)))
    }

    /// Removes the record that has the same key as `like`, and returns it.
    fn take(&mut self, like: &MirrorRecord) -> Option<MirrorRecord> {
        match *like {
            MirrorRecord::Link(MirrorLink { id, .. }) => {
                let old = self.links.get(&id)?.clone();
                self.links.remove_mut(&id);
                Some(MirrorRecord::Link(old))
            }
            MirrorRecord::Topic(id, _) => {
                let old = *self.topics.get(&id)?;
                self.topics.remove_mut(&id);
                self.by_source.remove_mut(&(old.link, old.source));
                Some(MirrorRecord::Topic(id, old))
            }
            MirrorRecord::Partition(id, _) => {
                let old = self.partitions.get(&id)?.clone();
                self.partitions.remove_mut(&id);
                Some(MirrorRecord::Partition(id, old))
            }
            MirrorRecord::Rule(link, digest) => {
                self.rules.remove_mut(&(link, digest)).then(|| like.clone())
            }
            MirrorRecord::Claimed(id) => self.claimed.remove_mut(&id).then(|| like.clone()),
            MirrorRecord::Cut(ref record) => self.cuts.take(record).map(MirrorRecord::Cut),
            MirrorRecord::Fact(link, key, _) => {
                let old = self.recall(link, key)?;
                self.facts.remove_mut(&(link, key));
                Some(MirrorRecord::Fact(link, key, old))
            }
        }
    }
}

impl ClusterState {
    /// Returns the mirror links.
    pub const fn mirrors(&self) -> &MirrorState {
        &self.mirrors
    }

    pub(crate) fn put_mirror(&mut self, record: MirrorRecord) {
        let old = self.mirrors.take(&record);
        self.rehash(Kind::Mirror, old.as_ref(), Some(&record));
        let mirrors = &mut self.mirrors;
        match record {
            MirrorRecord::Link(link) => mirrors.links.insert_mut(link.id, link),
            MirrorRecord::Topic(id, topic) => {
                mirrors.by_source.insert_mut((topic.link, topic.source), id);
                mirrors.topics.insert_mut(id, topic);
            }
            MirrorRecord::Partition(id, partition) => mirrors.partitions.insert_mut(id, partition),
            MirrorRecord::Rule(link, digest) => mirrors.rules.insert_mut((link, digest)),
            MirrorRecord::Claimed(id) => mirrors.claimed.insert_mut(id),
            MirrorRecord::Cut(record) => mirrors.cuts.put(record),
            MirrorRecord::Fact(link, key, value) => mirrors.facts.insert_mut((link, key), value),
        }
    }

    pub(crate) fn remove_mirror(&mut self, record: &MirrorRecord) {
        let old = self.mirrors.take(record);
        self.rehash(Kind::Mirror, old.as_ref(), None);
    }

    pub(super) fn forget_mirror_topic(&mut self, topic: &TopicRecord) {
        if let Some(mirror) = self.mirrors.topic(topic.id).copied() {
            if self.remove_from_cut(topic.id) {
                self.void_cut(mirror.link);
            }
            self.remove_mirror(&MirrorRecord::Claimed(topic.id));
            self.remove_mirror(&MirrorRecord::Topic(topic.id, mirror));
            for id in topic.partition_ids() {
                self.remove_mirror(&MirrorRecord::Partition(id, MirrorPartition::default()));
            }
        }
    }

    /// Whether all that a record of a snapshot refers to exists.
    pub(crate) fn can_restore(&self, record: &MirrorRecord) -> bool {
        match record {
            MirrorRecord::Link(_) => true,
            MirrorRecord::Topic(id, _) => self.topic_by_id(id).is_some(),
            MirrorRecord::Partition(id, _) => {
                self.partition(id).is_some() && self.mirrors.topic(id.topic).is_some()
            }
            MirrorRecord::Rule(link, _)
            | MirrorRecord::Fact(link, ..)
            | MirrorRecord::Cut(CutRecord::Link(link, _)) => self.mirrors.link(*link).is_some(),
            MirrorRecord::Claimed(id) => self.mirrors.topic(*id).is_some(),
            MirrorRecord::Cut(CutRecord::Log(id, _) | CutRecord::Offset(id, ..)) => {
                self.mirrors.partition(*id).is_some()
            }
        }
    }
}
