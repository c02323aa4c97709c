//! What a log's syncs have said about lost writes.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

use crate::open_files::lacks_descriptor;

/// Serialises the syncs of one log and remembers a failed one: the operating system reports a lost
/// write to one sync only, so that a later one must not count as a success.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncGate(Arc<Gate>);

#[derive(Debug, Default)]
struct Gate {
    turn: Mutex<()>,
    has_failed: AtomicBool,
    /// Names that the log has given to new files, and how many of them are durable.
    names: AtomicU64,
    durable_names: AtomicU64,
}

impl SyncGate {
    /// Runs a sync of the log's files.
    pub(crate) fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _turn = self.0.turn.lock().unwrap_or_else(PoisonError::into_inner);
        if self.has_failed() {
            return Err(io::Error::other("an earlier sync of this log failed"));
        }
        let synced = sync();
        // Without a descriptor nothing was synced, and nothing lost.
        if synced.as_ref().is_err_and(|error| !lacks_descriptor(error)) {
            self.0.has_failed.store(true, Ordering::Release);
        }
        synced
    }

    /// A file was made, whose name is not durable.
    pub(crate) fn add_name(&self) {
        let _before = self.0.names.fetch_add(1, Ordering::AcqRel);
    }

    /// How many names the log has given.
    pub(crate) fn names(&self) -> u64 {
        self.0.names.load(Ordering::Acquire)
    }

    /// Makes so many names durable, if they are not.
    pub(crate) fn sync_names(
        &self,
        names: u64,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if self.0.durable_names.load(Ordering::Acquire) < names {
            sync()?;
            let _before = self.0.durable_names.fetch_max(names, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Whether the log alone holds it: no flush is under way, and nothing of the log stands in the journal.
    pub(crate) fn is_idle(&self) -> bool {
        let is_idle = Arc::strong_count(&self.0) == 1;
        // With the release by which the last other holder let go.
        fence(Ordering::Acquire);
        is_idle
    }

    /// Whether a name is not durable yet.
    pub(crate) fn owes_a_name(&self) -> bool {
        self.0.durable_names.load(Ordering::Acquire) < self.names()
    }

    /// Whether the log has lost a write.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Acquire)
    }
}
