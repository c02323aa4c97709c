//! Log removal. [`rivven_core_types::LogStore::remove`] marks the log as removed in one small file
//! before it returns. The segments may be many and large, so a background job deletes them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use rivven_core_types::{LogError, Offset, PartitionId, RemovalJob, Unpoisoned, Vfs};

use crate::disk::errors::is_shortage;
use crate::disk::layout::partition_dir;
use crate::log::directory::LogContext;
use crate::segment::Segment;
use crate::segment::trash::Trash;
use crate::state_files::meta::{Meta, Pending};

/// The removed logs whose files still exist. Clones share the set.
#[derive(Debug, Clone, Default)]
pub(crate) struct Removals(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// The value says whether a thread is deleting the log's files right now.
    logs: Mutex<BTreeMap<PartitionId, bool>>,
    /// The logs that a shortage has kept from being marked as removed.
    delayed: Mutex<BTreeSet<PartitionId>>,
    /// The logs whose last deletion has failed.
    failed: Mutex<BTreeSet<PartitionId>>,
    /// Notified whenever a deletion ends.
    ended: Condvar,
    /// Whether a removal job exists.
    has_job: AtomicBool,
}

/// Clears `has_job` when dropped, whether or not the job ran or succeeded.
struct Job(Removals);

impl Drop for Job {
    fn drop(&mut self) {
        self.0.0.has_job.store(false, Ordering::Release);
    }
}

impl Removals {
    fn logs(&self) -> MutexGuard<'_, BTreeMap<PartitionId, bool>> {
        self.0.logs.lock().unpoisoned()
    }

    pub(crate) fn contains(&self, partition: PartitionId) -> bool {
        self.logs().contains_key(&partition)
    }

    /// Whether a shortage has made the log's last removal fail. It must be repeated before the
    /// partition gets a new log.
    pub(crate) fn is_delayed(&self, partition: PartitionId) -> bool {
        self.0.delayed.lock().unpoisoned().contains(&partition)
    }

    fn has_failed(&self, partition: PartitionId) -> bool {
        self.0.failed.lock().unpoisoned().contains(&partition)
    }

    /// Claims the deletion of a log, after waiting for any deletion in progress. Returns `false` if
    /// nothing is left to delete.
    fn claim(&self, partition: PartitionId) -> bool {
        let in_progress = |logs: &mut BTreeMap<_, _>| logs.get(&partition) == Some(&true);
        let waited = self.0.ended.wait_while(self.logs(), in_progress);
        let mut logs = waited.unpoisoned();
        logs.get_mut(&partition).is_some_and(|in_progress| {
            *in_progress = true;
            true
        })
    }

    fn release(&self, partition: PartitionId, is_gone: bool) {
        let mut logs = self.logs();
        let mut failed = self.0.failed.lock().unpoisoned();
        if is_gone {
            let _had_failed = failed.remove(&partition);
            let _previous = logs.remove(&partition);
        } else {
            let _is_new = failed.insert(partition);
            let _previous = logs.insert(partition, false);
        }
        self.0.ended.notify_all();
    }

    /// Durably marks a log as removed. Returns `false` if there is no such log.
    pub(crate) fn mark_removed(
        &self,
        context: &LogContext,
        partition: PartitionId,
    ) -> Result<bool, LogError> {
        let marked = self.write_mark(context, partition);
        let mut delayed = self.0.delayed.lock().unpoisoned();
        let _has_changed = match &marked {
            Ok(_) => delayed.remove(&partition),
            Err(LogError::Io(error)) => is_shortage(error) && delayed.insert(partition),
            Err(error) => error.is_shortage() && delayed.insert(partition),
        };
        marked
    }

    fn write_mark(&self, context: &LogContext, partition: PartitionId) -> Result<bool, LogError> {
        let dir = partition_dir(&context.dir, partition);
        if self.contains(partition) || !context.vfs().exists(&dir)? {
            return Ok(false);
        }
        let meta = Meta {
            partition,
            log_start: Offset::ZERO,
            pending: Pending::Remove,
            lazy: false,
        };
        context
            .open_files
            .with_descriptors(|vfs| meta.save(vfs, &dir))?;
        context.journal.leave(partition, true)?;
        let _had_failed = context.journal.failed().remove(&partition);
        let _new = self.logs().insert(partition, false);
        Ok(true)
    }

    /// See [`rivven_core_types::LogStore::removal_job`].
    pub(crate) fn job(&self, context: &LogContext) -> Option<RemovalJob> {
        context.trash.enable();
        if !context.open_files.has_returned() && self.logs().is_empty() && context.trash.is_empty()
        {
            return None;
        }
        if self.0.has_job.swap(true, Ordering::AcqRel) {
            return None;
        }
        let job = Job(self.clone());
        let (removals, context) = (self.clone(), context.clone());
        Some(Box::new(move || {
            let _guard = job;
            context.open_files.close_returned();
            let removed: Vec<PartitionId> = removals.logs().keys().copied().collect();
            let purge = || Ok(context.trash.purge(context.vfs())?);
            let mut outcome = purge();
            for partition in removed
                .into_iter()
                .take_while(|_| !context.trash.is_paused())
            {
                if let Err(error) = removals.finish(&context, partition).and_then(|()| purge()) {
                    outcome = Err(error);
                }
            }
            outcome
        }))
    }

    /// Deletes the directory of a log that this process has removed, unless that is already done.
    /// The segment files are only renamed and are unlinked later, so a new log for the same
    /// partition does not wait for their deletion.
    pub(crate) fn finish(
        &self,
        context: &LogContext,
        partition: PartitionId,
    ) -> Result<(), LogError> {
        if !self.claim(partition) {
            return Ok(());
        }
        let mut finished =
            delete_if_removed(context.vfs(), &context.trash, &context.dir, partition);
        if finished.is_ok() && self.has_failed(partition) {
            finished = delete_if_empty(context, partition);
        }
        self.release(partition, finished.is_ok());
        finished
    }
}

/// A deletion that has failed at its last step leaves a directory without `meta`.
fn delete_if_empty(context: &LogContext, partition: PartitionId) -> Result<(), LogError> {
    let vfs = context.vfs();
    let dir = partition_dir(&context.dir, partition);
    if vfs.exists(&dir)? && vfs.read_dir(&dir)?.is_empty() {
        remove_directory(vfs, &context.trash, &dir)?;
    }
    Ok(vfs.sync_dir(&context.dir)?)
}

/// Deletes the files of a log whose `meta` marks it as removed.
pub(crate) fn delete_if_removed(
    vfs: &dyn Vfs,
    trash: &Trash,
    store: &Path,
    partition: PartitionId,
) -> Result<(), LogError> {
    let dir = partition_dir(store, partition);
    if !vfs.exists(&dir)? {
        return Ok(());
    }
    // A corrupt `meta` is reported when the log is opened.
    match Meta::load(vfs, &dir, partition) {
        Ok(Some(meta)) if meta.pending == Pending::Remove => {
            remove_directory(vfs, trash, &dir)?;
            Ok(vfs.sync_dir(store)?)
        }
        Ok(_) | Err(LogError::Corrupt { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Deletes the directory of a removed log. `meta` is deleted last.
fn remove_directory(vfs: &dyn Vfs, trash: &Trash, dir: &Path) -> io::Result<()> {
    for (_, path) in Segment::list(vfs, dir)? {
        trash.discard_segment(vfs, &path)?;
    }
    for path in vfs.read_dir(dir)? {
        if !Meta::is_meta_file(&path) {
            vfs.remove_file(&path)?;
        }
    }
    vfs.sync_dir(dir)?;
    vfs.remove_dir_all(dir)
}
