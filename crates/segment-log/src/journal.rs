//! The write-ahead journal shared by all logs of a store. It implements group commit across logs.
//!
//! The unflushed data of every log that is waiting for a flush is copied into one journal frame,
//! and one sync makes all of it durable. The journal file has two halves, which are written
//! alternately. A background job later *settles* the journal, one half at a time: it syncs the
//! logs' own files so that the half can be reused. After a crash, opening the store replays the
//! journal into the logs.
//!
//! # Invariants
//! - Every journal entry is valid for the file position that it names. Before a log is truncated,
//!   reset or removed, it *leaves* the journal: its own files are synced, and a *departure* entry
//!   cancels its earlier entries.
//! - A frame is discarded only after the logs' own files hold its data durably, and the
//!   `journal-settled` file records that. After a failed sync of such a file, the frames therefore
//!   stay until the next process has replayed them, or the log is removed.
//! - Once a sync of a log's own files has failed, a journal frame never counts as a successful
//!   flush of that log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{
    JournalJob, LogError, OpenMode, PartitionId, SectorJournal, Unpoisoned, Vfs,
};

use crate::config::SegmentLogConfig;
use crate::disk::frame::{self, Fields, FileKind};
use crate::disk::open_files::OpenFiles;
use crate::state_files::loss_record;

mod creations;
mod entries;
mod replay;
mod staged;
#[cfg(test)]
pub(crate) mod tests;
mod unsettled;

pub(crate) use creations::Creation;
pub(crate) use entries::{ENTRY_HEADER_BYTES, put_records};
pub use replay::awaits_replay;
pub(crate) use replay::{Preview, incomplete, preview};
use staged::Staged;
use unsettled::Half;
pub(crate) use unsettled::Unsettled;

const JOURNAL: &str = "journal";
const SETTLED: &str = "journal-settled";
/// The initial value of every frame checksum.
const KEY: u32 = 0;
/// `1 / RESERVED_DIVISOR` of each journal half is reserved for departure entries, which cancel a
/// log's earlier entries.
const RESERVED_DIVISOR: usize = 8;
/// When at least this many logs need a sync, the whole file system's dirty pages are written back
/// first, in one call.
const WRITE_BACK_LOGS: usize = 16;
/// While a half has entries of this many logs, they hold small appends in memory. Fewer logs get larger batches, and would
/// save little.
const MANY_LOGS: usize = 32;
/// The journal is created only if the free disk space is at least this many times its size.
const FREE_SPACE_FACTOR: u64 = 4;
/// Maximum number of logs remembered as having left the journal (for a truncation, reset or
/// removal). A flush that started before its log left must not use the journal.
const MAX_DEPARTURES: usize = 4096;

/// A handle to the journal. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Journal(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    open_files: OpenFiles,
    /// The store's directory.
    dir: Arc<Path>,
    /// Length of the journal file.
    bytes: usize,
    /// Maximum number of unsynced segment files that one journal half may hold data for. Each of
    /// them stays open until it is synced.
    max_files: usize,
    /// Number of times that any log has left the journal, that is, had its entries canceled. It
    /// serves as a sequence number for these departures.
    departures: AtomicU64,
    /// Whether a background job from `Journal::job` is pending or running.
    has_job: AtomicBool,
    /// The logs whose files could not be synced. They have their own lock, because `state` stays
    /// locked during syncs.
    failed: Mutex<BTreeSet<PartitionId>>,
    state: Mutex<State>,
    /// The frame that this process has last recorded as settled. It is locked after `state`.
    settled: Mutex<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until a background job has created the journal file, which happens after the first
    /// flush that tries to use it.
    file: Option<SectorJournal>,
    is_wanted: bool,
    /// The journal has failed, and is no longer written.
    is_disabled: bool,
    /// The last background job failed, so the next one starts only when `Journal::job` is called
    /// with `early`.
    has_failed: bool,
    staged: Staged,
    /// The logs with entries in the journal half that is being written.
    current: Half,
    /// The logs with entries in the other half, until their own files are synced and the
    /// `journal-settled` file records that.
    previous: Option<Half>,
    /// The logs that left the journal most recently, each with the value of `Shared::departures`
    /// after it left.
    departed: BTreeMap<PartitionId, u64>,
    /// The value of `Shared::departures` when `departed` was last cleared. If a flush started at a
    /// lower value, its log may have left the journal without being listed in `departed`.
    departed_before: u64,
}

impl State {
    /// Forgets which logs have left the journal. `departures` is the current count of such
    /// departures. Flushes that started at a lower count then sync their own files instead of using
    /// the journal.
    fn clear_departures(&mut self, departures: u64) {
        self.departed.clear();
        self.departed_before = departures;
    }

