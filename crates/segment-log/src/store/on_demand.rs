//! A log that uses files, file descriptors and memory only while it is in use.
//!
//! The log is *unwritten* (not on disk) until its first write. An unwritten log holds only its
//! settings and its leader epochs, and neither has to survive a restart. A broker can safely lead
//! again in an epoch that has no records, because there is no earlier history for new records to
//! contradict. The directory and the epochs are made durable before the first batch is stored, so
//! every batch has its epoch entry.
//!
//! After that the log is *loaded* (a full `SegmentLog`) while records are appended or read, and
//! *idle* (files closed, see [`crate::log::idle`]) otherwise. Operations on all logs of a node,
//! such as retention or leader changes, leave an idle log idle.

use std::cell::{Cell, OnceCell};
use std::io;
use std::ops::ControlFlow;

use rivven_core_types::transaction::AbortedTransaction;
use rivven_core_types::{
    AbortedIndex, Appended, BackgroundTrim, BatchHeader, CleaningJob, CleaningProgress,
    CleaningRequest, CompactionState, Durability, EpochEnd, FlushTicket, LeaderEpoch, LogConfig,
    LogError, LogRegion, LogSlice, Offset, PartitionId, ReadAheadJob, RecordBatch, RegionReader,
    ReplicaLog, ScrubOutcome, ScrubTicket, TimestampedOffset, TrimJob, UnixMillis,
};

use crate::disk::errors::classify_retryable;
use crate::log::SegmentLog;
use crate::log::creation::InitialState;
use crate::log::idle::IdleLog;
use crate::state_files::epoch_table::EpochTable;

use crate::store::SegmentLogStore;

#[derive(Debug)]
pub(crate) struct LogOnDemand {
    store: SegmentLogStore,
    partition: PartitionId,
    /// Whether records were appended or read since the last call to `close_if_idle`.
    is_used: Cell<bool>,
    /// The loaded log. While it is set, `unloaded` and `epochs` are stale.
    loaded: OnceCell<Box<SegmentLog>>,
    unloaded: Unloaded,
    epochs: EpochTable,
}

#[derive(Debug)]
enum Unloaded {
    /// The settings are boxed, so that they do not enlarge every idle log.
    Unwritten(Option<Box<(LogConfig, Durability)>>),
    Idle(IdleLog),
}

impl LogOnDemand {
    /// Creates a log that is not yet on disk.
    pub(crate) fn unwritten(store: SegmentLogStore, partition: PartitionId) -> Self {
        Self {
            store,
            partition,
            is_used: Cell::new(false),
            loaded: OnceCell::new(),
            unloaded: Unloaded::Unwritten(None),
            epochs: EpochTable::default(),
        }
    }

    /// Wraps a log that has just been opened.
    pub(crate) fn opened(store: SegmentLogStore, log: SegmentLog) -> Self {
        let mut this = Self::unwritten(store, log.partition());
        this.loaded = Box::new(log).into();
        this.unload_if_idle();
        this
    }

    /// Wraps a log packed by [`crate::log::idle::IdleLog::pack`], and its epoch table.
    pub(crate) fn idle(
        store: SegmentLogStore,
        partition: PartitionId,
        (log, epochs): (IdleLog, EpochTable),
    ) -> Self {
        Self {
            unloaded: Unloaded::Idle(log),
            epochs,
            ..Self::unwritten(store, partition)
        }
    }

    fn is_unwritten(&self) -> bool {
        self.loaded.get().is_none() && matches!(self.unloaded, Unloaded::Unwritten(_))
    }

    /// Reads a property such as the log end offset without loading the log. Calls `loaded` if the
    /// log is in memory, calls `idle` if it is closed, and returns `unwritten` if it is not on disk
    /// yet.
    fn by_state<T>(
        &self,
        loaded: impl FnOnce(&SegmentLog) -> T,
        idle: impl FnOnce(&IdleLog) -> T,
        unwritten: T,
    ) -> T {
        match (self.loaded.get(), &self.unloaded) {
            (Some(log), _) => loaded(log),
            (None, Unloaded::Idle(log)) => idle(log),
            (None, Unloaded::Unwritten(_)) => unwritten,
        }
    }

