//! [`SegmentLog`]: the state of one partition's log, and the file operations that change it.

mod checkpoint;
pub(crate) mod idle;
mod read;
pub(crate) mod records;
mod replica_log;
mod retention;
mod scrub;
#[cfg(test)]
mod tests;
mod write;

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{
    LogConfig, LogError, Offset, PartitionId, ScrubbedTo, Vfs, VfsFile, planted,
};

use crate::config::SegmentLogConfig;
use crate::disk::open_files::OpenFiles;
use crate::disk::sync_gate::SyncGate;
use crate::journal::Journal;
use crate::recovery;
use crate::segment::index;
use crate::segment::missing_files;
use crate::segment::trash::Trash;
use crate::segment::{Boundary, Segment};
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};
use crate::store::{Store, partition_dir};

/// Number of cached read positions: enough for a few followers and consumers at different offsets.
const READ_HINTS: usize = 4;

/// One partition's log: segment files of record batches, each stored with its base offset and
/// leader epoch and otherwise unchanged.
///
/// When an append returns, the operating system has the data. The data is durable after
/// [`SegmentLog::flush`], or after a flush started with
/// [`begin_flush`](rivven_core_types::ReplicaLog::begin_flush).
///
/// A failed write or sync poisons the log. Every later change fails, and only the records known to
/// be intact can still be read.
pub struct SegmentLog {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) open_files: OpenFiles,
    pub(crate) dir: Arc<Path>,
    pub(crate) config: SegmentLogConfig,
    pub(crate) meta: Meta,
    pub(crate) epochs: EpochTable,
    /// Whether the last epoch exists only in memory. Such an epoch has no records, and is saved
    /// before its first one.
    pub(crate) has_unsaved_epoch: bool,
    /// Never empty. The last segment is the active one.
    pub(crate) segments: Vec<Segment>,
    pub(crate) durable_end: Offset,
    pub(crate) generation: u64,
    pub(crate) gate: SyncGate,
    /// The journal shared by all logs of the store.
    pub(crate) journal: Journal,
    trash: Trash,
    /// Keeps the store's directory locked while this log can write to it.
    _lock: Option<Arc<dyn VfsFile>>,
    /// Byte position, on the scale of [`Segment::before`], below which everything is durable. It is
    /// never ahead of `durable_end`.
    pub(crate) flushed: u64,
    /// The log end when the last flush started, as an offset and as a byte position.
    pub(crate) flushing: (Offset, u64),
    /// Byte position, on the same scale as `flushed`, from which the data was replicated from a
    /// leader, has not been read, and is still in the page cache.
    pub(crate) unread_from: Cell<u64>,
    /// Position in the active segment up to which disk blocks are preallocated.
    pub(crate) preallocated: u64,
    pub(crate) mark: DurableMark,
    poison: Option<Poison>,
    /// The retention settings.
    pub(crate) keeping: LogConfig,
    /// Where the last scrub step ended.
    pub(crate) scrubbed: Option<ScrubbedTo>,
    /// Where the current scrub round ends.
    pub(crate) scrub_until: Option<Offset>,
    /// Byte position of the log end at the last checkpoint, on the scale of [`Segment::before`].
    pub(crate) checkpoint: u64,
    hints: RefCell<[Option<Hint>; READ_HINTS]>,
    next_hint: Cell<usize>,
}

#[derive(Debug)]
struct Poison {
    reason: String,
    /// A file was truncated or deleted. The disk itself has not failed.
    is_corrupt: bool,
    /// Records below this offset are known to be intact.
    readable_end: Offset,
}

/// Where an earlier read ended.
#[derive(Debug, Clone, Copy)]
struct Hint {
    segment_base: Offset,
    boundary: Boundary,
}

impl std::fmt::Debug for SegmentLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentLog")
            .field("partition", &self.meta.partition)
            .field("start", &self.meta.log_start)
            .field("durable_end", &self.durable_end)
            .field("end", &self.end())
            .field("segments", &self.segments.len())
            .field("poison", &self.poison)
            .finish_non_exhaustive()
    }
}