    /// Whether the current journal half already keeps `max_files` files open and has no entry of
    /// `partition` yet.
    fn is_at_file_limit(&self, max_files: usize, partition: PartitionId) -> bool {
        self.current.files + self.staged.logs().len() >= max_files
            && !self.current.logs.contains_key(&partition)
    }

    /// Returns the log's files that have data in either journal half and may still need a sync.
    fn unsettled(&self, partition: PartitionId) -> Vec<Unsettled> {
        let halves = self.halves();
        let pending = halves.filter_map(|half| half.logs.get(&partition).cloned());
        pending.collect()
    }

    fn halves(&self) -> impl Iterator<Item = &Half> {
        self.previous.iter().chain([&self.current])
    }
}

impl Journal {
    /// Opens the journal of the store in `dir`, and replays into the logs any entries that an
    /// earlier process left.
    pub(crate) fn open(
        vfs: &dyn Vfs,
        open_files: OpenFiles,
        dir: Arc<Path>,
        config: &SegmentLogConfig,
    ) -> Result<Self, LogError> {
        let file = replay::recover(vfs, &dir, config.journal_bytes)?;
        Ok(Self(Arc::new(Shared {
            open_files,
            dir,
            bytes: config.journal_bytes,
            max_files: config.max_open_files / 2,
            departures: AtomicU64::new(0),
            has_job: AtomicBool::new(false),
            failed: Mutex::default(),
            settled: Mutex::default(),
            state: Mutex::new(State {
                file,
                ..State::default()
            }),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unpoisoned()
    }

    /// The logs whose files could not be synced, so that only the journal has their last records.
    pub(crate) fn failed(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.0.failed.lock().unpoisoned()
    }

    pub(crate) fn open_files(&self) -> &OpenFiles {
        &self.0.open_files
    }

    /// Number of bytes in a half that are available for records.
    fn record_capacity(&self) -> usize {
        let half = self.0.bytes / 2;
        half - half / RESERVED_DIVISOR
    }

    /// How many times any log has left the journal (had its entries canceled). A flush reads this
    /// when it starts and passes it to [`Journal::stage`].
    pub(crate) fn departures(&self) -> u64 {
        self.0.departures.load(Ordering::Acquire)
    }

    /// Adds a log's entry to the next frame. Returns `false` if the log has to sync its own files
    /// instead, for example because it was truncated during the flush. `since` is the value of
    /// `departures()` when the flush started.
    pub(crate) fn stage(&self, since: u64, entry: &[u8], unsettled: &Arc<Unsettled>) -> bool {
        let partition = unsettled.partition;
        let mut state = self.state();
        let departed = state.departed.get(&partition).copied();
        let may_have_departed =
            since < state.departed_before || departed.is_some_and(|departed| since < departed);
        state.is_wanted = true;
        if state.file.is_none()
            || state.is_disabled
            || may_have_departed
            || state.staged.frame().len() + entry.len() > self.record_capacity() / 2
            || state.is_at_file_limit(self.0.max_files, partition)
        {
            return false;
        }
        if state.current.logs.len() >= MANY_LOGS.min(self.0.max_files / 2)
            && let Some(active) = unsettled.files.last()
        {
            active.pooled().allow_tail();
        }
        state.staged.add(entry, unsettled);
        true
    }

    /// Durably writes the entries added by `stage` as one frame. Returns `false` if each log has to
    /// sync its own files instead.
    pub(crate) fn commit(&self) -> bool {
        let mut state = self.state();
        let staged = std::mem::take(&mut state.staged);
        if staged.logs().len() == 0 {
            return true;
        }
        let written = self.write(&mut state, staged.frame(), self.record_capacity());
        if matches!(written, Ok(false)) {
            return false;
        }
        // Track the logs even after a failure, because the frame may have reached the disk.
        for unsettled in staged.logs() {
            state.current.add(unsettled);
        }
        match written {
            Ok(written) => written,
            Err(error) => {
                self.disable(&mut state, &error);
                false
            }
        }
    }

    /// Durably writes a frame. If the current half is full and the other is free, it switches
    /// halves. Returns `false`, without writing, if there is no space.
    fn write(&self, state: &mut State, frame: &[u8], max: usize) -> io::Result<bool> {
        let Some(file) = &mut state.file else {
            return Ok(false);
        };
        if !file.write(frame, max)? {
            if state.previous.is_some() {
                return Ok(false);
            }
            file.turn();
            state.previous = Some(std::mem::take(&mut state.current));
            if !file.write(frame, max)? {
                return Ok(false);
            }
        }
        file.sync()?;
        state.current.last = file.last();
        Ok(true)
    }

    /// Stops using the journal, and syncs the logs' own files so that no log depends on its
    /// contents.
    fn disable(&self, state: &mut State, error: &io::Error) {
        tracing::error!(%error, "the journal of the logs has failed; each log is synced by itself");
        state.is_disabled = true;
        if let Err(error) = self.settle_all(state) {
            tracing::error!(%error, "the journal of the logs cannot be settled; no log can be truncated");
        }
    }

    /// Takes a log out of the journal, so that none of its existing entries is ever replayed. The
    /// log's own files are durable on return, unless `deletes_files` says that they are about to be
    /// deleted.
    pub(crate) fn leave(&self, partition: PartitionId, deletes_files: bool) -> io::Result<()> {
        let files = &self.0.open_files;
        if !deletes_files {
            // Do most of the syncing without holding the lock, so that other logs can proceed.
            let pending = self.state().unsettled(partition);
            pending.iter().try_for_each(|log| log.sync(files))?;
        }
        let mut state = self.state();
        state.staged.remove(partition);
        let departure = self.0.departures.fetch_add(1, Ordering::AcqRel) + 1;
        if state.departed.len() >= MAX_DEPARTURES {
            state.clear_departures(departure);
        }
        let _before = state.departed.insert(partition, departure);
        let pending = state.unsettled(partition);
        if pending.is_empty() {
            return Ok(());
        }
        if !deletes_files {
            pending.iter().try_for_each(|log| log.sync(files))?;
        }
        if state.is_disabled {
            return self.settle_all(&mut state);
        }
        let mut frame = Vec::new();
        entries::put_departure(&mut frame, partition);
        match self.write(&mut state, &frame, usize::MAX) {
            Ok(true) => {
                state.current.forget(partition);
                if let Some(previous) = &mut state.previous {
                    previous.forget(partition);
                }
                Ok(())
            }
            Ok(false) => self.settle_all(&mut state),
            Err(error) => {
                self.disable(&mut state, &error);
                self.settle_all(&mut state)
            }
        }
    }

    /// Returns a job that creates the journal file, or that frees one half of it for reuse by
    /// syncing the files of the logs with entries there. Returns `None` if there is nothing to do
    /// yet or another job exists. With `early`, the job also frees a half that is not full yet.
    pub(crate) fn job(&self, early: bool) -> Option<JournalJob> {
        let mut state = self.state();
        if early {
            state.clear_departures(self.departures());
        }
        let is_due = early || state.current.files >= self.0.max_files;
        if state.previous.is_none()
            && is_due
            && !state.current.logs.is_empty()
            && !state.is_disabled
            && let Some(file) = &mut state.file
        {
            file.turn();
            state.previous = Some(std::mem::take(&mut state.current));
        }
        let is_missing = state.is_wanted && state.file.is_none();
        // If the attempt in `disable` has failed too, the journal still keeps its logs' files open.
        let is_left = state.is_disabled && !state.current.logs.is_empty();
        let is_idle = state.previous.is_none() && !is_missing && !is_left;
        let waits = state.has_failed && !early;
        if is_idle || waits || self.0.has_job.swap(true, Ordering::AcqRel) {
            return None;
        }
        let (journal, job) = (self.clone(), Job(self.clone()));
        Some(Box::new(move || {
            let _guard = job;
            let done = if is_missing {
                journal.create()
            } else if is_left {
                journal.settle().map_err(LogError::from)
            } else {
                journal.settle_previous()
            };
            journal.state().has_failed = done.is_err();
            done
        }))
    }

    fn create(&self) -> Result<(), LogError> {
        let space = self.0.open_files.vfs().room(&self.0.dir)?;
        if space.is_some_and(|space| space.free < FREE_SPACE_FACTOR * self.0.bytes as u64) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        let path = self.0.dir.join(JOURNAL);
        let opened = self.0.open_files.with_descriptors(|vfs| {
            // Remove any files left by an earlier attempt.
            replay::discard(vfs, &self.0.dir)?;
            SectorJournal::create(vfs, &path, self.0.bytes)?;
            vfs.open(&path, OpenMode::ReadWrite)
        });
        let file = SectorJournal::unused(opened?, self.0.bytes, KEY);
        // Recovery uses the journal only once the `journal-settled` file exists.
        self.write_settled_marker(0)?;
        self.state().file = Some(file);
        Ok(())
    }

    fn settle_previous(&self) -> Result<(), LogError> {
        let Some((logs, last)) = self.state().previous.as_ref().map(|half| {
            let logs: Vec<Unsettled> = half.logs.values().cloned().collect();
            (logs, half.last)
        }) else {
            return Ok(());
        };
        self.sync_each(&logs)?;
        drop(logs);
        let mut state = self.state();
        // If the half is gone or different, another thread has run `settle_all` in the meantime.
        if let Some(previous) = state.previous.as_mut().filter(|half| half.last == last) {
            // Writing the `journal-settled` file may need a free file descriptor.
            previous.release_files();
            // Flushes go on meanwhile. Replacing a file can take far longer than a sync.
            drop(state);
            self.write_settled_marker(last)?;
            self.state().previous.take_if(|half| half.last == last);
        }
        Ok(())
    }

    /// Syncs the own files of every log that has journal entries.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.settle_all(&mut self.state())
    }

    fn settle_all(&self, state: &mut State) -> io::Result<()> {
        let last = state.file.as_ref().map_or(0, SectorJournal::last);
        let logs = state.halves().flat_map(|half| half.logs.values());
        let logs: Vec<Unsettled> = logs.cloned().collect();
        if logs.is_empty() && state.previous.is_none() {
            return Ok(());
        }
        self.sync_each(&logs)?;
        drop(logs);
        state.previous.iter_mut().for_each(Half::release_files);
        state.current.release_files();
        self.write_settled_marker(last)?;
        state.previous = None;
        state.current = Half::default();
        if let Some(file) = &mut state.file {
            // Switch halves, because recovery expects the first frame to replay at the start of a
            // half.
            file.turn();
        }
        Ok(())
    }

    /// See [`rivven_core_types::LogStore::write_back`].
    pub(crate) fn write_back(&self) {
        self.0.open_files.vfs().write_back(&self.0.dir);
    }

    /// Syncs the own files of `logs`. After an error, the journal may hold the only durable copy of
    /// records, and must not be settled.
    fn sync_each(&self, logs: &[Unsettled]) -> io::Result<()> {
        // The tails are written only once. Writing a busy log's newer tail would undo the write-back, and each sync
        // would wait for a write of its own.
        let written: Vec<io::Result<()>> = logs.iter().map(Unsettled::empty_tails).collect();
        if logs.len() >= WRITE_BACK_LOGS {
            self.write_back();
        }
        let mut outcome = Ok(());
        for (log, written) in logs.iter().zip(written) {
            if let Err(error) = log.sync_written(written, &self.0.open_files) {
                if log.gate.has_failed() {
                    self.note_failure(log, &error);
                }
                outcome = Err(error);
            }
        }
        outcome
    }

    fn note_failure(&self, log: &Unsettled, error: &io::Error) {
        if !self.failed().insert(log.partition) {
            return;
        }
        tracing::error!(
            dir = %log.dir.display(), %error,
            "a log cannot be synced; the journal keeps its records until the next start"
        );
        if log.is_lazy {
            // Records that were acknowledged after the last flush are not in the journal.
            let files = &self.0.open_files;
            if let Err(error) = files.with_descriptors(|vfs| loss_record::add(vfs, &log.dir, 1)) {
                tracing::error!(dir = %log.dir.display(), %error, "cannot record a possible loss");
            }
        }
    }

    fn write_settled_marker(&self, frame: u64) -> io::Result<()> {
        let (dir, bytes) = (&self.0.dir, self.0.bytes);
        let files = &self.0.open_files;
        let mut settled = self.0.settled.lock().unpoisoned();
        // An earlier frame may have been overwritten already.
        if frame >= *settled {
            files.with_descriptors(|vfs| write_settled(vfs, dir, bytes, frame))?;
            *settled = frame;
        }
        Ok(())
    }
}

/// Clears `has_job` when dropped, whether or not the job ran or succeeded.
struct Job(Journal);

impl Drop for Job {
    fn drop(&mut self) {
        self.0.0.has_job.store(false, Ordering::Release);
    }
}

/// Durably records the journal's length, and the last frame whose data is durable in the logs' own
/// files.
fn write_settled(vfs: &dyn Vfs, dir: &Path, bytes: usize, frame: u64) -> io::Result<()> {
    let mut body = (bytes as u64).to_be_bytes().to_vec();
    body.extend_from_slice(&frame.to_be_bytes());
    let encoded = frame::encode(FileKind::JournalSettled, &body);
    vfs.write_file_atomically(&dir.join(SETTLED), &encoded)
}

fn read_settled(bytes: &[u8]) -> Result<(usize, u64), String> {
    let mut fields = Fields(frame::decode(FileKind::JournalSettled, bytes)?);
    let (Some(length), Some(frame)) = (fields.array(), fields.array()) else {
        return Err("malformed".to_owned());
    };
    let length = usize::try_from(u64::from_be_bytes(length)).unwrap_or(usize::MAX);
    Ok((length, u64::from_be_bytes(frame)))
}
