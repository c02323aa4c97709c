//! The file `RESTORE`. It exists from a restore until the node's partitions have leaders again.

use std::collections::BTreeSet;
use std::path::Path;

use rivven_core_types::{NodeName, Vfs};
use serde::{Deserialize, Serialize};

use super::decision::Plan;
use crate::error::CoordinatorError;
use crate::recovery::quorum_record::RecoveryFile;
use crate::recovery::record_file;

const FILE_NAME: &str = "RESTORE";

/// The content of the file. The default is that of a node that takes part in the restore of others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// Whether this node's own data directory is from a backup.
    pub(super) is_restored: bool,
    /// Whether the node has yet to learn which others were restored.
    pub(super) is_waiting: bool,
    /// The nodes that the operator has given up.
    pub(super) missing: BTreeSet<NodeName>,
    /// How the cluster recovers, if it has lost its quorum.
    pub(super) plan: Option<Plan>,
}

impl Mark {
    pub(super) fn restored() -> Self {
        Self {
            is_restored: true,
            is_waiting: true,
            ..Self::default()
        }
    }

    pub(crate) fn load(vfs: &dyn Vfs, data_dir: &Path) -> Result<Option<Self>, CoordinatorError> {
        record_file::load(vfs, &data_dir.join(FILE_NAME))
    }

    pub(crate) fn store(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
        record_file::store(vfs, &data_dir.join(FILE_NAME), self)
    }

    pub(super) fn remove(vfs: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
        let path = data_dir.join(FILE_NAME);
        let remove = || {
            if vfs.exists(&path)? {
                vfs.remove_file(&path)?;
            }
            vfs.sync_dir(data_dir)
        };
        remove().map_err(CoordinatorError::DataDir)
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Whether the node has yet to decide, or to carry out its plan.
    pub(crate) fn is_unsettled(&self, recovery: &RecoveryFile) -> bool {
        self.is_waiting || self.plan.as_ref().is_some_and(|plan| plan.is_due(recovery))
    }

    /// The mark without its plan, for a node whose recovery an operator has planned instead.
    pub(crate) fn without_plan(&self) -> Self {
        Self {
            is_restored: self.is_restored,
            ..Self::default()
        }
    }
}

impl Plan {
    /// Whether the node with this file has yet to carry out the plan.
    pub(super) fn is_due(&self, recovery: &RecoveryFile) -> bool {
        self.number > recovery.cohort().times_forced
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::MemVfs;

    use super::*;
    use crate::restore::{mark_restored, proceed_without};

    #[test]
    fn the_format_is_stable_and_only_a_waiting_node_takes_names() {
        let (vfs, dir) = (MemVfs::new(), Path::new("/data"));
        vfs.create_dir_all(dir).unwrap();
        let missing = [NodeName::new("a").unwrap()];
        let refused = proceed_without(&vfs, dir, &missing).unwrap_err();
        assert!(refused.to_string().contains("does not wait"), "{refused}");
        mark_restored(&vfs, dir).unwrap();
        proceed_without(&vfs, dir, &missing).unwrap();
        let bytes = vfs.read_file(&dir.join(FILE_NAME), 100).unwrap();
        assert_eq!(bytes[..bytes.len() - 4], [1, 1, 1, 1, 1, b'a', 0]);
        let decided = Mark::load(&vfs, dir).unwrap().unwrap().without_plan();
        decided.store(&vfs, dir).unwrap();
        assert!(proceed_without(&vfs, dir, &missing).is_err());
    }
}