impl SegmentLog {
    /// Opens the log of `partition`, or creates it from `beginning` if it does not exist. Returns
    /// the log and the number of bytes that recovery truncated.
    pub(crate) fn open(
        store: &Store,
        partition: PartitionId,
        beginning: &Beginning,
    ) -> Result<(Self, u64), LogError> {
        let (vfs, dir) = (&store.vfs, partition_dir(&store.dir, partition));
        let meta = match Meta::load(vfs.as_ref(), &dir, partition)? {
            Some(meta) => {
                if Segment::list(vfs.as_ref(), &dir)?.is_empty() {
                    // The previous process stopped while creating the log, so its directory entry
                    // may not be durable yet.
                    sync_names(vfs.as_ref(), &dir)?;
                }
                meta
            }
            None => create_directory(vfs.as_ref(), &dir, partition, beginning)?,
        };
        let mut found =
            recovery::recover(vfs.as_ref(), &store.open_files, &dir, meta, &store.config)?;
        let mut before = 0;
        for segment in &mut found.segments {
            segment.before = before;
            before += segment.length;
        }
        let mut log = Self::durable(
            store,
            dir,
            found.meta,
            found.epochs,
            found.segments,
            found.mark,
        );
        if log.segments.last().is_some_and(|active| active.length == 0) {
            // The segment file may have been created just now.
            log.gate.add_name();
        }
        log.resume_checkpoint();
        Ok((log, found.cut_bytes))
    }

    /// Builds a log whose records are all durable.
    pub(crate) fn durable(
        store: &Store,
        dir: PathBuf,
        meta: Meta,
        epochs: EpochTable,
        mut segments: Vec<Segment>,
        mark: DurableMark,
    ) -> Self {
        // Most logs have a single segment.
        segments.shrink_to_fit();
        let mut log = Self {
            vfs: Arc::clone(&store.vfs),
            open_files: store.open_files.clone(),
            dir: dir.into(),
            config: store.config.clone(),
            meta,
            epochs,
            has_unsaved_epoch: false,
            segments,
            durable_end: meta.log_start,
            generation: 0,
            gate: SyncGate::default(),
            journal: store.journal.clone(),
            trash: store.trash.clone(),
            _lock: store.lock.clone(),
            flushed: 0,
            flushing: (Offset::ZERO, 0),
            unread_from: Cell::new(0),
            preallocated: 0,
            mark,
            poison: None,
            keeping: LogConfig::default(),
            scrubbed: None,
            scrub_until: None,
            checkpoint: 0,
            hints: RefCell::new([None; READ_HINTS]),
            next_hint: Cell::new(0),
        };
        log.durable_end = log.end();
        log.flushed = log.written();
        log.keep_cached();
        log
    }

    /// The partition that this log stores.
    pub const fn partition(&self) -> PartitionId {
        self.meta.partition
    }

    pub(crate) fn end(&self) -> Offset {
        self.segments.last().map_or(self.meta.log_start, |s| s.end)
    }

