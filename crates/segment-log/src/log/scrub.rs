//! Scrubbing: continuous, stepwise verification of all durable data, including data that is never
//! read.

use std::sync::Arc;

use rivven_core_types::{LogError, Offset, ScrubOutcome, ScrubTicket, ScrubbedTo, VfsFile};
use serde::{Deserialize, Serialize};

use crate::disk::errors::{classify, corrupt, is_missing_data};
use crate::log::SegmentLog;
use crate::log::directory::LogDir;
use crate::log::read::batches::BatchChecker;
use crate::log::read::reader::LogReader;
use crate::log::write::flush::Flusher;
use crate::segment::Segment;
use crate::segment::batch_reader::{BODY_WINDOW_BYTES, BatchReader};
use crate::segment::list::SegmentList;
use crate::segment::missing_files::FileSample;
use crate::state_files::epoch_table::EpochTable;

/// The part of one segment that a scrub step verifies.
struct ScrubStep {
    segment: Offset,
    file: Arc<dyn VfsFile>,
    /// Durable bytes of the segment.
    length: u64,
    position: u64,
    /// The base offset of the batch at `position`.
    first: Offset,
    max_bytes: u64,
    /// Whether the segment was the last one.
    is_last: bool,
    epochs: EpochTable,
    log_start: Offset,
}

impl ScrubStep {
    /// Verifies the step. Data that had to come from the disk leaves the page cache again, so that
    /// it displaces nothing, and the next pass reads the disk too.
    fn run(&self) -> ScrubOutcome {
        // The operating system has read the beginning ahead in the previous step.
        let end = self
            .length
            .min(self.position.saturating_add(self.max_bytes));
        let is_cold = !self.file.is_at_hand(end.saturating_sub(1));
        let outcome = self.verify();
        if is_cold {
            // Only whole folios are dropped, so overlap with the previous step.
            self.file
                .evict(self.position.saturating_sub(self.max_bytes)..end);
        }
        outcome
    }

