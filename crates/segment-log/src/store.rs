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
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use rivven_core_types::{
    DiskRoom, JournalJob, LogError, LogStore, NewLog, Offset, OpenedLog, OsVfs, PartitionId,
    RemovalJob, ReplicaLog as _, UnixMillis, Unpoisoned, Vfs,
};

use self::kept::KeptLogs;
use self::on_demand::LogOnDemand;
use self::prepared::Prepared;
use self::removal::Removals;
use crate::config::{SegmentLogConfig, SegmentLogError};
use crate::disk::errors::classify_retryable;
use crate::disk::layout::{make_directory, partition_dir, partitions};
use crate::disk::open_files::OpenFiles;
use crate::journal::Journal;
use crate::log::SegmentLog;
use crate::log::creation::InitialState;
use crate::log::directory::LogContext;
use crate::log::idle::IdleLog;
use crate::segment::trash::Trash;
use crate::state_files::catch_ups::{self, CatchUps};
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::stored_logs::{Entry, STORED_LOGS, StoredLogs};
use crate::state_files::truncations::Truncations;
use crate::state_files::{high_watermarks, loss_record, shutdown};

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
    truncations: Mutex<Truncations>,
    /// Set by [`LogStore::remember_stored`].
    catch_ups: OnceLock<CatchUps>,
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
        let trash = Trash::open(vfs.as_ref(), Arc::clone(&dir)).map_err(LogError::from)?;
        kept::bring_back(vfs.as_ref(), &dir).map_err(LogError::from)?;
        for partition in partitions(vfs.as_ref(), &dir).map_err(LogError::from)? {
            removal::delete_if_removed(vfs.as_ref(), &trash, &dir, partition)?;
        }
        let open_files = OpenFiles::new(Arc::clone(&vfs), config.max_open_files, lock);
        // Replay after the removals, so that it does not bring back files of a removed log.
        let journal = Journal::open(vfs.as_ref(), open_files.clone(), Arc::clone(&dir), &config)?;
        let truncations = Truncations::open(vfs.as_ref(), &dir).map_err(LogError::from)?;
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
            truncations: Mutex::new(truncations),
            catch_ups: OnceLock::new(),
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

    /// The highest checkpointed high watermark of each partition. A log that ends below it has lost
    /// committed records.
    ///
    /// After [`LogStore::remember_stored`], each checkpoint is also written to the parent of the
    /// store's directory, and so is [`LogStore::record_catch_up`]. These files reveal a directory
    /// that was replaced by an older one.
    /// A log from before one of its truncations gets [`Offset::MAX`], until the next checkpoint.
    pub fn committed_offsets(&self) -> Result<BTreeMap<PartitionId, Offset>, LogError> {
        let mut all = high_watermarks::load(self.vfs(), self.dir())?;
        all.extend(high_watermarks::load_copy(self.vfs(), self.dir())?);
        all.extend(
            catch_ups::load(self.vfs(), self.dir())?
                .into_iter()
                .flatten(),
        );
        all.extend(
            self.truncations()
                .rolled_back()
                .iter()
                .map(|p| (*p, Offset::MAX)),
        );
        // The last entry of a partition wins.
        all.sort_unstable();
        Ok(all.into_iter().collect())
    }

    /// The checkpoint in the parent of the store's directory. It is written last, so it is ahead of
    /// [`LogStore::load_checkpoint`] only if the directory or a high watermark has gone back.
    pub fn checkpoint_copy(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        high_watermarks::load_copy(self.vfs(), self.dir())
    }

    /// Whether the previous process has crashed and the machine has restarted since, which loses the
    /// page cache. False after [`LogStore::mark_running`].
    pub fn may_have_lost_writes(&self) -> bool {
        self.0.after_unclean_stop.load(Ordering::Acquire)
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
        let (log, mut cut_bytes) = SegmentLog::open(self.context(), partition, initial)?;
        // `initial.lazy` is set only for a log that is being created, which has nothing to lose.
        let unclean = self.0.after_unclean_stop.load(Ordering::Acquire) && !initial.lazy;
        if unclean && log.is_lazy() && cut_bytes == 0 {
            tracing::warn!(%partition, "an unclean stop may have lost records of the page cache");
            cut_bytes = loss_record::add(self.vfs(), &partition_dir(self.dir(), partition), 1)?;
        }
        Ok((log, cut_bytes))
    }

    /// Records in `STORED-LOGS` that logs are about to be created, or have been removed.
    fn update_stored_logs(&self, entry: Entry, partitions: &[PartitionId]) -> Result<(), LogError> {
        let mut list = self.stored_logs();
        let Some(list) = list.as_mut() else {
            return Ok(());
        };
        if entry == Entry::Removed {
            for partition in partitions {
                self.truncations().forget(*partition);
                self.record_catch_up(*partition, Offset::ZERO, Offset::ZERO);
            }
        } else {
            self.truncations().before_creation(self.vfs(), partitions)?;
        }
        let path = self.stored_logs_path();
        list.compact(self.vfs(), &path)?;
        Ok(list.add_all(self.vfs(), &path, entry, partitions)?)
    }

    fn context(&self) -> &LogContext {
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

    fn truncations(&self) -> MutexGuard<'_, Truncations> {
        self.0.truncations.lock().unpoisoned()
    }

    /// Runs `truncate`, which removes the log's last records, and counts it. The count comes first,
    /// so that neither a crash nor a shortage leaves a truncation uncounted.
    fn truncate_counted<T>(
        &self,
        log: &mut SegmentLog,
        truncate: impl FnOnce(&mut SegmentLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        if self.stored_logs().is_none() {
            return truncate(log);
        }
        let partition = log.partition();
        // A lower count must reveal a rolled-back log for as long as it has its stale tail.
        let is_rolled_back = self
            .truncations()
            .raise_if_rolled_back(self.vfs(), partition)?;
        let count = log.count_truncation()?;
        if is_rolled_back {
            return truncate(log).inspect(|_| self.save_count(partition, count));
        }
        self.save_count(partition, count);
        truncate(log)
    }

    fn save_count(&self, partition: PartitionId, count: u64) {
        let mut truncations = self.truncations();
        truncations.set(partition, count);
        if let Err(error) = truncations.save(self.vfs()) {
            tracing::warn!(%error, "cannot save the truncation counts; the next checkpoint retries");
        }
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
        let catch_ups = CatchUps::open(self.vfs(), self.dir())?;
        let _was_open = self.0.catch_ups.set(catch_ups);
        *list = Some(StoredLogs::rewrite(
            self.vfs(),
            &self.stored_logs_path(),
            &self.directories()?,
        )?);
        Ok(())
    }

    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        // The high watermark of another history would make a stale tail count as committed.
        let rolled_back = self.truncations().rolled_back().clone();
        let mut saved = high_watermarks::load(self.vfs(), self.dir())?;
        saved.retain(|(partition, _)| !rolled_back.contains(partition));
        Ok(saved)
    }

    fn record_catch_up(&self, partition: PartitionId, high_watermark: Offset, log_end: Offset) {
        if let Some(catch_ups) = self.0.catch_ups.get() {
            catch_ups.record(partition, high_watermark, log_end);
        }
    }

    fn sync_catch_ups(&self) {
        if let Some(catch_ups) = self.0.catch_ups.get() {
            catch_ups.sync();
        }
    }

    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        if self.stored_logs().is_none() {
            return high_watermarks::save(self.vfs(), self.dir(), high_watermarks, false);
        }
        // In this order, no saved high watermark belongs to a history that the counts cannot tell apart.
        self.truncations().save(self.vfs())?;
        high_watermarks::save(self.vfs(), self.dir(), high_watermarks, true)?;
        if let Some(catch_ups) = self.0.catch_ups.get() {
            catch_ups.after_checkpoint(high_watermarks);
        }
        let mut truncations = self.truncations();
        truncations.accept_rollbacks();
        Ok(truncations.save(self.vfs())?)
    }
}