    /// Total size of the complete batches in all segments, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.written() - self.segments.first().map_or(0, |s| s.before)
    }

    /// Byte position of the log end, on the scale of [`Segment::before`].
    pub(crate) fn written(&self) -> u64 {
        self.segments.last().map_or(0, |s| s.before + s.length)
    }

    /// Makes `segment` the active segment.
    pub(crate) fn begin_segment(&mut self, mut segment: Segment) {
        self.release_preallocated();
        segment.before = self.written();
        self.gate.add_name();
        self.file_indexes(self.segments.len());
        self.segments.push(segment);
    }

    /// The exclusive end of the readable offsets.
    pub(crate) fn readable_end(&self) -> Offset {
        let end = self.end();
        self.poison
            .as_ref()
            .map_or(end, |poison| poison.readable_end.min(end))
    }

    pub(crate) fn poisoned(&self) -> Option<LogError> {
        let poison = self.poison.as_ref()?;
        let text = format!("the log stopped after a failure: {}", poison.reason);
        Some(if poison.is_corrupt {
            recovery::corrupt(poison.readable_end, &text)
        } else {
            LogError::Io(io::Error::other(text))
        })
    }

    /// Fails if the log is poisoned, or if a background sync of its files has failed.
    pub(crate) fn alive(&self) -> Result<(), LogError> {
        self.poisoned().map_or(Ok(()), Err)?;
        if self.gate.has_failed() {
            let text = "what the log has written cannot be synced";
            return Err(LogError::Io(io::Error::other(text)));
        }
        Ok(())
    }

    /// Returns `result`, and poisons the log if it is an error. Records below `readable_end` stay
    /// readable.
    pub(crate) fn guard<T>(
        &mut self,
        result: io::Result<T>,
        readable_end: Offset,
    ) -> Result<T, LogError> {
        result.map_err(|error| {
            let readable_end = self.readable_end().min(readable_end);
            tracing::error!(partition = %self.meta.partition, %error, "the log has failed and stops");
            self.poison = Some(Poison {
                reason: error.to_string(),
                is_corrupt: missing_files::is_missing_data(&error),
                readable_end,
            });
            missing_files::classify(error, readable_end)
        })
    }

    pub(crate) fn out_of_range(&self, requested: Offset) -> LogError {
        LogError::OutOfRange {
            requested,
            start: self.meta.log_start,
            end: self.end(),
        }
    }

    /// Whether nothing has been stored since the log was created or reset.
    pub(crate) fn is_blank(&self) -> bool {
        self.segments.iter().all(|s| s.length == 0) && self.end() == self.meta.log_start
    }

    /// Durably replaces the epoch table.
    pub(crate) fn replace_epochs(&mut self, epochs: EpochTable) -> Result<(), LogError> {
        let files = &self.open_files;
        let saved = files.with_descriptors(|vfs| epochs.save(vfs, &self.dir));
        let readable = self.end();
        self.guard(saved, readable)?;
        self.epochs = epochs;
        self.has_unsaved_epoch = false;
        Ok(())
    }

    /// Records that everything below `end` is durable.
    pub(crate) fn note_durable(&mut self, end: Offset) -> Result<(), LogError> {
        self.durable_end = self.durable_end.max(end.min(self.end()));
        if self.flushing.0 == end {
            self.flushed = self.flushed.max(self.flushing.1);
        }
        let noted = self.mark.note(self.durable_end);
        let readable = self.durable_end;
        self.guard(noted, readable)
    }

    /// Durably truncates segment `i` at `boundary` and removes all later segments.
    pub(crate) fn cut(&mut self, i: usize, boundary: Boundary) -> Result<(), LogError> {
        let end = boundary.offset;
        if !planted("segment-log.flush-outlives-a-cut") {
            self.generation += 1;
        }
        self.scrubbed = None;
        self.preallocated = 0;
        self.durable_end = self.durable_end.min(end);
        self.forget_hints();
        if let Some(segment) = self.segments.get_mut(i) {
            // The index file is about to be deleted, so load its entries. If that fails, reads are
            // slower until the log is reopened.
            let _complete = segment.complete_index(&self.open_files);
        }
        let cut = self.cut_files(i, boundary);
        let readable = self.durable_end;
        self.guard(cut, readable)?;
        self.segments.truncate(i + 1);
        if let Some(segment) = self.segments.last_mut() {
            segment.cut(boundary.position, end, boundary.max_before);
        }
        self.checkpoint = self.checkpoint.min(self.written());
        self.flushed = self.flushed.min(self.written());
        self.keep_cached();
        Ok(())
    }

    fn cut_files(&mut self, i: usize, boundary: Boundary) -> io::Result<()> {
        self.journal.leave(self.meta.partition, false)?;
        self.mark.begin_cut(boundary.offset)?;
        let later = self.segments.get(i + 1..).unwrap_or_default();
        for segment in later.iter().rev() {
            self.trash
                .discard_segment(self.vfs.as_ref(), segment.file.path())?;
        }
        if !later.is_empty() {
            self.vfs.sync_dir(&self.dir)?;
        }
        let Some(segment) = self.segments.get(i) else {
            return Ok(());
        };
        index::remove(self.vfs.as_ref(), segment.file.path())?;
        segment.file.set_len(boundary.position)?;
        self.gate.run(|| segment.file.sync_data())?;
        // This write needs no sync. At worst, the next recovery repeats the truncation.
        self.mark.note(self.durable_end)
    }

    /// Durably empties the log and restarts it at `start`.
    pub(crate) fn start_afresh(&mut self, start: Offset) -> Result<(), LogError> {
        self.generation += 1;
        self.scrubbed = None;
        self.preallocated = 0;
        self.forget_hints();
        let before = self.meta.log_start;
        let done = self.start_files_afresh(start);
        // The old records are being deleted, so none of them stays readable after a failure.
        let segment = self.guard(done, before)?;
        self.segments = vec![segment];
        self.checkpoint = 0;
        self.flushed = 0;
        self.keep_cached();
        self.epochs = EpochTable::default();
        self.has_unsaved_epoch = false;
        self.durable_end = start;
        Ok(())
    }

    fn start_files_afresh(&mut self, start: Offset) -> io::Result<Segment> {
        self.journal.leave(self.meta.partition, false)?;
        let mut meta = Meta {
            log_start: start,
            pending: Pending::Reset,
            ..self.meta
        };
        self.save_meta(&meta)?;
        for segment in self.segments.iter().rev() {
            self.trash
                .discard_segment(self.vfs.as_ref(), segment.file.path())?;
        }
        let segment = recovery::start_afresh(
            self.vfs.as_ref(),
            &self.open_files,
            &self.dir,
            &mut meta,
            &mut self.mark,
        )?;
        self.meta = meta;
        Ok(segment)
    }

    pub(crate) fn save_meta(&self, meta: &Meta) -> io::Result<()> {
        let save = |vfs: &dyn Vfs| meta.save(vfs, &self.dir);
        self.open_files.with_descriptors(save)
    }

    /// Advances the log start and removes the segments that are entirely below it. The caller has
    /// made everything below `start` durable.
    pub(crate) fn drop_below(&mut self, start: Offset) -> Result<(), LogError> {
        self.forget_hints();
        let done = self.drop_files_below(start);
        let readable = self.end();
        self.guard(done, readable)?;
        let mut epochs = self.epochs.clone();
        if epochs.trim(start) {
            self.replace_epochs(epochs)?;
        }
        Ok(())
    }

    fn drop_files_below(&mut self, start: Offset) -> io::Result<()> {
        let meta = Meta {
            log_start: start,
            ..self.meta
        };
        self.save_meta(&meta)?;
        self.meta = meta;
        let all_but_last = self.segments.len().saturating_sub(1);
        let gone = self.segments.iter().take(all_but_last);
        let gone = gone.take_while(|s| s.end <= start).count();
        for segment in self.segments.drain(..gone) {
            self.trash
                .discard_segment(self.vfs.as_ref(), segment.file.path())?;
        }
        if gone > 0 {
            self.vfs.sync_dir(&self.dir)?;
        }
        Ok(())
    }

    /// Returns the nearest known batch boundary in `segment` from which to scan to `offset`.
    pub(crate) fn start_of_walk(&self, segment: &Segment, offset: Offset) -> Option<Boundary> {
        let hints = self.hints.borrow();
        let here = hints.iter().flatten();
        let before =
            here.filter(|hint| hint.segment_base == segment.base && hint.boundary.offset <= offset);
        let hint = before.map(|hint| hint.boundary).max_by_key(|b| b.offset);
        if hint.is_some_and(|hint| hint.offset == offset) {
            // A sequential read: the index cannot offer a closer boundary.
            return hint;
        }
        let indexed = segment.before_offset(&self.open_files, offset)?;
        Some(
            hint.filter(|hint| hint.offset > indexed.offset)
                .unwrap_or(indexed),
        )
    }

    /// Whether an earlier read ended at `offset`.
    pub(crate) fn continues_a_read(&self, segment: &Segment, offset: Offset) -> bool {
        let hints = self.hints.borrow();
        let mut all = hints.iter().flatten();
        all.any(|hint| hint.segment_base == segment.base && hint.boundary.offset == offset)
    }

    /// Caches a batch boundary for the next read that continues there.
    pub(crate) fn remember(&self, segment: &Segment, offset: Offset, position: u64) {
        // Only truncation needs `max_before`, and it starts from the index.
        let hint = Hint {
            segment_base: segment.base,
            boundary: Boundary {
                offset,
                position,
                max_before: i64::MIN,
            },
        };
        let mut hints = self.hints.borrow_mut();
        let known = |h: &Option<Hint>| {
            h.is_some_and(|h| h.segment_base == segment.base && h.boundary.offset == offset)
        };
        if hints.iter().any(known) {
            return;
        }
        let slot = self.next_hint.get() % READ_HINTS;
        self.next_hint.set(slot + 1);
        if let Some(entry) = hints.get_mut(slot) {
            *entry = Some(hint);
        }
    }

    fn forget_hints(&self) {
        *self.hints.borrow_mut() = [None; READ_HINTS];
    }
}

