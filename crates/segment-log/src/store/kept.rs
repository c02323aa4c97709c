//! Records that no log holds any longer, and that are kept for an operator: logs that were set
//! aside, corrupt logs, and committed records that a replica had to truncate.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{DiskRoom, LogError, Offset, OpenMode, PartitionId, UnixMillis, Vfs};

use super::SegmentLogStore;
use crate::disk::errors::classify_retryable;
use crate::disk::layout::{make_directory, parse_dir, partition_dir, partitions};
use crate::recovery::remove_leftovers;
use crate::segment::{Segment, index, swap};
use crate::state_files::stored_logs::Entry;

const SET_ASIDE: &str = "set-aside";
const CORRUPT: &str = "corrupt";
const TRUNCATED: &str = "truncated";

/// Why records were kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeptReason {
    /// See [`KeptLogs::set_aside`].
    SetAside,
    /// See [`LogStore::keep_truncated`](rivven_core_types::LogStore::keep_truncated).
    Truncated,
    /// See [`KeptLogs::keep_corrupt`].
    Corrupt,
}

/// A directory of segment files that belong to no log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptLog {
    /// The partition of the records.
    pub partition: PartitionId,
    /// Why they were kept.
    pub reason: KeptReason,
    /// When they were kept. `None` for a log that returns when the store is next opened.
    pub since: Option<UnixMillis>,
    /// The directory.
    pub path: PathBuf,
}

/// The records that a store keeps for an operator. Calls block. See [`SegmentLogStore::kept`].
#[derive(Debug, Clone, Copy)]
pub struct KeptLogs<'a>(pub(super) &'a SegmentLogStore);

impl KeptLogs<'_> {
    /// Durably moves a log that is not open into the folder `set-aside`, and returns its new path.
    /// Returns `None` if there is no such log.
    ///
    /// Without `since`, the log returns when the store is next opened. That is for a log which the
    /// next process may know again.
    pub fn set_aside(
        self,
        partition: PartitionId,
        since: Option<UnixMillis>,
    ) -> Result<Option<PathBuf>, LogError> {
        self.move_to(SET_ASIDE, partition, since)
    }

    /// Durably moves a corrupt log that is not open into the folder `corrupt`, and returns its new
    /// path. Its intact records may turn out to be the last copy.
    pub fn keep_corrupt(
        self,
        partition: PartitionId,
        now: UnixMillis,
    ) -> Result<Option<PathBuf>, LogError> {
        self.move_to(CORRUPT, partition, Some(now))
    }

    /// Deletes the segments of a kept log that end at or below `replaced_to`, unless the disk has
    /// room for a second copy of the log. A repair thereby needs space for only one more segment.
    pub fn make_room(self, log: &KeptLog, replaced_to: Offset) -> Result<(), LogError> {
        let vfs = self.0.vfs();
        let Some(room) = vfs.room(self.0.dir())? else {
            return Ok(());
        };
        let segments = swap::list_segments(vfs, &log.path)?;
        let mut needed = 0;
        for (_, path) in &segments {
            needed += vfs.open(path, OpenMode::Read)?.len()?;
        }
        for ((_, path), (end, _)) in segments.iter().zip(segments.iter().skip(1)) {
            if self.shortfall(room, needed) > 0 && *end <= replaced_to {
                index::remove_segment(vfs, path)?;
            }
        }
        Ok(())
    }

    fn shortfall(self, room: DiskRoom, bytes: u64) -> u64 {
        self.0.0.headroom.shortfall(room, bytes)
    }

    fn move_to(
        self,
        folder: &str,
        partition: PartitionId,
        since: Option<UnixMillis>,
    ) -> Result<Option<PathBuf>, LogError> {
        let store = self.0;
        if !store.is_stored(partition)? {
            return Ok(None);
        }
        let _stale = store.recovered().remove(&partition);
        let _obsolete = store.0.prepared.take(partition);
        let folder = store.dir().join(folder);
        let mut target = folder.join(name(partition, since));
        if since.is_none() && store.vfs().exists(&target)? {
            // Another copy of this log is there already.
            target = folder.join(name(partition, Some(UnixMillis(0))));
        }
        store.context().journal.leave(partition, false)?;
        make_directory(store.vfs(), &folder)?;
        let source = partition_dir(store.dir(), partition);
        // No recovery runs in a kept log. Without the sync, a power loss would bring back the files
        // that the cleaner has deleted. On a failing disk, the move matters more than the space.
        let removed = remove_leftovers(store.vfs(), &source);
        if let Err(error) = removed.and_then(|()| store.vfs().sync_dir(&source)) {
            tracing::warn!(%partition, %error, "cannot delete the temporary files of a kept log");
        }
        store.vfs().rename(&source, &target)?;
        store.vfs().sync_dir(&folder)?;
        store.vfs().sync_dir(store.dir())?;
        store.update_stored_logs(Entry::Removed, &[partition])?;
        Ok(Some(target))
    }

    /// Lists the kept directories.
    pub fn list(self) -> Result<Vec<KeptLog>, LogError> {
        let (vfs, mut found) = (self.0.vfs(), Vec::new());
        for (folder, reason) in [
            (SET_ASIDE, KeptReason::SetAside),
            (TRUNCATED, KeptReason::Truncated),
            (CORRUPT, KeptReason::Corrupt),
        ] {
            let folder = self.0.dir().join(folder);
            if vfs.exists(&folder)? {
                let paths = vfs.read_dir(&folder)?.into_iter();
                found.extend(paths.filter_map(|path| parse(path, reason)));
            }
        }
        Ok(found)
    }

    /// Deletes a kept directory.
    pub fn delete(self, log: &KeptLog) -> Result<(), LogError> {
        Ok(self.0.vfs().remove_dir_all(&log.path)?)
    }

    /// Writes `batches` as one segment file.
    pub(super) fn keep_truncated(
        self,
        partition: PartitionId,
        time: UnixMillis,
        base: Offset,
        batches: &[u8],
    ) -> Result<(), LogError> {
        let folder = self.0.dir().join(TRUNCATED);
        let dir = folder.join(name(partition, Some(time)));
        let write = |vfs: &dyn Vfs| {
            let room = vfs.room(self.0.dir())?;
            let shortfall = room.map_or(0, |room| self.shortfall(room, batches.len() as u64));
            if shortfall > 0 {
                let mebibytes = shortfall.div_ceil(1 << 20);
                return Err(io::Error::other(format!(
                    "the disk needs at least {mebibytes} MiB more free space"
                )));
            }
            make_directory(vfs, &folder)?;
            make_directory(vfs, &dir)?;
            vfs.write_file_atomically(&Segment::path(&dir, base), batches)
        };
        let written = self.0.context().open_files.with_descriptors(write);
        written.map_err(|error| classify_retryable(error.into()))
    }
}

