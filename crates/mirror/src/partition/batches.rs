//! Turns the bytes of a fetch into batches, and makes those that stand for what the source has removed.

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{
    BatchError, BatchHeader, Bytes, LeaderEpoch, Offset, RecordBatch, UnixMillis,
};

use crate::ports::MirrorError;

/// The position of the magic byte, which is the same in all message formats.
const MAGIC_AT: usize = 16;
/// The most offsets that one hole may have. That takes 65,536 gaps, or 4 MB.
const MAX_HOLE: u64 = 1 << 47;
/// The timestamp of a [`stand_in`]. Any other marker has the time at which it was written.
const NO_TIME: UnixMillis = UnixMillis(-1);

/// A batch whose offsets and epoch are valid.
#[derive(Debug)]
pub(crate) struct Located {
    pub(crate) base: Offset,
    pub(crate) end: Offset,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) batch: RecordBatch,
}

impl Located {
    /// Whether this batch proves that its log lacks `copied`. It is the first there that reaches the
    /// last offset of `copied`. Compaction keeps a batch's offsets, and may change its attributes.
    pub(crate) fn contradicts(&self, copied: &BatchHeader) -> bool {
        let own = self.batch.header();
        if is_stand_in(own) || is_stand_in(copied) {
            return false;
        }
        let has_moved = (own.base(), own.end_offset()) != (copied.base(), copied.end_offset());
        let has_changed = own.attributes == copied.attributes && own.crc != copied.crc;
        own.is_dense() && own.base() < copied.end_offset() && (has_moved || has_changed)
    }

    /// Whether two batches differ at most in their leader epochs.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.base == other.base && self.batch.bytes()[MAGIC_AT..] == other.batch.bytes()[MAGIC_AT..]
    }
}

/// The whole batches that end above `offset`. A bad batch is an error only if it is the first, so that
/// a copy stops exactly in front of it.
pub(crate) fn split(mut bytes: Bytes, offset: Offset) -> Result<Vec<Located>, MirrorError> {
    let mut batches = Vec::new();
    loop {
        match next(&mut bytes, offset) {
            Ok(batch) if batch.end <= offset => {}
            Ok(batch) => batches.push(batch),
            Err(BatchError::Truncated { .. }) => return Ok(batches),
            Err(_) if !batches.is_empty() => return Ok(batches),
            Err(BatchError::Magic(format @ (0 | 1))) => {
                return Err(MirrorError::new(format!(
                    "the records at offset {offset} have the old message format {format} (magic byte {format}); \
                     delete them at the source, or exclude the topic and move it with MirrorMaker 2"
                )));
            }
            Err(error) => {
                let reason = format!("the source's batch at offset {offset} is unusable: {error}");
                return Err(MirrorError::new(reason));
            }
        }
    }
}

fn next(bytes: &mut Bytes, offset: Offset) -> Result<Located, BatchError> {
    // A message of an older format may be shorter than a header, and would pass for one cut short.
    if let Some(magic) = bytes.get(MAGIC_AT).filter(|magic| **magic != 2) {
        return Err(BatchError::Magic(magic.cast_signed()));
    }
    let batch = RecordBatch::split_stored(bytes)?;
    let batch = batch.gap_from(offset).unwrap_or(batch);
    let header = batch.header();
    // Kafka's cleaner gives no epoch to the batches that it converts from an older format. They precede all epochs.
    let epoch = header.epoch().unwrap_or(LeaderEpoch::new(0));
    match (header.base(), header.end_offset()) {
        (Some(base), Some(end)) => Ok(Located {
            base,
            end,
            epoch,
            batch,
        }),
        _ => Err(BatchError::Inconsistent("its offset is negative")),
    }
}

/// A marker that the copy gets at `base`, in place of the batch `replaced` or of a part of it.
pub(crate) fn stand_in(
    producer: Producer,
    outcome: Outcome,
    base: Offset,
    replaced: &BatchHeader,
) -> Result<RecordBatch, MirrorError> {
    let marker = Marker::new(producer, TransactionNumber::new(0), outcome);
    let batch = marker.to_batch(NO_TIME).map_err(MirrorError::new)?;
    Ok(batch.restamped(base, LeaderEpoch::new(replaced.leader_epoch)))
}

pub(crate) const fn is_stand_in(header: &BatchHeader) -> bool {
    header.is_control() && header.max_timestamp == NO_TIME.0
}

/// Adds gaps for the offsets from `base` up to `end`.
pub(crate) fn fill(
    batches: &mut Vec<RecordBatch>,
    mut base: Offset,
    end: Offset,
) -> Result<(), MirrorError> {
    if end.since(base) > MAX_HOLE {
        let reason = format!("the source's offsets jump from {base} to {end}, which is too far");
        return Err(MirrorError::new(reason));
    }
    while let Some(gap) = RecordBatch::gap(base, end) {
        base = gap.header().end_offset().unwrap_or(end);
        batches.push(gap);
    }
    Ok(())
}
