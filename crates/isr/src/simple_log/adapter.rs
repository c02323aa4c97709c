//! Implements [`ReplicaLog`] on a [`SimpleLog`].
//!
//! The log end, the size and the epoch table are derived from the batches when the log is opened.
//! The value saved with `SimpleLog::save_state` holds the two facts that the batches cannot show:
//! the log start, and a last epoch that has no records. A leader saves its epoch before it appends,
//! so it never leads that epoch again after a crash has lost records that followers already
//! fetched.

use std::io;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::BytesMut;
use rivven_core_types::{
    Appended, BatchHeader, Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig, LogError,
    LogSlice, Offset, RecordBatch, ReplicaLog, ScrubOutcome, ScrubTicket, TimestampedOffset,
    UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::SimpleLog;
use crate::checksummed;

/// Bytes requested per read during a scan.
const SCAN_BYTES: usize = 1 << 20;

/// The value that the adapter saves with `SimpleLog::save_state`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) start: Offset,
    pub(crate) last_epoch: Option<LeaderEpoch>,
}

/// The application's log, shared with the flush job.
struct Storage {
    log: Box<dyn SimpleLog>,
    /// The first error. A sync that succeeds after a failed one proves nothing, so all later calls fail.
    failure: Option<(io::ErrorKind, String)>,
}

fn call<T>(
    storage: &Mutex<Storage>,
    operation: impl FnOnce(&mut dyn SimpleLog) -> io::Result<T>,
) -> io::Result<T> {
    let panicked = |_: PoisonError<_>| io::Error::other("an earlier call to the log panicked");
    let mut storage = storage.lock().map_err(panicked)?;
    if let Some((kind, text)) = &storage.failure {
        return Err(io::Error::new(*kind, text.clone()));
    }
    operation(&mut *storage.log).inspect_err(|e| storage.failure = Some((e.kind(), e.to_string())))
}

pub(super) fn log_error(error: io::Error, at: Offset) -> LogError {
    if error.kind() == io::ErrorKind::InvalidData {
        corrupt(at, &error.to_string())
    } else {
        LogError::Io(error)
    }
}

fn corrupt(at: Offset, what: &str) -> LogError {
    let what = what.to_owned();
    LogError::Corrupt { at, what }
}

/// A batch with its offsets and leader epoch.
struct Placed {
    batch: RecordBatch,
    base: Offset,
    end: Offset,
    epoch: LeaderEpoch,
}

impl Placed {
    fn new(batch: RecordBatch, at: Offset) -> Result<Self, LogError> {
        let header = batch.header();
        match (header.base(), header.end_offset(), header.epoch()) {
            (Some(base), Some(end), Some(epoch)) => Ok(Self {
                batch,
                base,
                end,
                epoch,
            }),
            _ => Err(corrupt(at, "a batch has no offset or no leader epoch")),
        }
    }

    fn size(&self) -> u64 {
        self.batch.bytes().len() as u64
    }
}

pub(super) struct AdaptedLog {
    storage: Arc<Mutex<Storage>>,
    start: Offset,
    end: Offset,
    durable: Offset,
    size: u64,
    /// Increases with every truncation, which invalidates flushes in flight.
    generation: u64,
    /// Each epoch with its first offset, strictly increasing in both.
    epochs: Vec<(LeaderEpoch, Offset)>,
    config: LogConfig,
    durability: Durability,
}

impl std::fmt::Debug for AdaptedLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AdaptedLog({}..{})", self.start, self.end)
    }
}