/// Moves the logs that were set aside without a time back into the store's directory `dir`.
pub(super) fn bring_back(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let folder = dir.join(SET_ASIDE);
    if !vfs.exists(&folder)? {
        return Ok(());
    }
    for partition in partitions(vfs, &folder)? {
        let target = partition_dir(dir, partition);
        if !vfs.exists(&target)? {
            vfs.rename(&partition_dir(&folder, partition), &target)?;
        }
    }
    vfs.sync_dir(dir)?;
    vfs.sync_dir(&folder)
}

/// Deletes the copies of truncated records that a crash has interrupted. Their logs still have those
/// records, because a truncation waits for its whole copy.
pub(super) fn remove_unfinished_copies(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let folder = dir.join(TRUNCATED);
    if !vfs.exists(&folder)? {
        return Ok(());
    }
    let paths = vfs.read_dir(&folder)?.into_iter();
    for copy in paths.filter_map(|path| parse(path, KeptReason::Truncated)) {
        remove_leftovers(vfs, &copy.path)?;
        if vfs.read_dir(&copy.path)?.is_empty() {
            vfs.remove_dir_all(&copy.path)?;
        }
    }
    Ok(())
}

fn name(partition: PartitionId, since: Option<UnixMillis>) -> String {
    let suffix = since.map_or_else(String::new, |since| format!(".{}", since.0));
    format!("{partition}{suffix}")
}

fn parse(path: PathBuf, reason: KeptReason) -> Option<KeptLog> {
    let since = match path.extension() {
        Some(millis) => Some(UnixMillis(millis.to_str()?.parse().ok()?)),
        None => None,
    };
    Some(KeptLog {
        partition: parse_dir(&path.with_extension(""))?,
        reason,
        since,
        path,
    })
}
