//! A log that uses files, file descriptors and memory only while it is in use.
//!
//! The log is *blank* (not yet on disk) until its first write. A blank log holds only its settings
//! and its leader epochs, and neither has to survive a restart. An epoch without records can safely
//! be led again, because there is no earlier history for new records to contradict. The directory
//! and the epochs are made durable before the first batch is stored, so every batch has its epoch
//! entry.
//!
//! After that the log is *awake* while records are appended or read, and *resting* (idle, see
//! [`crate::log::idle`]) otherwise. Operations on all logs of a node, such as retention or leader
//! changes, leave an idle log idle.

use std::cell::{Cell, OnceCell};
use std::io;
use std::ops::ControlFlow;

use rivven_core_types::{
    Appended, BatchHeader, Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig, LogError,
    LogSlice, Offset, PartitionId, ReadAheadJob, RecordBatch, ReplicaLog, ScrubOutcome,
    ScrubTicket, TimestampedOffset, UnixMillis,
};

use crate::disk::errors::nothing_changed;
use crate::log::SegmentLog;
use crate::log::directory::Beginning;
use crate::log::idle::RestingLog;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::stored_logs::Entry;
use crate::store::SegmentLogStore;

#[derive(Debug)]
pub(crate) struct LogOnDemand {
    store: SegmentLogStore,
    partition: PartitionId,
    /// Whether records were appended or read since the last call to `rest`.
    is_used: Cell<bool>,
    /// The active log. While it is set, `idle` and `epochs` are stale.
    awake: OnceCell<Box<SegmentLog>>,
    idle: Idle,
    epochs: EpochTable,
}

#[derive(Debug)]
enum Idle {
    Blank(Option<(LogConfig, Durability)>),
    Resting(RestingLog),
}

impl LogOnDemand {
    /// Creates a log that is not yet on disk.
    pub(crate) fn blank(store: SegmentLogStore, partition: PartitionId) -> Self {
        Self {
            store,
            partition,
            is_used: Cell::new(false),
            awake: OnceCell::new(),
            idle: Idle::Blank(None),
            epochs: EpochTable::default(),
        }
    }

    /// Wraps a log that has just been opened.
    pub(crate) fn opened(store: SegmentLogStore, log: SegmentLog) -> Self {
        let mut this = Self::blank(store, log.partition());
        this.awake = Box::new(log).into();
        this.rest_if_settled();
        this
    }

    /// Wraps a log packed by [`crate::log::idle::RestingLog::pack`], and its epoch table.
    pub(crate) fn idle(
        store: SegmentLogStore,
        partition: PartitionId,
        (log, epochs): (RestingLog, EpochTable),
    ) -> Self {
        Self {
            idle: Idle::Resting(log),
            epochs,
            ..Self::blank(store, partition)
        }
    }

    fn is_blank(&self) -> bool {
        self.awake.get().is_none() && matches!(self.idle, Idle::Blank(_))
    }

    /// Returns a value that is available in every state without loading the log.
    fn figure<T>(
        &self,
        awake: impl FnOnce(&SegmentLog) -> T,
        resting: impl FnOnce(&RestingLog) -> T,
        blank: T,
    ) -> T {
        match (self.awake.get(), &self.idle) {
            (Some(log), _) => awake(log),
            (None, Idle::Resting(log)) => resting(log),
            (None, Idle::Blank(_)) => blank,
        }
    }

    fn epochs(&self) -> &EpochTable {
        self.awake.get().map_or(&self.epochs, |log| log.epochs())
    }

    /// Loads a log that is not awake. A blank log is created on disk.
    fn load(&self) -> Result<Box<SegmentLog>, LogError> {
        let log = match &self.idle {
            // If creation fails partway, the next write completes it.
            Idle::Blank(settings) => self.make(settings.as_ref()).map_err(nothing_changed),
            Idle::Resting(log) => {
                log.unpack(self.store.context(), self.partition, self.epochs.clone())
            }
        };
        log.map(Box::new)
    }

