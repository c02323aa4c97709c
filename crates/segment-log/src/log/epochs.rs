//! The leader epochs of an open log: the rules for adding one, and when the table is saved.

use std::io;

use rivven_core_types::{LeaderEpoch, LogError, Offset};

use crate::log::directory::LogDir;
use crate::state_files::epoch_table::EpochTable;

/// The epoch table in memory, and whether its file is up to date.
pub(super) struct LeaderEpochs {
    table: EpochTable,
    /// Whether the file may differ from the table, in epochs that have no records in the log. It is
    /// saved before the next record.
    is_unsaved: bool,
}

impl LeaderEpochs {
    pub(super) const fn new(table: EpochTable, is_unsaved: bool) -> Self {
        Self { table, is_unsaved }
    }

    pub(super) const fn table(&self) -> &EpochTable {
        &self.table
    }

    pub(super) fn into_table(self) -> EpochTable {
        self.table
    }

    pub(super) const fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// Returns a copy of the table with this entry added, or `None` if no change is needed. The log
    /// has the offsets `log_start..end`.
    pub(super) fn with_entry(
        &self,
        epoch: LeaderEpoch,
        start: Offset,
        log_start: Offset,
        end: Offset,
    ) -> Result<Option<EpochTable>, LogError> {
        if self.table.contains(epoch, start) {
            return Ok(None);
        }
        if let Some((last, last_start)) = self.table.last()
            && last == epoch
            && last_start < end
        {
            // The epoch already has records, so its start offset is fixed.
            return Ok(None);
        }
        if start != end {
            // Any other start offset would contradict the epochs of the stored batches.
            return Err(LogError::OutOfRange {
                requested: start,
                start: log_start,
                end,
            });
        }
        if let Some(last) = self.table.has_records_above(epoch, end) {
            return Err(LogError::EpochRegression { last, found: epoch });
        }
        let mut epochs = self.table.clone();
        epochs.assign(epoch, start);
        Ok(Some(epochs))
    }

    /// Durably replaces the table.
    pub(super) fn replace(&mut self, dir: &LogDir, table: EpochTable) -> io::Result<()> {
        // A shortage may leave either table in the file.
        save(dir, &table).inspect_err(|_| self.is_unsaved = true)?;
        *self = Self::new(table, false);
        Ok(())
    }

    /// Changes the table in memory. `change` returns whether it has changed anything.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut EpochTable) -> bool) {
        self.is_unsaved |= change(&mut self.table);
    }

    /// Drops the epochs below the log start. The file may keep them, because recovery does the same.
    pub(super) fn trim(&mut self, log_start: Offset) {
        self.table.trim(log_start);
    }

    /// Durably saves the table if its file may differ.
    pub(super) fn save_if_needed(&mut self, dir: &LogDir) -> io::Result<()> {
        if self.is_unsaved {
            save(dir, &self.table)?;
            self.is_unsaved = false;
        }
        Ok(())
    }
}

fn save(dir: &LogDir, table: &EpochTable) -> io::Result<()> {
    dir.files()
        .with_descriptors(|vfs| table.save(vfs, dir.path()))
}
