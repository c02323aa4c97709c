//! Log compaction: when a log is cleaned, and how the cleaned segments replace the old ones. `job`
//! does the reading and writing, and `rivven_core_types::Cleaning` decides which records stay.

mod job;

use std::io;
use std::sync::Arc;

use rivven_core_types::transaction::AbortedTransaction;
use rivven_core_types::{
    CleanableRange, Cleaning, CleaningProgress, CleaningRequest, CompactionState, LogError, Offset,
    OpenMode, ReplicaLog, UnixMillis, Vfs, VfsFile,
};

use self::job::{Input, Job, Layout, Outcome};
use super::SegmentLog;
use super::unfinished::{Steps, paths};
use crate::segment::Segment;
use crate::segment::age::{is_implausible, is_older};
use crate::segment::swap::{self, Swap};
use crate::state_files::compaction;

/// A cleaning takes no further segment once it has this many aborted transactions, of 24 bytes each.
const MAX_ABORTED_PER_CLEANING: usize = 1 << 20;

/// A cleaning that is due.
pub(super) struct Plan {
    pub(super) dirty_ratio: f64,
    /// The end of the last segment to clean.
    end: Offset,
}

/// When the segment's first and its newest records were written. Where their timestamps are missing
/// or in the future, the file's modification time stands in.
fn times(segment: &mut Segment, now: UnixMillis) -> (i64, i64) {
    let (mut first, mut newest) = (segment.first_timestamp, segment.max_timestamp);
    if is_implausible(first, now) {
        segment.record_arrival(Some(now));
        first = segment.age.first_arrival().unwrap_or(now.0);
    }
    if is_implausible(newest, now) {
        segment.record_arrival(Some(now));
        newest = segment.arrival().unwrap_or(now.0);
    }
    (first, newest)
}

