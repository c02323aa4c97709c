//! In-memory partition logs.

mod compaction;
mod store;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use rivven_core_types::{
    Appended, BatchHeader, CleaningJob, CleaningProgress, CleaningRequest, CompactionState,
    Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig, LogError, LogSlice, Offset,
    ReadAheadJob, RecordBatch, ReplicaLog, ScrubOutcome, ScrubTicket, TimestampedOffset,
    UnixMillis, Unpoisoned, aborted_transactions,
};

pub use store::MemLogStore;

#[derive(Debug, Clone, Default)]
struct Data {
    start: Offset,
    end: Offset,
    durable: Offset,
    generation: u64,
    batches: BTreeMap<Offset, RecordBatch>,
    /// Each epoch with its start offset, strictly increasing in both.
    epochs: Vec<(LeaderEpoch, Offset)>,
    matched_epoch: Option<LeaderEpoch>,
    /// Set by [`ReplicaLog::reset_to`], after which the first batch may start below the log start.
    after_reset: bool,
    poisoned: Option<String>,
    corruption: Option<String>,
    keeping: LogConfig,
    compaction: CompactionState,
    /// Whether a read simulates a page cache miss.
    cold: bool,
    /// How many reads simulated a page cache miss.
    cold_reads: usize,
    /// Up to two recovery checkpoints, newest last: end offset, last epoch and producer table.
    producers: Vec<(Offset, LeaderEpoch, Vec<u8>)>,
}

/// An in-memory log for tests, simulations and managers without a disk. Clones share the data, like
/// two handles to one directory.
///
/// Flushed records count as durable; [`MemLog::crash`] discards the rest.
#[derive(Debug, Clone, Default)]
pub struct MemLog {
    data: Arc<Mutex<Data>>,
}

impl MemLog {
    fn lock(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unpoisoned()
    }

    /// Returns an independent copy.
    #[must_use]
    pub fn fork(&self) -> Self {
        let data = self.lock().clone();
        Self {
            data: Arc::new(Mutex::new(data)),
        }
    }

    /// Simulates a power loss. Unflushed records below `keep` survive, as if the operating system
    /// had written them back. Flushes in flight are ignored.
    pub fn crash(&self, keep: Offset) {
        let mut data = self.lock();
        let keep = keep.max(data.durable).min(data.end);
        let end = data.truncate_batches(keep);
        // Epoch assignments are durable, so those up to the new log end survive.
        data.epochs.retain(|(_, start)| *start <= end);
        data.durable = end;
        data.generation += 1;
        data.poisoned = None;
    }

    /// Makes reads simulate a page cache miss until a read-ahead job has run.
    #[doc(hidden)]
    pub fn drop_caches(&self) {
        self.lock().cold = true;
    }

    /// How many reads simulated a page cache miss.
    #[doc(hidden)]
    pub fn cold_reads(&self) -> usize {
        self.lock().cold_reads
    }

    /// Makes every later operation report corruption.
    pub fn damage(&self, what: &str) {
        self.lock().corruption = Some(what.to_owned());
    }

    /// Makes every later operation fail with an I/O error.
    pub fn poison(&self, reason: &str) {
        self.lock().poisoned = Some(reason.to_owned());
    }

    /// The bytes of all stored batches, for comparing replicas.
    pub fn contents(&self) -> Bytes {
        self.lock().bytes(Offset::ZERO, Offset::MAX)
    }

    /// Each leader epoch with its start offset.
    pub fn epochs(&self) -> Vec<(LeaderEpoch, Offset)> {
        self.lock().epochs.clone()
    }
}

impl Data {
    fn check(&self) -> Result<(), LogError> {
        if let Some(what) = &self.corruption {
            return Err(LogError::Corrupt {
                at: self.start,
                what: what.clone(),
            });
        }
        match &self.poisoned {
            Some(reason) => Err(LogError::Io(std::io::Error::other(reason.clone()))),
            None => Ok(()),
        }
    }

