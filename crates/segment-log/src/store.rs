//! [`SegmentLogStore`]: all partition logs of one node, in one directory.

mod data_dir;
pub(crate) mod kept;
mod on_demand;
mod prepared;
mod removal;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{
    DiskRoom, Gather as _, JournalJob, LogError, LogStore, NewLog, Offset, OpenedLog, OsVfs,
    PartitionId, RemovalJob, ReplicaLog as _, UnixMillis, Unpoisoned, Vfs,
};

use self::kept::KeptLogs;
use self::on_demand::LogOnDemand;
use self::prepared::Prepared;
use self::removal::Removals;
use crate::config::{SegmentLogConfig, SegmentLogError};
use crate::disk::errors::classify_retryable;
use crate::disk::headroom::Headroom;
use crate::disk::layout::{make_directory, partition_dir, partitions};
use crate::disk::open_files::OpenFiles;
use crate::journal::Journal;
use crate::log::SegmentLog;
use crate::log::creation::InitialState;
use crate::log::directory::LogContext;
use crate::log::idle::IdleLog;
use crate::rollback::Positions;
use crate::segment::trash::Trash;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::scrub_progress::ScrubProgress;
use crate::state_files::stored_logs::{Entry, STORED_LOGS, StoredLogs};
use crate::state_files::{loss_record, shutdown};

/// The partition logs in one directory. Each partition has a subdirectory named
/// `<topic uuid>-<index>`, and the store also holds the high-watermark checkpoint.
///
/// Only one store may use a directory at a time. [`SegmentLogStore::open_dir`] enforces this with a
/// file lock. Clones share the same store.
#[derive(Debug, Clone)]
pub struct SegmentLogStore(Arc<Store>);

/// A recovered log, and its [`OpenedLog::cut_bytes`].
type Recovered = ((IdleLog, EpochTable), u64);

/// The state shared by the clones of a store.
#[derive(Debug)]
struct Store {
    context: LogContext,
    /// Whether the previous process shut down uncleanly and the machine has rebooted since, which
    /// loses data that was only in the page cache. [`LogStore::mark_running`] clears it after every
    /// log has been opened.
    after_unclean_stop: AtomicBool,
    removals: Removals,
    prepared: Prepared,
    /// The logs that [`LogStore::recover`] has read, until they are opened or removed. Opening one
    /// needs no file descriptor.
    recovered: Mutex<BTreeMap<PartitionId, Recovered>>,
    /// `None` until [`LogStore::remember_stored`] is called.
    stored_logs: Mutex<Option<StoredLogs>>,
    /// The new logs that `stored_logs` lacks so far. None of them is opened before it is listed.
    unlisted: Mutex<BTreeSet<PartitionId>>,
    positions: Positions,
    scrubbed: ScrubProgress,
    headroom: Headroom,
}

impl SegmentLogStore {
    /// Opens the store in the data directory `path`, with the operating system's file system and
    /// the default [`SegmentLogConfig`]. Creates the directory if it does not exist.
    ///
    /// The logs are stored in `path/logs`, and nothing is written outside `path`. The directory
    /// stays locked until the store, its clones, its logs and their jobs have been dropped. This
    /// call blocks.
    ///
    /// # Errors
    /// [`SegmentLogError::Locked`] if another store was opened this way and still uses the
    /// directory. [`SegmentLogError::DataDir`] if the directory cannot be created or locked.
    pub fn open_dir(path: impl AsRef<Path>) -> Result<Self, SegmentLogError> {
        Self::open_dir_with(path, SegmentLogConfig::default())
    }

    /// Like [`SegmentLogStore::open_dir`], with the given settings.
    pub fn open_dir_with(
        path: impl AsRef<Path>,
        config: SegmentLogConfig,
    ) -> Result<Self, SegmentLogError> {
        config.validate()?;
        let (logs, lock) = data_dir::lock(path.as_ref())?;
        Self::open_validated(logs, Arc::new(OsVfs), config, Some(lock))
    }

    /// Opens the store in `dir` on the file system `vfs`. Creates the directory if needed,
    /// completes interrupted removals and replays the journal. It opens no log.
    ///
    /// Unlike [`SegmentLogStore::open_dir`], this takes no lock, and [`LogStore::remember_stored`]
    /// writes `STORED-LOGS` and other small files to the parent of `dir`.
    pub fn open(
        dir: impl Into<PathBuf>,
        vfs: Arc<dyn Vfs>,
        config: SegmentLogConfig,
    ) -> Result<Self, SegmentLogError> {
        config.validate()?;
        Self::open_validated(dir.into().into(), vfs, config, None)
    }