impl AdaptedLog {
    pub(super) fn open(log: Box<dyn SimpleLog>) -> Result<Self, LogError> {
        let mut this = Self {
            storage: Arc::new(Mutex::new(Storage { log, failure: None })),
            start: Offset::ZERO,
            end: Offset::ZERO,
            durable: Offset::ZERO,
            size: 0,
            generation: 0,
            epochs: Vec::new(),
            config: LogConfig::default(),
            durability: Durability::Fsync,
        };
        let load = |log: &mut dyn SimpleLog| match log.load_state()? {
            Some(bytes) => checksummed::decode(&bytes),
            None => Ok(State::default()),
        };
        let state: State = this.call(load)?;
        (this.start, this.end, this.durable) = (state.start, state.start, state.start);
        loop {
            let batches = this.read_batches(this.end, SCAN_BYTES)?;
            if batches.is_empty() {
                break;
            }
            for placed in batches {
                if this.last_epoch() > Some(placed.epoch) {
                    return Err(corrupt(placed.base, "the leader epoch decreases"));
                }
                this.advance(&placed);
            }
        }
        if let Some(epoch) = state.last_epoch.filter(|e| Some(*e) > this.last_epoch()) {
            this.push_epoch(epoch);
        }
        // After a process crash the last batches may exist only in the page cache.
        this.sync()?;
        Ok(this)
    }

    fn call<T>(
        &self,
        operation: impl FnOnce(&mut dyn SimpleLog) -> io::Result<T>,
    ) -> Result<T, LogError> {
        call(&self.storage, operation).map_err(|error| log_error(error, self.end))
    }

    fn sync(&mut self) -> Result<(), LogError> {
        if self.durable < self.end {
            self.call(|log| log.sync())?;
            self.durable = self.end;
        }
        Ok(())
    }

    fn save(&self, start: Offset, last_epoch: Option<LeaderEpoch>) -> Result<(), LogError> {
        let bytes = checksummed::encode(&State { start, last_epoch })?;
        self.call(|log| log.save_state(&bytes))
    }

    /// Starts `epoch` at the log end.
    fn push_epoch(&mut self, epoch: LeaderEpoch) {
        let end = self.end;
        self.epochs.retain(|(e, start)| *e < epoch && *start < end);
        self.epochs.push((epoch, end));
    }

    /// Accounts for a batch that is stored at the log end.
    fn advance(&mut self, placed: &Placed) {
        if self.last_epoch() != Some(placed.epoch) {
            self.push_epoch(placed.epoch);
        }
        self.end = placed.end;
        self.size += placed.size();
    }

    fn append(&mut self, placed: &Placed) -> Result<Appended, LogError> {
        self.call(|log| log.append_replicated_batch(&placed.batch))?;
        self.advance(placed);
        // With `Durability::Replicated` a record counts as stored before any flush, and the adapter
        // could not report its loss after a crash.
        if self.durability == Durability::Replicated {
            self.sync()?;
        }
        let (base, end) = (placed.base, placed.end);
        Ok(Appended { base, end })
    }

    /// Reads once, and checks that the first batch contains `from` and that there are no gaps.
    fn read_batches(&self, from: Offset, max_bytes: usize) -> Result<Vec<Placed>, LogError> {
        let batches = call(&self.storage, |log| log.read(from, max_bytes));
        let mut checked = Vec::<Placed>::new();
        for batch in batches.map_err(|error| log_error(error, from))? {
            let next = checked.last().map(|previous| previous.end);
            let at = next.unwrap_or(from);
            let placed = Placed::new(batch, at)?;
            let contains = (placed.base..placed.end).contains(&from);
            if !next.map_or(contains, |next| placed.base == next) {
                return Err(corrupt(at, "the log returned a batch of another offset"));
            }
            checked.push(placed);
        }
        Ok(checked)
    }

    /// Visits the batches from the one that contains `from`, reading `chunk` bytes at a time.
    fn visit(
        &self,
        from: Offset,
        chunk: usize,
        mut visit: impl FnMut(&Placed) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let mut next = from.max(self.start);
        while next < self.end {
            let batches = self.read_batches(next, chunk)?;
            if batches.is_empty() {
                return Err(corrupt(next, "the log has lost a batch"));
            }
            for placed in batches {
                let entry = self.epochs.iter().rfind(|(_, start)| *start <= next);
                if placed.end > self.end || entry.map(|(epoch, _)| *epoch) != Some(placed.epoch) {
                    return Err(corrupt(next, "a batch differs from the appended one"));
                }
                if visit(&placed).is_break() {
                    return Ok(());
                }
                next = placed.end;
            }
        }
        Ok(())
    }

