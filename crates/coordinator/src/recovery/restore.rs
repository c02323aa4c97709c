//! Restores from backups (`docs/decisions/0026-a-restore-is-a-known-event.md`).
//!
//! Whoever fills a data directory from a backup calls [`mark_restored`]. The node then takes no part
//! in Raft until it has asked the other members which of them were restored too:
//!
//! - If the voters that were not restored still have every committed entry, it catches up from them,
//!   like any node on an older copy of its data directory.
//! - Otherwise the cluster has lost its quorum. The nodes wait for all members, and then recover as
//!   [`crate::lost_quorum`] describes, with all of them as survivors.
//!
//! # Invariants
//! - A marked node neither votes nor campaigns before it has decided.
//! - A plan is durable before it changes a Raft store, and is carried out again after a crash.

mod decision;
mod exchange;
mod mark;

use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{Gather as _, NodeName, Vfs};
use rivven_raft_store::{Identity, offline};

pub(crate) use self::exchange::Restore;
pub(crate) use self::mark::{LeftGroups, Mark};
use super::boots;
use super::forks::{ForkFile, History};
use super::generation::RecordFile;
use super::quorum_record::RecoveryFile;
use crate::error::CoordinatorError;
use crate::raft::registry::{GROUP_COUNT, index_of};

/// Marks the data directory of a stopped node as restored from a backup. Call it after each such
/// copy, before the node starts. Blocks on disk I/O.
///
/// # Errors
/// [`CoordinatorError::DataDir`] if the mark cannot be written.
pub fn mark_restored(vfs: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
    Mark::restored().store(vfs, data_dir)
}

/// Lets a restore go on without the `missing` nodes, and excludes them permanently. It is enough to
/// name them in the data directory of one restored node, which must be stopped. A second call
/// replaces the names of the first. Blocks on disk I/O.
///
/// # Errors
/// [`CoordinatorError::InvalidRequest`] if the node does not wait for a restore.
/// [`CoordinatorError::DataDir`] if the mark cannot be read or written.
pub fn proceed_without(
    vfs: &dyn Vfs,
    data_dir: &Path,
    missing: &[NodeName],
) -> Result<(), CoordinatorError> {
    let Some(mut mark) = Mark::load(vfs, data_dir)?.filter(|mark| mark.is_waiting) else {
        return Err(CoordinatorError::InvalidRequest(format!(
            "{} does not wait for a restore: it was not restored from a backup, or has gone on already",
            data_dir.display()
        )));
    };
    mark.missing = missing.iter().cloned().gather();
    mark.store(vfs, data_dir)
}

/// Checks the files of a data directory that a node reads at its start, other than its Raft stores
/// and its partition logs. No node may run on it. Blocks on disk I/O.
///
/// # Errors
/// If a node could not start on it, because a file is corrupt or from a later release, or because a
/// recovery was interrupted.
pub fn check_node_files(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<(), CoordinatorError> {
    boots::load(&**vfs, data_dir).map_err(CoordinatorError::DataDir)?;
    RecordFile::load(Arc::clone(vfs), data_dir).map_err(CoordinatorError::DataDir)?;
    RecoveryFile::load(Arc::clone(vfs), data_dir).map(drop)
}

/// Finds two data directories of one cluster that cannot be restored together, because a restore has
/// abandoned the history of one. Returns their positions. No node may run on them. Blocks on disk I/O.
///
/// # Errors
/// If a Raft store or the record of the restores cannot be read.
pub fn find_different_histories(
    vfs: &Arc<dyn Vfs>,
    data_dirs: &[&Path],
) -> Result<Option<(usize, usize)>, CoordinatorError> {
    let mut earlier: Vec<History> = Vec::new();
    for (position, data_dir) in data_dirs.iter().enumerate() {
        let history = read_history(vfs, data_dir)?;
        if let Some(other) = earlier.iter().position(|it| it.differs_from(&history)) {
            return Ok(Some((other, position)));
        }
        earlier.push(history);
    }
    Ok(None)
}

fn read_history(vfs: &Arc<dyn Vfs>, data_dir: &Path) -> Result<History, CoordinatorError> {
    let mut ends = vec![None; GROUP_COUNT];
    for group in Identity::read(vfs, data_dir)?.stores_created {
        let store = offline::inspect(vfs, data_dir, group)?;
        let last = store.last.or(store.purged);
        ends[index_of(group)] = last.map(|last| (last.term, last.index));
    }
    Ok(ForkFile::load(Arc::clone(vfs), data_dir)?.history(ends))
}
