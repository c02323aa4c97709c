//! What an operator should know about a link.

use std::fmt;
use std::ops::Range;

use rivven_core_types::{Offset, TopicName};

use crate::ports::MirrorError;

/// The repair of a copy that the link cannot complete.
const COPY_AGAIN: &str = "delete the copy, so that it is copied again, but only while the source is up and has all its \
    records; that also deletes the topic's files in logs/truncated, the offsets that groups have committed in it here, \
    and the configs that you have set here, such as its tiering";

/// Something that a link does not copy, or waits for. Its text is written for an operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant's text explains its fields")]
pub enum Notice {
    /// A call has failed. The next round repeats it.
    #[error("cannot {action}: {error}")]
    Failed { action: String, error: MirrorError },
    /// The source is not the cluster from which the link has copied.
    #[error("the source is the cluster {found}, and not {expected}; check its address")]
    OtherCluster { expected: String, found: String },
    /// The sink has a topic of this name that is no mirror of it.
    #[error(
        "{topic} is not copied, because another topic has that name in the target cluster, perhaps of another link; exclude the name, or delete that topic if nothing needs its records"
    )]
    NameTaken { topic: TopicName },
    /// The source no longer lists a mirrored topic.
    #[error(
        "{topic} was deleted, re-created or hidden at the source, and its copy is kept; exclude it if that is intended"
    )]
    TopicGone { topic: TopicName },
    /// The sink does not take a config.
    #[error("the config {key} of {topic} is not copied: {error}")]
    ConfigRefused {
        topic: TopicName,
        key: String,
        error: MirrorError,
    },
    /// The source has lost records that the mirror has. The copy stops until [`crate::Link::resync`].
    #[error(
        "the source has lost or rewritten records of {topic}-{partition}, and this copy may be the only one; a resync sets them aside and goes on"
    )]
    Diverged { topic: TopicName, partition: u32 },
    /// The copy has missed tombstones, or cannot rule that out. It stops until [`crate::Link::resync`].
    #[error(
        "{topic}-{partition} may have missed deletions or the end of a transaction, because the source compacted offsets before they were copied; raise its delete.retention.ms and min.compaction.lag.ms there, and a resync then empties the copy and starts again"
    )]
    Stale { topic: TopicName, partition: u32 },
    /// A resync has removed records that groups may depend on.
    #[error(
        "{topic}-{partition} has not caught up since its resync; after a failover, only the records that were set aside can complete it"
    )]
    Resyncing { topic: TopicName, partition: u32 },
    /// A pattern of [`crate::LinkConfig::topics`] matches no topic, or any pattern has a `*` before its end.
    #[error(
        "the pattern {pattern:?} matches nothing; check the rights at the source, and that it is a name, or a prefix followed by *"
    )]
    Unmatched { pattern: String },
    /// The source deleted records before they were copied. Only the latest such range is reported.
    #[error("the source deleted the offsets from {} up to {} of {topic}-{partition} before they were copied", .offsets.start, .offsets.end)]
    Overtaken {
        topic: TopicName,
        partition: u32,
        offsets: Range<Offset>,
    },
    /// The group's offset lies beyond the end of the source's log. The end is copied instead.
    #[error(
        "the offset of the group {group} lies beyond the end of {topic}-{partition}, so the end is copied instead"
    )]
    OffsetBeyondEnd {
        group: String,
        topic: TopicName,
        partition: u32,
    },
    /// The group's offsets are not copied.
    #[error(
        "the group {group} has members or another type in the target cluster, so its offsets are not copied"
    )]
    GroupInUse { group: String },
    /// A rule that the link has not created has another value.
    #[error("the quota {key} has its own value in the target cluster, which is kept")]
    RuleDiffers { key: String },
    /// The sink cannot express a rule.
    #[error("{key} is not copied, because the target cluster has no such rule")]
    RuleRefused { key: String },
    /// The sink does not take a group's config.
    #[error("the config {key} of the group {group} is not copied: {error}")]
    GroupConfigRefused {
        group: String,
        key: String,
        error: MirrorError,
    },
    /// A reversed link has yet to find this partition's stray records, or to set them aside.
    #[error(
        "{topic}-{partition} has yet to be cut back to the records that the source has too; a failover before that keeps its other records"
    )]
    Reversing { topic: TopicName, partition: u32 },
    /// A promotion waits for this partition's records, or for its log start.
    #[error("the copy of {topic}-{partition} has not caught up; it lacks {offsets} offsets")]
    Behind {
        topic: TopicName,
        partition: u32,
        offsets: u64,
    },
    /// A promotion waits for a transaction.
    #[error("a transaction is open in {topic}-{partition} at the source; let it end")]
    OpenTransaction { topic: TopicName, partition: u32 },
    /// A promotion waits for the members of a group to stop.
    #[error("the group {group} has members at the source; stop them")]
    GroupActive { group: String },
    /// A promotion waits until the source has not changed for [`crate::LinkConfig::quiet_period`].
    #[error(
        "the source's offsets have not been seen at rest for long enough; stop its clients, and try again"
    )]
    NotQuiet,
    /// A promotion would end a link that has copied nothing.
    #[error("the link has no topic; check which topics it selects")]
    NoTopics,
    /// The link has ended, and the source has records that the sink lacks.
    #[error(
        "{topic}-{partition} has {offsets} offsets at the source beyond the cut-over, which are not copied"
    )]
    LeftBehind {
        topic: TopicName,
        partition: u32,
        offsets: u64,
    },
    /// The copy begins later than the source's log. The link copies the partition again.
    #[error(
        "{topic}-{partition} lacks its beginning, which the source still has, so it is copied again"
    )]
    LacksStart { topic: TopicName, partition: u32 },
    /// The source has compacted records before they were copied. The copier compares the keys.
    #[error(
        "{topic}-{partition} is being checked for deletions that the source dropped before they were copied"
    )]
    Unchecked { topic: TopicName, partition: u32 },
    /// A partition has held the groups' offsets back for [`crate::LinkConfig::stuck_after`].
    #[error(
        "the groups' offsets no longer wait for {topic}-{partition}, which is stuck or has a long transaction; in a failover, an application that writes there does not repeat the output that is missing"
    )]
    Stuck { topic: TopicName, partition: u32 },
    /// A promotion waits for the producers of a topic.
    #[error(
        "{topic} still gets records at the source; stop its producers, or exclude it if no application needs it"
    )]
    TopicBusy { topic: TopicName },
    /// A promotion waits for a group's commits to stop.
    #[error("the group {group} still commits at the source; stop it, or exclude it")]
    GroupBusy { group: String },
    /// The sink cannot store a group's offsets.
    #[error("the offsets of the group {group:?} are not copied: {error}")]
    GroupRefused { group: String, error: MirrorError },
    /// A group's application needs a change before it can run on the sink.
    #[error("the group {group} {caveat}")]
    GroupCaveat { group: String, caveat: String },
    /// A group has moved, and its offsets do not follow the source's.
    #[error(
        "the group {group} has run in the target cluster and keeps its offsets there, although the source has others; reset it if it ran before it could write its output"
    )]
    OffsetsKept { group: String },
    /// The source does not list offsets that the sink has. They are kept.
    #[error(
        "the group {group} has offsets here that the source has deleted, or hides from the link's user; delete the group here if it is to start anew"
    )]
    OffsetsNotAtSource { group: String },
    /// The sink takes another value of a config.
    #[error("the config {key} of {topic} is {value} here, because {error}")]
    ConfigChanged {
        topic: TopicName,
        key: String,
        value: String,
        error: MirrorError,
    },
    /// The link does not change a rule, because it concerns a topic or a group that has moved.
    #[error("{key} is not {change} here, because {name} has moved")]
    RuleKept {
        key: String,
        change: &'static str,
        name: String,
    },
    /// Like `RuleKept`, but a topic or a group that has not moved needs the change.
    #[error(
        "{key} is not {change} here, because it also covers {name}, which has moved; make that change yourself, or stop copying ACLs"
    )]
    RuleShared {
        key: String,
        change: &'static str,
        name: String,
    },
    /// The sink has a rule that the link does not own, and the source lacks it.
    #[error("{key} applies here, but not at the source; delete it here if it was revoked")]
    RuleNotAtSource { key: String },
    /// An operator has deleted a right in the sink that the source still has.
    #[error("{key} was deleted here, and is not copied again; create it here if you need it")]
    RuleRevoked { key: String },
    /// The pattern `*` does not select the internal topics of Kafka's vendors and tools.
    #[error("{topic} belongs to the source's platform, and is copied only if you name it")]
    VendorTopic { topic: TopicName },
    /// A compacted topic keeps its tombstones only briefly.
    #[error(
        "{topic} keeps deletions for only {millis} ms, so the copy needs a resync if it misses one; raise its delete.retention.ms at the source to avoid that"
    )]
    ShortTombstones { topic: TopicName, millis: u128 },
    /// A preview has run out of time.
    #[error("the first records of {partitions} partitions were not checked, for lack of time")]
    Unread { partitions: usize },
    /// The link cannot get a cut from its source, or cannot store it.
    #[error("cannot renew the point at which transactions are whole: {error}")]
    CutFailed { error: MirrorError },
    /// A promotion of single topics waits for what a group that reads them may have written elsewhere.
    #[error(
        "the last offsets of the group {group} wait for records of other topics, which may be its output; let the link catch up"
    )]
    OffsetsWaiting { group: String },
    /// The source has nothing to replace [`crate::Group::left_over`] with.
    #[error(
        "the group {group} has offsets here that the source lacks, and would skip the input whose output was set aside; delete its offsets here so that it starts anew, or exclude the group to keep them"
    )]
    OffsetsLeftOver { group: String },
    /// The link does not replace [`crate::Group::left_over`], because it excludes the group or lacks its source.
    #[error(
        "the group {group} does not have the source's offsets; if its own are from before its topics became mirrors, it skips the input whose output was set aside"
    )]
    OffsetsNotReplaced { group: String },
    /// An operator has deleted offsets of a group that has moved.
    #[error(
        "the group {group} has moved and then lost offsets here; it gets the source's only if it runs there again"
    )]
    OffsetsDeleted { group: String },
    /// An operator has deleted a topic that was promoted alone.
    #[error(
        "{topic} was promoted and then deleted here, and is not copied again; add another link for it if you need its old records"
    )]
    TopicDeleted { topic: TopicName },
    /// A preview of a reversed link has found a right that the sink lacks.
    #[error("{key} will be created here; delete it at the source first if it was revoked")]
    RuleReturns { key: String },
    /// A preview of a reversed link has found offsets that the sink lacks.
    #[error(
        "the group {group} will get offsets that it lacks here; delete them at the source first if they were deleted on purpose"
    )]
    OffsetsReturn { group: String },
    /// The source is unreachable, and the sink lacks a topic that the link was copying.
    #[error("{topic} has no copy here, so a failover gives up all its records")]
    NoCopy { topic: TopicName },
    /// The sink has compacted a copy, and the source keeps all records.
    #[error(
        "the copy of {topic} was compacted here, but the source does not compact it and may have more records; {COPY_AGAIN}"
    )]
    Thinned { topic: TopicName },
    /// The link does not change a group's config, because the group runs in the sink, or the config may be the sink's own.
    #[error("the config {key} of the group {group} is {} at the source, and stays different here; change it here if the group needs that", .at_source.as_deref().unwrap_or("not set"))]
    GroupConfigKept {
        group: String,
        key: String,
        at_source: Option<String>,
    },
    /// A group has run in the sink before it had the source's offset, and is now beyond that.
    #[error(
        "the group {group} started here before it had the source's offsets, and may have skipped input; reset it to offset {offset} in {topic}:{partition} and keep it stopped until the link has caught up, or exclude it to keep its offsets"
    )]
    StartedEarly {
        group: String,
        topic: TopicName,
        partition: u32,
        offset: Offset,
    },
    /// The source has nothing to replace [`crate::Group::emptied`] with.
    #[error(
        "the group {group} has read {topic} here, but the source lacks those offsets, so it could skip the input whose output was set aside; reset it to the earliest offsets of {topic} here, or exclude it"
    )]
    NoStart { group: String, topic: TopicName },
    /// A group waits for the offsets that replace its own. Its output may be in any topic, so none is promoted.
    #[error(
        "the group {group} has yet to get the source's offsets; keep it stopped here, and let the link catch up"
    )]
    OffsetsAwaited { group: String },
    /// A group has begun to read a topic at the source, and those offsets wait for their records.
    #[error(
        "the first offsets of the group {group} in {topic} are not copied yet; without them, it starts there where its auto.offset.reset says, by default at the end"
    )]
    FirstOffsetsWaiting { group: String, topic: TopicName },
    /// [`crate::Link::fail_over_at_cut`] has deleted offsets that the group did not have at the cut.
    #[error(
        "the group {group} has lost the offsets that it first committed after the cut; reset it, or it starts there where its auto.offset.reset says, by default at the end"
    )]
    OffsetsAfterCut { group: String },
    /// A group needs the source's offsets in a mirror topic that the link no longer selects.
    #[error(
        "the group {group} needs the source's offsets in {topic}, which the link does not select; select that topic, or exclude the group and reset its offsets yourself"
    )]
    InputNotSelected { group: String, topic: TopicName },
    /// The sink has lost records in the middle of a copy. The link does not copy them again.
    #[error(
        "the copy of {topic}-{partition} has lost records here, from offset {offset} on; put them back if you can, or else {COPY_AGAIN}"
    )]
    Gap {
        topic: TopicName,
        partition: u32,
        offset: Offset,
    },
}

