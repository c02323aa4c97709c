//! [`SegmentLogStore`]: all partition logs of one node, in one directory.

mod data_dir;
mod on_demand;
mod removal;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rivven_core_types::{
    DiskRoom, JournalJob, LogError, LogStore, Offset, OpenedLog, PartitionId, RemovalJob, Vfs,
    VfsFile,
};

use crate::config::{SegmentLogConfig, SegmentLogError};
use crate::disk::frame::{self, Fields, FileKind};
use crate::disk::open_files::OpenFiles;
use crate::journal::Journal;
use crate::log::idle::RestingLog;
use crate::log::{Beginning, SegmentLog};
use crate::segment::trash::Trash;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::loss_record;
use crate::state_files::shutdown;
use crate::state_files::stored_logs::{Entry, STORED_LOGS, StoredLogs};
use crate::store::on_demand::LogOnDemand;
use crate::store::removal::Removals;

const CHECKPOINT: &str = "high-watermarks";

/// The partition logs in one directory. Each partition has a subdirectory named
/// `<topic uuid>-<index>`, and the store also holds the high-watermark checkpoint.
///
/// Only one store may use a directory at a time. [`SegmentLogStore::open_dir`] enforces this with a
/// file lock. Clones share the same store.
#[derive(Debug, Clone)]
pub struct SegmentLogStore(pub(crate) Arc<Store>);

/// The state shared by the clones of a store and by its logs.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) dir: Arc<Path>,
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) config: SegmentLogConfig,
    /// Whether the previous process shut down uncleanly and the machine has rebooted since, which
    /// loses data that was only in the page cache. [`LogStore::mark_running`] clears it after every
    /// log has been opened.
    after_unclean_stop: AtomicBool,
    pub(crate) journal: Journal,
    pub(crate) open_files: OpenFiles,
    pub(crate) removals: Removals,
    pub(crate) trash: Trash,
    /// The locked file that keeps other users out, if [`SegmentLogStore::open_dir`] took one.
    pub(crate) lock: Option<Arc<dyn VfsFile>>,
    /// The logs that [`LogStore::recover`] has read, until they are opened or removed.
    recovered: Mutex<BTreeMap<PartitionId, (RestingLog, EpochTable)>>,
    /// `None` until [`LogStore::remember_stored`] is called.
    stored_logs: Mutex<Option<StoredLogs>>,
}

impl SegmentLogStore {
    /// Opens the store in `dir` on the file system `vfs`. Creates the directory if needed,
    /// completes interrupted removals and replays the journal. It opens no log.
    ///
    /// Unlike [`SegmentLogStore::open_dir`], this takes no lock, and [`LogStore::remember_stored`]
    /// writes the file `STORED-LOGS` to the parent of `dir`.
    pub fn open(
        dir: impl Into<PathBuf>,
        vfs: Arc<dyn Vfs>,
        config: SegmentLogConfig,
    ) -> Result<Self, SegmentLogError> {
        config.validate()?;
        Self::open_validated(dir.into().into(), vfs, config, None)
    }

    pub(crate) fn open_validated(
        dir: Arc<Path>,
        vfs: Arc<dyn Vfs>,
        config: SegmentLogConfig,
        lock: Option<Arc<dyn VfsFile>>,
    ) -> Result<Self, SegmentLogError> {
        make_directory(vfs.as_ref(), &dir).map_err(LogError::from)?;
        let unclean = shutdown::may_have_lost_writes(vfs.as_ref(), &dir).map_err(LogError::from)?;
        let trash = Trash::open(vfs.as_ref(), Arc::clone(&dir)).map_err(LogError::from)?;
        for partition in partitions(vfs.as_ref(), &dir).map_err(LogError::from)? {
            removal::delete_if_removed(vfs.as_ref(), &trash, &dir, partition)?;
        }
        let open_files = OpenFiles::new(Arc::clone(&vfs), config.max_open_files);
        // Replay after the removals, so that it does not bring back files of a removed log.
        let journal = Journal::open(vfs.as_ref(), open_files.clone(), Arc::clone(&dir), &config)?;
        Ok(Self(Arc::new(Store {
            dir,
            vfs,
            config,
            after_unclean_stop: AtomicBool::new(unclean),
            journal,
            open_files,
            removals: Removals::default(),
            trash,
            lock,
            recovered: Mutex::default(),
            stored_logs: Mutex::default(),
        })))
    }

