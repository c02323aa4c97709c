//! A bounded pool of open files. An idle partition holds no file descriptor.
//!
//! A file is opened on use, and the least recently used file is closed when the pool is full. One
//! rule overrides the limit: **a file with unsynced writes stays open.** Linux reports a lost write
//! through the descriptors that were open at the time. A descriptor opened later may never see the
//! error, so its sync would falsely succeed.
//!
//! The files that regions use count against the limit, and may take half of it.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use rivven_core_types::{LogRegion, OpenMode, Unpoisoned, Vfs, VfsFile};

use crate::disk::errors::{irreversible, is_out_of_descriptors};
use crate::disk::loan::{Loan, Loans};
use crate::disk::tail::Tail;

mod held;

/// Maximum number of files examined in one search for a file to close. The last of them is closed
/// even if it was recently used.
const MAX_STEPS: usize = 64;

/// The open files of one store. Clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct OpenFiles(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    vfs: Arc<dyn Vfs>,
    limit: usize,
    /// The eviction queue: the open files that may be closed, in the order in which they are
    /// examined. A file with unsynced writes leaves the queue when it is examined and returns once
    /// it is synced, so that it is not examined repeatedly.
    open: Mutex<VecDeque<Weak<PooledFile>>>,
    /// The files that only regions still use; `None` unless the store's owner runs the removal job.
    /// Closing a deleted file frees its blocks, which is too slow for the thread that sends a region.
    lent: Mutex<Option<Vec<Arc<dyn VfsFile>>>>,
    loans: Loans,
    /// The locked file that keeps other stores out of the data directory. It is here because every
    /// log, journal and job that can write to the directory holds the pool.
    lock: Option<File>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is being started shares the descriptor.
        let _closed_next = self.lock.as_ref().map(File::unlock);
    }
}

/// A file that is opened on demand.
#[derive(Debug)]
pub(crate) struct PooledFile {
    files: OpenFiles,
    path: PathBuf,
    open: Mutex<Option<Arc<dyn VfsFile>>>,
    /// Whether the file was used since the pool last considered closing it.
    used: AtomicBool,
    /// Whether the file is in the pool's eviction queue. Changes only while that queue is locked.
    queued: AtomicBool,
    /// Set once the file has been lent to a region.
    loans: OnceLock<Loans>,
    /// The latest loan, which further regions share.
    loan: Mutex<Weak<Loan>>,
    /// The number of writes that need a sync, and how many of them have been synced.
    written: AtomicU64,
    synced: AtomicU64,
    /// It is locked before `open` and the eviction queue.
    tail: Mutex<Option<Box<Tail>>>,
    may_hold: AtomicBool,
    this: Weak<Self>,
}

/// An open file, and the number of writes that a sync started now will cover.
#[derive(Debug, Clone)]
pub(crate) struct Unsynced {
    pooled: Arc<PooledFile>,
    file: Arc<dyn VfsFile>,
    written: u64,
}

impl Unsynced {
    /// Syncs the file's data. Write its tail first, and call `confirm` afterwards to record the success.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data().map_err(irreversible)
    }

    pub(crate) fn pooled(&self) -> &PooledFile {
        &self.pooled
    }

    /// Whether another sync has already covered the writes.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.pooled.synced.load(Ordering::SeqCst) >= self.written
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.pooled, &other.pooled)
    }

    /// Becomes a copy of `newer`, which is for the same file. A busy log keeps its handle, so that is rarely cloned.
    pub(crate) fn update(&mut self, newer: &Self) {
        if !Arc::ptr_eq(&self.file, &newer.file) {
            self.file = Arc::clone(&newer.file);
        }
        self.written = newer.written;
    }

    /// Records that a sync has covered the writes.
    pub(crate) fn confirm(&self) {
        let pooled = &self.pooled;
        let _before = pooled.synced.fetch_max(self.written, Ordering::SeqCst);
        // `leave` clears `queued` and then rechecks the write counts. This code updates the count
        // and then checks `queued`. At least one of the two sees the other's change.
        if !pooled.queued.load(Ordering::SeqCst) && !pooled.is_unsynced() {
            pooled.files.admit(pooled);
        }
    }
}

