//! One journal for all logs of a store: the group commit of many logs.
//!
//! A copy of what each log that waits for a flush has written goes into one frame of the journal, and one sync
//! makes them all durable. The logs' own files are synced later, half a journal at a time, by a job that nobody
//! waits for. After a crash the next store writes into the logs what stands in the journal.
//!
//! # Invariants
//! - What stands in the journal belongs where it says. Before a log is cut, begins anew or is removed it leaves
//!   the journal: its own files are synced, and a frame says that what came before counts no more.
//! - A frame is forgotten only when the logs' own files have what it holds, and that is on record.
//! - A log whose own files have lost a write never counts a frame as a success.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rivven_core_types::{JournalJob, LogError, OpenMode, PartitionId, SectorJournal, Vfs, planted};

use crate::config::SegmentLogConfig;
use crate::files::{self, Fields, FileKind};
use crate::open_files::{OpenFiles, Unsynced, lacks_descriptor};
use crate::sync_gate::SyncGate;

mod entries;
mod replay;

pub(crate) use entries::put_records;
use replay::distrust;
pub(crate) use replay::incomplete;

const JOURNAL: &str = "journal";
const SETTLED: &str = "journal-settled";
/// What every checksum begins with.
const KEY: u32 = 0;
/// This part of each half is only for logs that leave.
const RESERVED: usize = 8;
/// Before so many logs are synced one by one, the disk writes all of them back.
const MANY: usize = 16;
/// The disk must have room for as many journals before one is made.
const ROOM: u64 = 4;
/// As many logs are remembered to have left, with a flush under way perhaps.
const MOST_LEFT: usize = 4096;

/// The journal; clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Journal(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    open_files: OpenFiles,
    /// Of the store.
    dir: Arc<Path>,
    /// Length of the file.
    bytes: usize,
    /// As many files may wait in one half for their sync: each is open.
    most_files: usize,
    /// How many logs have left.
    departures: AtomicU64,
    /// Whether somebody settles a half.
    has_job: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until it is made, once somebody has asked for it.
    file: Option<SectorJournal>,
    is_wanted: bool,
    /// It has failed, and nothing is written to it any more.
    is_given_up: bool,
    /// The last job has failed: the next one waits.
    has_failed: bool,
    /// What the next frame holds.
    staged: BTreeMap<PartitionId, (Vec<u8>, Unsettled)>,
    staged_bytes: usize,
    /// What the half holds that is written.
    current: Half,
    /// What the other half holds, until that is on record as settled.
    previous: Option<Half>,
    /// The logs that left last, each with the number of its departure.
    left: BTreeMap<PartitionId, u64>,
    /// Whoever began a flush before this departure may have left.
    left_before: u64,
}

/// The logs of which one half of the journal holds something that their own files may not have.
#[derive(Debug, Default)]
struct Half {
    logs: BTreeMap<PartitionId, Unsettled>,
    files: usize,
    /// Its last frame.
    last: u64,
}

/// The files of a log that are to be synced.
#[derive(Debug, Clone)]
pub(crate) struct Unsettled {
    pub(crate) dir: Arc<Path>,
    pub(crate) files: Vec<Unsynced>,
    /// As many names must be durable, of all that the log has given.
    pub(crate) names: u64,
    pub(crate) gate: SyncGate,
}

impl Unsettled {
    /// Makes the log durable in its own files.
    pub(crate) fn sync(&self, open_files: &OpenFiles) -> io::Result<()> {
        self.gate.run(|| {
            for file in &self.files {
                if file.is_confirmed() || planted("segment-log.flush-does-not-sync") {
                    continue;
                }
                file.sync()?;
                file.confirm();
            }
            let sync_dir = || open_files.with_descriptors(|vfs| vfs.sync_dir(&self.dir));
            self.gate.sync_names(self.names, || match sync_dir() {
                // The log was removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                synced => synced,
            })
        })
    }
}

impl Half {
    fn forget(&mut self, partition: PartitionId) {
        if let Some(log) = self.logs.remove(&partition) {
            self.files -= log.files.len();
        }
    }

    /// The files are synced, and may be closed.
    fn release_files(&mut self) {
        self.files = 0;
        self.logs.values_mut().for_each(|log| log.files.clear());
    }

    fn add(&mut self, partition: PartitionId, newer: Unsettled) {
        let Some(known) = self.logs.get_mut(&partition) else {
            self.files += newer.files.len();
            let _none = self.logs.insert(partition, newer);
            return;
        };
        known.names = known.names.max(newer.names);
        for file in newer.files {
            match known.files.iter_mut().find(|known| known.is_same(&file)) {
                Some(same) => *same = file,
                None => {
                    self.files += 1;
                    known.files.push(file);
                }
            }
        }
    }
}

impl State {
    /// Flushes that began before so many departures are synced by themselves from now on.
    fn forget_who_left(&mut self, departures: u64) {
        self.left.clear();
        self.left_before = departures;
    }

    /// Whether so many files wait already, and none of this log.
    fn has_no_place(&self, most_files: usize, partition: PartitionId) -> bool {
        self.current.files + self.staged.len() >= most_files
            && !self.current.logs.contains_key(&partition)
    }