    /// Opens a partition's log, and creates it if it does not exist. Drop any earlier log of the
    /// same partition first.
    ///
    /// Also returns the number of bytes that recovery has truncated from a torn tail. The count is
    /// reported on every open until [`LogStore::acknowledge_cut`] clears it.
    pub fn open_log(&self, partition: PartitionId) -> Result<(SegmentLog, u64), LogError> {
        self.open_or_begin(partition, &Beginning::default())
    }

    pub(crate) fn open_or_begin(
        &self,
        partition: PartitionId,
        beginning: &Beginning,
    ) -> Result<(SegmentLog, u64), LogError> {
        let _stale = self.recovered().remove(&partition);
        self.finish_removal(partition)?;
        // Complete a removal that failed before it was added to `removals`.
        removal::delete_if_removed(self.0.vfs.as_ref(), &self.0.trash, &self.0.dir, partition)?;
        // This process may have had the log open before, so it may still have journal entries.
        self.0.journal.leave(partition, false)?;
        let (log, mut cut_bytes) = SegmentLog::open(&self.0, partition, beginning)?;
        // A log that is created now has nothing to lose.
        let unclean = self.0.after_unclean_stop.load(Ordering::Acquire) && !beginning.lazy;
        if unclean && log.meta.lazy && cut_bytes == 0 {
            tracing::warn!(%partition, "an unclean stop may have lost records of the page cache");
            cut_bytes = loss_record::add(self.0.vfs.as_ref(), &log.dir, 1)?;
        }
        Ok((log, cut_bytes))
    }

    /// Records in `STORED-LOGS` that a log is about to be created, or has been removed.
    pub(crate) fn note_stored(&self, entry: Entry, partition: PartitionId) -> Result<(), LogError> {
        let mut list = self.stored_logs();
        let Some(list) = list.as_mut() else {
            return Ok(());
        };
        list.compact(self.0.vfs.as_ref(), &self.stored_logs_path())?;
        Ok(list.add(entry, partition)?)
    }

    fn recovered(&self) -> MutexGuard<'_, BTreeMap<PartitionId, (RestingLog, EpochTable)>> {
        self.0
            .recovered
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the partition has a log on disk.
    fn is_stored(&self, partition: PartitionId) -> io::Result<bool> {
        Ok(!self.0.removals.contains(partition)
            && self.0.vfs.exists(&partition_dir(&self.0.dir, partition))?)
    }

    fn stored_logs_path(&self) -> PathBuf {
        self.0.dir.with_file_name(STORED_LOGS)
    }

    fn stored_logs(&self) -> MutexGuard<'_, Option<StoredLogs>> {
        self.0
            .stored_logs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Lists the partition directories, including those whose removal an earlier process did not
    /// complete.
    fn directories(&self) -> io::Result<Vec<PartitionId>> {
        let mut found = partitions(self.0.vfs.as_ref(), &self.0.dir)?;
        found.retain(|partition| !self.0.removals.contains(*partition));
        Ok(found)
    }
}

impl LogStore for SegmentLogStore {
    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError> {
        let recovered = self.recovered().remove(&partition);
        if let Some(recovered) = recovered {
            return Ok(OpenedLog {
                log: Box::new(LogOnDemand::idle(self.clone(), partition, recovered)),
                cut_bytes: 0,
            });
        }
        if !self.is_stored(partition)? {
            return Ok(OpenedLog {
                log: Box::new(LogOnDemand::blank(self.clone(), partition)),
                cut_bytes: 0,
            });
        }
        let (log, cut_bytes) = self.open_log(partition)?;
        Ok(OpenedLog {
            log: Box::new(LogOnDemand::opened(self.clone(), log)),
            cut_bytes,
        })
    }

    fn recover(&self, partition: PartitionId) -> Result<u64, LogError> {
        if !self.is_stored(partition)? {
            return Ok(0);
        }
        let (mut log, cut_bytes) = self.open_log(partition)?;
        if cut_bytes == 0 {
            log.prepare_to_rest();
            if let Some(resting) = RestingLog::pack(&log) {
                let _none = self.recovered().insert(partition, (resting, log.epochs));
            }
        }
        Ok(cut_bytes)
    }

    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError> {
        let dir = partition_dir(&self.0.dir, partition);
        Ok(loss_record::clear(self.0.vfs.as_ref(), &dir)?)
    }

    fn mark_running(&self) -> Result<(), LogError> {
        shutdown::mark_running(self.0.vfs.as_ref(), &self.0.dir)?;
        self.0.after_unclean_stop.store(false, Ordering::Release);
        Ok(())
    }