impl OpenFiles {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, limit: usize, lock: Option<File>) -> Self {
        Self(Arc::new(Shared {
            vfs,
            limit,
            open: Mutex::default(),
            lent: Mutex::default(),
            loans: Loans::default(),
            lock,
        }))
    }

    /// Opens a file with `mode`. If the pool closes it, it is reopened for reading and writing.
    pub(crate) fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<PooledFile>> {
        let file = self.open_file(path, mode)?;
        let pooled = self.closed(path.to_owned());
        *pooled.slot() = Some(file);
        self.admit(&pooled);
        Ok(pooled)
    }

    /// Returns a handle to an existing file, which is opened on first use.
    pub(crate) fn closed(&self, path: PathBuf) -> Arc<PooledFile> {
        Arc::new_cyclic(|this| PooledFile {
            files: self.clone(),
            path,
            open: Mutex::default(),
            used: AtomicBool::new(true),
            queued: AtomicBool::new(false),
            loans: OnceLock::new(),
            loan: Mutex::default(),
            written: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            tail: Mutex::default(),
            may_hold: AtomicBool::new(false),
            this: this.clone(),
        })
    }

    /// Removes the queue entries of files that were dropped while open, to free their memory.
    pub(crate) fn sweep(&self) {
        let mut queue = self.queue();
        queue.retain(|file| file.strong_count() > 0);
        queue.shrink_to_fit();
    }

    /// Whether [`Self::close_returned`] has files to close. From the first call on, the pool keeps
    /// lent files until that method closes them.
    pub(crate) fn has_returned(&self) -> bool {
        let mut lent = self.0.lent.lock().unpoisoned();
        lent.get_or_insert_default()
            .iter()
            .any(|file| Arc::strong_count(file) == 1)
    }

    /// Closes the files whose last region has ended.
    pub(crate) fn close_returned(&self) {
        let mut lent = self.0.lent.lock().unpoisoned();
        let files = lent.get_or_insert_default();
        let returned = Vec::from_iter(files.extract_if(.., |file| Arc::strong_count(file) == 1));
        drop(lent);
        drop(returned);
    }

    fn open_file(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn VfsFile>> {
        self.with_descriptors(|vfs| vfs.open(path, mode))
    }

    pub(crate) fn vfs(&self) -> &dyn Vfs {
        self.0.vfs.as_ref()
    }

    /// Runs `act`, which needs file descriptors and must be safe to repeat. If descriptors run out,
    /// this closes every file that it can and retries once.
    pub(crate) fn with_descriptors<T>(
        &self,
        act: impl Fn(&dyn Vfs) -> io::Result<T>,
    ) -> io::Result<T> {
        match act(self.0.vfs.as_ref()) {
            Err(error) if is_out_of_descriptors(&error) => {
                tracing::warn!(%error, "out of file descriptors; closing idle files");
                self.close_all();
                act(self.0.vfs.as_ref())
            }
            done => done,
        }
    }

    /// Closes every file that has no unsynced writes.
    pub(crate) fn close_all(&self) {
        self.queue()
            .retain(|file| file.upgrade().is_some_and(|file| !file.leave(true)));
    }

    fn queue(&self) -> MutexGuard<'_, VecDeque<Weak<PooledFile>>> {
        self.0.open.lock().unpoisoned()
    }

    /// Adds an open file to the eviction queue, and closes others if the pool is over its limit.
    fn admit(&self, file: &PooledFile) {
        let mut queue = self.queue();
        if !file.queued.swap(true, Ordering::SeqCst) {
            queue.push_back(Weak::clone(&file.this));
        }
        for step in 1..=MAX_STEPS {
            if queue.len() + self.0.loans.count() <= self.0.limit {
                break;
            }
            let Some(oldest) = queue.pop_front() else {
                break;
            };
            let Some(other) = oldest.upgrade() else {
                continue;
            };
            let itself = std::ptr::eq(&raw const *other, file);
            if itself || !other.leave(step == MAX_STEPS) {
                queue.push_back(oldest);
            }
        }
    }

    /// The number of files in the queue.
    #[cfg(test)]
    pub(crate) fn count(&self) -> usize {
        let queue = self.queue();
        queue.iter().filter(|f| f.strong_count() > 0).count()
    }
}

