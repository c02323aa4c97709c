//! The topics, groups and rules that pass from a source to a sink.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Bytes, PartitionId, TopicId, TopicName};

use super::{MirrorError, Offsets};

/// Kafka's default of `delete.retention.ms`.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// A topic of the source, or its mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topic {
    /// The topic's id at the source.
    pub id: TopicId,
    /// The name, which is the same on both sides.
    pub name: TopicName,
    /// The number of partitions.
    pub partitions: u32,
    /// The effective configs. They include defaults, because those of the two clusters may differ.
    pub configs: BTreeMap<String, String>,
}

impl Topic {
    /// Creates a topic without configs.
    pub const fn new(id: TopicId, name: TopicName, partitions: u32) -> Self {
        Self {
            id,
            name,
            partitions,
            configs: BTreeMap::new(),
        }
    }

    /// The ids of its partitions.
    pub fn partition_ids(&self) -> impl Iterator<Item = PartitionId> {
        (0..self.partitions).map(|index| PartitionId::new(self.id, index))
    }

    pub(crate) fn is_compacted(&self) -> bool {
        let policy = self.configs.get("cleanup.policy");
        policy.is_some_and(|policy| policy.contains("compact"))
    }

    /// The age at which the source deletes records, if it does.
    pub(crate) fn retention(&self) -> Option<Duration> {
        let policy = self.configs.get("cleanup.policy");
        let millis = self.configs.get("retention.ms")?.parse().ok()?;
        let deletes = policy.is_none_or(|policy| policy.contains("delete"));
        deletes.then(|| Duration::from_millis(millis))
    }

    /// How long the source keeps a tombstone. A value that cannot be read promises no time at all.
    pub(crate) fn tombstone_retention(&self) -> Duration {
        let parse = |millis: &String| Duration::from_millis(millis.parse().unwrap_or(0));
        (self.configs.get("delete.retention.ms")).map_or(TOMBSTONE_RETENTION, parse)
    }
}

/// How the members of a group read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupKind {
    /// A consumer group. Its offsets are the committed ones.
    Consumer,
    /// A share group. Its offsets are the start offsets of its queues.
    Share,
}

/// The config overrides of each group that has any.
pub type GroupConfigs = BTreeMap<String, BTreeMap<String, String>>;

/// A group with its offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The group id.
    pub name: String,
    /// How its members read.
    pub kind: GroupKind,
    /// Whether it has members now.
    pub has_members: bool,
    /// The topics that its members read. This reveals a reader that has not committed yet.
    pub subscribed: BTreeSet<TopicId>,
    /// The next offset to read in each partition.
    pub offsets: Offsets,
    /// The texts that were committed with the offsets, unless they are empty. Kafka Streams keeps its
    /// stream time there.
    pub metadata: BTreeMap<PartitionId, String>,
    /// The group's config overrides.
    pub configs: BTreeMap<String, String>,
    /// In a source: why its offsets could not be read. The other groups are still copied.
    pub error: Option<MirrorError>,
    /// In a source: what the operator must change before its application can run on the sink.
    pub caveat: Option<String>,
    /// In a sink: whether an application has run there as this group. The link then neither lowers nor
    /// deletes its offsets.
    pub has_moved: bool,
    /// In a sink: whether it has moved with the topics of another link. That protects its rights, and no offset.
    pub has_moved_elsewhere: bool,
    /// In a sink: the partitions whose offsets were deleted to make room for the source's, which have not come yet.
    pub emptied: BTreeSet<PartitionId>,
    /// In a sink: the offsets that a client has committed, and not the link. The link raises one of
    /// those only if the group runs at the source again.
    pub committed_here: BTreeSet<PartitionId>,
    /// In a sink: the offsets from before their topic became a mirror. The output for them may have been set aside,
    /// so the source's replace them, and one that the source lacks prevents a promotion.
    pub left_over: BTreeSet<PartitionId>,
    /// In a sink: where a share group has finished records beyond its offset, the offset after the last of them.
    pub finished_to: Offsets,
}

impl Group {
    /// In a sink: whether an application has made this progress there.
    pub(crate) fn owns(&self, id: &PartitionId) -> bool {
        self.has_moved && (self.kind == GroupKind::Share || self.committed_here.contains(id))
    }

    /// Creates a group without members.
    pub fn new(name: impl Into<String>, kind: GroupKind, offsets: Offsets) -> Self {
        Self {
            name: name.into(),
            kind,
            has_members: false,
            subscribed: BTreeSet::new(),
            offsets,
            metadata: BTreeMap::new(),
            configs: BTreeMap::new(),
            error: None,
            caveat: None,
            has_moved: false,
            has_moved_elsewhere: false,
            emptied: BTreeSet::new(),
            committed_here: BTreeSet::new(),
            left_over: BTreeSet::new(),
            finished_to: Offsets::new(),
        }
    }

    /// Keeps only the offsets of these partitions.
    pub(crate) fn retain(&mut self, keeps: impl Fn(PartitionId) -> bool) {
        self.offsets.retain(|id, _| keeps(*id));
        self.metadata.retain(|id, _| keeps(*id));
        self.emptied.retain(|id| keeps(*id));
    }

    /// The topics that it is known to read. They may repeat.
    pub(crate) fn topics(&self) -> impl Iterator<Item = TopicId> {
        let committed = self.offsets.keys().map(|id| id.topic);
        committed.chain(self.subscribed.iter().copied())
    }

    /// Whether it reads one of these topics, or may.
    pub(crate) fn reads(&self, is_meant: impl Fn(TopicId) -> bool) -> bool {
        self.error.is_some() || self.topics().any(is_meant)
    }
}

/// What a rule does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RuleKind {
    /// An ACL that denies.
    Deny,
    /// An ACL that allows.
    Allow,
    /// A client quota.
    Quota,
    /// A rule that the sink cannot express. It is reported and left out.
    Unsupported,
}

/// An ACL or a quota. The source and the sink agree on its texts, which this crate only compares.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// What it does.
    pub kind: RuleKind,
    /// Identifies it among the rules of its kind: a whole ACL, or a quota's entity and name.
    pub key: String,
    /// A quota's limit. It is empty for an ACL.
    pub value: String,
    /// The rule in a form from which the sink can create it. It is not compared.
    pub encoded: Bytes,
    /// Whether this link has created it in the sink. The link changes no other rule.
    pub is_mirrored: bool,
    /// For an ACL on topics: their name, or a prefix followed by `*`.
    pub topics: Option<String>,
    /// The same for an ACL on groups.
    pub groups: Option<String>,
}

impl Rule {
    /// Creates a rule that is not mirrored.
    pub fn new(kind: RuleKind, key: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            kind,
            key: key.into(),
            value: value.into(),
            encoded: Bytes::new(),
            is_mirrored: false,
            topics: None,
            groups: None,
        }
    }
}
