//! Compares the records of a partition on both sides.

pub(crate) mod deletions;
mod latest;
pub(crate) mod reader;

use rivven_core_types::{Offset, PartitionId, RecordCodecs};

use crate::completeness::Shortfall;
use crate::partition::checkpoint::Checkpoint;
use crate::ports::values::Topic;
use crate::ports::{MirrorError, Ports, answer};
use reader::Reader;

/// The result of [`verify`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The number of offsets that were compared.
    pub compared: u64,
    /// The number of offsets that only the source has, before and after those.
    pub missing: u64,
    /// How many of the missing ones precede the start of a copy that has not been promoted.
    pub missing_at_start: u64,
    /// An offset at which the two sides differ. A copy that lacks its beginning differs there.
    pub differs_at: Option<Offset>,
}

/// Reads a partition on both sides, and compares the bytes of its batches. Of a compacted topic it
/// compares the latest committed value of each key, for which it needs `codecs` if batches are compressed.
///
/// Both sides may be in use. After a promotion, pass the partition's `cut_over` offset. The call changes
/// nothing, so it may be dropped or repeated.
pub async fn verify(
    ports: &Ports,
    topic: &Topic,
    index: u32,
    cut_over: Option<Offset>,
    codecs: Option<&dyn RecordCodecs>,
) -> Result<Comparison, MirrorError> {
    let id = PartitionId::new(topic.id, index);
    let log = answer(&mut ports.sink.logs(vec![id]).await, id)?;
    let source = answer(&mut ports.source.bounds(vec![id]).await, id)?;
    let copied = log.stable.min(cut_over.unwrap_or(Offset::MAX));
    let (start, end) = (log.start.max(source.start), copied.min(source.end));
    let readers = || Reader::of_both(ports, id, source.leader_epoch, start, topic.is_compacted());
    let differs_at = if end <= start {
        None
    } else if topic.is_compacted() {
        latest::difference(&readers, end, codecs).await?
    } else {
        difference(readers(), end).await?
    };
    let mut before = Shortfall::of_copy(&log, &Checkpoint::of(&log)?, &source).before;
    if cut_over.is_some() {
        // A promoted log has a retention of its own.
        before.end = before.start;
    }
    let differs_at = (!before.is_empty()).then_some(before.start).or(differs_at);
    Ok(Comparison {
        missing_at_start: before.end.since(before.start),
        compared: end.since(start),
        missing: source.end.since(source.start) - end.since(start),
        differs_at: differs_at.or_else(|| (source.end < copied).then_some(source.end)),
    })
}

async fn difference(
    [mut theirs, mut ours]: [Reader<'_>; 2],
    end: Offset,
) -> Result<Option<Offset>, MirrorError> {
    loop {
        match (theirs.next_below(end).await?, ours.next_below(end).await?) {
            (Some(a), Some(b)) if a.is_same(&b) => {}
            (a, b) => return Ok(a.iter().chain(&b).map(|batch| batch.base).min()),
        }
    }
}