    const fn out_of_range(&self, requested: Offset) -> LogError {
        LogError::OutOfRange {
            requested,
            start: self.start,
            end: self.end,
        }
    }
}

const fn proceed_if(condition: bool) -> ControlFlow<()> {
    if condition {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

impl ReplicaLog for AdaptedLog {
    fn log_start(&self) -> Offset {
        self.start
    }

    fn log_end(&self) -> Offset {
        self.end
    }

    fn durable_end(&self) -> Offset {
        self.durable
    }

    fn size_bytes(&self) -> u64 {
        self.size
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|(epoch, _)| *epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        let (last, end) = (self.last_epoch(), self.end);
        if last != Some(epoch) {
            return Err(LogError::EpochNotAssigned { epoch, last });
        }
        if end.checked_add(batch.record_count()).is_none() {
            return Err(LogError::OffsetsExhausted { end });
        }
        self.append(&Placed::new(batch.restamped(end, epoch), end)?)
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        let placed = Placed::new(batch.clone(), self.end)?;
        let spans_start = self.start == self.end && placed.base < self.end && self.end < placed.end;
        if placed.base != self.end && !spans_start {
            let (expected, found) = (self.end, placed.base);
            return Err(LogError::NotContiguous { expected, found });
        }
        if let Some(last) = self.last_epoch().filter(|last| *last > placed.epoch) {
            let found = placed.epoch;
            return Err(LogError::EpochRegression { last, found });
        }
        if spans_start {
            // Batches below the log start may still be stored, and would overlap this one.
            self.call(|log| log.truncate(Offset::ZERO))?;
        }
        self.append(&placed)
    }

    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        // Stored batches determine their own epoch, so a new one can only start at the log end.
        if start != self.end {
            return Err(self.out_of_range(start));
        }
        let stored = self.epochs.iter().rfind(|(_, first)| *first < start);
        if let Some((last, _)) = stored.filter(|(last, _)| *last >= epoch) {
            let (last, found) = (*last, epoch);
            return Err(LogError::EpochRegression { last, found });
        }
        self.sync()?;
        self.save(self.start, Some(epoch))?;
        self.push_epoch(epoch);
        Ok(())
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        if epoch > self.last_epoch()? {
            return None;
        }
        let after = self.epochs.partition_point(|(e, _)| *e <= epoch);
        let (epoch, _) = *self.epochs.get(after.checked_sub(1)?)?;
        let end = self.epochs.get(after).map_or(self.end, |(_, start)| *start);
        Some(EpochEnd { epoch, end })
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        if end < self.start {
            return Err(self.out_of_range(end));
        }
        let (mut first_removed, mut removed_bytes) = (None, 0);
        self.visit(end, SCAN_BYTES, |placed| {
            first_removed = first_removed.or(Some(placed.base));
            removed_bytes += placed.size();
            ControlFlow::Continue(())
        })?;
        let limit = first_removed.map_or(end, |base| base.max(self.start));
        let kept = self.epochs.partition_point(|(_, start)| *start < limit);
        let last_epoch = self.epochs[..kept].last().map(|(epoch, _)| *epoch);
        // Save the last epoch before truncating. After a crash in between, the batches still show
        // their own epochs. The sync ensures that the saved epoch never lies beyond the stored
        // records.
        self.sync()?;
        self.save(self.start, last_epoch)?;
        if let Some(base) = first_removed {
            self.call(|log| log.truncate(base))?;
        }
        self.epochs.truncate(kept);
        self.end = self.end.min(limit);
        self.durable = self.end;
        self.size -= removed_bytes;
        self.generation += 1;
        Ok(self.end)
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        // A crash between these steps leaves the old log, a prefix of it, or an empty log.
        self.save(self.start, None)?;
        self.call(|log| log.truncate(Offset::ZERO))?;
        self.save(start, None)?;
        (self.start, self.end, self.durable) = (start, start, start);
        self.size = 0;
        self.epochs.clear();
        self.generation += 1;
        Ok(())
    }

    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError> {
        (self.config, self.durability) = (*config, durability);
        Ok(())
    }

    /// Applies retention batch by batch, since there are no segments.
    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        let (max_age, max_bytes) = (self.config.retention_ms, self.config.retention_bytes);
        if max_age.is_none() && max_bytes.is_none() {
            return Ok(self.start);
        }
        let (mut start, mut size) = (self.start, self.size);
        self.visit(start, SCAN_BYTES, |placed| {
            size = size.saturating_sub(placed.size());
            let age = now.0.saturating_sub(placed.batch.header().max_timestamp);
            let is_expired = max_age.is_some_and(|max| u64::try_from(age).is_ok_and(|a| a > max));
            let is_surplus = max_bytes.is_some_and(|max| size >= max);
            proceed_if(placed.end <= limit.min(self.durable) && (is_expired || is_surplus))?;
            start = placed.end;
            ControlFlow::Continue(())
        })?;
        self.trim_start(start)?;
        Ok(self.start)
    }

    fn begin_scrub(&mut self, _max_bytes: usize) -> Option<ScrubTicket> {
        None
    }

    fn finish_scrub(&mut self, _generation: u64, outcome: ScrubOutcome) -> Result<(), LogError> {
        outcome.map(|_position| ())
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        if start <= self.start {
            return Ok(());
        }
        if start > self.end {
            return Err(self.out_of_range(start));
        }
        let mut removed_bytes = 0;
        self.visit(self.start, SCAN_BYTES, |placed| {
            proceed_if(placed.end <= start)?;
            removed_bytes += placed.size();
            ControlFlow::Continue(())
        })?;
        self.sync()?;
        self.save(start, self.last_epoch())?;
        self.start = start;
        self.size -= removed_bytes;
        let reached = self.epochs.partition_point(|(_, first)| *first <= start);
        self.epochs.drain(..reached.saturating_sub(1));
        if let Some((_, first)) = self.epochs.first_mut() {
            *first = start.max(*first);
        }
        self.call(|log| log.discard_before(start))
    }

    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError> {
        if from < self.start || from > self.end {
            return Err(self.out_of_range(from));
        }
        let (mut bytes, mut next) = (BytesMut::new(), from);
        self.visit(from, max_bytes.max(1), |placed| {
            let fits = bytes.is_empty() || bytes.len() + placed.batch.bytes().len() <= max_bytes;
            proceed_if(fits && placed.end <= limit)?;
            bytes.extend_from_slice(placed.batch.bytes());
            next = placed.end;
            proceed_if(bytes.len() < max_bytes)
        })?;
        let bytes = bytes.freeze();
        Ok(LogSlice { bytes, next })
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let mut found = None;
        self.visit(self.start, SCAN_BYTES, |placed| {
            proceed_if(placed.end <= limit)?;
            let newest = placed.batch.header().max_timestamp;
            if newest < timestamp {
                return ControlFlow::Continue(());
            }
            let hit = placed.batch.records().find_map(|record| match record {
                Ok(record) => Offset::new(record.offset)
                    .ok()
                    .filter(|offset| *offset >= self.start && record.timestamp >= timestamp)
                    .map(|offset| (offset, record.timestamp)),
                // A compressed batch cannot be searched, so return its first offset.
                Err(_) => Some((placed.base.max(self.start), newest)),
            });
            found = hit.map(|(offset, timestamp)| TimestampedOffset {
                offset,
                timestamp,
                epoch: placed.epoch,
            });
            proceed_if(found.is_none())
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        self.visit(from, SCAN_BYTES, |placed| visit(placed.batch.header()))
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        // A queued flush must not keep a removed log open.
        let storage = Arc::downgrade(&self.storage);
        let job = move || match storage.upgrade() {
            Some(storage) => call(&storage, |log| log.sync()),
            None => Err(io::Error::other("the log was closed")),
        };
        (self.durable < self.end).then(|| FlushTicket {
            end: self.end,
            generation: self.generation,
            job: Box::new(job),
        })
    }

    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError> {
        if generation == self.generation {
            result?;
            self.durable = self.durable.max(end).min(self.end);
        }
        Ok(())
    }
}
