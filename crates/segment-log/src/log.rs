//! One partition's log. [`SegmentLog`] holds the components that the submodules define, and
//! sequences the calls between them.

mod aborted;
pub(crate) mod checkpoint;
mod compaction;
pub(crate) mod creation;
pub(crate) mod directory;
mod epochs;
mod health;
pub(crate) mod idle;
mod read;
pub(crate) mod records;
mod replica_log;
mod retention;
mod scrub;
#[cfg(test)]
mod tests;
mod trim;
mod unfinished;
mod write;

use std::io;
use std::path::PathBuf;

use rivven_core_types::{
    Appended, BatchBuilder, Clock, CompactionState, LeaderEpoch, LogError, Offset, PartitionId,
    RecordBatch, ReplicaLog, SystemClock,
};

use self::checkpoint::Checkpoint;
use self::creation::InitialState;
use self::directory::{LogContext, LogDir};
use self::epochs::LeaderEpochs;
use self::health::Health;
use self::read::hints::ReadHints;
use self::read::reader::LogReader;
use self::records::{RecordError, Records};
use self::retention::Retention;
use self::scrub::Scrubber;
use self::unfinished::{Steps, Unfinished, paths};
use self::write::append::{Appender, WriteBuffer};
use self::write::eviction::Evictor;
use self::write::flush::Flusher;
use crate::disk::errors::{classify_retryable, is_shortage};
use crate::disk::layout::partition_dir;
use crate::disk::tail;
use crate::recovery::{self, Recovered};
use crate::segment::list::SegmentList;
use crate::segment::{Boundary, Segment, missing_files, transactions};
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};

/// One partition's log: segment files of record batches, each stored with its base offset and
/// leader epoch and otherwise unchanged.
///
/// When an append returns, the operating system has the data. The data is durable after
/// [`SegmentLog::flush`], or after a flush started with
/// [`begin_flush`](rivven_core_types::ReplicaLog::begin_flush).
///
/// While many logs [flush through the journal](rivven_core_types::FlushJob::join_journal), small appends
/// stay in memory at first, except with [`Durability::Replicated`](rivven_core_types::Durability::Replicated).
///
/// A failed write or sync poisons the log. Every later change fails, and only the records known to
/// be intact can still be read. A [shortage](LogError::is_shortage) of file descriptors or disk
/// space fails only the call that meets it.
pub struct SegmentLog {
    segments: SegmentList,
    epochs: LeaderEpochs,
    health: Health,
    appender: Appender,
    flusher: Flusher,
    mark: DurableMark,
    evictor: Evictor,
    hints: ReadHints,
    retention: Retention,
    scrubber: Scrubber,
    checkpoint: Checkpoint,
    unfinished: Unfinished,
    /// `None` in a log that has never been compacted.
    compaction: Option<Box<CompactionState>>,
    /// Declared last, so that the store stays locked until the log's files are closed.
    dir: LogDir,
}

impl std::fmt::Debug for SegmentLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentLog")
            .field("partition", &self.partition())
            .field("start", &self.log_start())
            .field("durable_end", &self.durable_end())
            .field("end", &self.log_end())
            .field("segments", &self.segments.len())
            .field("health", &self.health)
            .finish_non_exhaustive()
    }
}

impl SegmentLog {
    /// The partition that this log stores.
    pub const fn partition(&self) -> PartitionId {
        self.dir.meta().partition
    }

    /// Appends one record with the current time as its timestamp, and returns its offset. The
    /// record is durable after [`SegmentLog::flush`].
    pub fn append(&mut self, key: Option<&[u8]>, value: &[u8]) -> Result<Offset, RecordError> {
        let now = SystemClock::default().wall().0;
        let batch = BatchBuilder::new(now).record(now, key, Some(value));
        Ok(self.append_batch(&batch.build()?)?.base)
    }

