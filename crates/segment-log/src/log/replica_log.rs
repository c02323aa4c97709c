//! The [`ReplicaLog`] implementation of [`SegmentLog`].

use std::io;
use std::ops::ControlFlow;

use rivven_core_types::{
    Appended, BatchHeader, Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig, LogError,
    LogSlice, Offset, ReadAheadJob, RecordBatch, ReplicaLog, ScrubOutcome, ScrubTicket,
    TimestampedOffset, UnixMillis,
};

use crate::log::SegmentLog;
use crate::segment::missing_files::read_error;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::loss_record;

impl SegmentLog {
    /// Returns a copy of the epoch table with this entry added, or `None` if no change is needed.
    fn epochs_with(
        &self,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> Result<Option<EpochTable>, LogError> {
        self.alive()?;
        let end = self.end();
        if self.epochs.contains(epoch, start) {
            return Ok(None);
        }
        if let Some((last, last_start)) = self.epochs.last()
            && last == epoch
            && last_start < end
        {
            // The epoch already has records, so its start offset is fixed.
            return Ok(None);
        }
        if start != end {
            // Any other start offset would contradict the epochs of the stored batches.
            return Err(self.out_of_range(start));
        }
        if let Some(last) = self.epochs.has_records_above(epoch, end) {
            return Err(LogError::EpochRegression { last, found: epoch });
        }
        let mut epochs = self.epochs.clone();
        epochs.assign(epoch, start);
        Ok(Some(epochs))
    }

    /// Like [`ReplicaLog::assign_epoch`], but defers saving the entry until the next append. All
    /// records of the log must be durable. Otherwise recovery needs the saved entry to detect a
    /// lost tail.
    pub(crate) fn assign_epoch_in_memory(
        &mut self,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> Result<(), LogError> {
        if let Some(epochs) = self.epochs_with(epoch, start)? {
            self.epochs = epochs;
            self.has_unsaved_epoch = true;
        }
        Ok(())
    }
}

impl ReplicaLog for SegmentLog {
    fn log_start(&self) -> Offset {
        self.meta.log_start
    }

    fn log_end(&self) -> Offset {
        self.end()
    }

    fn durable_end(&self) -> Offset {
        self.durable_end
    }

    fn size_bytes(&self) -> u64 {
        self.size()
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|(epoch, _)| epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        let base = self.end();
        self.append_batches_as_leader(epoch, std::slice::from_ref(batch))?;
        let end = self.end();
        Ok(Appended { base, end })
    }

    fn append_batches_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        self.alive()?;
        match self.last_epoch() {
            Some(last) if last == epoch => {}
            Some(last) if last > epoch => {
                return Err(LogError::EpochRegression { last, found: epoch });
            }
            last => return Err(LogError::EpochNotAssigned { epoch, last }),
        }
        let base = self.end();
        let records = batches.iter().map(RecordBatch::record_count).sum();
        if base.checked_add(records).is_none() {
            return Err(LogError::OffsetsExhausted { end: base });
        }
        let written = self.write(base, epoch, batches);
        self.keep_cached();
        written
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        self.alive()?;
        let header = batch.header();
        let expected = self.end();
        let base = header.base().ok_or(LogError::NotContiguous {
            expected,
            found: Offset::ZERO,
        })?;
        let end = header
            .end_offset()
            .ok_or(LogError::OffsetsExhausted { end: expected })?;
        let contains_start = self.is_blank() && base < expected && expected < end;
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
            let mut epochs = self.epochs.clone();
            epochs.assign(epoch, expected);
            self.replace_epochs(epochs)?;
        }
        self.write(base, epoch, std::slice::from_ref(batch))?;
        Ok(Appended { base, end })
    }

