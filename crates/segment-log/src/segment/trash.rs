//! Deferred deletion of segment files.
//!
//! Unlinking a file takes time proportional to its size, and the thread that owns a log also serves
//! other logs. A segment is therefore renamed to `deleted-<n>.tmp` in the store's directory, and
//! [`rivven_core_types::LogStore::removal_job`] unlinks it later. If the store's owner has never
//! requested that job, segments are unlinked immediately.
//!
//! A file system that discards freed blocks holds up all syncs while it frees a large file. The job
//! therefore shrinks such a file in steps, where nothing can miss its contents.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{OpenMode, Unpoisoned, Vfs};

use crate::disk::frame;
use crate::disk::headroom::Headroom;
use crate::segment::index;

const PREFIX: &str = "deleted-";
const SUFFIX: &str = ".tmp";
/// Files shrink to multiples of this.
pub(crate) const STEP_BYTES: u64 = 4 << 20;
/// The approximate number of steps in which all waiting files are freed. The steps grow with the
/// backlog, so that deletions keep up with writes.
const STEPS_PER_PURGE: u64 = 128;

/// The files waiting to be unlinked. Clones share the queue.
#[derive(Debug, Clone)]
pub(crate) struct Trash(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    dir: Arc<Path>,
    /// Files are freed at once if they do not fit above it.
    headroom: Headroom,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_enabled: bool,
    is_paused: bool,
    next: u64,
    /// The waiting files, each with the number of bytes that may be freed in steps.
    files: VecDeque<(PathBuf, u64)>,
}

impl Trash {
    /// Creates the deletion queue of the store in `dir`, including the `deleted-<n>.tmp` files that
    /// an earlier process left.
    pub(crate) fn open(vfs: &dyn Vfs, dir: Arc<Path>, headroom: Headroom) -> io::Result<Self> {
        let mut state = State::default();
        for path in vfs.read_dir(&dir)? {
            if let Some(number) = parse_name(&path) {
                state.next = state.next.max(number.saturating_add(1));
                state.files.push_back((path, 0));
            }
        }
        let state = Mutex::new(state);
        Ok(Self(Arc::new(Shared {
            dir,
            headroom,
            state,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unpoisoned()
    }

    /// Defers deletions from now on.
    pub(crate) fn enable(&self) {
        self.state().is_enabled = true;
    }

    /// Sets whether deletions are left to the next process, so that a shutdown need not wait for them.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.state().is_paused = is_paused;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.state().is_paused
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().files.is_empty()
    }

    /// Removes a segment and its index from their directory. The removal is durable once that
    /// directory is synced.
    pub(crate) fn discard_segment(&self, vfs: &dyn Vfs, segment: &Path) -> io::Result<()> {
        self.discard_gradually(vfs, segment, 0)
    }

    /// Like [`Self::discard_segment`], and frees the first `bytes` in steps. Those bytes must not
    /// be needed by a region, nor by recovery, because a crash can bring back a shortened file.
    pub(crate) fn discard_gradually(
        &self,
        vfs: &dyn Vfs,
        segment: &Path,
        bytes: u64,
    ) -> io::Result<()> {
        // Even a small file's unlink can wait for the disk, to discard its blocks.
        self.discard(vfs, &index::path(segment), 0)?;
        self.discard(vfs, segment, bytes)
    }

    fn discard(&self, vfs: &dyn Vfs, path: &Path, bytes: u64) -> io::Result<()> {
        // A rename can fail on a full disk, which is when deletion matters most. Fall back to
        // unlinking.
        if let Some(target) = self.next_name()
            && vfs.rename(path, &target).is_ok()
        {
            self.state().files.push_back((target, bytes));
            return Ok(());
        }
        frame::remove_if_present(vfs, path)
    }

    fn next_name(&self) -> Option<PathBuf> {
        let mut state = self.state();
        let number = state.next;
        state.next = number.wrapping_add(1);
        let name = || self.0.dir.join(format!("{PREFIX}{number}{SUFFIX}"));
        state.is_enabled.then(name)
    }

    /// Unlinks the waiting files. Those that cannot be unlinked stay for the next call.
    pub(crate) fn purge(&self, vfs: &dyn Vfs) -> io::Result<()> {
        let waiting = std::mem::take(&mut self.state().files);
        let mut outcome = Ok(());
        let backlog = waiting.iter().map(|(_, bytes)| bytes).sum();
        for (path, bytes) in waiting {
            if self.is_paused() {
                self.state().files.push_back((path, bytes));
            } else if let Err(error) = self.free(vfs, &path, bytes, backlog) {
                self.state().files.push_back((path, bytes));
                outcome = Err(error);
            }
        }
        outcome
    }

    fn free(&self, vfs: &dyn Vfs, path: &Path, bytes: u64, backlog: u64) -> io::Result<()> {
        let step = (backlog / STEPS_PER_PURGE / STEP_BYTES).max(1) * STEP_BYTES;
        let is_short = || {
            let room = vfs.room(&self.0.dir).ok().flatten();
            room.is_some_and(|room| self.0.headroom.shortfall(room, backlog) > 0)
        };
        let file = (bytes > step && !is_short()).then(|| vfs.open(path, OpenMode::ReadWrite));
        // Only a link count that falls to zero shows that no backup has a link to the file.
        let file = file
            .and_then(Result::ok)
            .filter(|file| matches!(file.linked_len(), Ok(Some(_))));
        frame::remove_if_present(vfs, path)?;
        if let Some(file) = file.filter(|file| matches!(file.linked_len(), Ok(None))) {
            for steps in (1..bytes.div_ceil(step)).rev() {
                // Closing the file frees the rest.
                if self.is_paused() || file.set_len(steps * step).is_err() {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn parse_name(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    name.strip_prefix(PREFIX)?
        .strip_suffix(SUFFIX)?
        .parse()
        .ok()
}