    /// Appends a batch at the log end, in the log's last leader epoch. A log without an epoch
    /// starts epoch 0. After a crash, the log has either all of the batch's records or none.
    pub fn append_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        let last = self.last_epoch();
        let epoch = last.unwrap_or(LeaderEpoch::new(0));
        if last.is_none() {
            self.assign_epoch(epoch, self.log_end())?;
        }
        self.append_as_leader(epoch, batch)
    }

    /// Blocks until all appended records are durable, and returns the log end offset.
    ///
    /// # Errors
    /// Fails if the sync fails, which poisons the log, or if the log is already poisoned.
    pub fn flush(&mut self) -> Result<Offset, LogError> {
        self.begin_append()?;
        if let Some(ticket) = self.begin_flush() {
            self.finish_flush(ticket.end, ticket.generation, ticket.job.run())?;
        }
        Ok(self.durable_end())
    }

    /// Iterates over the records from offset `from` to the log end, including records that have
    /// not been flushed. The iterator ends after its first error, which is
    /// [`LogError::OutOfRange`] if `from` is below the log start or above the log end.
    pub fn records(&self, from: Offset) -> Records<'_> {
        Records::new(self, from)
    }

    /// Reads the whole log and checks every batch's CRC, contiguity and leader epoch.
    pub fn verify(&self) -> Result<(), LogError> {
        self.reader().verify()
    }

    /// Opens the log of `partition`, or creates it from `initial` if it does not exist. Returns
    /// the log and the number of bytes that recovery truncated.
    pub(crate) fn open(
        context: &LogContext,
        partition: PartitionId,
        initial: &InitialState,
    ) -> Result<(Self, u64), LogError> {
        let vfs = context.vfs();
        let path = partition_dir(&context.dir, partition);
        let meta = creation::load_or_create(context, partition, initial)?;
        let found = recovery::recover(vfs, &context.open_files, &path, meta, &context.config)?;
        let cut_bytes = found.cut_bytes;
        let mut log = Self::assemble(context, found, initial);
        log.compaction = crate::state_files::compaction::load(vfs, &path)?.map(Box::new);
        log.checkpoint = Checkpoint::recover(&log.dir, &log.segments, log.epochs());
        // Recovery may have truncated the log.
        let end = log.log_end();
        log.update_compaction(|state| state.make_dirty(end))?;
        Ok((log, cut_bytes))
    }

    /// Opens a log whose directory this process has created from `initial`, and has not used since.
    pub(crate) fn open_prepared(
        context: &LogContext,
        partition: PartitionId,
        initial: &InitialState,
    ) -> io::Result<Self> {
        let files = creation::complete(context, partition, initial)?;
        Ok(Self::assemble(context, files, initial))
    }

    fn assemble(context: &LogContext, mut found: Recovered, initial: &InitialState) -> Self {
        let config = &context.config;
        let path = partition_dir(&context.dir, found.meta.partition);
        let mut before = 0;
        for segment in &mut found.segments {
            segment.before = before;
            before += segment.length;
        }
        let dir = LogDir::new(context, path, found.meta);
        let mut segments = SegmentList::new(found.segments);
        let flusher = Flusher::new(context.journal.clone(), &segments, 0, initial.gate.clone());
        if let Some((active, closed)) = segments.split_last_mut() {
            if active.length == 0 {
                // The segment file may have been created just now.
                flusher.gate().add_dir_entry();
            }
            checkpoint::offload_indexes(&dir, closed, &found.epochs);
        }
        Self {
            compaction: None,
            checkpoint: Checkpoint::default(),
            epochs: LeaderEpochs::new(found.epochs, false),
            health: Health::default(),
            appender: Appender::new(config.segment_bytes, config.index_interval_bytes),
            flusher,
            mark: found.mark,
            evictor: Evictor::new(&segments),
            hints: ReadHints::default(),
            retention: Retention::default(),
            scrubber: Scrubber::default(),
            unfinished: Unfinished::default(),
            segments,
            dir,
        }
    }

    /// Whether records may be acknowledged before they are durable.
    pub(crate) const fn is_lazy(&self) -> bool {
        self.dir.meta().lazy
    }

    pub(crate) const fn epochs(&self) -> &EpochTable {
        self.epochs.table()
    }

    pub(crate) fn into_epochs(self) -> EpochTable {
        self.epochs.into_table()
    }

    pub(crate) const fn has_unsaved_epoch(&self) -> bool {
        self.epochs.is_unsaved()
    }

    /// Durably replaces the epoch table.
    pub(crate) fn replace_epochs(&mut self, epochs: EpochTable) -> Result<(), LogError> {
        let saved = self.epochs.replace(&self.dir, epochs);
        self.poison_on_error(saved, self.log_end())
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
            self.epochs = LeaderEpochs::new(epochs, true);
        }
        Ok(())
    }

    /// Records when the oldest segment was last written. Retention needs that time while the log is
    /// idle and its files are closed.
    pub(crate) fn record_oldest_arrival(&mut self) {
        self.retention.record_oldest_arrival(&mut self.segments);
    }

    /// Releases preallocated disk blocks and moves segment indexes from memory to their files, so
    /// that the log can be packed into an `IdleLog`. Does nothing unless `can_become_idle` holds.
    pub(crate) fn prepare_for_idle(&mut self) {
        if !self.can_become_idle() {
            return;
        }
        self.record_oldest_arrival();
        self.appender.release_preallocated(&self.segments);
        if self.segments.iter().any(Segment::has_long_index) {
            checkpoint::offload_indexes(&self.dir, &mut self.segments, self.epochs.table());
        }
    }

    /// Whether the log's files can safely be closed: it has not failed, all its records are durable
    /// in its own files, and no flush, truncation or transfer to a consumer is in progress.
    fn can_become_idle(&self) -> bool {
        // Check `is_idle` first: once it holds, every flush and journal job has recorded the result
        // of its sync, so `check_writable` sees any failure.
        self.flusher.gate().is_idle()
            && self.check_writable().is_ok()
            && self.durable_end() == self.log_end()
            && !self.mark.is_truncating()
            && self.unfinished.is_empty()
            && !self.hints.checked.is_lent()
            && !self.segments.iter().any(|s| s.file.is_unsynced())
    }

    #[cfg(test)]
    pub(crate) fn segments(&self) -> &[Segment] {
        &self.segments
    }

    const fn reader(&self) -> LogReader<'_> {
        LogReader::new(
            &self.dir,
            &self.segments,
            self.epochs(),
            &self.health,
            &self.hints,
            &self.evictor,
        )
    }

    /// Fails if the log is poisoned, or if a background sync of its files has failed.
    fn check_writable(&self) -> Result<(), LogError> {
        self.health.check()?;
        if self.flusher.gate().has_failed() {
            let text = "a background sync of the log's files failed";
            return Err(LogError::Io(io::Error::other(text)));
        }
        Ok(())
    }

    /// Returns `result`, and poisons the log if it is an error other than a shortage, after which
    /// the caller must have left the log intact. Records below `readable_end` stay readable.
    fn poison_on_error<T>(
        &mut self,
        result: io::Result<T>,
        readable_end: Offset,
    ) -> Result<T, LogError> {
        result.map_err(|error| {
            if is_shortage(&error) && !self.flusher.gate().has_failed() {
                return classify_retryable(error.into());
            }
            tracing::error!(partition = %self.partition(), %error, "the log failed and accepts no more changes");
            self.health
                .poison(error, readable_end.min(self.segments.end()))
        })
    }

    fn out_of_range(&self, requested: Offset) -> LogError {
        LogError::OutOfRange {
            requested,
            start: self.log_start(),
            end: self.log_end(),
        }
    }

    /// Returns a copy of the epoch table with this entry added, or `None` if no change is needed.
    fn epochs_with(
        &mut self,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> Result<Option<EpochTable>, LogError> {
        self.begin_change()?;
        self.epochs
            .with_entry(epoch, start, self.log_start(), self.log_end())
    }

    /// Writes consecutive batches, starting at offset `base`, and advances the log end past those
    /// that were written. The caller has validated the offsets and the epoch.
    fn write(
        &mut self,
        base: Offset,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        if batches
            .iter()
            .any(|b| transactions::is_relevant(b.header()))
        {
            self.load_active_transactions()?;
        }
        // A file stays open once it holds part of a batch, so running out of file descriptors
        // cannot leave a partial batch.
        let written = self.write_batches(base, epoch, batches);
        self.poison_on_error(written, self.log_end())
    }

    fn write_batches(
        &mut self,
        mut base: Offset,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> io::Result<()> {
        let is_held = self.prepare_active_segment(batches)?;
        self.epochs.save_if_needed(&self.dir)?;
        let mut buffer =
            WriteBuffer::new(batches, is_held.then_some(self.flusher.durable_position()));
        let mut span = self.retention.span(self.segments.last());
        for batch in batches {
            let bytes = batch.header().total_bytes;
            let is_full = self.appender.is_full(&self.segments, &buffer, bytes)
                || span.ends_before(batch.header());
            if is_full || !buffer.has_space_for(bytes) {
                self.appender
                    .write(&mut self.segments, &mut buffer, self.flusher.gate())?;
            }
            if is_full {
                self.begin_segment()?;
                span = self.retention.span(None);
            }
            span.add(batch.header());
            base = buffer
                .push(batch, base, epoch)
                .ok_or(io::ErrorKind::InvalidInput)?;
        }
        self.appender
            .write(&mut self.segments, &mut buffer, self.flusher.gate())
    }

    /// Checks the active segment if these batches need a write or begin a tail. Returns whether they go to its tail in memory.
    fn prepare_active_segment(&self, batches: &[RecordBatch]) -> io::Result<bool> {
        let Some(active) = self.segments.last() else {
            return Ok(false);
        };
        let bytes: u64 = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        // A lazy log's records count before the journal has them, and must outlive the process.
        let is_held = !self.is_lazy() && bytes <= tail::BLOCK_BYTES && active.file.allows_tail();
        if !is_held {
            active.file.write_tail()?;
        }
        // Each settling of the journal ends the tail, so a busy log is checked at least that often.
        let continues_tail = is_held && active.file.stored_length().is_some();
        if !continues_tail || !tail::fits_last_block(active.length, bytes) {
            missing_files::check_active_segment(self.dir.files().vfs(), &self.segments)?;
        }
        Ok(is_held)
    }

    /// Makes the log's files complete. Only the active segment can have a tail in memory.
    fn write_tail(&self) -> io::Result<()> {
        self.segments
            .last()
            .map_or(Ok(()), |active| active.file.write_tail())
    }

    /// Closes the active segment and starts a new one.
    fn roll(&mut self) -> Result<(), LogError> {
        let rolled = self.begin_segment();
        self.poison_on_error(rolled, self.log_end())
    }

    fn begin_segment(&mut self) -> io::Result<()> {
        self.write_tail()?;
        let next = self.dir.create_segment(self.log_end())?;
        self.appender.release_preallocated(&self.segments);
        self.flusher.gate().add_dir_entry();
        checkpoint::offload_indexes(&self.dir, &mut self.segments, self.epochs.table());
        self.segments.push(next);
        Ok(())
    }

    /// Records that everything below `end` is durable.
    fn advance_durable_end(&mut self, end: Offset) -> Result<(), LogError> {
        let durable_end = self.flusher.advance(end, self.segments.end());
        if let Some(active) = self.segments.last()
            && self.mark.set_with_tail(durable_end, &active.file)
        {
            return Ok(());
        }
        let recorded = self.mark.set(durable_end);
        self.poison_on_error(recorded, durable_end)
    }

    /// Truncates segment `i` at `boundary` and drops all later segments, in memory. Returns the
    /// files of those, newest first.
    fn truncate_segments(
        &mut self,
        i: usize,
        boundary: Boundary,
    ) -> Result<Vec<PathBuf>, LogError> {
        let transactions = self.transactions_before(i, boundary.position)?;
        let left = self.flusher.leave_journal(&self.dir);
        self.poison_on_error(left, self.durable_end().min(boundary.offset))?;
        self.flusher.begin_truncation(boundary.offset);
        self.forget_positions();
        if let Some(segment) = self.segments.get_mut(i) {
            // The index file is about to be deleted, so load its entries. If that fails, reads are
            // slower until the log is reopened.
            let _complete = segment.complete_index(self.dir.files());
            segment.transactions = transactions;
        }
        let later = paths(self.segments.iter().skip(i + 1).rev());
        self.segments.truncate(i, boundary);
        self.checkpoint.truncate(&self.segments);
        self.flusher.finish_truncation(&self.segments);
        self.evictor.keep_cached(&self.segments);
        Ok(later)
    }

    /// Durably empties the log and restarts it at `start`.
    fn reset(&mut self, start: Offset) -> Result<(), LogError> {
        let old_start = self.log_start();
        let meta = Meta {
            log_start: start,
            pending: Pending::Reset,
            ..*self.dir.meta()
        };
        let left = self.flusher.leave_journal(&self.dir);
        let committed = left.and_then(|()| self.dir.commit_meta(meta));
        // The old records are being deleted, so none of them stays readable after a failure.
        self.poison_on_error(committed, old_start)?;
        self.flusher.begin_reset();
        self.forget_positions();
        let old = paths(self.segments.iter().rev());
        let file = self
            .dir
            .files()
            .closed(Segment::path(self.dir.path(), start));
        self.segments = SegmentList::new(vec![Segment::new(start, file)]);
        self.epochs = LeaderEpochs::new(EpochTable::default(), false);
        self.checkpoint = Checkpoint::default();
        self.compaction = None;
        self.flusher.finish_reset(start);
        self.evictor.keep_cached(&self.segments);
        self.finish(Steps::Reset(old).into())
    }

    /// Forgets the file positions that a truncation or a reset invalidates.
    fn forget_positions(&mut self) {
        self.scrubber.restart();
        self.appender.forget_preallocated();
        self.hints.clear();
        self.hints.checked.revoke();
    }
}