    fn append_replicated_batches(&mut self, mut batches: &[RecordBatch]) -> Result<(), LogError> {
        while let Some((first, others)) = batches.split_first() {
            let (run, rest) = batches.split_at(self.continuing(batches));
            if let (Some(base), Some(epoch)) = (first.header().base(), self.last_epoch())
                && !run.is_empty()
            {
                self.alive()?;
                self.write(base, epoch, run)?;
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
        let epochs = epochs.or_else(|| self.has_unsaved_epoch.then(|| self.epochs.clone()));
        epochs.map_or(Ok(()), |epochs| self.replace_epochs(epochs))
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_of(epoch, self.end())
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        self.alive()?;
        if end < self.log_start() {
            return Err(self.out_of_range(end));
        }
        let mut cut_from = end;
        if end < self.end() {
            let (i, boundary) = self.cut_point(end).map_err(|e| read_error(e, end))?;
            if boundary.offset < self.log_start() {
                // The log start is inside the first removed batch, so no records remain.
                self.start_afresh(self.log_start())?;
                return Ok(self.end());
            }
            // Truncate the segments before the epoch table. Recovery can drop surplus epoch
            // entries, but it treats batches without an entry as corruption.
            self.cut(i, boundary)?;
            cut_from = boundary.offset;
        }
        let mut epochs = self.epochs.clone();
        if epochs.cut(cut_from) {
            self.replace_epochs(epochs)?;
        }
        Ok(self.end())
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        self.alive()?;
        self.start_afresh(start)
    }

    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError> {
        self.take_config(config, durability)
    }

    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        self.retain(now, limit)?;
        Ok(self.meta.log_start)
    }

    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket> {
        self.next_piece(max_bytes)
    }

    fn finish_scrub(&mut self, generation: u64, outcome: ScrubOutcome) -> Result<(), LogError> {
        self.piece_verified(generation, outcome)
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        self.alive()?;
        if start <= self.log_start() {
            return Ok(());
        }
        if start > self.end() {
            return Err(self.out_of_range(start));
        }
        if start > self.durable_end {
            let end = self.end();
            let synced = self.flush_job().run();
            let readable = self.durable_end;
            self.guard(synced, readable)?;
            self.note_durable(end)?;
        }
        if start == self.end() && self.segments.last().is_some_and(|s| s.length > 0) {
            // No record of the active segment is kept. Roll it so that it can be deleted.
            self.roll()?;
        }
        self.drop_below(start)
    }

    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError> {
        let read = self.read_slice(from, limit, max_bytes);
        read.map_err(|error| read_error(error, from))
    }

    fn read_ahead(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        self.begin_read_ahead(from, max_bytes)
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let found = self.find_timestamp(timestamp, limit);
        found.map_err(|error| read_error(error, self.log_start()))
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let scanned = self.scan_headers(from, visit);
        scanned.map_err(|error| read_error(error, from))
    }

    fn max_timestamp(&self, limit: Offset) -> Result<Option<i64>, LogError> {
        let found = self.find_max_timestamp(limit);
        found.map_err(|error| read_error(error, self.log_start()))
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        self.written_since_checkpoint()
    }

    fn has_rolled_since_checkpoint(&self) -> bool {
        let active = self.segments.last();
        active.is_some_and(|active| active.before > self.checkpoint)
    }

    fn checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        self.write_checkpoint(committed, producers);
    }

    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        self.stored_producers()
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        if self.durable_end >= self.end() || self.poisoned().is_some() {
            return None;
        }
        Some(FlushTicket {
            end: self.end(),
            generation: self.generation,
            job: self.flush_job(),
        })
    }

    /// A failed flush poisons the log even if its generation is stale, because the disk may have
    /// lost other writes too.
    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError> {
        self.poisoned().map_or(Ok(()), Err)?;
        let readable = self.durable_end;
        if result.is_err() && self.meta.lazy {
            // Acknowledged records may be missing from the disk, although the next process would
            // still find them in the page cache. Record the loss. If that write fails too, the loss
            // goes undetected.
            let noted = loss_record::add(self.vfs.as_ref(), &self.dir, 1);
            tracing::warn!(partition = %self.meta.partition, ?noted, "a lazy flush has failed");
        }
        self.guard(result, readable)?;
        if generation != self.generation {
            return Ok(());
        }
        self.note_durable(end)
    }
}
