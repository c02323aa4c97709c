//! The file `RESTORE`. It exists from a restore until the node's partitions have leaders again,
//! and for as long as it has [`LeftGroups`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use rivven_core_types::{LogIndex, NodeName, Term, Vfs};
use serde::{Deserialize, Serialize};

use super::decision::Plan;
use crate::error::CoordinatorError;
use crate::recovery::quorum_record::RecoveryFile;
use crate::recovery::record_file;

const FILE_NAME: &str = "RESTORE";

/// The Raft groups of which a restored node is no member, each with the end of its leader's log at
/// that time. The key is the group's position in the registry.
///
/// Nobody replicates such a group to the node, so it cannot catch up there. It may have been a voter,
/// and could form a second majority of the former voters. So it stays out until its log has that end.
pub(crate) type LeftGroups = BTreeMap<usize, (Term, LogIndex)>;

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
    /// Stored after the record, and only if there are any.
    #[serde(skip)]
    pub(super) left_groups: LeftGroups,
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
        let path = data_dir.join(FILE_NAME);
        match record_file::load::<(Self, LeftGroups)>(vfs, &path) {
            Ok(found) => Ok(found.map(|(mark, left_groups)| Self {
                left_groups,
                ..mark
            })),
            Err(CoordinatorError::DataDir(error)) if error.kind() == ErrorKind::InvalidData => {
                record_file::load(vfs, &path)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn store(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
        let path = data_dir.join(FILE_NAME);
        if self.left_groups.is_empty() {
            record_file::store(vfs, &path, self)
        } else {
            record_file::store(vfs, &path, &(self, &self.left_groups))
        }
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

    /// Whether the node must start without campaigning.
    pub(crate) fn holds_elections(&self, recovery: &RecoveryFile) -> bool {
        let has_due_plan = self.plan.as_ref().is_some_and(|plan| plan.is_due(recovery));
        self.is_waiting || has_due_plan || !self.left_groups.is_empty()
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

        let outside = Mark {
            left_groups: [(1, (Term::new(2), LogIndex::new(3)))].into(),
            ..Mark::default()
        };
        outside.store(&vfs, dir).unwrap();
        let bytes = vfs.read_file(&dir.join(FILE_NAME), 100).unwrap();
        assert_eq!(bytes[..bytes.len() - 4], [1, 0, 0, 0, 0, 1, 1, 2, 3]);
        assert_eq!(Mark::load(&vfs, dir).unwrap(), Some(outside));
    }
}