    /// What stands in the journal of a log.
    fn unsettled(&self, partition: PartitionId) -> Vec<Unsettled> {
        let halves = self.halves();
        let here = halves.filter_map(|half| half.logs.get(&partition).cloned());
        here.collect()
    }

    fn halves(&self) -> impl Iterator<Item = &Half> {
        self.previous.iter().chain([&self.current])
    }
}

impl Journal {
    /// The journal of the store in `dir`. What an earlier process has left in it is in the logs when this
    /// returns.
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
            most_files: config.max_open_files / 2,
            departures: AtomicU64::new(0),
            has_job: AtomicBool::new(false),
            state: Mutex::new(State {
                file,
                ..State::default()
            }),
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn open_files(&self) -> &OpenFiles {
        &self.0.open_files
    }

    /// How much of a half is for records, in bytes.
    fn most(&self) -> usize {
        let half = self.0.bytes / 2;
        half - half / RESERVED
    }

    /// How many logs have left: what a flush has to know from its beginning on.
    pub(crate) fn departures(&self) -> u64 {
        self.0.departures.load(Ordering::Acquire)
    }

    /// Puts the entry of a log into the next frame; `false` if the log has to be synced by itself. The flush
    /// began after so many departures.
    pub(crate) fn stage(
        &self,
        partition: PartitionId,
        since: u64,
        entry: Vec<u8>,
        unsettled: Unsettled,
    ) -> bool {
        let mut state = self.state();
        let left = state.left.get(&partition).copied();
        let may_have_left = since < state.left_before || left.is_some_and(|left| since < left);
        state.is_wanted = true;
        if state.file.is_none()
            || state.is_given_up
            || (may_have_left && !planted("segment-log.journal-outlives-a-cut"))
            || state.staged_bytes + entry.len() > self.most() / 2
            || state.has_no_place(self.0.most_files, partition)
        {
            return false;
        }
        state.staged_bytes += entry.len();
        // One flush of a log at a time is under way; a second one has all that the first one had.
        let _earlier = state.staged.insert(partition, (entry, unsettled));
        true
    }

    /// Makes durable what has been staged. `false` if each log has to be synced by itself.
    pub(crate) fn commit(&self) -> bool {
        let mut state = self.state();
        state.staged_bytes = 0;
        let staged = std::mem::take(&mut state.staged);
        if staged.is_empty() {
            return true;
        }
        let entries: Vec<&[u8]> = staged.values().map(|(entry, _)| &entry[..]).collect();
        let frame = entries.concat();
        let written = self.write(&mut state, &frame, self.most());
        if matches!(written, Ok(false)) {
            return false;
        }
        // After a failure too: the frame may be on disk.
        for (partition, (_, unsettled)) in staged {
            state.current.add(partition, unsettled);
        }
        match written {
            Ok(written) => written,
            Err(error) => {
                self.give_up(&mut state, &error);
                false
            }
        }
    }

    /// Writes a frame, durably, in the other half if that is free and this one is full. `false`, and nothing
    /// is written, if there is no room.
    fn write(&self, state: &mut State, frame: &[u8], most: usize) -> io::Result<bool> {
        let Some(file) = &mut state.file else {
            return Ok(false);
        };
        if !file.write(frame, most)? {
            if state.previous.is_some() {
                return Ok(false);
            }
            file.turn();
            state.previous = Some(std::mem::take(&mut state.current));
            if !file.write(frame, most)? {
                return Ok(false);
            }
        }
        if !planted("segment-log.journal-does-not-sync") {
            file.sync()?;
        }
        state.current.last = file.last();
        Ok(true)
    }

    /// Stops writing, and leaves nothing in the journal that somebody relies on.
    fn give_up(&self, state: &mut State, error: &io::Error) {
        tracing::error!(%error, "the journal of the logs has failed; each log is synced by itself");
        state.is_given_up = true;
        if let Err(error) = self.settle_all(state) {
            tracing::error!(%error, "the journal of the logs cannot be settled; no log can be cut");
        }
    }

