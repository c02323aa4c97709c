//! The high watermarks that are saved inside the store's directory.
//!
//! One can lie beyond the end of its log, after a truncation or a power loss. It must go before the log grows again:
//! after a crash, the new records at those offsets would count as committed.

use std::path::Path;
use std::sync::Mutex;

use rivven_core_types::{LogError, Offset, PartitionId, PartitionMap, Unpoisoned as _, Vfs};

use crate::state_files::high_watermarks;

#[derive(Debug)]
pub(super) struct Checkpoint {
    /// Held while the file is replaced. Taken before all other locks.
    writing: Mutex<()>,
    /// The highest values that the file may have. `None` if it could not be read. Each append takes this
    /// lock, so it is never held during I/O.
    highest: Mutex<Option<PartitionMap<Offset>>>,
}

impl Checkpoint {
    pub(super) fn open(vfs: &dyn Vfs, dir: &Path) -> Self {
        let saved = high_watermarks::load(vfs, dir).ok();
        Self {
            writing: Mutex::default(),
            highest: Mutex::new(saved.map(|saved| raised(PartitionMap::default(), &saved))),
        }
    }

    /// Whether the file may have a high watermark above `end` for this log.
    pub(super) fn may_exceed(&self, partition: PartitionId, end: Offset) -> bool {
        let highest = self.highest.lock().unpoisoned();
        highest
            .as_ref()
            .is_none_or(|all| all.get(&partition) > Some(&end))
    }

    /// Durably replaces the file.
    pub(super) fn replace(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        new: &[(PartitionId, Offset)],
    ) -> Result<(), LogError> {
        let _turn = self.writing.lock().unpoisoned();
        self.write(vfs, dir, new)
    }

    /// Durably changes the file. It has only hints, so one that cannot be read is replaced by an empty one.
    pub(super) fn change(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        change: impl FnOnce(&mut Vec<(PartitionId, Offset)>),
    ) -> Result<(), LogError> {
        let _turn = self.writing.lock().unpoisoned();
        let mut saved = high_watermarks::load(vfs, dir).unwrap_or_default();
        change(&mut saved);
        self.write(vfs, dir, &saved)
    }

    fn write(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        new: &[(PartitionId, Offset)],
    ) -> Result<(), LogError> {
        let written = high_watermarks::save(vfs, dir, new);
        let highest = if written.is_ok() {
            Some(raised(PartitionMap::default(), new))
        } else {
            // After a crash, the file may have either contents.
            let old = self.highest.lock().unpoisoned().clone();
            old.map(|old| raised(old, new))
        };
        *self.highest.lock().unpoisoned() = highest;
        written
    }
}

fn raised(mut highest: PartitionMap<Offset>, to: &[(PartitionId, Offset)]) -> PartitionMap<Offset> {
    for (partition, offset) in to {
        if highest.get(partition) < Some(offset) {
            highest.insert(*partition, *offset);
        }
    }
    highest
}
