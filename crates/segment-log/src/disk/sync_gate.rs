//! Tracks the syncs of one log, and whether any of them has failed.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex};

use rivven_core_types::Unpoisoned;

use crate::disk::errors::is_out_of_descriptors;

/// Serializes the syncs of one log and remembers a failure. The operating system reports a lost
/// write to one sync only, so no later sync may count as a success.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncGate(Arc<Gate>);

#[derive(Debug, Default)]
struct Gate {
    mutex: Mutex<()>,
    /// Held during a sync of the directory. It is locked after `mutex`.
    dir_mutex: Mutex<()>,
    has_failed: AtomicBool,
    /// The number of directory entries that the log has created, and how many of them are durable.
    dir_entries: AtomicU64,
    durable_dir_entries: AtomicU64,
}

impl SyncGate {
    /// Runs a sync of the log's files.
    pub(crate) fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.run_under(&self.0.mutex, sync)
    }

    /// Runs a sync of the log's directory. Syncs of its files need not wait for it.
    pub(crate) fn sync_dir(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.run_under(&self.0.dir_mutex, sync)
    }

    fn run_under(
        &self,
        mutex: &Mutex<()>,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let _guard = mutex.lock().unpoisoned();
        if self.has_failed() {
            return Err(io::Error::other("an earlier sync of this log failed"));
        }
        let synced = sync();
        // Running out of file descriptors means that the sync did not run, so nothing was lost.
        if synced
            .as_ref()
            .is_err_and(|error| !is_out_of_descriptors(error))
        {
            self.0.has_failed.store(true, Ordering::Release);
        }
        synced
    }

    /// Records that a file was created whose directory entry is not durable yet.
    pub(crate) fn add_dir_entry(&self) {
        let _before = self.0.dir_entries.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of directory entries that the log has created.
    pub(crate) fn dir_entries(&self) -> u64 {
        self.0.dir_entries.load(Ordering::Acquire)
    }

    /// Runs `sync` unless the first `dir_entries` directory entries are already durable.
    pub(crate) fn sync_dir_entries(
        &self,
        dir_entries: u64,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if self.0.durable_dir_entries.load(Ordering::Acquire) < dir_entries {
            self.sync_dir(sync)?;
            let _before = self
                .0
                .durable_dir_entries
                .fetch_max(dir_entries, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Whether the log holds the only clone of this `SyncGate`. That means that no flush is in
    /// flight, and the log has no entries in the shared journal.
    pub(crate) fn is_idle(&self) -> bool {
        let is_idle = Arc::strong_count(&self.0) == 1;
        // Pairs with the release when the last other holder dropped its reference.
        fence(Ordering::Acquire);
        is_idle
    }

    /// Whether a directory entry is not durable yet.
    pub(crate) fn has_unsynced_dir_entry(&self) -> bool {
        self.0.durable_dir_entries.load(Ordering::Acquire) < self.dir_entries()
    }

    /// Whether the log has lost a write.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Acquire)
    }
}