    /// A log leaves: nothing that stands in the journal will ever be put back into it. Its own files are
    /// durable when this returns, unless they are about to go.
    pub(crate) fn leave(&self, partition: PartitionId, files_go: bool) -> io::Result<()> {
        let files = &self.0.open_files;
        if !files_go {
            // Most of it while others may go on.
            let here = self.state().unsettled(partition);
            here.iter().try_for_each(|log| log.sync(files))?;
        }
        let mut state = self.state();
        if let Some((entry, _)) = state.staged.remove(&partition) {
            state.staged_bytes -= entry.len();
        }
        let departure = self.0.departures.fetch_add(1, Ordering::AcqRel) + 1;
        if state.left.len() >= MOST_LEFT {
            state.forget_who_left(departure);
        }
        let _before = state.left.insert(partition, departure);
        let here = state.unsettled(partition);
        if here.is_empty() || planted("segment-log.journal-outlives-a-cut") {
            return Ok(());
        }
        if !files_go {
            here.iter().try_for_each(|log| log.sync(files))?;
        }
        if state.is_given_up {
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
                self.give_up(&mut state, &error);
                self.settle_all(&mut state)
            }
        }
    }

    /// Work that makes the journal, or syncs the own files of the logs in one half, so that it can be written
    /// again; `None` if there is nothing to do yet, or while another job is at it. With `early` also a half that
    /// has room left.
    pub(crate) fn job(&self, early: bool) -> Option<JournalJob> {
        let mut state = self.state();
        if early {
            state.forget_who_left(self.departures());
        }
        let is_due = early || state.current.files >= self.0.most_files;
        if state.previous.is_none()
            && is_due
            && !state.current.logs.is_empty()
            && !state.is_given_up
            && let Some(file) = &mut state.file
        {
            file.turn();
            state.previous = Some(std::mem::take(&mut state.current));
        }
        let is_missing = state.is_wanted && state.file.is_none();
        let is_idle = state.previous.is_none() && !is_missing;
        let waits = state.has_failed && !early;
        if is_idle || waits || self.0.has_job.swap(true, Ordering::AcqRel) {
            return None;
        }
        let (journal, job) = (self.clone(), Job(self.clone()));
        Some(Box::new(move || {
            let _over = job;
            let done = if is_missing {
                journal.make()
            } else {
                journal.settle_previous()
            };
            journal.state().has_failed = done.is_err();
            done
        }))
    }

    fn make(&self) -> Result<(), LogError> {
        let room = self.0.open_files.vfs().room(&self.0.dir)?;
        if room.is_some_and(|room| room.free < ROOM * self.0.bytes as u64) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        let path = self.0.dir.join(JOURNAL);
        let opened = self.0.open_files.with_descriptors(|vfs| {
            // What an earlier attempt has left.
            replay::discard(vfs, &self.0.dir)?;
            SectorJournal::create(vfs, &path, self.0.bytes)?;
            vfs.open(&path, OpenMode::ReadWrite)
        });
        let opened = SectorJournal::open(opened?, self.0.bytes, KEY, 0);
        let (file, _no_frames) = opened.map_err(io::Error::other)?;
        // From here on the journal counts.
        self.note_settled(0)?;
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
        let previous = state.previous.as_mut();
        // Otherwise somebody has settled everything meanwhile.
        if let Some(previous) = previous.filter(|half| half.last == last) {
            // The note may need a descriptor.
            previous.release_files();
            self.note_settled(last)?;
            state.previous = None;
        }
        Ok(())
    }

    /// Syncs the own files of all logs that stand in the journal.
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
        self.note_settled(last)?;
        state.previous = None;
        state.current = Half::default();
        if let Some(file) = &mut state.file {
            // What is not settled is looked for from the beginning of a half.
            file.turn();
        }
        Ok(())
    }

    /// See [`rivven_core_types::LogStore::write_back`].
    pub(crate) fn write_back(&self) {
        self.0.open_files.vfs().write_back(&self.0.dir);
    }

    /// Syncs the own files of logs. One that has lost a write hears of it from its gate at the next flush; that
    /// what only the journal still has will be missing is on record before this returns.
    fn sync_each(&self, logs: &[Unsettled]) -> io::Result<()> {
        let files = &self.0.open_files;
        if logs.len() >= MANY {
            self.write_back();
        }
        let mut outcome = Ok(());
        for log in logs {
            let Err(error) = log.sync(files) else {
                continue;
            };
            if lacks_descriptor(&error) {
                outcome = Err(error);
                continue;
            }
            tracing::error!(dir = %log.dir.display(), %error, "a log has lost what it wrote");
            match files.with_descriptors(|vfs| distrust(vfs, &log.dir)) {
                // It was removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => outcome = Err(error),
                Ok(()) => {}
            }
        }
        outcome
    }

    fn note_settled(&self, frame: u64) -> io::Result<()> {
        let (dir, bytes) = (&self.0.dir, self.0.bytes);
        let files = &self.0.open_files;
        files.with_descriptors(|vfs| write_settled(vfs, dir, bytes, frame))
    }
}

/// Says that the job is over, whatever became of it.
struct Job(Journal);

impl Drop for Job {
    fn drop(&mut self) {
        self.0.0.has_job.store(false, Ordering::Release);
    }
}

/// Notes durably how long the journal is and up to which frame the logs' own files have everything.
fn write_settled(vfs: &dyn Vfs, dir: &Path, bytes: usize, frame: u64) -> io::Result<()> {
    let mut body = (bytes as u64).to_be_bytes().to_vec();
    body.extend_from_slice(&frame.to_be_bytes());
    let sealed = files::seal(FileKind::JournalSettled, &body);
    vfs.write_file_atomically(&dir.join(SETTLED), &sealed)
}

fn read_settled(bytes: &[u8]) -> Result<(usize, u64), String> {
    let mut fields = Fields(files::unseal(FileKind::JournalSettled, bytes)?);
    let (Some(length), Some(frame)) = (fields.array(), fields.array()) else {
        return Err("malformed".to_owned());
    };
    let length = usize::try_from(u64::from_be_bytes(length)).unwrap_or(usize::MAX);
    Ok((length, u64::from_be_bytes(frame)))
}
