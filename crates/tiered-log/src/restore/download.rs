//! Turns a backup's chains into the batches of a new log.

use rivven_core_types::RecordBatch;
use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};

use crate::obstacle::passing;
use crate::reader::{Miss, chain_at};
use crate::{
    AbortedTransaction, BlobError, Chain, Hole, LeaderEpoch, Obstacle, Offset, Reader, Slice,
    UnixMillis, object, split_stored_batches,
};

const GIVEN_UP: &str =
    "they were given up, and are too few for the markers of the open transactions";

/// What follows the end of a log that is being restored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Piece {
    /// Batches to append. There are none once the log is complete.
    Batches(Vec<RecordBatch>),
    /// Offsets that cannot be read.
    Damaged(Hole),
    /// Offsets that were given up before the backup was taken.
    GivenUp(Hole),
}

/// The piece for a log that ends at `log_end`, and has to reach `end`. A gap stands for the offsets before the
/// backup's first batch.
pub(crate) async fn next_piece(
    reader: &Reader,
    chains: &[Chain],
    log_end: Offset,
    end: Offset,
) -> Result<Piece, Obstacle> {
    let start = chains.first().map_or(end, |first| first.start);
    let from = start.max(log_end);
    let hole = |to, reason: &str| Hole {
        offsets: from..to,
        error: BlobError::Unavailable(reason.to_owned()),
    };
    let mut batches = Vec::new();
    match chain_at(chains, from) {
        Some(chain) if chain.is_hollow() => {
            return Ok(Piece::GivenUp(hole(chain.end, GIVEN_UP)));
        }
        None if from >= end => {}
        _ => match reader.chunk(chains, from).await {
            Ok(slice) => batches = settled(reader, chains, slice).await?,
            Err(Miss::Lost(hole)) => return Ok(Piece::Damaged(hole)),
            Err(Miss::Failed(error)) => return Err(error.into()),
        },
    }
    // An earlier restore has skipped such offsets.
    match batches.iter().position(|batch| batch.header().is_lost()) {
        Some(0) => {
            let to = batches[0].header().end_offset().unwrap_or(end);
            return Ok(Piece::GivenUp(hole(to, GIVEN_UP)));
        }
        Some(index) => batches.truncate(index),
        None => {}
    }
    if let Some(first) = batches.first_mut()
        && let Some(rest) = first.gap_from(log_end)
    {
        *first = rest;
    }
    let first = batches.first().map(RecordBatch::header);
    let base = first.and_then(|first| first.base()).unwrap_or(from);
    if base < log_end {
        let to = first.and_then(|first| first.end_offset()).unwrap_or(end);
        let reason = "the markers for skipped offsets have taken a part of their batch";
        return Ok(Piece::Damaged(hole(to, reason)));
    }
    let gap = RecordBatch::gap(log_end, base);
    Ok(Piece::Batches(gap.map_or(batches, |gap| vec![gap])))
}

/// The batches of a slice, without those of aborted transactions whose markers an unclean election has lost.
async fn settled(
    reader: &Reader,
    chains: &[Chain],
    mut slice: Slice,
) -> Result<Vec<RecordBatch>, Obstacle> {
    let first = object::batches(&slice.bytes).next();
    let newest_epoch = chains.iter().map(|chain| chain.last_epoch).max();
    let has_had_election = first.and_then(|(_, first)| first.epoch()) < newest_epoch;
    let mut unmarked = Vec::new();
    for aborted in &slice.aborted {
        let is_doubtful = has_had_election && aborted.last_offset >= slice.next;
        if is_doubtful && !has_marker(reader, chains, aborted).await? {
            unmarked.push(*aborted);
        }
    }
    slice.drop_aborted(|aborted| unmarked.contains(aborted));
    split_stored_batches(slice.bytes).map_err(passing)
}

async fn has_marker(
    reader: &Reader,
    chains: &[Chain],
    aborted: &AbortedTransaction,
) -> Result<bool, BlobError> {
    if chain_at(chains, aborted.last_offset).is_none() {
        return Ok(false);
    }
    let mut bytes = match reader.chunk(chains, aborted.last_offset).await {
        Ok(slice) => slice.bytes,
        Err(Miss::Lost(_)) => return Ok(false),
        Err(Miss::Failed(error)) => return Err(error),
    };
    let batch = RecordBatch::split_stored(&mut bytes).ok();
    let marker = batch.and_then(|batch| Marker::from_batch(&batch).ok().flatten());
    Ok(marker.is_some_and(|marker| {
        marker.producer.id == aborted.producer_id && !marker.outcome.is_commit()
    }))
}

/// Whether the transaction that begins at `first` was aborted. Only tiered records know that, because they are
/// uploaded after their markers were written.
pub(crate) async fn is_aborted(
    reader: &Reader,
    chains: &[Chain],
    producer: Producer,
    first: Offset,
) -> Result<bool, BlobError> {
    // A deletion may have ended within the first batch.
    let offset = chains.first().map_or(first, |chain| chain.start.max(first));
    let aborted = reader.read(chains, offset, 1).await?.aborted;
    Ok(aborted
        .iter()
        .any(|it| it.producer_id == producer.id && it.first_offset <= offset))
}

/// The transactions that are open at a hole, which may have had their markers.
#[derive(Debug)]
pub(crate) struct OpenAtHole {
    /// Those that began in the downloaded records.
    pub(crate) producers: Vec<Producer>,
    /// How those end.
    pub(crate) outcome: Outcome,
    /// Further ones, whose abort markers lie behind the hole.
    pub(crate) aborted: Vec<Producer>,
    /// Whether others may have begun in a history that is read in place.
    pub(crate) has_history: bool,
}

/// The batches that stand for a hole in a log that ends at `log_end`, and has to reach `end`.
///
/// They end the open transactions. Those of the history are unknown, so the gap then tells mirrors and later restores
/// that markers may be lost. If all this takes more offsets than the hole has, the batches reach beyond it.
pub(crate) fn fill_hole(
    hole: &Hole,
    open: &OpenAtHole,
    log_end: Offset,
    end: Offset,
    now: UnixMillis,
) -> Vec<RecordBatch> {
    let least_gap = u64::from(open.has_history);
    let mut batches = Vec::new();
    let mut next = log_end;
    let mut endings = Vec::from_iter(open.producers.iter().map(|it| (*it, open.outcome)));
    if endings.len() as u64 + least_gap > hole.offsets.end.since(log_end) {
        // The batches may take the place of an abort marker. They come last, because the end of the log aborts too.
        endings.extend(open.aborted.iter().map(|it| (*it, Outcome::Abort)));
    }
    for (producer, outcome) in endings {
        let marker = Marker::new(producer, TransactionNumber::new(0), outcome);
        if end.since(next) > least_gap
            && let Ok(batch) = marker.to_batch(now)
        {
            batches.push(batch.restamped(next, LeaderEpoch::default()));
            next = next.checked_add(1).unwrap_or(end);
        }
    }
    let gap_end = next
        .checked_add(least_gap)
        .unwrap_or(end)
        .max(hole.offsets.end);
    let new_gap = if open.has_history {
        RecordBatch::lost
    } else {
        RecordBatch::gap
    };
    while let Some(gap) = new_gap(next, gap_end) {
        next = gap.header().end_offset().unwrap_or(end);
        batches.push(gap);
    }
    batches
}
