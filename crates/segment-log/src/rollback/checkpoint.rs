//! The high watermarks that are saved inside the store's directory.
//!
//! One can lie beyond the end of its log, after a truncation or a power loss. It must go before the log grows again:
//! after a crash, the new records at those offsets would count as committed.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Mutex;

use rivven_core_types::{LogError, Offset, PartitionId, Unpoisoned as _, Vfs};

use crate::state_files::high_watermarks;

type HighWatermarks = Vec<(PartitionId, Offset)>;

#[derive(Debug)]
pub(super) struct Checkpoint {
    /// Held while the file is replaced. Taken before all other locks.
    writing: Mutex<()>,
    /// The highest values that the file may have, sorted. `None` if it could not be read. Each append takes this
    /// lock, so it is never held during I/O.
    highest: Mutex<Option<HighWatermarks>>,
}

impl Checkpoint {
    pub(super) fn open(vfs: &dyn Vfs, dir: &Path) -> Self {
        Self {
            writing: Mutex::default(),
            highest: Mutex::new(high_watermarks::load(vfs, dir).ok().map(sorted)),
        }
    }

    /// Whether the file may have a high watermark above `end` for this log.
    pub(super) fn may_exceed(&self, partition: PartitionId, end: Offset) -> bool {
        self.highest.lock().unpoisoned().as_ref().is_none_or(|all| {
            let found = all.binary_search_by_key(&partition, |(id, _)| *id);
            found.is_ok_and(|at| all[at].1 > end)
        })
    }

    /// Durably replaces the file.
    pub(super) fn replace(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        new: &[(PartitionId, Offset)],
    ) -> Result<(), LogError> {
        let _turn = self.writing.lock().unpoisoned();
        self.write(vfs, dir, new.to_vec())
    }

    /// Durably changes the file. It has only hints, so one that cannot be read is replaced by an empty one.
    pub(super) fn change(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        change: impl FnOnce(&mut HighWatermarks),
    ) -> Result<(), LogError> {
        let _turn = self.writing.lock().unpoisoned();
        let mut saved = high_watermarks::load(vfs, dir).unwrap_or_default();
        change(&mut saved);
        self.write(vfs, dir, saved)
    }

    fn write(&self, vfs: &dyn Vfs, dir: &Path, new: HighWatermarks) -> Result<(), LogError> {
        let written = high_watermarks::save(vfs, dir, &new);
        let highest = if written.is_ok() {
            Some(sorted(new))
        } else {
            // After a crash, the file may have either contents.
            let old = self.highest.lock().unpoisoned().clone();
            old.map(|old| sorted([old, new].concat()))
        };
        *self.highest.lock().unpoisoned() = highest;
        written
    }
}

/// Sorts by partition, and keeps the highest value of each.
fn sorted(mut all: HighWatermarks) -> HighWatermarks {
    all.sort_unstable_by_key(|(partition, offset)| (*partition, Reverse(*offset)));
    all.dedup_by_key(|(partition, _)| *partition);
    all
}