    fn epochs(&self) -> &EpochTable {
        self.loaded.get().map_or(&self.epochs, |log| log.epochs())
    }

    fn compaction(&self) -> Option<&CompactionState> {
        match (self.loaded.get(), &self.unloaded) {
            (Some(log), _) => log.compaction(),
            (None, Unloaded::Idle(log)) => log.compaction.as_deref(),
            (None, Unloaded::Unwritten(_)) => None,
        }
    }

    /// Whether retention is known to have nothing to do. This does not load the log.
    fn retains_all(&self, now: UnixMillis) -> bool {
        self.by_state(|_| false, |log| now <= log.retention_deadline, true)
    }

    /// Whether a cleaning has nothing to do. This does not load the log.
    fn is_clean(&self) -> bool {
        let end = self.log_end();
        self.size_bytes() == 0 || self.compaction().is_some_and(|s| s.is_settled(end))
    }

    /// Loads a log that is not loaded. An unwritten log is created on disk.
    fn load(&self) -> Result<Box<SegmentLog>, LogError> {
        let log = match &self.unloaded {
            // If creation fails partway, the next write completes it.
            Unloaded::Unwritten(settings) => {
                self.create(settings.as_deref()).map_err(classify_retryable)
            }
            Unloaded::Idle(log) => {
                log.unpack(self.store.context(), self.partition, self.epochs.clone())
            }
        };
        log.map(Box::new)
    }

    fn create(&self, settings: Option<&(LogConfig, Durability)>) -> Result<SegmentLog, LogError> {
        let mut log = if let Some(initial) = self.store.0.prepared.take(self.partition)? {
            SegmentLog::open_prepared(self.store.context(), self.partition, &initial)?
        } else {
            self.store.begin_creation(&[self.partition])?;
            let initial = InitialState {
                epochs: self.epochs.clone(),
                lazy: matches!(settings, Some((_, Durability::Replicated))),
                ..InitialState::default()
            };
            self.store.open_or_create(self.partition, &initial)?.0
        };
        if let Some((config, durability)) = settings {
            log.configure(config, *durability)?;
        }
        // An earlier attempt may have created only the directory.
        if *log.epochs() != self.epochs {
            log.replace_epochs(self.epochs.clone())?;
        }
        Ok(log)
    }

    /// Loads the log for a read and keeps it loaded, because more reads are likely.
    fn load_for_reading(&self) -> Result<&SegmentLog, LogError> {
        self.is_used.set(true);
        if let Some(log) = self.loaded.get() {
            return Ok(log);
        }
        let log = self.load()?;
        Ok(self.loaded.get_or_init(|| log))
    }

