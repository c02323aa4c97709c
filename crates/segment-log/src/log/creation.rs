//! Creates the directories of new logs.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LogError, Offset, OpenMode, PartitionId, Vfs};

use crate::disk::errors::corrupt;
use crate::disk::layout::partition_dir;
use crate::segment::Segment;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};

/// The initial state of a new log. It is written together with the directory, which saves separate
/// syncs.
#[derive(Debug, Clone, Default)]
pub(crate) struct InitialState {
    pub(crate) epochs: EpochTable,
    /// Whether records may be acknowledged before they are durable. See [`Meta`].
    pub(crate) lazy: bool,
    /// Whether this process has already created the directory durably.
    pub(crate) is_prepared: bool,
}

impl InitialState {
    const fn meta(&self, partition: PartitionId) -> Meta {
        Meta {
            partition,
            log_start: Offset::ZERO,
            pending: Pending::Nothing,
            lazy: self.lazy,
        }
    }
}

/// Reads a log's `meta`. Creates the directory from `initial` if the log does not exist. `store` is
/// the directory of all logs.
pub(super) fn load_or_create(
    vfs: &dyn Vfs,
    store: &Path,
    partition: PartitionId,
    initial: &InitialState,
) -> Result<Meta, LogError> {
    let dir = partition_dir(store, partition);
    if let Some(meta) = Meta::load(vfs, &dir, partition)? {
        if !initial.is_prepared && Segment::list(vfs, &dir)?.is_empty() {
            // The previous process stopped while creating the log, so its directory entry may not
            // be durable yet.
            vfs.sync_dir(&dir)?;
            vfs.sync_dir(store)?;
        }
        return Ok(meta);
    }
    vfs.create_dir_all(&dir)?;
    let is_foreign = |path: &PathBuf| path.extension().is_none_or(|e| e != "tmp");
    if let Some(path) = vfs.read_dir(&dir)?.into_iter().find(is_foreign) {
        let what = format!("{} is in a directory without `meta`", path.display());
        return Err(corrupt(Offset::ZERO, &what));
    }
    create_directories(vfs, store, &[(partition, initial.clone())])?;
    Ok(initial.meta(partition))
}

/// Durably creates the directories of new logs.
///
/// Each step is done for all logs before the next. The first sync of a step then writes the blocks
/// that the files share, such as inodes, and leaves little to the others.
pub(crate) fn create_directories(
    vfs: &dyn Vfs,
    store: &Path,
    logs: &[(PartitionId, InitialState)],
) -> io::Result<()> {
    let mut files = Vec::with_capacity(2 * logs.len());
    for (partition, initial) in logs {
        let dir = partition_dir(store, *partition);
        vfs.create_dir_all(&dir)?;
        let epochs = initial.epochs.last().map(|_| initial.epochs.file(&dir));
        // `meta` comes first, because a directory that has files but no `meta` is corrupt.
        let meta = initial.meta(*partition).file(&dir);
        for (path, contents) in [meta].into_iter().chain(epochs.transpose()?) {
            let temporary = path.with_extension("tmp");
            if vfs.exists(&temporary)? {
                vfs.remove_file(&temporary)?;
            }
            let file = vfs.open(&temporary, OpenMode::CreateNew)?;
            file.write_all_at(&contents, 0)?;
            files.push((file, temporary, path));
        }
    }
    files.iter().try_for_each(|(file, ..)| file.sync_data())?;
    for (_, temporary, path) in files {
        vfs.rename(&temporary, &path)?;
    }
    for (partition, _) in logs {
        vfs.sync_dir(&partition_dir(store, *partition))?;
    }
    vfs.sync_dir(store)
}