    fn verify(&self) -> ScrubOutcome {
        let mut reader = BatchReader::new(self.file.as_ref(), self.length, BODY_WINDOW_BYTES);
        let checker = BatchChecker::new(&self.epochs, self.log_start);
        let mut position = self.position;
        let mut at = self.first;
        while position < self.length && position - self.position < self.max_bytes {
            // A batch that contains the log start is still live, so report its errors at the log
            // start.
            let found = reader.batch(position, true);
            let found = found.map_err(|error| classify(error, at.max(self.log_start)))?;
            let corruption = |what: String| corrupt(at.max(self.log_start), &what);
            let Some(header) = found.map_err(corruption)? else {
                break;
            };
            at = checker.check(&header, at).map_err(corruption)?;
            position += header.total_bytes as u64;
        }
        if self.is_last && position >= self.length {
            // End this pass over the log here. Otherwise a steady stream of new records would keep
            // the old ones from being verified again.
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

/// The progress of a log's scrubbing.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Scrubber {
    /// Where the last step ended.
    scrubbed: Option<ScrubbedTo>,
    /// The offset at which the current pass over the log ends. It is dropped when the log becomes
    /// idle.
    #[serde(skip)]
    round_end: Option<Offset>,
}

impl SegmentLog {
    /// Like [`rivven_core_types::ReplicaLog::begin_scrub`]. A log that does not know where its last
    /// step has ended continues at `resume`.
    pub(crate) fn begin_scrub_at(
        &mut self,
        resume: Offset,
        max_bytes: usize,
    ) -> Option<ScrubTicket> {
        if self.health.is_poisoned() || self.unfinished.is_interrupted() {
            return None;
        }
        // The step reads the files themselves.
        self.write_tail().ok()?;
        let (dir, segments, epochs) = (&self.dir, &self.segments, self.epochs.table());
        let reader = LogReader::new(
            dir,
            segments,
            epochs,
            &self.health,
            &self.hints,
            &self.evictor,
        );
        self.scrubber.resume_at(resume, segments, &reader);
        self.scrubber
            .begin_step(dir, segments, epochs, &self.flusher, &reader, max_bytes)
    }
}

impl Scrubber {
    fn resume_at(&mut self, offset: Offset, segments: &SegmentList, reader: &LogReader<'_>) {
        if self.scrubbed.is_none()
            && offset > Offset::ZERO
            && let Some(segment) = segments.iter().find(|s| s.end > offset)
            && let Some(batch) = reader.boundary_of(segment, offset.max(segment.base))
        {
            self.round_end = None;
            self.scrubbed = Some(ScrubbedTo {
                segment: segment.base,
                position: batch.position,
                next: batch.offset,
            });
        }
    }

    /// Forgets the position in the file, whose data may have been replaced.
    pub(super) const fn restart(&mut self) {
        self.scrubbed = None;
    }

    #[cfg(test)]
    pub(super) const fn scrubbed(&self) -> Option<ScrubbedTo> {
        self.scrubbed
    }

    /// See [`rivven_core_types::ReplicaLog::begin_scrub`].
    fn begin_step(
        &mut self,
        dir: &LogDir,
        segments: &SegmentList,
        epochs: &EpochTable,
        flusher: &Flusher,
        reader: &LogReader<'_>,
        max_bytes: usize,
    ) -> Option<ScrubTicket> {
        let (flushed, generation) = (flusher.durable_position(), flusher.generation());
        let durable = |s: &Segment| s.length.min(flushed.saturating_sub(s.before));
        let mut scrubbable = segments.iter().filter(|s| durable(s) > 0);
        // A pass over the log stops at the offset that was the log end when the pass started.
        // Otherwise it might never catch up with a fast-growing log.
        let until = self.round_end;
        let from = self
            .scrubbed
            .filter(|to| until.is_none_or(|until| to.next < until));
        if from.is_none_or(|to| to.segment == Offset::MAX) || until.is_none() {
            self.round_end = Some(segments.end());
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
        let log_start = dir.meta().log_start;
        // Skip the records below the log start. They do not have to be valid.
        if first < log_start
            && let Some(kept) = reader.boundary_of(next, log_start)
        {
            (position, first) = (kept.position, kept.offset);
        }
        let file = match next.file.opened() {
            Ok(file) => file,
            Err(error) if is_missing_data(&error) => {
                let error = classify(error, first.max(log_start));
                return Some(ScrubTicket {
                    generation,
                    bytes: 0,
                    job: Box::new(move || Err(error)),
                });
            }
            Err(error) => {
                // Skip this step. A read of the segment will report the same error.
                tracing::warn!(partition = %dir.meta().partition, %error, "a segment cannot be opened");
                return None;
            }
        };
        let step = ScrubStep {
            segment: next.base,
            // Keep the file open, because retention may delete it before the job reads it.
            file,
            length,
            position,
            first,
            max_bytes: max_bytes as u64,
            is_last: next.end == segments.end(),
            epochs: epochs.clone(),
            log_start,
        };
        let index = segments.partition_point(|s| s.base < next.base);
        let steps = usize::try_from(position).unwrap_or(0) / max_bytes.max(1);
        let sample = FileSample::new(segments, index + steps);
        let files = dir.files().clone();
        Some(ScrubTicket {
            generation,
            bytes: length.saturating_sub(position).min(max_bytes as u64),
            job: Box::new(move || sample.check(files.vfs()).and_then(|()| step.run())),
        })
    }

    /// See [`rivven_core_types::ReplicaLog::finish_scrub`].
    pub(super) fn finish_step(
        &mut self,
        log_start: Offset,
        outcome: ScrubOutcome,
    ) -> Result<(), LogError> {
        match outcome {
            Ok(to) => {
                self.scrubbed = Some(to);
                Ok(())
            }
            // Ignore corruption in records that retention has deleted in the meantime.
            Err(LogError::Corrupt { at, .. }) if at < log_start => Ok(()),
            Err(error) => Err(error),
        }
    }
}