    fn open_validated(
        dir: Arc<Path>,
        vfs: Arc<dyn Vfs>,
        config: SegmentLogConfig,
        lock: Option<File>,
    ) -> Result<Self, SegmentLogError> {
        make_directory(vfs.as_ref(), &dir).map_err(LogError::from)?;
        let unclean = shutdown::may_have_lost_writes(vfs.as_ref(), &dir).map_err(LogError::from)?;
        let headroom = Headroom::default();
        let trash = Trash::open(vfs.as_ref(), Arc::clone(&dir), headroom.clone())
            .map_err(LogError::from)?;
        kept::bring_back(vfs.as_ref(), &dir).map_err(LogError::from)?;
        if let Err(error) = kept::remove_unfinished_copies(vfs.as_ref(), &dir) {
            tracing::warn!(%error, "cannot delete an unfinished copy of truncated records");
        }
        for partition in partitions(vfs.as_ref(), &dir).map_err(LogError::from)? {
            removal::delete_if_removed(vfs.as_ref(), &trash, &dir, partition)?;
        }
        let open_files = OpenFiles::new(Arc::clone(&vfs), config.max_open_files, lock);
        // Replay after the removals, so that it does not bring back files of a removed log.
        let journal = Journal::open(vfs.as_ref(), open_files.clone(), Arc::clone(&dir), &config)?;
        let positions = Positions::open(vfs.as_ref(), &dir)?;
        let stored = partitions(vfs.as_ref(), &dir).map_err(LogError::from)?;
        let scrubbed = ScrubProgress::load(vfs.as_ref(), &dir, &stored);
        Ok(Self(Arc::new(Store {
            context: LogContext {
                dir,
                config,
                journal,
                open_files,
                trash,
            },
            after_unclean_stop: AtomicBool::new(unclean),
            removals: Removals::default(),
            prepared: Prepared::default(),
            recovered: Mutex::default(),
            stored_logs: Mutex::default(),
            unlisted: Mutex::default(),
            positions,
            scrubbed,
            headroom,
        })))
    }

    /// Opens a partition's log, and creates it if it does not exist. Drop any earlier log of the
    /// same partition first.
    ///
    /// Also returns the number of bytes that recovery has truncated from a torn tail. The count is
    /// reported on every open until [`LogStore::acknowledge_cut`] clears it.
    pub fn open_log(&self, partition: PartitionId) -> Result<(SegmentLog, u64), LogError> {
        self.open_or_create(partition, &InitialState::default())
            .map_err(classify_retryable)
    }

    /// Like [`LogStore::recover`], and returns the log end offset before the truncated bytes.
    pub fn recover_log(&self, partition: PartitionId) -> Result<(Offset, u64), LogError> {
        if !self.is_stored(partition)? {
            return Ok((Offset::ZERO, 0));
        }
        let (mut log, cut_bytes) = self.open_log(partition)?;
        let end = log.log_end();
        log.prepare_for_idle();
        if let Some(idle) = IdleLog::pack(&log) {
            let recovered = ((idle, log.into_epochs()), cut_bytes);
            let _none = self.recovered().insert(partition, recovered);
        }
        Ok((end, cut_bytes))
    }

    /// The highest saved high watermark of each partition. A log that ends below it has lost
    /// committed records. A log that has other records there than it had gets [`Offset::MAX`].
    ///
    /// After [`LogStore::remember_stored`], these offsets are saved in the parent of the store's
    /// directory, so they do not go back with a log. That call also accepts the logs as they are.
    pub fn committed_offsets(&self) -> Result<BTreeMap<PartitionId, Offset>, LogError> {
        match self.positions().offsets() {
            Some(offsets) => Ok(offsets),
            None => Ok(self.load_checkpoint()?.into_iter().gather()),
        }
    }

    /// Whether the store's whole directory was deleted, or replaced by a copy from before its last
    /// checkpoint. Any log may then lack its latest records. False after [`LogStore::remember_stored`].
    pub fn is_older_copy(&self) -> bool {
        self.positions().is_older_directory()
    }

    /// Whether the previous process has crashed and the machine has restarted since, which loses the
    /// page cache. False after [`LogStore::mark_running`].
    pub fn may_have_lost_writes(&self) -> bool {
        self.0.after_unclean_stop.load(Ordering::Acquire)
    }

