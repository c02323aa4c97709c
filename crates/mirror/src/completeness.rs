//! The one definition of a complete copy. The status, the promotion, the comparison and the reversal of a
//! link all use it.

use std::ops::Range;

use rivven_core_types::{Offset, TopicName};

use crate::notice::Notice;
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::ports::sink::LocalLog;
use crate::ports::source::Bounds;

/// How much of its source a link has: each log from end to end, the deletions, the offsets and the rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Completeness {
    /// Something is missing that copying the latest changes does not bring, or something is unknown.
    #[default]
    Incomplete,
    /// Only the source's latest records, offsets or transactions are missing.
    Following,
    /// Nothing is missing.
    Complete,
}

impl Completeness {
    /// Judges a link by all that a round has found. `has_offsets` says whether it has copied any set of
    /// the groups' offsets yet.
    pub(crate) fn of<'a>(found: impl Iterator<Item = &'a Notice>, has_offsets: bool) -> Self {
        let judge = |notice: &Notice| match notice {
            Notice::Behind { .. } | Notice::OpenTransaction { .. } => Self::Following,
            _ if notice.prevents_promotion() => Self::Incomplete,
            _ => Self::Complete,
        };
        if !has_offsets {
            return Self::Incomplete;
        }
        found.map(judge).min().unwrap_or(Self::Complete)
    }
}

/// The offsets of one log that another one lacks, at both ends.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shortfall {
    /// Those below the start of the other log.
    pub before: Range<Offset>,
    /// Those from its end on.
    pub after: Range<Offset>,
}

impl Shortfall {
    /// What `copy` lacks of `original`. Both ranges of the result may be empty, and they never overlap.
    pub fn between(copy: &Range<Offset>, original: &Range<Offset>) -> Self {
        let inside = |offset: Offset| offset.min(original.end).max(original.start);
        let end = inside(copy.end);
        Self {
            before: original.start..inside(copy.start).min(end),
            after: end..original.end,
        }
    }

    /// What a mirrored log lacks of its source. The offsets below its floor do not count: the source had
    /// deleted them, or they have expired.
    pub(crate) fn of_copy(log: &LocalLog, checkpoint: &Checkpoint, source: &Bounds) -> Self {
        let start = if log.start <= checkpoint.floor {
            source.start.min(log.start)
        } else {
            log.start
        };
        Self::between(&(start..log.stable), &(source.start..source.end))
    }
}

/// The worst that is wrong with a copy, as far as the sink alone knows.
pub(crate) fn defect(
    topic: TopicName,
    partition: u32,
    checkpoint: &Checkpoint,
    halt: Option<Halt>,
    gap: Option<Offset>,
) -> Option<Notice> {
    Some(match halt {
        Some(Halt::Diverged(_)) => Notice::Diverged { topic, partition },
        Some(Halt::Stale) => Notice::Stale { topic, partition },
        Some(Halt::Reversed(_) | Halt::Stray(_)) => Notice::Reversing { topic, partition },
        Some(Halt::LacksStart) => Notice::LacksStart { topic, partition },
        // Its advice deletes the copy, so it waits until a halted copy has set its own records aside.
        None if let Some(offset) = gap => Notice::Gap {
            topic,
            partition,
            offset,
        },
        None if checkpoint.is_resyncing => Notice::Resyncing { topic, partition },
        None if checkpoint.doubt.is_some() => Notice::Unchecked { topic, partition },
        None => Notice::Overtaken {
            topic,
            partition,
            offsets: checkpoint.overtaken.clone()?,
        },
    })
}

/// What a sound copy has yet to get.
pub(crate) fn lag(
    topic: TopicName,
    partition: u32,
    log: &LocalLog,
    source: &Bounds,
) -> Option<Notice> {
    if source.stable < source.end {
        return Some(Notice::OpenTransaction { topic, partition });
    }
    let lacking = Shortfall::between(&(log.start..log.stable), &(source.start..source.end)).after;
    let is_behind = log.stable < source.end || log.start < source.start;
    is_behind.then(|| Notice::Behind {
        topic,
        partition,
        offsets: lacking.end.since(lacking.start),
    })
}