    /// Runs `query` on the log. An idle (closed) log is loaded only for the duration of the call.
    fn query<T>(
        &self,
        query: impl FnOnce(&SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        match self.loaded.get() {
            Some(log) => query(log),
            None => query(&*self.load()?),
        }
    }

    /// Runs `change` on the log. An idle (closed) log is loaded for the call, and closed again
    /// afterwards if that is safe.
    fn change<T>(
        &mut self,
        change: impl FnOnce(&mut SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        if let Some(log) = self.loaded.get_mut() {
            let changed = change(log);
            self.store.observe(log);
            return changed;
        }
        let mut log = self.load()?;
        let changed = change(&mut log);
        self.store.observe(&log);
        log.record_oldest_arrival();
        self.loaded = log.into();
        self.unload_if_idle();
        changed
    }

    /// Like [`Self::change`], for a change that adds records.
    fn append<T>(
        &mut self,
        append: impl FnOnce(&mut SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let store = &self.store;
        store
            .positions()
            .prepare_append(store.vfs(), store.dir(), self.partition, self.log_end())
            .map_err(classify_retryable)?;
        self.is_used.set(true);
        self.change(append)
    }

    /// Like [`Self::change`], for a change that removes the records at `from` and above, if any.
    fn truncate<T>(
        &mut self,
        from: Offset,
        change: impl FnOnce(&mut SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let store = self.store.clone();
        let lower = |log: &SegmentLog, end: Offset| {
            let lowered = store.positions().lower(log.partition(), end, log.epochs());
            lowered.map_err(|error| classify_retryable(error.into()))
        };
        self.change(|log| {
            lower(log, from.min(log.log_end()))?;
            let changed = change(log)?;
            // The log is cut at a batch boundary, which may lie below `from`.
            lower(log, log.log_end())?;
            Ok(changed)
        })
    }

    /// Call it before the log end goes back to `end`.
    fn lower_checkpoint(&self, end: Offset) -> Result<(), LogError> {
        let store = &self.store;
        let lowered =
            store
                .positions()
                .lower_checkpoint(store.vfs(), store.dir(), self.partition, end);
        lowered.map_err(classify_retryable)
    }

    fn unload_if_idle(&mut self) {
        if let Some(idle) = self.loaded.get().and_then(|log| IdleLog::pack(log))
            && let Some(log) = self.loaded.take()
        {
            self.unloaded = Unloaded::Idle(idle);
            self.epochs = log.into_epochs();
        }
    }

    /// Whether a read at `from` would return no records. This does not load the log.
    fn has_nothing_at(&self, from: Offset) -> bool {
        self.is_unwritten() || from == self.log_end()
    }

    /// Fails unless `requested` is the log end, which is the only valid offset of a log that is not
    /// on disk yet.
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

/// Implements methods that only need a result for a log that is not on disk. Each row names the
/// helper that loads the log, and ends with that result.
macro_rules! forward {
    ($($via:ident: fn $name:ident($this:ty $(, $arg:ident: $ty:ty)*) -> $out:ty = $unwritten:expr;)*) => {$(
        fn $name(self: $this $(, $arg: $ty)*) -> Result<$out, LogError> {
            if self.is_unwritten() {
                return Ok($unwritten);
            }
            self.$via(|log| log.$name($($arg),*))
        }
    )*};
}

impl AbortedIndex for LogOnDemand {
    fn aborted(&self, from: Offset, to: Offset) -> Result<Vec<AbortedTransaction>, LogError> {
        if self.has_nothing_at(from) {
            return Ok(Vec::new());
        }
        self.load_for_reading()?.aborted(from, to)
    }
}

impl RegionReader for LogOnDemand {
    fn region(&self, from: Offset, limit: Offset, max_bytes: usize) -> Option<LogRegion> {
        self.is_used.set(true);
        self.loaded.get()?.region(from, limit, max_bytes)
    }
}

impl BackgroundTrim for LogOnDemand {
    fn plan_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        if self.retains_all(now) {
            return Ok(self.log_start());
        }
        self.change(|log| log.plan_retention(now, limit))
    }

    fn begin_trim(&mut self, start: Offset) -> Result<Option<TrimJob>, LogError> {
        if self.is_unwritten() {
            return self.at_end(start).map(|()| None);
        }
        self.change(|log| log.begin_trim(start))
    }

    fn finish_trim(&mut self) -> Result<(), LogError> {
        self.loaded
            .get_mut()
            .map_or(Ok(()), |log| log.finish_trim())
    }
}

// A default method would bypass the wrapped log.
#[deny(clippy::missing_trait_methods)]
impl ReplicaLog for LogOnDemand {
    forward! {
        query: fn max_timestamp(&Self, limit: Offset) -> Option<i64> = None;
        query: fn offset_for_timestamp(&Self, timestamp: i64, limit: Offset)
            -> Option<TimestampedOffset> = None;
        change: fn finish_scrub(&mut Self, generation: u64, outcome: ScrubOutcome) -> () = ();
        change: fn install_cleaned(&mut Self, job: &mut dyn CleaningJob, now: UnixMillis)
            -> CleaningProgress = CleaningProgress::Outdated;
    }

    fn log_start(&self) -> Offset {
        self.by_state(SegmentLog::log_start, |log| log.start, Offset::ZERO)
    }

    fn log_end(&self) -> Offset {
        self.by_state(SegmentLog::log_end, |log| log.end, Offset::ZERO)
    }

    fn durable_end(&self) -> Offset {
        self.by_state(SegmentLog::durable_end, |log| log.end, Offset::ZERO)
    }

    fn size_bytes(&self) -> u64 {
        self.by_state(SegmentLog::size_bytes, |log| log.size_bytes, 0)
    }

    fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs().last().map(|(epoch, _)| epoch)
    }

    fn append_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batch: &RecordBatch,
    ) -> Result<Appended, LogError> {
        self.append(|log| log.append_as_leader(epoch, batch))
    }

    fn append_batches_as_leader(
        &mut self,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        if batches.is_empty() {
            return Ok(());
        }
        self.append(|log| log.append_batches_as_leader(epoch, batches))
    }

    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        self.append(|log| log.append_replicated_batch(batch))
    }

    fn append_replicated_batches(&mut self, batches: &[RecordBatch]) -> Result<(), LogError> {
        // A follower's fetch response may contain no records.
        let Some(first) = batches.first().map(RecordBatch::header) else {
            return Ok(());
        };
        if self.is_unwritten()
            && first.base() == Some(Offset::ZERO)
            && let Some(epoch) = first.epoch()
            && self.last_epoch() <= Some(epoch)
        {
            // The append would add this entry anyway, but with two more syncs.
            self.epochs.assign(epoch, Offset::ZERO);
        }
        self.append(|log| log.append_replicated_batches(batches))
    }

    fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        if self.is_unwritten() {
            self.at_end(start)?;
            self.epochs.assign(epoch, start);
            return Ok(());
        }
        self.change(|log| log.assign_epoch(epoch, start))
    }