    fn bytes(&self, from: Offset, to: Offset) -> Bytes {
        let mut bytes = BytesMut::new();
        for (base, batch) in &self.batches {
            if *base >= from && *base < to {
                bytes.extend_from_slice(batch.bytes());
            }
        }
        bytes.freeze()
    }

    /// The base offset of the batch that contains `offset`, if there is one.
    fn base_of(&self, offset: Offset) -> Option<Offset> {
        let (base, batch) = self.batches.range(..=offset).next_back()?;
        (batch.header().end_offset()? > offset).then_some(*base)
    }

    fn truncate_batches(&mut self, end: Offset) -> Offset {
        if end < self.end {
            let new_end = self.base_of(end).unwrap_or(end).max(self.start);
            drop(self.batches.split_off(&new_end));
            self.end = new_end;
        }
        self.end
    }

    fn push(&mut self, base: Offset, batch: RecordBatch) -> Result<Appended, LogError> {
        let end = batch
            .header()
            .end_offset()
            .ok_or(LogError::OffsetsExhausted { end: self.end })?;
        self.batches.insert(base, batch);
        self.end = end;
        self.after_reset = false;
        Ok(Appended { base, end })
    }

    fn size(&self) -> u64 {
        self.size_from(Offset::ZERO)
    }

    fn size_from(&self, from: Offset) -> u64 {
        let batches = self.batches.range(from..);
        batches.map(|(_, b)| b.bytes().len() as u64).sum()
    }

    /// The epoch of the last record below `end`.
    fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        let epoch = self.epochs.iter().rev().find(|(_, start)| *start < end);
        epoch.map(|(epoch, _)| *epoch)
    }

    /// The producer table of the newest checkpoint whose last record is still in the log.
    fn producers(&self) -> Option<(Offset, &[u8])> {
        let fitting = self.producers.iter().rev().find(|(end, epoch, _)| {
            *end > self.start && *end <= self.end && self.epoch_before(*end) == Some(*epoch)
        });
        fitting.map(|(end, _, table)| (*end, table.as_slice()))
    }

    fn first_kept(&self, now: UnixMillis, limit: Offset) -> Offset {
        let mut start = self.start;
        let mut bytes = self.size();
        for batch in self.batches.values() {
            let (header, keeping) = (batch.header(), &self.keeping);
            let rest = bytes - batch.bytes().len() as u64;
            let age = u64::try_from(now.0.saturating_sub(header.max_timestamp)).unwrap_or(0);
            let expired = keeping.retention_ms.is_some_and(|keep| age > keep);
            let too_long = keeping.retention_bytes.is_some_and(|most| rest >= most);
            let end = header.end_offset().unwrap_or(Offset::MAX);
            if end > limit.min(self.durable) || !(expired || too_long) {
                break;
            }
            bytes = rest;
            start = start.max(end);
        }
        start
    }

    fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        self.epochs.retain(|(e, s)| *e < epoch && *s < start);
        self.epochs.push((epoch, start));
    }
}

impl ReplicaLog for MemLog {
    fn log_start(&self) -> Offset {
        self.lock().start
    }

    fn size_bytes(&self) -> u64 {
        self.lock().size()
    }

    fn log_end(&self) -> Offset {
        self.lock().end
    }

    fn durable_end(&self) -> Offset {
        self.lock().durable
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.lock().epochs.last().map(|(epoch, _)| *epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        let mut data = self.lock();
        data.check()?;
        let base = data.end;
        if base.checked_add(batch.record_count()).is_none() {
            return Err(LogError::OffsetsExhausted { end: base });
        }
        data.push(base, batch.restamped(base, epoch))
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        let mut data = self.lock();
        data.check()?;
        let header = batch.header();
        let (Some(base), Some(end), Some(epoch)) =
            (header.base(), header.end_offset(), header.epoch())
        else {
            return Err(LogError::Corrupt {
                at: data.end,
                what: "a replicated batch without offset or epoch".to_owned(),
            });
        };
        let starts_log = data.after_reset && base <= data.end && end > data.end;
        if base != data.end && !starts_log {
            return Err(LogError::NotContiguous {
                expected: data.end,
                found: base,
            });
        }
        match data.epochs.last() {
            Some((last, _)) if epoch < *last => {
                return Err(LogError::EpochRegression {
                    last: *last,
                    found: epoch,
                });
            }
            Some((last, _)) if epoch == *last => {}
            Some(_) | None => data.assign(epoch, base),
        }
        data.push(base, batch.clone())
    }

    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        let mut data = self.lock();
        data.check()?;
        data.assign(epoch, start);
        Ok(())
    }