    /// Sets the free space that copies of truncated records, corrupt logs and waiting deletions leave
    /// to the logs. It is capped at a tenth of the disk. The default is 8 GiB.
    pub fn set_headroom(&self, bytes: u64) {
        self.0.headroom.set(bytes);
    }

    /// The logs that were set aside, and the copies of truncated records.
    pub const fn kept(&self) -> KeptLogs<'_> {
        KeptLogs(self)
    }

    fn open_or_create(
        &self,
        partition: PartitionId,
        initial: &InitialState,
    ) -> Result<(SegmentLog, u64), LogError> {
        let _stale = self.recovered().remove(&partition);
        if self.0.removals.is_delayed(partition) {
            let _existed = self.0.removals.mark_removed(self.context(), partition)?;
        }
        self.0.removals.finish(self.context(), partition)?;
        // Complete a removal that failed before it was added to `removals`.
        removal::delete_if_removed(self.vfs(), &self.context().trash, self.dir(), partition)?;
        // This process may have had the log open before, so it may still have journal entries.
        self.context().journal.leave(partition, false)?;
        self.0.prepared.note_use(partition);
        let (log, mut cut_bytes) = SegmentLog::open(self.context(), partition, initial)?;
        let is_unlisted = self.unlisted().contains(&partition);
        if is_unlisted {
            self.update_stored_logs(Entry::Stored, &[partition])?;
        }
        // `initial.lazy` is set only for a log that is being created, which has nothing to lose.
        let unclean = self.0.after_unclean_stop.load(Ordering::Acquire) && !initial.lazy;
        if unclean && log.is_lazy() && cut_bytes == 0 {
            tracing::warn!(%partition, "an unclean stop may have lost records of the page cache");
            cut_bytes = loss_record::add(self.vfs(), &partition_dir(self.dir(), partition), 1)?;
        }
        self.observe(&log);
        Ok((log, cut_bytes))
    }

    /// Call it before the directories of new logs are created.
    fn begin_creation(&self, partitions: &[PartitionId]) -> Result<(), LogError> {
        if self.stored_logs().is_none() {
            return Ok(());
        }
        // Make the removal of an earlier log's position durable first, so that the new log is
        // not mistaken for an older copy of that log.
        self.positions().sync_decreases()?;
        self.unlisted().extend(partitions);
        Ok(())
    }

    /// Records in `STORED-LOGS` that logs have been created or removed.
    fn update_stored_logs(&self, entry: Entry, partitions: &[PartitionId]) -> Result<(), LogError> {
        let mut list = self.stored_logs();
        let Some(list) = list.as_mut() else {
            return Ok(());
        };
        if entry == Entry::Removed {
            for partition in partitions {
                self.positions().forget(*partition);
            }
        }
        let path = self.stored_logs_path();
        list.compact(self.vfs(), &path)?;
        list.add_all(self.vfs(), &path, entry, partitions)?;
        self.unlisted().retain(|it| !partitions.contains(it));
        Ok(())
    }

    fn unlisted(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.0.unlisted.lock().unpoisoned()
    }

    pub(crate) fn context(&self) -> &LogContext {
        &self.0.context
    }

    fn vfs(&self) -> &dyn Vfs {
        self.context().vfs()
    }

    fn dir(&self) -> &Path {
        &self.context().dir
    }

    fn recovered(&self) -> MutexGuard<'_, BTreeMap<PartitionId, Recovered>> {
        self.0.recovered.lock().unpoisoned()
    }

    /// Whether the partition has a log on disk.
    fn is_stored(&self, partition: PartitionId) -> io::Result<bool> {
        Ok(!self.0.removals.contains(partition)
            && self.vfs().exists(&partition_dir(self.dir(), partition))?)
    }

    fn stored_logs_path(&self) -> PathBuf {
        self.dir().with_file_name(STORED_LOGS)
    }

    fn stored_logs(&self) -> MutexGuard<'_, Option<StoredLogs>> {
        self.0.stored_logs.lock().unpoisoned()
    }

    pub(crate) fn positions(&self) -> &Positions {
        &self.0.positions
    }

    /// Records the log's end and epochs for the detection of rollbacks. Call it after each change
    /// of a log.
    fn observe(&self, log: &SegmentLog) {
        let positions = self.positions();
        positions.observe(log.partition(), log.log_end(), log.epochs());
    }

    /// Lists the partition directories, including those whose removal an earlier process did not
    /// complete.
    fn directories(&self) -> io::Result<Vec<PartitionId>> {
        let mut found = partitions(self.vfs(), self.dir())?;
        found.retain(|partition| !self.0.removals.contains(*partition));
        Ok(found)
    }
}

