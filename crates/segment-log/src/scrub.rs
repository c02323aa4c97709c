//! Verification of what nobody reads: all that is durable, piece by piece, for ever.

use std::sync::Arc;

use rivven_core_types::{LogError, Offset, ScrubOutcome, ScrubTicket, ScrubbedTo, VfsFile};

use crate::batch_reader::{BODY_WINDOW_BYTES, BatchReader};
use crate::epoch_table::EpochTable;
use crate::log::SegmentLog;
use crate::missing::{classify, is_missing_data};
use crate::reading::follows;
use crate::recovery::corrupt;
use crate::segment::Segment;

/// A piece of one segment.
struct Piece {
    segment: Offset,
    file: Arc<dyn VfsFile>,
    /// Durable bytes of the segment.
    length: u64,
    position: u64,
    /// The base offset of the batch there.
    first: Offset,
    max_bytes: u64,
    /// Whether the segment was the last one.
    is_last: bool,
    epochs: EpochTable,
    log_start: Offset,
}

impl Piece {
    fn verify(&self) -> ScrubOutcome {
        let mut reader = BatchReader::new(self.file.as_ref(), self.length, BODY_WINDOW_BYTES);
        let mut position = self.position;
        let mut at = self.first;
        while position < self.length && position - self.position < self.max_bytes {
            // A batch in which the log starts is not a deleted one.
            let found = reader.batch(position, true);
            let found = found.map_err(|error| classify(error, at.max(self.log_start)))?;
            let damaged = |what: String| corrupt(at.max(self.log_start), &what);
            let Some(header) = found.map_err(damaged)? else {
                break;
            };
            at = follows(&header, at, &self.epochs, self.log_start).map_err(damaged)?;
            position += header.total_bytes as u64;
        }
        if self.is_last && position >= self.length {
            // The round is over: after each new record the turn of the old ones would never come again.
            return Ok(ScrubbedTo {
                segment: Offset::MAX,
                position: 0,
                next: at,
            });
        }
        Ok(ScrubbedTo {
            segment: self.segment,
            position,
            next: at,
        })
    }
}

impl SegmentLog {
    /// See [`rivven_core_types::ReplicaLog::begin_scrub`].
    pub(crate) fn next_piece(&mut self, max_bytes: usize) -> Option<ScrubTicket> {
        if self.poisoned().is_some() {
            return None;
        }
        let durable = |s: &Segment| s.length.min(self.flushed.saturating_sub(s.before));
        let mut scrubbable = self.segments.iter().filter(|s| durable(s) > 0);
        // A round ends where the log ended when it began: it would never catch up with a log that grows fast.
        let until = self.scrub_until;
        let from = self
            .scrubbed
            .filter(|to| until.is_none_or(|until| to.next < until));
        if from.is_none_or(|to| to.segment == Offset::MAX) || until.is_none() {
            self.scrub_until = Some(self.end());
        }
        let unfinished = |s: &&Segment| match from {
            Some(to) if s.base == to.segment => durable(s) > to.position,
            Some(to) => s.base > to.segment,
            None => true,
        };
        let next = scrubbable
            .clone()
            .find(unfinished)
            .or_else(|| scrubbable.next())?;
        let length = durable(next);
        let (mut position, mut first) = match from {
            Some(to) if to.segment == next.base && to.position < length => (to.position, to.next),
            _ => (0, next.first()?.offset),
        };
        let log_start = self.meta.log_start;
        // What is deleted need not be sound.
        if first < log_start
            && let Some(kept) = self.boundary_of(next, log_start)
        {
            (position, first) = (kept.position, kept.offset);
        }
        let file = match next.file.opened() {
            Ok(file) => file,
            Err(error) if is_missing_data(&error) => {
                let error = classify(error, first.max(log_start));
                return Some(ScrubTicket {
                    generation: self.generation,
                    bytes: 0,
                    job: Box::new(move || Err(error)),
                });
            }
            Err(error) => {
                // No piece now; whoever reads the segment meets the same.
                tracing::warn!(partition = %self.meta.partition, %error, "a segment cannot be opened");
                return None;
            }
        };
        let piece = Piece {
            segment: next.base,
            // Kept open: retention may remove it before it is read.
            file,
            length,
            position,
            first,
            max_bytes: max_bytes as u64,
            is_last: next.end == self.end(),
            epochs: self.epochs.clone(),
            log_start,
        };
        let index = self.segments.partition_point(|s| s.base < next.base);
        let pieces = usize::try_from(position).unwrap_or(0) / max_bytes.max(1);
        let files = self.sample_files(index + pieces);
        Some(ScrubTicket {
            generation: self.generation,
            bytes: length.saturating_sub(position).min(max_bytes as u64),
            job: Box::new(move || files.check().and_then(|()| piece.verify())),
        })
    }

    /// See [`rivven_core_types::ReplicaLog::finish_scrub`].
    pub(crate) fn piece_verified(
        &mut self,
        generation: u64,
        outcome: ScrubOutcome,
    ) -> Result<(), LogError> {
        if generation != self.generation {
            return Ok(());
        }
        match outcome {
            Ok(to) => {
                self.scrubbed = Some(to);
                Ok(())
            }
            // What retention has removed meanwhile need not be sound.
            Err(LogError::Corrupt { at, .. }) if at < self.meta.log_start => Ok(()),
            Err(error) => Err(error),
        }
    }
}