    fn make(&self, settings: Option<&(LogConfig, Durability)>) -> Result<SegmentLog, LogError> {
        self.store.note_stored(Entry::Stored, self.partition)?;
        let beginning = Beginning {
            epochs: self.epochs.clone(),
            lazy: matches!(settings, Some((_, Durability::Replicated))),
        };
        let opened = self.store.open_or_begin(self.partition, &beginning);
        let (mut log, _nothing_cut) = opened?;
        if let Some((config, durability)) = settings {
            log.configure(config, *durability)?;
        }
        // An earlier attempt may have created only the directory.
        if *log.epochs() != self.epochs {
            log.replace_epochs(self.epochs.clone())?;
        }
        Ok(log)
    }

    /// Loads the log for a read and keeps it awake, because more reads are likely.
    fn wake(&self) -> Result<&SegmentLog, LogError> {
        self.is_used.set(true);
        if let Some(log) = self.awake.get() {
            return Ok(log);
        }
        let log = self.load()?;
        Ok(self.awake.get_or_init(|| log))
    }

    /// Queries the log. An idle log stays idle.
    fn ask<T>(&self, ask: impl FnOnce(&SegmentLog) -> Result<T, LogError>) -> Result<T, LogError> {
        match self.awake.get() {
            Some(log) => ask(log),
            None => ask(&*self.load()?),
        }
    }

    /// Changes the log. An idle log becomes idle again afterwards if it can.
    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        if let Some(log) = self.awake.get_mut() {
            return change(log);
        }
        let mut log = self.load()?;
        let changed = change(&mut log);
        log.record_oldest_arrival();
        self.awake = log.into();
        self.rest_if_settled();
        changed
    }

    fn rest_if_settled(&mut self) {
        if let Some(resting) = self.awake.get().and_then(|log| RestingLog::pack(log))
            && let Some(log) = self.awake.take()
        {
            self.idle = Idle::Resting(resting);
            self.epochs = log.into_epochs();
        }
    }

    /// Whether a read at `from` would return no records. This does not wake the log.
    fn has_nothing_at(&self, from: Offset) -> bool {
        self.is_blank() || from == self.log_end()
    }

    /// Fails unless `requested` is the log end, which is the only valid offset of a blank log.
    fn at_end(&self, requested: Offset) -> Result<(), LogError> {
        let (start, end) = (self.log_start(), self.log_end());
        if requested == end {
            return Ok(());
        }
        Err(LogError::OutOfRange {
            requested,
            start,
            end,
        })
    }
}

impl ReplicaLog for LogOnDemand {
    fn log_start(&self) -> Offset {
        self.figure(SegmentLog::log_start, |log| log.start, Offset::ZERO)
    }

    fn log_end(&self) -> Offset {
        self.figure(SegmentLog::log_end, |log| log.end, Offset::ZERO)
    }

    fn durable_end(&self) -> Offset {
        self.figure(SegmentLog::durable_end, |log| log.end, Offset::ZERO)
    }

    fn size_bytes(&self) -> u64 {
        self.figure(SegmentLog::size_bytes, |log| log.size_bytes, 0)
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs().last().map(|(epoch, _)| epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        self.is_used.set(true);
        self.change(|log| log.append_as_leader(epoch, batch))
    }

    fn append_batches_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        if batches.is_empty() {
            return Ok(());
        }
        self.is_used.set(true);
        self.change(|log| log.append_batches_as_leader(epoch, batches))
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        self.is_used.set(true);
        self.change(|log| log.append_replicated_batch(batch))
    }

