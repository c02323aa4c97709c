//! What a link must not forget.

use rivven_core_types::{PartitionId, TopicId};

/// Something that the sink has had. If an operator deletes it there, the link does not copy it again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fact {
    /// The right with this [`crate::Rule::key`], which the link has not created. The value is 0.
    Right(String),
    /// A topic that was promoted. The value is 0.
    PromotedTopic(TopicId),
    /// An offset of a group that has moved. The value is the source's offset at that time.
    Offset(String, PartitionId),

    /// A copy that may have been compacted, although its source is not. The value is 0, and 1 once that is certain.
    WasCompacted(TopicId),
    /// A group, and the key of a config that it has from the source. The value is a digest of the config's value.
    GroupConfig(String, String),
    /// The value is a digest of the [`crate::LinkConfig::excluded_groups`] with which the cut was stored.
    CutExclusions,
    /// A partition in a resync. The value is the highest offset that a moved group has kept.
    KeptOffset(PartitionId),
    /// The value is a leader epoch in which the source had all records below the [`Fact::KeptOffset`].
    KeptEpoch(PartitionId),
    /// The value is an offset from which the source has lost records, and to which moved groups have yet to go back.
    Rewind(PartitionId),
    /// A group has yet to get the source's offset in this partition. The value is 0 for a first copy. It is 1 for an offset
    /// that is [`crate::Group::left_over`] or [`crate::Group::emptied`], and a sink should store that when it makes one so.
    Awaited(String, PartitionId),
}

/// New values of facts. `None` removes one.
pub type Facts = Vec<(Fact, Option<u64>)>;