impl LogStore for SegmentLogStore {
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError> {
        let recovered = self.recovered().remove(&partition);
        if let Some((recovered, cut_bytes)) = recovered {
            return Ok(OpenedLog {
                log: Box::new(LogOnDemand::idle(self.clone(), partition, recovered)),
                cut_bytes,
            });
        }
        if self.0.removals.is_delayed(partition) || !self.is_stored(partition)? {
            return Ok(OpenedLog {
                log: Box::new(LogOnDemand::unwritten(self.clone(), partition)),
                cut_bytes: 0,
            });
        }
        let (log, cut_bytes) = self.open_log(partition)?;
        Ok(OpenedLog {
            log: Box::new(LogOnDemand::opened(self.clone(), log)),
            cut_bytes,
        })
    }

    fn prepare(&self, logs: &[NewLog]) {
        self.prepare_logs(logs);
    }

    fn recover(&self, partition: PartitionId) -> Result<u64, LogError> {
        Ok(self.recover_log(partition)?.1)
    }

    fn keep_truncated(
        &self,
        partition: PartitionId,
        time: UnixMillis,
        base: Offset,
        batches: &[u8],
    ) -> Result<bool, LogError> {
        self.kept().keep_truncated(partition, time, base, batches)?;
        Ok(true)
    }

    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError> {
        let dir = partition_dir(self.dir(), partition);
        loss_record::clear(self.vfs(), &dir)?;
        if let Some((_, cut_bytes)) = self.recovered().get_mut(&partition) {
            *cut_bytes = 0;
        }
        Ok(())
    }

    fn mark_running(&self) -> Result<(), LogError> {
        shutdown::mark_running(self.vfs(), self.dir())?;
        self.context().trash.set_paused(false);
        self.0.after_unclean_stop.store(false, Ordering::Release);
        Ok(())
    }

    fn mark_stopped(&self) -> Result<(), LogError> {
        self.context().trash.set_paused(true);
        self.context().journal.settle()?;
        self.0.scrubbed.save(self.vfs(), self.dir());
        Ok(shutdown::mark_stopped(self.vfs(), self.dir())?)
    }

    fn commit_journal(&self) -> bool {
        self.context().journal.commit()
    }

    fn journal_job(&self, early: bool) -> Option<JournalJob> {
        if early {
            self.context().open_files.sweep();
        }
        self.context().journal.job(early)
    }

    fn failed_logs(&self) -> Vec<PartitionId> {
        self.context().journal.failed().iter().copied().collect()
    }

    fn write_back(&self) {
        self.context().journal.write_back();
    }

    fn room(&self) -> Result<Option<DiskRoom>, LogError> {
        Ok(self.vfs().room(self.dir())?)
    }

    fn remove(&self, partition: PartitionId) -> Result<(), LogError> {
        let _stale = self.recovered().remove(&partition);
        let _obsolete = self.0.prepared.take(partition);
        self.0.scrubbed.forget(partition);
        if self.0.removals.mark_removed(self.context(), partition)? {
            self.update_stored_logs(Entry::Removed, &[partition])?;
        }
        Ok(())
    }

    fn removal_job(&self) -> Option<RemovalJob> {
        self.0.removals.job(self.context())
    }

    fn list(&self) -> Result<Vec<PartitionId>, LogError> {
        Ok(self.directories()?)
    }

    fn remembered(&self) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        StoredLogs::load(self.vfs(), &self.stored_logs_path())
    }

    fn remember_stored(&self) -> Result<(), LogError> {
        let mut list = self.stored_logs();
        self.positions().begin(self.vfs(), self.dir())?;
        *list = Some(StoredLogs::rewrite(
            self.vfs(),
            &self.stored_logs_path(),
            &self.directories()?,
        )?);
        Ok(())
    }

    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        self.positions().load_checkpoint(self.vfs(), self.dir())
    }

    fn record_catch_up(&self, partition: PartitionId, high_watermark: Offset, log_end: Offset) {
        self.positions().record(partition, high_watermark, log_end);
    }

    fn sync_catch_ups(&self) {
        // The next checkpoint tries again, and reports a failure.
        if let Err(error) = self.positions().sync() {
            tracing::debug!(%error, "cannot save a catch-up");
        }
    }

    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        self.positions()
            .checkpoint(self.vfs(), self.dir(), high_watermarks)
    }
}