impl PooledFile {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    #[cfg(test)]
    pub(crate) fn is_open(&self) -> bool {
        self.slot().is_some()
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<dyn VfsFile>>> {
        self.open.lock().unpoisoned()
    }

    /// Returns the open file. It stays open while the handle is held, even if it is deleted.
    pub(crate) fn opened(&self) -> io::Result<Arc<dyn VfsFile>> {
        self.used.store(true, Ordering::Relaxed);
        let mut slot = self.slot();
        if let Some(file) = &*slot {
            return Ok(Arc::clone(file));
        }
        let file = self.files.open_file(&self.path, OpenMode::ReadWrite)?;
        *slot = Some(Arc::clone(&file));
        // Unlock `self.open` before locking the eviction queue. A thread that holds the queue only
        // ever tries a file's lock, so there is no deadlock.
        drop(slot);
        self.files.admit(self);
        Ok(file)
    }

    /// Lends a handle from [`Self::opened`] to a region. `None` if too many files are lent.
    pub(crate) fn lend(&self, file: Arc<dyn VfsFile>) -> Option<Arc<dyn VfsFile>> {
        let mut latest = self.loan.lock().unpoisoned();
        let loan = match latest.upgrade() {
            Some(loan) if Arc::ptr_eq(&loan.file, &file) => loan,
            _ => Arc::new(self.files.0.loans.lend(
                file,
                self.files.0.limit / 2,
                self.loans.get_or_init(Loans::default),
            )?),
        };
        *latest = Arc::downgrade(&loan);
        Some(loan)
    }

    /// Whether no consumer would miss bytes if the file were truncated to a multiple of `step`.
    pub(crate) fn may_shrink(&self, step: u64) -> bool {
        let have_ended = |loans: &Loans| loans.count() == 0 && LogRegion::outlasts_truncation(step);
        self.loans.get().is_none_or(have_ended)
    }

    /// Closes `file`, or leaves that to [`OpenFiles::close_returned`] if a region may have it.
    fn close(&self, file: Option<Arc<dyn VfsFile>>) {
        if let Some(file) = file.filter(|file| Arc::strong_count(file) > 1)
            && self.loans.get().is_some()
            && let Some(lent) = &mut *self.files.0.lent.lock().unpoisoned()
        {
            lent.push(file);
        }
    }

    /// Makes reads use `file` instead of the path, until this is called with `None`. The pool does
    /// not close it.
    pub(crate) fn substitute(&self, file: Option<Arc<dyn VfsFile>>) {
        *self.slot() = file;
    }

    fn opened_to_write(&self) -> io::Result<Arc<dyn VfsFile>> {
        // Count the write first, so that the file cannot be closed in between. After a failed write
        // the file stays open until its poisoned log is dropped.
        let _before = self.written.fetch_add(1, Ordering::SeqCst);
        self.opened().inspect_err(|_| {
            // Nothing was written. Undoing the count is safe, because only the file's owner writes
            // to it or starts a sync.
            let _before = self.written.fetch_sub(1, Ordering::SeqCst);
        })
    }

    /// Returns the open file together with its current write count, for a later sync.
    pub(crate) fn unsynced(&self) -> io::Result<Unsynced> {
        let gone = || io::Error::other("the file is being dropped");
        Ok(Unsynced {
            written: self.written.load(Ordering::SeqCst),
            file: self.opened()?,
            pooled: self.this.upgrade().ok_or_else(gone)?,
        })
    }

    /// Writes bytes that a crash may safely lose. The file is not marked as needing a sync.
    pub(crate) fn write_hint_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.opened()?.write_all_at(bytes, offset)
    }

    pub(crate) fn is_unsynced(&self) -> bool {
        self.written.load(Ordering::SeqCst) != self.synced.load(Ordering::SeqCst)
    }

    /// Takes the file out of the eviction queue, which the caller has locked. The file is closed
    /// unless it has unsynced writes, in which case their sync re-queues it.
    ///
    /// Returns `false` if the file stays in the queue: it is in use, or it was recently used and
    /// `even_if_used` is not set.
    fn leave(&self, even_if_used: bool) -> bool {
        // Another thread is opening the file.
        let Ok(mut slot) = self.open.try_lock() else {
            return false;
        };
        if self.is_unsynced() {
            self.queued.store(false, Ordering::SeqCst);
            let synced_since = !self.is_unsynced();
            self.queued.store(synced_since, Ordering::SeqCst);
            return !synced_since;
        }
        if self.used.swap(false, Ordering::Relaxed) && !even_if_used {
            return false;
        }
        self.close(slot.take());
        self.queued.store(false, Ordering::SeqCst);
        true
    }
}

impl Drop for PooledFile {
    fn drop(&mut self) {
        self.close(self.slot().take());
    }
}

impl VfsFile for PooledFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_with_tail(buffer, offset)
    }

    fn read_to_vec_at(&self, length: usize, offset: u64) -> io::Result<Vec<u8>> {
        if !self.reaches_tail(offset.saturating_add(length as u64)) {
            return self.opened()?.read_to_vec_at(length, offset);
        }
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<usize> {
        self.opened_to_write()?.write_at(buffer, offset)
    }

    fn write_vectored_at(&self, buffers: &[io::IoSlice<'_>], offset: u64) -> io::Result<usize> {
        self.opened_to_write()?.write_vectored_at(buffers, offset)
    }

    fn write_records_at(&self, buffers: &mut [io::IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.opened_to_write()?.write_records_at(buffers, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let unsynced = self.unsynced()?;
        self.write_tail()?;
        unsynced.sync()?;
        unsynced.confirm();
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let _before = self.written.fetch_add(1, Ordering::SeqCst);
        self.opened()?.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        let held = self.tail().as_deref().map_or(0, Tail::end);
        Ok(self.opened()?.len()?.max(held))
    }

    fn modified(&self) -> Option<rivven_core_types::UnixMillis> {
        self.write_tail().ok()?;
        self.opened().ok()?.modified()
    }

    fn created(&self) -> Option<rivven_core_types::UnixMillis> {
        self.opened().ok()?.created()
    }

    fn is_at_hand(&self, offset: u64) -> bool {
        self.reaches_tail(offset.saturating_add(1))
            || self.opened().is_ok_and(|file| file.is_at_hand(offset))
    }
}
