//! What an operator should know about a link.

use std::fmt;
use std::ops::Range;

use rivven_core_types::{Offset, TopicName};

use crate::ports::MirrorError;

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
    /// The copy may have missed tombstones. It stops until [`crate::Link::resync`].
    #[error(
        "{topic}-{partition} was behind for longer than delete.retention.ms, and may have missed deletions; a resync empties the copy and starts again"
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
    #[error("{topic}-{partition} is being cut back to the records that the source has too")]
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
}

impl Notice {
    /// Turns the error of `action` into a notice.
    pub(crate) fn failed(action: impl fmt::Display) -> impl FnOnce(MirrorError) -> Self {
        move |error| Self::Failed {
            action: action.to_string(),
            error,
        }
    }

    /// Whether [`crate::Link::promote`] refuses because of it. That holds for all but the refused
    /// configs and rules, `Overtaken`, `OffsetBeyondEnd` and `RuleDiffers`.
    pub const fn prevents_promotion(&self) -> bool {
        !matches!(
            self,
            Self::ConfigRefused { .. }
                | Self::Overtaken { .. }
                | Self::OffsetBeyondEnd { .. }
                | Self::RuleDiffers { .. }
                | Self::RuleRefused { .. }
                | Self::GroupConfigRefused { .. }
        )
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
