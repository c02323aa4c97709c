//! The two facts that reveal logs which were replaced by an older copy
//! (`docs/decisions/0021-records-are-destroyed-only-on-evidence.md`). Both are kept in the file
//! `POSITIONS` beside the store's directory, so they do not go back with it.
//!
//! - The *stamp* counts the checkpoints. It is written inside the directory first. A directory with a
//!   lower stamp is an older copy.
//! - A log's *position* is its high watermark, and the leader epoch of the record before that. A log
//!   that ends below its position, or has another epoch there, lacks committed records.

mod checkpoint;
mod conversion;
mod files;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{Gather as _, LogError, Offset, PartitionId, Unpoisoned, Vfs, VfsFile};

use self::checkpoint::Checkpoint;
pub(crate) use self::files::Position;
use self::files::Stored;
use self::table::{Change, Table};
use crate::disk::layout::partition_dir;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::high_watermarks;

/// The stamp and the positions of one store. Nothing is written before [`Positions::begin`].
#[derive(Debug)]
pub(crate) struct Positions {
    /// Each append takes this lock, so it is never held during I/O.
    table: Mutex<Table>,
    found: Mutex<Found>,
    /// Taken before `table`, so that changes reach the file in their order.
    writer: Mutex<Option<Writer>>,
    /// Held during a sync, so that no caller returns while another one syncs its writes.
    syncing: Mutex<()>,
    checkpoint: Checkpoint,
}

/// What the store found when it was opened. [`Positions::begin`] forgets it.
#[derive(Debug, Default)]
struct Found {
    has_no_positions: bool,
    is_older_directory: bool,
    /// The logs that have another leader epoch at their position.
    diverged: BTreeSet<PartitionId>,
}

#[derive(Debug)]
struct Writer {
    file: Arc<dyn VfsFile>,
    is_unsynced: bool,
    /// Whether the disk may still have a position that has been lowered since.
    has_unsynced_decrease: bool,
    /// Whether the next sync must write the whole table first.
    is_outdated: bool,
}

impl Writer {
    /// After a failure, the next sync writes the change and reports the error.
    fn write(&mut self, change: Change) {
        self.is_unsynced = true;
        self.has_unsynced_decrease |= change.is_decrease;
        self.is_outdated |= files::write_slot(&*self.file, change.slot, change.entry).is_err();
    }
}

impl Positions {
    /// Compares the store in `dir` with the files beside it. Its journal must have been replayed.
    pub(crate) fn open(vfs: &dyn Vfs, dir: &Path) -> Result<Self, LogError> {
        let inner_stamp = files::load_inner_stamp(vfs, dir)?;
        let stored = load_outer(vfs, dir, inner_stamp)?;
        let has_no_positions = stored.is_none();
        let Stored { stamp, logs } = stored.unwrap_or_default();
        let (diverged, logs): (BTreeMap<_, _>, _) =
            (logs.into_iter()).partition(|(id, position)| has_diverged(vfs, dir, *id, *position));
        let found = Found {
            has_no_positions,
            is_older_directory: inner_stamp < stamp,
            diverged: diverged.into_keys().gather(),
        };
        Ok(Self {
            table: Mutex::new(Table::new(stamp.max(inner_stamp), logs)),
            found: Mutex::new(found),
            writer: Mutex::default(),
            syncing: Mutex::default(),
            checkpoint: Checkpoint::open(vfs, dir),
        })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.found.lock().unpoisoned()
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unpoisoned()
    }

    pub(crate) fn is_older_directory(&self) -> bool {
        self.found().is_older_directory
    }

    /// The offset that each log must reach. A log that has diverged gets an offset that no log can
    /// reach. `None` if the store has kept no positions so far.
    pub(crate) fn offsets(&self) -> Option<BTreeMap<PartitionId, Offset>> {
        let found = self.found();
        let diverged = found.diverged.iter().map(|id| (*id, Offset::MAX));
        (!found.has_no_positions).then(|| self.table().offsets().chain(diverged).gather())
    }

