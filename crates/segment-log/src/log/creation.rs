//! Creates the directories of new logs.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LogError, Offset, OpenMode, PartitionId, Vfs, VfsFile as _};

use super::directory::LogContext;
use crate::disk::errors::corrupt;
use crate::disk::layout::partition_dir;
use crate::disk::open_files::Unsynced;
use crate::disk::sync_gate::SyncGate;
use crate::journal::{Creation, Unsettled};
use crate::recovery::{self, Recovered};
use crate::segment::Segment;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};

/// The initial state of a new log. It is written together with the directory, which saves separate
/// syncs.
#[derive(Debug, Clone, Default)]
pub(crate) struct InitialState {
    pub(crate) epochs: EpochTable,
    /// Whether records may be acknowledged before they are durable. See [`Meta`].
    pub(crate) lazy: bool,
    /// The log shares it with the syncs of its first files.
    pub(crate) gate: SyncGate,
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

/// Reads a log's `meta`. Creates the directory from `initial` if the log does not exist.
pub(super) fn load_or_create(
    context: &LogContext,
    partition: PartitionId,
    initial: &InitialState,
) -> Result<Meta, LogError> {
    let vfs = context.vfs();
    let store = &context.dir;
    let dir = partition_dir(store, partition);
    if let Some(meta) = Meta::load(vfs, &dir, partition)? {
        if Segment::list(vfs, &dir)?.is_empty() {
            // The previous process stopped while creating the log, so its directory entry may not
            // be durable yet.
            vfs.sync_dir(&dir)?;
            vfs.sync_dir(store)?;
        }
        return Ok(meta);
    }
    vfs.create_dir_all(&dir)?;
    check_unused(vfs, &dir)?;
    recovery::remove_leftovers(vfs, &dir)?;
    create_directories(context, &[(partition, initial.clone())])?;
    Ok(initial.meta(partition))
}

/// Adds the remaining files to a directory from [`create_directories`]. Nothing has used it since, so it needs no recovery.
pub(super) fn complete(
    context: &LogContext,
    partition: PartitionId,
    initial: &InitialState,
) -> io::Result<Recovered> {
    let dir = partition_dir(&context.dir, partition);
    Ok(Recovered {
        meta: initial.meta(partition),
        epochs: initial.epochs.clone(),
        mark: DurableMark::create(&context.open_files, &dir)?,
        segments: vec![Segment::create(&context.open_files, &dir, Offset::ZERO)?],
        cut_bytes: 0,
    })
}

/// Fails unless a directory without `meta` has only what an interrupted creation leaves.
pub(crate) fn check_unused(vfs: &dyn Vfs, dir: &Path) -> Result<(), LogError> {
    let is_foreign = |path: &PathBuf| path.extension().is_none_or(|e| e != "tmp");
    if let Some(path) = vfs.read_dir(dir)?.into_iter().find(is_foreign) {
        let what = format!("{} is in a directory without `meta`", path.display());
        return Err(corrupt(Offset::ZERO, &what));
    }
    Ok(())
}

/// Durably creates the directories of new logs. Any that exists must be empty.
///
/// The journal makes their files durable if it can. Otherwise each step is done for all logs before the next. The first sync
/// of a step then writes the blocks that the files share, such as inodes, and leaves little to the others.
pub(crate) fn create_directories(
    context: &LogContext,
    logs: &[(PartitionId, InitialState)],
) -> io::Result<()> {
    let vfs = context.vfs();
    let mut created = Vec::with_capacity(logs.len());
    for (partition, initial) in logs {
        created.push(write_temporaries(context, *partition, initial)?);
    }
    vfs.sync_dir(&context.dir)?;
    let rename = || {
        for file in created.iter().flat_map(|it| &it.log.files) {
            let temporary = file.pooled().path();
            vfs.rename(temporary, &temporary.with_extension(""))?;
        }
        Ok(())
    };
    if context.journal.create_logs(&created, rename)? {
        return Ok(());
    }
    for Creation { log, .. } in &created {
        log.gate
            .run(|| log.files.iter().try_for_each(Unsynced::sync))?;
    }
    rename()?;
    created.iter().try_for_each(|it| vfs.sync_dir(&it.log.dir))
}

fn write_temporaries(
    context: &LogContext,
    partition: PartitionId,
    initial: &InitialState,
) -> io::Result<Creation> {
    let dir = partition_dir(&context.dir, partition);
    context.vfs().create_dir_all(&dir)?;
    let epochs = initial.epochs.last().map(|_| initial.epochs.file(&dir));
    // `meta` comes first, because a directory that has files but no `meta` is corrupt.
    let meta = initial.meta(partition).file(&dir);
    let mut files = Vec::new();
    let mut contents = Vec::new();
    for (path, bytes) in [meta].into_iter().chain(epochs.transpose()?) {
        let temporary = path.with_extension("tmp");
        let file = context.open_files.open(&temporary, OpenMode::CreateNew)?;
        file.write_all_at(&bytes, 0)?;
        files.push(file.unsynced()?);
        contents.push(bytes);
    }
    initial.gate.add_dir_entry();
    let log = Unsettled {
        partition,
        is_lazy: initial.lazy,
        dir: dir.into(),
        files,
        dir_entries: initial.gate.dir_entries(),
        gate: initial.gate.clone(),
    };
    Ok(Creation { log, contents })
}
