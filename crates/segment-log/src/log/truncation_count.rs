//! The log's part in [`crate::state_files::truncations`].

use rivven_core_types::{LogError, ReplicaLog};

use super::SegmentLog;
use crate::disk::errors::irreversible;
use crate::state_files::truncations;

impl SegmentLog {
    /// Durably raises the log's count of truncations, and returns it.
    pub(crate) fn count_truncation(&mut self) -> Result<u64, LogError> {
        self.begin_change()?;
        let (files, dir) = (self.dir.files(), self.dir.path());
        let raised = files.with_descriptors(|vfs| truncations::raise_count(vfs, dir));
        let synced = raised.and_then(|count| {
            let sync = || files.with_descriptors(|vfs| vfs.sync_dir(dir));
            self.flusher.gate().sync_dir(sync).map_err(irreversible)?;
            Ok(count)
        });
        self.poison_on_error(synced, self.log_end())
    }
}