    fn save_matched_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.lock().matched_epoch = Some(epoch);
        Ok(())
    }

    fn matched_epoch(&self) -> Result<Option<LeaderEpoch>, LogError> {
        Ok(self.lock().matched_epoch)
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        let data = self.lock();
        let (last, _) = data.epochs.last()?;
        if epoch > *last {
            return None;
        }
        let after = data.epochs.partition_point(|(e, _)| *e <= epoch);
        let floor = data.epochs.get(after.checked_sub(1)?)?;
        let end = data.epochs.get(after).map_or(data.end, |(_, start)| *start);
        Some(EpochEnd {
            epoch: floor.0,
            end,
        })
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        let mut data = self.lock();
        data.check()?;
        if end < data.start {
            return Err(LogError::OutOfRange {
                requested: end,
                start: data.start,
                end: data.end,
            });
        }
        let new_end = data.truncate_batches(end);
        data.compaction.truncate(new_end);
        data.epochs.retain(|(_, start)| *start < end);
        data.durable = data.durable.min(new_end);
        data.generation += 1;
        Ok(new_end)
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        let mut data = self.lock();
        data.check()?;
        data.batches.clear();
        data.epochs.clear();
        data.compaction = CompactionState::default();
        (data.start, data.end, data.durable) = (start, start, start);
        data.generation += 1;
        data.after_reset = true;
        Ok(())
    }

    fn configure(&mut self, config: &LogConfig, _durability: Durability) -> Result<(), LogError> {
        let mut data = self.lock();
        data.check()?;
        data.keeping = *config;
        Ok(())
    }

    /// Treats each batch as one segment.
    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        let start = self.lock().first_kept(now, limit);
        self.trim_start(start)?;
        Ok(self.log_start())
    }

    fn begin_scrub(&mut self, _max_bytes: usize) -> Option<ScrubTicket> {
        None
    }

    fn finish_scrub(&mut self, _generation: u64, outcome: ScrubOutcome) -> Result<(), LogError> {
        outcome.map(|_to| ())
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        let mut data = self.lock();
        data.check()?;
        if start <= data.start {
            return Ok(());
        }
        if start > data.end {
            return Err(LogError::OutOfRange {
                requested: start,
                start: data.start,
                end: data.end,
            });
        }
        data.start = start;
        data.durable = data.durable.max(start);
        let first = data.base_of(start).unwrap_or(start);
        data.batches = data.batches.split_off(&first);
        let keep_from = data.epochs.partition_point(|(_, s)| *s <= start);
        let _gone = data.epochs.drain(..keep_from.saturating_sub(1)).count();
        if let Some(entry) = data.epochs.first_mut() {
            entry.1 = entry.1.max(start);
        }
        Ok(())
    }

    fn read_ahead(&self, from: Offset, _max_bytes: usize) -> Option<ReadAheadJob> {
        let data = self.lock();
        if !data.cold || from >= data.end {
            return None;
        }
        let log = self.clone();
        Some(Box::new(move || log.lock().cold = false))
    }

    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError> {
        let mut data = self.lock();
        data.cold_reads += usize::from(data.cold && from < data.end);
        data.check()?;
        if from < data.start || from > data.end {
            return Err(LogError::OutOfRange {
                requested: from,
                start: data.start,
                end: data.end,
            });
        }
        let mut slice = LogSlice {
            bytes: Bytes::new(),
            next: from,
        };
        let Some(first) = data.base_of(from) else {
            return Ok(slice);
        };
        let mut bytes = BytesMut::new();
        for batch in data.batches.range(first..).map(|(_, batch)| batch) {
            let Some(end) = batch.header().end_offset().filter(|end| *end <= limit) else {
                break;
            };
            if !bytes.is_empty() && bytes.len() + batch.bytes().len() > max_bytes {
                break;
            }
            bytes.extend_from_slice(batch.bytes());
            slice.next = end;
        }
        slice.bytes = bytes.freeze();
        Ok(slice)
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let data = self.lock();
        data.check()?;
        for batch in data.batches.values() {
            let header = batch.header();
            let Some(epoch) = header.epoch() else {
                continue;
            };
            if header.end_offset().is_none_or(|end| end > limit)
                || header.max_timestamp < timestamp
                || header.record_count == 0
            {
                continue;
            }
            let found = batch.records().map_while(Result::ok).find_map(|record| {
                let offset = Offset::new(record.offset).ok()?;
                (record.timestamp >= timestamp && offset >= data.start).then_some(
                    TimestampedOffset {
                        offset,
                        timestamp: record.timestamp,
                        epoch,
                    },
                )
            });
            // A compressed batch cannot be searched, so its first record is the closest lower
            // bound.
            let whole = header.base().map(|base| TimestampedOffset {
                offset: base.max(data.start),
                timestamp: header.max_timestamp,
                epoch,
            });
            if let Some(found) = found.or(whole) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let data = self.lock();
        data.check()?;
        let first = data.base_of(from).unwrap_or(from);
        for batch in data.batches.range(first..).map(|(_, batch)| batch) {
            if visit(batch.header()).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        let data = self.lock();
        data.size_from(data.producers().map_or(Offset::ZERO, |(end, _)| end))
    }

    fn checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        let mut data = self.lock();
        let end = data.end;
        if let Some(epoch) = data.epoch_before(end) {
            data.producers.retain(|(end, ..)| *end <= committed);
            let older = data.producers.len().saturating_sub(1);
            data.producers.drain(..older);
            data.producers.push((end, epoch, producers.to_vec()));
        }
    }

    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        let data = self.lock();
        data.producers().map(|(end, table)| (end, table.to_vec()))
    }

    fn cleaning_due(&mut self, request: &CleaningRequest) -> Option<f64> {
        Some(self.lock().cleaning_due(request)?.0)
    }

    fn begin_cleaning(&mut self, request: &CleaningRequest) -> Option<Box<dyn CleaningJob>> {
        let (_, end) = self.lock().cleaning_due(request)?;
        let aborted = aborted_transactions(self, Offset::ZERO, end).ok()?;
        Some(self.lock().begin_cleaning(request, end, aborted))
    }

    fn install_cleaned(
        &mut self,
        job: &mut dyn CleaningJob,
        now: UnixMillis,
    ) -> Result<CleaningProgress, LogError> {
        let mut data = self.lock();
        data.check()?;
        Ok(data.install(job, now))
    }

    fn cleaned_to(&self) -> Offset {
        self.lock().compaction.cleaned_to()
    }

    fn tombstone_horizon(&self) -> Offset {
        self.lock().compaction.horizon()
    }

    fn reset_for_copy(&mut self, start: Offset, horizon: Offset) -> Result<(), LogError> {
        self.reset_to(start)?;
        self.lock().compaction.raise_horizon(horizon);
        Ok(())
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        let data = self.lock();
        (data.durable < data.end).then(|| FlushTicket {
            end: data.end,
            generation: data.generation,
            job: Box::new(|| Ok(())),
        })
    }

    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: std::io::Result<()>,
    ) -> Result<(), LogError> {
        let mut data = self.lock();
        if generation != data.generation {
            return Ok(());
        }
        if let Err(error) = result {
            data.poisoned = Some(error.to_string());
            return Err(LogError::Io(error));
        }
        data.check()?;
        data.durable = data.durable.max(end).min(data.end);
        Ok(())
    }
}