    fn mark_stopped(&self) -> Result<(), LogError> {
        self.0.journal.settle()?;
        Ok(shutdown::mark_stopped(self.0.vfs.as_ref(), &self.0.dir)?)
    }

    fn commit_journal(&self) -> bool {
        self.0.journal.commit()
    }

    fn journal_job(&self, early: bool) -> Option<JournalJob> {
        if early {
            self.0.open_files.sweep();
        }
        self.0.journal.job(early)
    }

    fn write_back(&self) {
        self.0.journal.write_back();
    }

    fn room(&self) -> Result<Option<DiskRoom>, LogError> {
        Ok(self.0.vfs.room(&self.0.dir)?)
    }

    fn remove(&self, partition: PartitionId) -> Result<(), LogError> {
        let _stale = self.recovered().remove(&partition);
        self.begin_removal(partition)
    }

    fn removal_job(&self) -> Option<RemovalJob> {
        self.next_removals()
    }

    fn list(&self) -> Result<Vec<PartitionId>, LogError> {
        Ok(self.directories()?)
    }

    fn remembered(&self) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        StoredLogs::load(self.0.vfs.as_ref(), &self.stored_logs_path())
    }

    fn remember_stored(&self) -> Result<(), LogError> {
        let mut list = self.stored_logs();
        *list = Some(StoredLogs::begin(
            self.0.vfs.as_ref(),
            &self.stored_logs_path(),
            &self.directories()?,
        )?);
        Ok(())
    }

    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        let path = self.0.dir.join(CHECKPOINT);
        let bytes = match self.0.vfs.read_file(&path, frame::MAX_CHECKPOINT_BYTES) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => Vec::new(),
            Err(e) => return Err(e.into()),
        };
        match decode_checkpoint(&bytes) {
            Ok(entries) => Ok(entries),
            Err(what) => {
                // The checkpoint is only a hint (KIP-101).
                tracing::warn!(path = %path.display(), what, "the high-watermark checkpoint is unreadable");
                Ok(Vec::new())
            }
        }
    }

    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        let mut body = Vec::with_capacity(high_watermarks.len() * 28);
        for (partition, offset) in high_watermarks {
            frame::put_partition(&mut body, *partition);
            body.extend_from_slice(&offset.get().to_be_bytes());
        }
        if body.len() + 64 > frame::MAX_CHECKPOINT_BYTES {
            let text = format!("{} partitions exceed a checkpoint", high_watermarks.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text).into());
        }
        let bytes = frame::seal(FileKind::Checkpoint, &body);
        let path = self.0.dir.join(CHECKPOINT);
        Ok(self.0.vfs.write_file_atomically(&path, &bytes)?)
    }
}

fn decode_checkpoint(bytes: &[u8]) -> Result<Vec<(PartitionId, Offset)>, String> {
    let mut fields = Fields(frame::unseal(FileKind::Checkpoint, bytes)?);
    let mut entries = Vec::with_capacity(fields.0.len() / 28);
    while !fields.0.is_empty() {
        let (Some(partition), Some(offset)) = (fields.partition(), fields.offset()) else {
            return Err("malformed".to_owned());
        };
        entries.push((partition, offset));
    }
    Ok(entries)
}

/// Durably creates a store's directory.
pub(crate) fn make_directory(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    vfs.create_dir_all(dir)?;
    let parent = dir.parent().filter(|p| !p.as_os_str().is_empty());
    parent.map_or(Ok(()), |parent| vfs.sync_dir(parent))
}

/// The partitions that have a directory.
fn partitions(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<PartitionId>> {
    let paths = vfs.read_dir(dir)?;
    let mut found: Vec<_> = paths.iter().filter_map(|path| parse_dir(path)).collect();
    found.sort_unstable();
    Ok(found)
}

/// The directory of a partition's log.
pub(crate) fn partition_dir(dir: &Path, partition: PartitionId) -> PathBuf {
    dir.join(partition.to_string())
}

pub(crate) fn parse_dir(path: &Path) -> Option<PartitionId> {
    let (topic, index) = path.file_name()?.to_str()?.rsplit_once('-')?;
    let partition = PartitionId::new(topic.parse().ok()?, index.parse().ok()?);
    // Accept only the exact spelling that this store writes.
    (path.file_name()?.to_str()? == partition.to_string()).then_some(partition)
}