    fn assign_epoch_lazily(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        if self.is_unwritten() || self.loaded.get().is_some() {
            return self.assign_epoch(epoch, start);
        }
        // A broker may become the leader of thousands of idle partitions at once, and saving an
        // epoch table costs two syncs.
        self.change(|log| log.assign_epoch_in_memory(epoch, start))
    }

    fn save_matched_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.change(|log| log.save_matched_epoch(epoch))
    }

    fn matched_epoch(&self) -> Result<Option<LeaderEpoch>, LogError> {
        if self.is_unwritten() {
            return Ok(None);
        }
        self.query(ReplicaLog::matched_epoch)
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs().end_of(epoch, self.log_end())
    }

    fn truncate_to(&mut self, end: Offset) -> Result<Offset, LogError> {
        if self.is_unwritten() {
            let _any = self.epochs.truncate(end);
            return Ok(Offset::ZERO);
        }
        self.lower_checkpoint(end)?;
        self.truncate(end, |log| log.truncate_to(end))
    }

    fn reset_to(&mut self, start: Offset) -> Result<(), LogError> {
        if self.is_unwritten() && start == Offset::ZERO {
            self.epochs = EpochTable::default();
            return Ok(());
        }
        self.lower_checkpoint(start)?;
        self.truncate(self.log_start().min(start), |log| log.reset_to(start))
    }

    fn configure(&mut self, config: &LogConfig, durability: Durability) -> Result<(), LogError> {
        if self.is_unwritten() {
            self.unloaded = Unloaded::Unwritten(Some(Box::new((*config, durability))));
            return Ok(());
        }
        self.change(|log| log.configure(config, durability))
    }

    fn apply_retention(&mut self, now: UnixMillis, limit: Offset) -> Result<Offset, LogError> {
        if self.retains_all(now) {
            return Ok(self.log_start());
        }
        self.change(|log| log.apply_retention(now, limit))
    }

    fn begin_scrub(&mut self, max_bytes: usize) -> Option<ScrubTicket> {
        if self.is_unwritten() {
            return None;
        }
        let (store, partition) = (self.store.clone(), self.partition);
        let resume = store.0.scrubbed.begin_turn(partition)?;
        if self.size_bytes() == 0 {
            return None;
        }
        let ticket = self.change(|log| Ok(log.begin_scrub_at(resume, max_bytes)));
        let ticket = ticket.ok()??;
        let (step, store) = (ticket.job, std::sync::Arc::downgrade(&store.0));
        let job = Box::new(move || {
            let to = step()?;
            if let Some(store) = store.upgrade()
                && store.scrubbed.record(partition, to)
            {
                store.scrubbed.save(store.context.vfs(), &store.context.dir);
            }
            Ok(to)
        });
        Some(ScrubTicket { job, ..ticket })
    }

    fn trim_start(&mut self, start: Offset) -> Result<(), LogError> {
        if self.is_unwritten() {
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
        self.load_for_reading()?.read(from, limit, max_bytes)
    }

    fn background_trim(&mut self) -> Option<&mut dyn BackgroundTrim> {
        Some(self)
    }

    fn region_reader(&self) -> Option<&dyn RegionReader> {
        Some(self)
    }

    fn batch_bytes(&self, offset: Offset) -> Option<usize> {
        if self.has_nothing_at(offset) {
            return None;
        }
        self.load_for_reading().ok()?.batch_bytes(offset)
    }

    fn read_ahead(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        if self.has_nothing_at(from) {
            return None;
        }
        self.load_for_reading().ok()?.read_ahead(from, max_bytes)
    }

    fn evict_behind(&self, from: Offset, max_bytes: usize) -> Option<ReadAheadJob> {
        if self.has_nothing_at(from) {
            return None;
        }
        self.load_for_reading().ok()?.evict_behind(from, max_bytes)
    }

    fn scan(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        if self.has_nothing_at(from) {
            return self.at_end(from);
        }
        self.query(|log| log.scan(from, visit))
    }

    fn aborted_index(&self) -> Option<&dyn AbortedIndex> {
        Some(self)
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        if self.is_unwritten() {
            return 0;
        }
        self.query(|log| Ok(log.bytes_since_checkpoint()))
            .unwrap_or(0)
    }

    fn has_rolled_since_checkpoint(&self) -> bool {
        let loaded = self.loaded.get();
        loaded.is_some_and(|log| log.has_rolled_since_checkpoint())
    }

    fn checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        if !self.is_unwritten() {
            let _only_a_hint = self.change(|log| {
                log.checkpoint(committed, producers);
                Ok(())
            });
        }
    }

    fn producers(&self) -> Option<(Offset, Vec<u8>)> {
        if self.is_unwritten() {
            return None;
        }
        self.query(|log| Ok(log.producers())).ok()?
    }

    fn close_if_idle(&mut self) {
        if !self.is_used.replace(false)
            && let Some(log) = self.loaded.get_mut()
        {
            log.prepare_for_idle();
            self.unload_if_idle();
        }
    }

    fn append_may_block(&self) -> bool {
        // `true` means that the next append may wait for the disk. That also holds for a log that a
        // read has loaded, if its epoch table still has to be synced.
        self.loaded.get().is_none_or(|log| log.has_unsaved_epoch())
    }

    fn rest(&mut self) {
        self.close_if_idle();
    }

    fn is_resting(&self) -> bool {
        self.append_may_block()
    }

    fn cleaning_due(&mut self, request: &CleaningRequest) -> Option<f64> {
        if self.is_clean() {
            return None;
        }
        self.change(|log| Ok(log.cleaning_due(request))).ok()?
    }

    fn begin_cleaning(&mut self, request: &CleaningRequest) -> Option<Box<dyn CleaningJob>> {
        if self.is_clean() {
            return None;
        }
        self.change(|log| Ok(log.begin_cleaning(request))).ok()?
    }

    fn cleaned_to(&self) -> Offset {
        self.compaction().map_or(Offset::ZERO, |s| s.cleaned_to())
    }

    fn tombstone_horizon(&self) -> Offset {
        self.compaction().map_or(Offset::ZERO, |s| s.horizon())
    }

    fn reset_for_copy(&mut self, start: Offset, horizon: Offset) -> Result<(), LogError> {
        let from = self.log_start().min(start);
        self.truncate(from, |log| log.reset_for_copy(start, horizon))
    }

    fn resume(&mut self) -> Result<(), LogError> {
        self.loaded.get_mut().map_or(Ok(()), |log| log.resume())
    }

    fn finish_flush(
        &mut self,
        end: Offset,
        generation: u64,
        result: io::Result<()>,
    ) -> Result<(), LogError> {
        // A flush changes neither the log end nor the epochs, so the store need not observe it.
        if let Some(log) = self.loaded.get_mut() {
            return log.finish_flush(end, generation, result);
        }
        if self.is_unwritten() {
            return Ok(());
        }
        self.change(|log| log.finish_flush(end, generation, result))
    }

    fn begin_flush(&mut self) -> Option<FlushTicket> {
        self.loaded.get_mut()?.begin_flush()
    }
}
