//! The [`ReplicaLog`] implementation of [`SegmentLog`].

use std::any::Any;
use std::io;
use std::ops::ControlFlow;

use rivven_core_types::{
    AbortedIndex, Appended, BackgroundTrim, BatchHeader, CleaningJob, CleaningProgress,
    CleaningRequest, Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig, LogError,
    LogRegion, LogSlice, Offset, ReadAheadJob, RecordBatch, RegionReader, ReplicaLog, ScrubOutcome,
    ScrubTicket, TimestampedOffset, UnixMillis, Vfs,
};

use super::SegmentLog;
use super::checkpoint::{self, Checkpoint};
use super::read::read_ahead;
use super::retention::Retention;
use super::unfinished::Steps;
use super::write::append;
use crate::disk::errors::{irreversible, is_out_of_descriptors, read_error};
use crate::disk::tail::Unwritten;
use crate::state_files::{loss_record, matched_epoch};

impl RegionReader for SegmentLog {
    fn region(&self, from: Offset, limit: Offset, max_bytes: usize) -> Option<LogRegion> {
        self.reader().region(from, limit, max_bytes)
    }
}

impl ReplicaLog for SegmentLog {
    fn log_start(&self) -> Offset {
        self.dir.meta().log_start
    }

    fn log_end(&self) -> Offset {
        self.segments.end()
    }

    fn durable_end(&self) -> Offset {
        self.flusher.durable_end()
    }

    fn size_bytes(&self) -> u64 {
        self.segments.size()
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs().last().map(|(epoch, _)| epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        let base = self.log_end();
        self.append_batches_as_leader(epoch, std::slice::from_ref(batch))?;
        let end = self.log_end();
        Ok(Appended { base, end })
    }

    fn append_batches_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        self.begin_append()?;
        match self.last_epoch() {
            Some(last) if last == epoch => {}
            Some(last) if last > epoch => {
                return Err(LogError::EpochRegression { last, found: epoch });
            }
            last => return Err(LogError::EpochNotAssigned { epoch, last }),
        }
        let base = self.log_end();
        let records = batches.iter().map(RecordBatch::record_count).sum();
        if base.checked_add(records).is_none() {
            return Err(LogError::OffsetsExhausted { end: base });
        }
        let start = self.segments.end_position();
        let written = self.write(base, epoch, batches);
        // Every `RecordBatch` has a valid CRC.
        self.hints.checked.add(start..self.segments.end_position());
        self.evictor.keep_cached(&self.segments);
        written
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        self.begin_change()?;
        let header = batch.header();
        let expected = self.log_end();
        let base = header.base().ok_or(LogError::NotContiguous {
            expected,
            found: Offset::ZERO,
        })?;
        let end = header
            .end_offset()
            .ok_or(LogError::OffsetsExhausted { end: expected })?;
        let is_empty = expected == self.log_start() && self.segments.iter().all(|s| s.length == 0);
        let contains_start = is_empty && base < expected && expected < end;
        if base != expected && !contains_start {
            return Err(LogError::NotContiguous {
                expected,
                found: base,
            });
        }
        let last = self.last_epoch();
        let found = LeaderEpoch::new(header.leader_epoch);
        let epoch = header
            .epoch()
            .filter(|epoch| last.is_none_or(|last| *epoch >= last));
        let Some(epoch) = epoch else {
            let last = last.unwrap_or_default();
            return Err(LogError::EpochRegression { last, found });
        };
        if last != Some(epoch) {
            let mut epochs = self.epochs().clone();
            epochs.assign(epoch, expected);
            self.replace_epochs(epochs)?;
        }
        self.write(base, epoch, std::slice::from_ref(batch))?;
        Ok(Appended { base, end })
    }

