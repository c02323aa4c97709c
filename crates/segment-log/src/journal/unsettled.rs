//! The files whose latest writes may be durable only in the journal.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::PartitionId;

use crate::disk::errors::is_shortage;
use crate::disk::open_files::{OpenFiles, PooledFile, Unsynced};
use crate::disk::sync_gate::SyncGate;
use crate::disk::tail::Unwritten;

/// The logs that have entries in one half of the journal which may not be durable in their own
/// files.
#[derive(Debug, Default)]
pub(super) struct Half {
    pub(super) logs: BTreeMap<PartitionId, Unsettled>,
    pub(super) files: usize,
    /// The sequence number of the last frame written to this half.
    pub(super) last: u64,
}

/// The files of one log that need a sync.
#[derive(Debug, Clone)]
pub(crate) struct Unsettled {
    pub(crate) partition: PartitionId,
    /// Whether the log acknowledges records before they are durable.
    pub(crate) is_lazy: bool,
    pub(crate) dir: Arc<Path>,
    pub(crate) files: Vec<Unsynced>,
    /// How many of the log's directory entries must be durable. See [`SyncGate::dir_entries`].
    pub(crate) dir_entries: u64,
    pub(crate) gate: SyncGate,
}

impl Unsettled {
    fn pooled(&self) -> impl Iterator<Item = &PooledFile> {
        self.files.iter().map(Unsynced::pooled)
    }

    /// Gives the operating system the writes that need a sync, ahead of [`Self::sync_written`].
    pub(super) fn empty_tails(&self) -> io::Result<()> {
        self.pooled().try_for_each(PooledFile::empty_tail)
    }

    /// Makes the log durable in its own files.
    pub(crate) fn sync(&self, open_files: &OpenFiles) -> io::Result<()> {
        let written = self.pooled().try_for_each(PooledFile::write_tail);
        self.sync_written(written, open_files)
    }

    /// Syncs the files after their tails were written with the result `written`.
    ///
    /// A newer tail stays in memory. `files` does not count its appends, so they remain unsynced until their own flush.
    pub(super) fn sync_written(
        &self,
        written: io::Result<()>,
        open_files: &OpenFiles,
    ) -> io::Result<()> {
        self.pooled().for_each(PooledFile::forbid_unused_tail);
        if written.as_ref().is_err_and(is_shortage) && !self.gate.has_failed() {
            return Err(Unwritten::error());
        }
        self.gate.run(|| {
            written?;
            for file in &self.files {
                if file.is_confirmed() {
                    continue;
                }
                file.sync()?;
                file.confirm();
            }
            let sync_dir = || open_files.with_descriptors(|vfs| vfs.sync_dir(&self.dir));
            self.gate
                .sync_dir_entries(self.dir_entries, || match sync_dir() {
                    // The log has been removed in the meantime.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    synced => synced,
                })
        })
    }
}

impl Half {
    pub(super) fn forget(&mut self, partition: PartitionId) {
        if let Some(log) = self.logs.remove(&partition) {
            self.files -= log.files.len();
        }
    }

    /// Drops the handles of the logs' files after they have been synced, so that they can be
    /// closed.
    pub(super) fn release_files(&mut self) {
        self.files = 0;
        self.logs.values_mut().for_each(|log| log.files.clear());
    }

    pub(super) fn add(&mut self, newer: &Unsettled) {
        let Some(known) = self.logs.get_mut(&newer.partition) else {
            self.files += newer.files.len();
            let _none = self.logs.insert(newer.partition, newer.clone());
            return;
        };
        known.is_lazy |= newer.is_lazy;
        known.dir_entries = known.dir_entries.max(newer.dir_entries);
        for file in &newer.files {
            match known.files.iter_mut().find(|known| known.is_same(file)) {
                Some(same) => same.update(file),
                None => {
                    self.files += 1;
                    known.files.push(file.clone());
                }
            }
        }
    }
}