impl SegmentLog {
    /// Compacts the log in the calling thread if a cleaning is due, and returns how that ended. It
    /// covers the closed segments that are flushed, below `request.committed` and before the first
    /// transaction without a marker.
    ///
    /// ```
    /// use rivven_segment_log::*;
    ///
    /// # let dir = tempfile::tempdir()?;
    /// let store = SegmentLogStore::open_dir(dir.path())?;
    /// let (mut log, _) = store.open_log(PartitionId::new(TopicId::from_bytes([1; 16]), 0))?;
    /// log.append(Some(b"color"), b"red")?;
    /// log.append(Some(b"color"), b"green")?;
    /// let end = log.flush()?;
    ///
    /// // A week later, the segment is old enough to be closed.
    /// let now = UnixMillis(SystemClock::default().wall().0 + 8 * 24 * 3_600_000);
    /// log.compact(&CleaningRequest::new(CleanupConfig::compacted(), now, end))?;
    /// let records = log.records(Offset::ZERO).collect::<Result<Vec<_>, _>>()?;
    /// assert_eq!((records.len(), records[0].offset.get()), (1, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn compact(&mut self, request: &CleaningRequest) -> Result<CleaningProgress, LogError> {
        self.begin_change()?;
        let Some(mut job) = self.begin_cleaning(request) else {
            return Ok(CleaningProgress::Done);
        };
        loop {
            while job.step(usize::MAX).is_some() {}
            match self.install_cleaned(&mut *job, request.now)? {
                CleaningProgress::Running => {}
                end => return Ok(end),
            }
        }
    }

    pub(crate) fn compaction(&self) -> Option<&CompactionState> {
        self.compaction.as_deref()
    }

    /// Durably changes the compaction state. After an error, the file may have either state.
    pub(super) fn update_compaction(
        &mut self,
        change: impl FnOnce(&mut CompactionState),
    ) -> io::Result<()> {
        let before = self.compaction().cloned().unwrap_or_default();
        let mut state = before.clone();
        change(&mut state);
        if state != before {
            let (files, dir) = (self.dir.files(), self.dir.path());
            files.with_descriptors(|vfs| compaction::save(vfs, dir, &state))?;
            self.compaction = Some(Box::new(state));
        }
        Ok(())
    }

    /// Like [`Self::update_compaction`], for a change without which the log cannot continue.
    pub(super) fn require_compaction(
        &mut self,
        change: impl FnOnce(&mut CompactionState),
    ) -> Result<(), LogError> {
        let saved = self.update_compaction(change);
        self.poison_on_error(saved, self.log_end())
    }

    /// Closes the active segment if its records have waited too long for a cleaning, or if the disk
    /// is short of space.
    ///
    /// A segment is closed for `segment.ms` only if the log is then dirty enough to be cleaned.
    /// Otherwise a trickle of records with old timestamps would leave one more segment at every
    /// check.
    fn roll_if_old(&mut self, request: &CleaningRequest) {
        let max_lag = request.config.max_compaction_lag_ms;
        let cleaned_to = self.cleaned_to();
        let dirty = self.segments.iter().filter(|s| s.end > cleaned_to);
        let dirty_bytes: u64 = dirty.map(|s| s.length).sum();
        let min_bytes = request.config.min_dirty_ratio() * self.segments.size() as f64;
        let max_age = if dirty_bytes as f64 >= min_bytes {
            max_lag.min(self.retention.segment_ms())
        } else {
            max_lag
        };
        if let Some(active) = self.segments.last_mut().filter(|s| s.length > 0)
            && (request.is_disk_short
                || is_older(times(active, request.now).0, max_age, request.now))
            && let Err(error) = self.begin_segment()
        {
            // No file was created, so the log continues in its active segment.
            tracing::warn!(partition = %self.partition(), %error, "cannot roll a segment for compaction");
        }
    }

    pub(super) fn plan_cleaning(&mut self, request: &CleaningRequest) -> Option<Plan> {
        let (config, now) = (&request.config, request.now);
        if !config.compact || self.begin_append().is_err() {
            return None;
        }
        self.roll_if_old(request);
        let state = self.compaction().cloned().unwrap_or_default();
        let limit = request.committed.min(self.durable_end());
        let mut range = CleanableRange::default();
        let (_, closed) = self.segments.split_last_mut()?;
        for segment in closed.iter_mut().take_while(|s| s.end <= limit) {
            if segment.end > state.cleaned_to() {
                let (first, newest) = times(segment, now);
                let min_lag = config.min_compaction_lag_ms;
                if min_lag > 0 && !is_older(newest, min_lag, now) {
                    break;
                }
                range.dirty_bytes += segment.length;
                range.is_overdue |= is_older(first, config.max_compaction_lag_ms, now);
            }
            range.bytes += segment.length;
            range.end = segment.end;
        }
        Some(Plan {
            dirty_ratio: state.due(request, &range)?,
            end: range.end,
        })
    }

    /// Returns how far below `end` the outcome of every record is known, and the aborted
    /// transactions up to there.
    fn decided_range(&self, end: Offset) -> Result<(Offset, Vec<AbortedTransaction>), LogError> {
        let mut aborted = Vec::new();
        for (i, segment) in self.segments.iter().enumerate() {
            if segment.end > end
                || aborted.len() >= MAX_ABORTED_PER_CLEANING
                || !self.collect_aborted(i, self.log_start(), end, &mut aborted)?
            {
                return Ok((segment.base.min(end), aborted));
            }
        }
        Ok((end, aborted))
    }

    pub(super) fn cleaning_job(&mut self, request: &CleaningRequest) -> Option<Job> {
        let (planned, start) = (self.plan_cleaning(request)?.end, self.log_start());
        let decided = self.decided_range(planned).inspect_err(|error| {
            tracing::warn!(partition = %self.partition(), %error, "cannot read the aborted transactions for compaction");
        });
        let (end, aborted) = decided.ok()?;
        let state = self.compaction().cloned().unwrap_or_default();
        if end < planned && end <= state.cleaned_to().max(start) {
            return None;
        }
        let cleaning = Cleaning::new(&state, request, start, end).with_aborted(aborted);
        let mut inputs = Vec::new();
        let stored = self
            .segments
            .iter()
            .filter(|s| s.length > 0 && s.end > start);
        for segment in stored.take_while(|s| s.end <= end) {
            // Leave out the batches below the log start, which do not have to be valid. If their
            // end cannot be found, keep them and the segment's base offset, which recovery checks.
            let first = segment.first()?;
            let kept = (first.offset < start).then(|| self.reader().boundary_of(segment, start));
            inputs.push(Input {
                path: segment.file.path().to_owned(),
                base: kept.flatten().map_or(segment.base, |_| start),
                from: kept.flatten().unwrap_or(first),
                length: segment.length,
                end: segment.end,
                max_timestamp: segment.max_timestamp,
                has_records: segment.has_records(),
                is_dated: segment.is_dated(request.now),
                arrival: segment.arrival(),
            });
        }
        let layout = Layout {
            dir: self.dir.path().clone(),
            files: self.dir.files().clone(),
            trash: self.dir.trash().clone(),
            now: request.now,
            epochs: self.epochs().clone(),
            log_start: start,
            segment_bytes: self.appender.segment_bytes(),
            segment_ms: request.config.delete.then(|| self.retention.segment_ms()),
            index_interval_bytes: self.appender.index_interval_bytes(),
        };
        Some(Job::new(
            cleaning,
            inputs,
            layout,
            self.flusher.generation(),
        ))
    }

    /// See [`ReplicaLog::install_cleaned`].
    pub(super) fn install(
        &mut self,
        job: &mut Job,
        now: UnixMillis,
    ) -> Result<CleaningProgress, LogError> {
        if job.generation != self.flusher.generation() || job.dir() != &**self.dir.path() {
            return Ok(CleaningProgress::Outdated);
        }
        if job.missing_to > self.log_start() {
            // A segment file is missing although retention has not deleted it. The scrubber decides
            // whether it is lost.
            return Ok(CleaningProgress::Failed("a segment is missing".to_owned()));
        }
        let failed = |error: io::Error| CleaningProgress::Failed(error.to_string());
        match job.take_outcome() {
            None => Ok(CleaningProgress::Running),
            Some(Outcome::Cleaned(cleaned)) => self.swap(job, cleaned),
            Some(Outcome::Finished) => {
                let mut progress = CleaningProgress::Done;
                let saved = self.update_compaction(|s| progress = job.cleaning.finish(s, now));
                Ok(saved.map_or_else(failed, |()| progress))
            }
            Some(Outcome::Failed(LogError::Corrupt { at, .. })) if at < self.log_start() => {
                Ok(CleaningProgress::Outdated)
            }
            Some(Outcome::Failed(error @ LogError::Corrupt { .. })) => Err(error),
            Some(Outcome::Failed(error)) => Ok(CleaningProgress::Failed(error.to_string())),
        }
    }

    fn swap(&mut self, job: &mut Job, cleaned: Segment) -> Result<CleaningProgress, LogError> {
        if cleaned.end <= self.log_start() {
            return Ok(CleaningProgress::Running);
        }
        let first = self.segments.partition_point(|s| s.end <= cleaned.base);
        let old = first..self.segments.partition_point(|s| s.base < cleaned.end);
        if old.end >= self.segments.len() || self.segments[first].base > cleaned.base {
            // Retention has deleted some of the segments.
            return Ok(CleaningProgress::Outdated);
        }
        let file = match self.prepare_swap(&cleaned, job.cleaning.horizon()) {
            Ok(file) => file,
            Err(error) => {
                // A failed sync of the log's own files is a failure of the log.
                self.check_writable()?;
                return Ok(CleaningProgress::Failed(error.to_string()));
            }
        };
        let (vfs, dir) = (self.dir.files().vfs(), self.dir.path());
        let committed = Swap::commit(vfs, dir, cleaned.base..cleaned.end);
        let swap = match self.poison_on_error(committed, self.log_end())? {
            Ok(swap) => swap,
            Err(error) => return Ok(CleaningProgress::Failed(error.to_string())),
        };
        let steps = Steps::Swap {
            index: first,
            swap,
            old: paths(&self.segments[old.clone()]),
        };
        // The file gets its name only in the last step.
        cleaned.file.substitute(Some(file));
        let moved = self.segments.replace(old, cleaned);
        self.flusher.relocate(&moved);
        self.checkpoint.relocate(&moved);
        self.evictor.relocate(&moved);
        self.scrubber.restart();
        self.hints.clear();
        self.hints.checked.forget();
        job.generation = self.flusher.generation();
        self.finish(steps.into())?;
        Ok(CleaningProgress::Running)
    }

    /// The steps before a swap. Their failure leaves the log as it was. Returns the cleaned file.
    fn prepare_swap(&mut self, cleaned: &Segment, horizon: Offset) -> io::Result<Arc<dyn VfsFile>> {
        let path = swap::temporary_path(self.dir.path(), cleaned.base);
        let open = |vfs: &dyn Vfs| vfs.open(&path, OpenMode::Read);
        let file = self.dir.files().with_descriptors(open)?;
        if file.len()? != cleaned.length {
            let text = format!("{} has changed since it was written", path.display());
            return Err(io::Error::other(text));
        }
        // Journal entries name byte positions in the old files.
        self.flusher.leave_journal(&self.dir)?;
        self.update_compaction(|state| state.raise_horizon(horizon))?;
        Ok(file)
    }
}