impl Notice {
    /// Turns the error of `action` into a notice.
    pub(crate) fn failed(action: impl fmt::Display) -> impl FnOnce(MirrorError) -> Self {
        move |error| Self::Failed {
            action: action.to_string(),
            error,
        }
    }

    /// Whether [`crate::Link::promote`] refuses because of it. The other notices say what is left out
    /// or differs on purpose.
    pub const fn prevents_promotion(&self) -> bool {
        match self {
            // No application can use the group without a name any more.
            Self::GroupRefused { group, .. } => !group.is_empty(),
            Self::ConfigRefused { .. }
            | Self::ConfigChanged { .. }
            | Self::Overtaken { .. }
            | Self::OffsetBeyondEnd { .. }
            | Self::OffsetsKept { .. }
            | Self::OffsetsNotAtSource { .. }
            | Self::OffsetsNotReplaced { .. }
            | Self::OffsetsDeleted { .. }
            | Self::TopicDeleted { .. }
            | Self::RuleReturns { .. }
            | Self::OffsetsReturn { .. }
            | Self::RuleDiffers { .. }
            | Self::RuleRefused { .. }
            | Self::RuleKept { .. }
            | Self::RuleRevoked { .. }
            | Self::RuleNotAtSource { .. }
            | Self::GroupConfigRefused { .. }
            | Self::GroupConfigKept { .. }
            | Self::GroupCaveat { .. }
            | Self::FirstOffsetsWaiting { .. }
            | Self::OffsetsAfterCut { .. }
            | Self::Stuck { .. }
            | Self::VendorTopic { .. }
            | Self::ShortTombstones { .. }
            | Self::Unread { .. }
            | Self::CutFailed { .. } => false,
            _ => true,
        }
    }