/// The initial state of a new log. It is written together with the directory, which saves separate
/// syncs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Beginning {
    pub(crate) epochs: EpochTable,
    /// See [`Meta`].
    pub(crate) lazy: bool,
}

/// Durably creates the directory of a new log. `meta` is written first, because a directory that
/// has files but no `meta` is rejected as foreign.
fn create_directory(
    vfs: &dyn Vfs,
    dir: &Path,
    partition: PartitionId,
    beginning: &Beginning,
) -> Result<Meta, LogError> {
    vfs.create_dir_all(dir)?;
    let foreign = vfs
        .read_dir(dir)?
        .into_iter()
        .find(|path| path.extension().is_none_or(|e| e != "tmp"));
    if let Some(path) = foreign {
        let what = format!("{} lies in a directory without `meta`", path.display());
        return Err(recovery::corrupt(Offset::ZERO, &what));
    }
    let meta = Meta {
        partition,
        log_start: Offset::ZERO,
        pending: Pending::Nothing,
        lazy: beginning.lazy,
    };
    meta.begin(vfs, dir)?;
    if beginning.epochs.last().is_some() {
        beginning.epochs.begin(vfs, dir)?;
    }
    sync_names(vfs, dir)?;
    Ok(meta)
}

/// Syncs a directory and its parent.
fn sync_names(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    vfs.sync_dir(dir)?;
    dir.parent().map_or(Ok(()), |parent| vfs.sync_dir(parent))
}