    fn append_replicated_batches(&mut self, mut batches: &[RecordBatch]) -> Result<(), LogError> {
        while let Some((first, others)) = batches.split_first() {
            let (end, epoch) = (self.log_end(), self.last_epoch());
            let count = epoch.map_or(0, |epoch| append::count_contiguous(batches, end, epoch));
            let (run, rest) = batches.split_at(count);
            if let Some(epoch) = epoch
                && !run.is_empty()
            {
                self.begin_append()?;
                self.write(end, epoch, run)?;
                batches = rest;
            } else {
                let _appended = self.append_replicated_batch(first)?;
                batches = others;
            }
        }
        Ok(())
    }

    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        let epochs = self.epochs_with(epoch, start)?;
        let epochs = epochs.or_else(|| self.has_unsaved_epoch().then(|| self.epochs().clone()));
        epochs.map_or(Ok(()), |epochs| self.replace_epochs(epochs))
    }

    fn save_matched_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.begin_change()?;
        let save = |vfs: &dyn Vfs| matched_epoch::save(vfs, self.dir.path(), epoch);
        let saved = self.dir.files().with_descriptors(save);
        self.poison_on_error(saved, self.log_end())
    }

    fn matched_epoch(&self) -> Result<Option<LeaderEpoch>, LogError> {
        let load = |vfs: &dyn Vfs| matched_epoch::load(vfs, self.dir.path());
        let loaded = self.dir.files().with_descriptors(load);
        loaded.map_err(|error| read_error(error.into(), self.log_end()))
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs().end_of(epoch, self.log_end())
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        self.begin_change()?;
        if end < self.log_start() {
            return Err(self.out_of_range(end));
        }
        let (mut truncated_at, mut later) = (end, None);
        if end < self.log_end() {
            let found = self.reader().truncation_point(end);
            let (i, boundary) = found.map_err(|error| read_error(error, end))?;
            if boundary.offset < self.log_start() {
                // The log start is inside the first removed batch, so no records remain.
                self.reset(self.log_start())?;
                return Ok(self.log_end());
            }
            self.require_compaction(|state| state.make_dirty(boundary.offset))?;
            later = Some(self.truncate_segments(i, boundary)?);
            truncated_at = boundary.offset;
        }
        self.epochs.change(|epochs| epochs.truncate(truncated_at));
        self.finish(Steps::Truncation(later).into())?;
        Ok(self.log_end())
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        self.begin_change()?;
        self.reset(start)
    }

    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError> {
        self.check_writable()?;
        self.appender.set_segment_bytes(config.segment_bytes);
        self.retention = Retention::new(*config);
        let lazy = match durability {
            Durability::Replicated => true,
            // Stay marked as `durability=replicated` while there are unflushed records that an
            // unclean shutdown could lose.
            Durability::Fsync => self.is_lazy() && self.durable_end() < self.log_end(),
        };
        if lazy == self.is_lazy() && self.unfinished.lazy.is_none() {
            return Ok(());
        }
        self.unfinished.lazy = Some(lazy);
        match self.begin_change() {
            // The log accepts no append until it has saved the setting.
            Err(error) if error.is_shortage() => Ok(()),
            saved => saved,
        }
    }

    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        let start = self.plan_retention(now, limit)?;
        self.trim_start(start)?;
        Ok(self.log_start())
    }

    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket> {
        self.begin_scrub_at(Offset::ZERO, max_bytes)
    }

    fn finish_scrub(&mut self, generation: u64, outcome: ScrubOutcome) -> Result<(), LogError> {
        if generation != self.flusher.generation() {
            return Ok(());
        }
        self.scrubber.finish_step(self.log_start(), outcome)
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        let _left_to_finish = self.begin_trim(start)?;
        self.finish_trim()
    }

    fn background_trim(&mut self) -> Option<&mut dyn BackgroundTrim> {
        Some(self)
    }

    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError> {
        let read = self.reader().read_slice(from, limit, max_bytes);
        read.map_err(|error| read_error(error, from))
    }

    fn region_reader(&self) -> Option<&dyn RegionReader> {
        Some(self)
    }

    fn batch_bytes(&self, offset: Offset) -> Option<usize> {
        self.reader().batch_bytes(offset)
    }

    fn read_ahead(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        read_ahead::job(
            self.dir.files(),
            &self.segments,
            &self.hints,
            from,
            max_bytes,
        )
    }

    fn evict_behind(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        let (_, segment) = self.segments.find(from)?;
        let start = self
            .hints
            .scan_start(self.dir.files(), segment, from)?
            .position;
        let mut eviction = super::write::eviction::Eviction::behind(
            &self.segments,
            segment,
            start..start.saturating_add(max_bytes as u64),
        )?;
        Some(Box::new(move || eviction.run()))
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let found = self.reader().find_timestamp(timestamp, limit);
        found.map_err(|error| read_error(error, self.log_start()))
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let scanned = self.reader().scan_headers(from, visit);
        scanned.map_err(|error| read_error(error, from))
    }

    fn max_timestamp(&self, limit: Offset) -> Result<Option<i64>, LogError> {
        let found = self.reader().find_max_timestamp(limit);
        found.map_err(|error| read_error(error, self.log_start()))
    }

    fn aborted_index(&self) -> Option<&dyn AbortedIndex> {
        Some(self)
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        self.checkpoint.bytes_since(&self.segments)
    }

    fn has_rolled_since_checkpoint(&self) -> bool {
        self.checkpoint.has_rolled_since(&self.segments)
    }

    fn checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        if self.unfinished.is_interrupted() {
            return;
        }
        self.checkpoint = Checkpoint::at_end(&self.segments);
        if !self.health.is_poisoned() {
            let epochs = self.epochs.table();
            checkpoint::write(&self.dir, &mut self.segments, epochs, committed, producers);
        }
    }

    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        checkpoint::load_producers(&self.dir, &self.segments, self.epochs())
    }

    fn cleaning_due(&mut self, request: &CleaningRequest) -> Option<f64> {
        Some(self.plan_cleaning(request)?.dirty_ratio)
    }

    fn begin_cleaning(&mut self, request: &CleaningRequest) -> Option<Box<dyn CleaningJob>> {
        Some(Box::new(self.cleaning_job(request)?))
    }

    fn install_cleaned(
        &mut self,
        job: &mut dyn CleaningJob,
        now: UnixMillis,
    ) -> Result<CleaningProgress, LogError> {
        self.begin_change()?;
        match (job as &mut dyn Any).downcast_mut() {
            Some(job) => self.install(job, now),
            None => Ok(CleaningProgress::Outdated),
        }
    }

    fn cleaned_to(&self) -> Offset {
        self.compaction().map_or(Offset::ZERO, |s| s.cleaned_to())
    }

    fn tombstone_horizon(&self) -> Offset {
        self.compaction().map_or(Offset::ZERO, |s| s.horizon())
    }

    fn reset_for_copy(&mut self, start: Offset, horizon: Offset) -> Result<(), LogError> {
        self.reset_to(start)?;
        self.require_compaction(|state| state.raise_horizon(horizon))
    }

    fn resume(&mut self) -> Result<(), LogError> {
        self.begin_change()
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        if self.durable_end() >= self.log_end()
            || self.health.is_poisoned()
            || self.unfinished.is_truncating()
        {
            return None;
        }
        Some(FlushTicket {
            end: self.log_end(),
            generation: self.flusher.generation(),
            job: self.flusher.job(&self.dir, &self.segments, &self.evictor),
        })
    }

    /// A failed flush poisons the log even if the log was truncated after the flush started (a
    /// stale `generation`), because the disk may have lost other writes too.
    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError> {
        self.health.check()?;
        if result.as_ref().is_err_and(Unwritten::is) {
            // Only this variant tells the caller that the sync has not run, and may be repeated.
            return result.map_err(LogError::NoDescriptor);
        }
        let result = result.map_err(irreversible);
        // A flush that lacked a descriptor for its next sync has lost nothing.
        if result.as_ref().is_err_and(|e| !is_out_of_descriptors(e)) && self.is_lazy() {
            // Acknowledged records may be missing from the disk, although the next process would
            // still find them in the page cache. Record the loss. If that write fails too, the loss
            // goes undetected.
            let recorded = loss_record::add(self.dir.files().vfs(), self.dir.path(), 1);
            tracing::warn!(partition = %self.partition(), ?recorded, "a flush failed; acknowledged records may be lost");
        }
        self.poison_on_error(result, self.durable_end())?;
        if generation != self.flusher.generation() {
            return Ok(());
        }
        self.advance_durable_end(end)
    }
}