    /// The topic that it is about, if it names one.
    pub const fn topic(&self) -> Option<&TopicName> {
        match self {
            Self::NameTaken { topic }
            | Self::TopicGone { topic }
            | Self::ConfigRefused { topic, .. }
            | Self::ConfigChanged { topic, .. }
            | Self::Diverged { topic, .. }
            | Self::Stale { topic, .. }
            | Self::Resyncing { topic, .. }
            | Self::Overtaken { topic, .. }
            | Self::OffsetBeyondEnd { topic, .. }
            | Self::Reversing { topic, .. }
            | Self::Behind { topic, .. }
            | Self::OpenTransaction { topic, .. }
            | Self::LeftBehind { topic, .. }
            | Self::LacksStart { topic, .. }
            | Self::Unchecked { topic, .. }
            | Self::Stuck { topic, .. }
            | Self::TopicBusy { topic }
            | Self::NoCopy { topic }
            | Self::Thinned { topic }
            | Self::Gap { topic, .. }
            | Self::VendorTopic { topic }
            | Self::ShortTombstones { topic, .. } => Some(topic),
            _ => None,
        }
    }
}

/// Why [`crate::Link::promote`] has not confirmed a promotion. It is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .reasons.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
#[non_exhaustive]
pub struct Refusal {
    /// At least one reason.
    pub reasons: Vec<Notice>,
}

impl From<Notice> for Refusal {
    fn from(reason: Notice) -> Self {
        Self {
            reasons: vec![reason],
        }
    }
}