    /// The checkpoint inside the directory, without the diverged logs. Their high watermarks would
    /// make the records of another history count as committed.
    pub(crate) fn load_checkpoint(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
    ) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        let mut saved = high_watermarks::load(vfs, dir)?;
        let found = self.found();
        saved.retain(|(partition, _)| !found.diverged.contains(partition));
        Ok(saved)
    }

    /// Accepts the logs as they are, and keeps the files from now on.
    pub(crate) fn begin(&self, vfs: &dyn Vfs, dir: &Path) -> Result<(), LogError> {
        let has_diverged = !self.found().diverged.is_empty();
        if has_diverged {
            let others = self.load_checkpoint(vfs, dir)?;
            self.checkpoint.replace(vfs, dir, &others)?;
        }
        let mut writer = self.writer();
        let stamp = self.table().stamp.saturating_add(1);
        files::create_inner_stamp(vfs, dir, stamp)?;
        let contents = {
            let mut table = self.table();
            table.stamp = stamp;
            table.lower_to_log_ends();
            table.encode()
        };
        let file = files::create(vfs, dir, &contents)?;
        conversion::remove(vfs, dir)?;
        *writer = Some(Writer {
            file,
            is_unsynced: false,
            has_unsynced_decrease: false,
            is_outdated: false,
        });
        *self.found() = Found::default();
        Ok(())
    }

    /// Notes where a log ends now, and its leader epochs.
    pub(crate) fn observe(&self, partition: PartitionId, end: Offset, epochs: &EpochTable) {
        self.table().observe(partition, end, epochs);
    }

    /// Durably lowers a log's saved high watermark, before the log gives up committed records from `end` on.
    pub(crate) fn lower_checkpoint(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        partition: PartitionId,
        end: Offset,
    ) -> Result<(), LogError> {
        if !self.checkpoint.may_exceed(partition, end) {
            return Ok(());
        }
        self.checkpoint.change(vfs, dir, |saved| {
            for (_, offset) in saved.iter_mut().filter(|(id, _)| *id == partition) {
                *offset = end.min(*offset);
            }
        })
    }

    /// Durably drops a saved high watermark beyond a log's `end`, before the log grows. It is not lowered, because the
    /// log may be an older copy whose last records were never committed.
    pub(crate) fn prepare_append(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        partition: PartitionId,
        end: Offset,
    ) -> Result<(), LogError> {
        if !self.checkpoint.may_exceed(partition, end) {
            return Ok(());
        }
        // A power loss shortens many logs at once, and this one write serves them all.
        let end_of = |id: PartitionId| {
            if id == partition {
                Some(end)
            } else {
                self.table().end(id)
            }
        };
        self.checkpoint.change(vfs, dir, |saved| {
            saved.retain(|(id, offset)| end_of(*id).is_none_or(|end| *offset <= end));
        })
    }

    /// Saves `high_watermarks` inside the directory. Then durably raises the stamp, and the positions to them.
    pub(crate) fn checkpoint(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        high_watermarks: &[(PartitionId, Offset)],
    ) -> Result<(), LogError> {
        self.checkpoint.replace(vfs, dir, high_watermarks)?;
        if self.writer().is_none() {
            self.table().checkpoint_in_memory(high_watermarks);
            return Ok(());
        }
        let stamp = self.table().stamp.saturating_add(1);
        files::overwrite_inner_stamp(vfs, dir, stamp)?;
        if let Some(writer) = &mut *self.writer() {
            self.table().checkpoint(stamp, high_watermarks);
            writer.is_outdated = true;
        }
        Ok(self.sync()?)
    }

    /// See [`rivven_core_types::LogStore::record_catch_up`].
    pub(crate) fn record(&self, partition: PartitionId, high_watermark: Offset, log_end: Offset) {
        self.change(|table| table.record(partition, high_watermark, log_end));
    }

    /// Durably lowers a position, before its log loses the records from `end` on.
    pub(crate) fn lower(
        &self,
        partition: PartitionId,
        end: Offset,
        epochs: &EpochTable,
    ) -> io::Result<()> {
        self.change(|table| table.lower(partition, end, epochs));
        self.sync_decreases()
    }

    /// Drops the position of a removed log. Call [`Self::sync_decreases`] before its successor is
    /// created.
    pub(crate) fn forget(&self, partition: PartitionId) {
        let _was_diverged = self.found().diverged.remove(&partition);
        self.change(|table| table.forget(partition));
    }

    fn change(&self, change: impl FnOnce(&mut Table) -> Option<Change>) {
        let mut writer = self.writer();
        let changed = change(&mut self.table());
        if let (Some(writer), Some(changed)) = (&mut *writer, changed) {
            writer.write(changed);
        }
    }

    /// Makes sure that the disk has no position above those in memory.
    pub(crate) fn sync_decreases(&self) -> io::Result<()> {
        let is_needed = (self.writer().as_ref()).is_some_and(|w| w.has_unsynced_decrease);
        if is_needed { self.sync() } else { Ok(()) }
    }

    /// Makes all changes durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let _turn = self.syncing.lock().unpoisoned();
        let file = match &mut *self.writer() {
            Some(writer) if writer.is_unsynced || writer.is_outdated => {
                if writer.is_outdated {
                    let contents = self.table().encode();
                    writer.file.write_all_at(&contents, 0)?;
                }
                (writer.is_unsynced, writer.is_outdated) = (false, false);
                Arc::clone(&writer.file)
            }
            Some(_) | None => return Ok(()),
        };
        let synced = file.sync_data();
        if let Some(writer) = &mut *self.writer() {
            // A failed sync may have dropped any of the writes.
            writer.is_outdated |= synced.is_err();
            writer.has_unsynced_decrease &= writer.is_outdated || writer.is_unsynced;
        }
        synced
    }
}

/// The stamp and the positions beside `dir`, whichever version wrote them.
fn load_outer(vfs: &dyn Vfs, dir: &Path, inner_stamp: u64) -> Result<Option<Stored>, LogError> {
    match conversion::load(vfs, dir, inner_stamp)? {
        Some(converted) => Ok(Some(converted)),
        None => Ok(files::load(vfs, dir)?),
    }
}

/// The positions of a store that is not open.
pub(crate) fn saved_positions(
    vfs: &dyn Vfs,
    dir: &Path,
) -> Result<BTreeMap<PartitionId, Position>, LogError> {
    let inner_stamp = files::load_inner_stamp(vfs, dir)?;
    Ok(load_outer(vfs, dir, inner_stamp)?.unwrap_or_default().logs)
}

/// Like [`Positions::is_older_directory`], for a store that is not open.
pub(crate) fn is_older_directory(vfs: &dyn Vfs, dir: &Path) -> Result<bool, LogError> {
    let inner_stamp = files::load_inner_stamp(vfs, dir)?;
    let outer = load_outer(vfs, dir, inner_stamp)?.unwrap_or_default();
    Ok(inner_stamp < outer.stamp)
}

/// Whether the record before the position has another leader epoch. A log whose epochs cannot be
/// read fails alone, when it is opened.
fn has_diverged(vfs: &dyn Vfs, dir: &Path, partition: PartitionId, position: Position) -> bool {
    let differs = |expected| {
        let epochs = EpochTable::load(vfs, &partition_dir(dir, partition));
        let found = epochs
            .ok()
            .flatten()
            .and_then(|e| e.before(position.offset));
        found.is_some_and(|found| found != expected)
    };
    position.offset == Offset::MAX || position.epoch.is_some_and(differs)
}