    fn append_replicated_batches(&mut self, batches: &[RecordBatch]) -> Result<(), LogError> {
        // A follower's fetch response may contain no records.
        if batches.is_empty() {
            return Ok(());
        }
        self.is_used.set(true);
        self.change(|log| log.append_replicated_batches(batches))
    }

    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        if self.is_blank() {
            self.at_end(start)?;
            self.epochs.assign(epoch, start);
            return Ok(());
        }
        self.change(|log| log.assign_epoch(epoch, start))
    }

    fn assign_epoch_lazily(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        if self.is_blank() || self.awake.get().is_some() {
            return self.assign_epoch(epoch, start);
        }
        // A broker may become the leader of thousands of idle partitions at once, and saving an
        // epoch table costs two syncs.
        self.change(|log| log.assign_epoch_in_memory(epoch, start))
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs().end_of(epoch, self.log_end())
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        if self.is_blank() {
            let _any = self.epochs.cut(end);
            return Ok(Offset::ZERO);
        }
        self.change(|log| log.truncate_to(end))
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        if self.is_blank() && start == Offset::ZERO {
            self.epochs = EpochTable::default();
            return Ok(());
        }
        self.change(|log| log.reset_to(start))
    }

    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError> {
        if self.is_blank() {
            self.idle = Idle::Blank(Some((*config, durability)));
            return Ok(());
        }
        self.change(|log| log.configure(config, durability))
    }

    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        if self.figure(|_| false, |log| now <= log.kept_until, true) {
            return Ok(self.log_start());
        }
        self.change(|log| log.apply_retention(now, limit))
    }

    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket> {
        if self.size_bytes() == 0 {
            return None;
        }
        self.change(|log| Ok(log.begin_scrub(max_bytes))).ok()?
    }

    fn finish_scrub(&mut self, generation: u64, outcome: ScrubOutcome) -> Result<(), LogError> {
        if self.is_blank() {
            return Ok(());
        }
        self.change(|log| log.finish_scrub(generation, outcome))
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        if self.is_blank() {
            return self.at_end(start);
        }
        self.change(|log| log.trim_start(start))
    }

    fn read(&self, from: Offset, limit: Offset, max_bytes: usize) -> Result<LogSlice, LogError> {
        if self.has_nothing_at(from) {
            self.at_end(from)?;
            let bytes = bytes::Bytes::new();
            return Ok(LogSlice { bytes, next: from });
        }
        self.wake()?.read(from, limit, max_bytes)
    }

    fn read_ahead(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        if self.has_nothing_at(from) {
            return None;
        }
        self.wake().ok()?.read_ahead(from, max_bytes)
    }

    fn offset_for_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        if self.is_blank() {
            return Ok(None);
        }
        self.ask(|log| log.offset_for_timestamp(timestamp, limit))
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        if self.has_nothing_at(from) {
            return self.at_end(from);
        }
        self.ask(|log| log.scan(from, visit))
    }

    fn max_timestamp(&self, limit: Offset) -> Result<Option<i64>, LogError> {
        if self.is_blank() {
            return Ok(None);
        }
        self.ask(|log| log.max_timestamp(limit))
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        if self.is_blank() {
            return 0;
        }
        self.ask(|log| Ok(log.bytes_since_checkpoint()))
            .unwrap_or(0)
    }

    fn has_rolled_since_checkpoint(&self) -> bool {
        let awake = self.awake.get();
        awake.is_some_and(|log| log.has_rolled_since_checkpoint())
    }

    fn checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        if !self.is_blank() {
            let _only_a_hint = self.change(|log| {
                log.checkpoint(committed, producers);
                Ok(())
            });
        }
    }

    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        if self.is_blank() {
            return None;
        }
        self.ask(|log| Ok(log.producers())).ok()?
    }

    fn rest(&mut self) {
        if !self.is_used.replace(false)
            && let Some(log) = self.awake.get_mut()
        {
            log.prepare_to_rest();
            self.rest_if_settled();
        }
    }

    fn is_resting(&self) -> bool {
        // A read may have woken the log while its next append still has to sync the epoch table.
        self.awake.get().is_none_or(|log| log.has_unsaved_epoch())
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        self.awake.get_mut()?.begin_flush()
    }

    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError> {
        if self.is_blank() {
            return Ok(());
        }
        self.change(|log| log.finish_flush(end, generation, result))
    }
}
