//! The operator's commands on the data directory of a stopped node.

use std::path::Path;

use rivven_coordinator::{CoordinatorError, restore};
use rivven_core_types::{NodeName, Vfs};

/// What `backup restore` does after it has copied the files.
pub(super) fn mark_restored(disk: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
    restore::mark_restored(disk, data_dir)
}

/// Names the nodes that have no backup.
pub(super) fn proceed_without(
    disk: &dyn Vfs,
    data_dir: &Path,
    missing: &[NodeName],
) -> Result<(), CoordinatorError> {
    restore::proceed_without(disk, data_dir, missing)
}
