//! Saves the published high watermarks in the log store.

use std::collections::BTreeMap;
use std::sync::Mutex;

use rivven_core_types::{LogError, LogStore, Offset, PartitionId, Unpoisoned as _};

use crate::driver::shard::published::StatusTable;

/// The saves of one manager's high watermarks, one at a time.
///
/// An unclean election or a mirror's resync truncates committed records. No older high watermark may be saved once other
/// records have their offsets: after a crash, those would count as committed.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    statuses: StatusTable,
    /// Held from the reading of the high watermarks until they are saved.
    saving: Mutex<()>,
}

impl Checkpoints {
    pub(crate) const fn new(statuses: StatusTable) -> Self {
        Self {
            statuses,
            saving: Mutex::new(()),
        }
    }

    /// Whether a high watermark has changed since the last save, and no save is in progress.
    pub(super) fn is_due(&self) -> bool {
        self.saving.try_lock().is_ok() && self.statuses.read().unpoisoned().is_unsaved()
    }

    /// Saves the high watermarks if any has changed. It blocks on the disk.
    pub(crate) fn save(&self, logs: &dyn LogStore) {
        let _turn = self.saving.lock().unpoisoned();
        let Some(high_watermarks) = self.statuses.read().unpoisoned().take_high_watermarks() else {
            return;
        };
        self.note(logs.save_checkpoint(&high_watermarks));
    }

    /// Waits for a save in progress, and then lowers a log's saved high watermark to `end`. Publish the log's status
    /// first, so that no later save has the old one. It blocks on the disk.
    pub(crate) fn lower(&self, logs: &dyn LogStore, partition: PartitionId, end: Offset) {
        self.change(logs, |saved| {
            match saved.iter_mut().find(|(id, _)| *id == partition) {
                Some((_, offset)) if *offset > end => *offset = end,
                _ => return false,
            }
            true
        });
    }

    /// Drops the saved high watermarks that lie beyond these log ends. They are not lowered, because such a
    /// log may be an older copy whose last records were never committed. It blocks on the disk.
    pub(crate) fn drop_beyond(&self, logs: &dyn LogStore, ends: &BTreeMap<PartitionId, Offset>) {
        self.change(logs, |saved| {
            let before = saved.len();
            saved.retain(|(id, offset)| ends.get(id).is_none_or(|end| offset <= end));
            saved.len() < before
        });
    }

    /// `edit` returns whether it has changed something.
    fn change(
        &self,
        logs: &dyn LogStore,
        edit: impl FnOnce(&mut Vec<(PartitionId, Offset)>) -> bool,
    ) {
        let _turn = self.saving.lock().unpoisoned();
        let changed = logs.load_checkpoint().and_then(|mut saved| {
            if edit(&mut saved) {
                logs.save_checkpoint(&saved)?;
            }
            Ok(())
        });
        self.note(changed);
    }

    /// After a failure, the next save tries again.
    fn note(&self, saved: Result<(), LogError>) {
        if let Err(error) = saved {
            // The checkpoint is only a hint. Without it, a new leader's high watermark starts lower and
            // catches up.
            tracing::warn!(%error, "the high-watermark checkpoint was not saved");
            self.statuses.read().unpoisoned().mark_unsaved();
        }
    }
}
