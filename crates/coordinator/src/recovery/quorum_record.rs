//! The file `RECOVERY`: which nodes survived the last loss of quorum, and what remains to be done.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rivven_core_types::{PeerIdentity, RaftNodeId, RpcError, Vfs};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::forks::ForkFile;
use super::record_file;
use crate::error::CoordinatorError;
use crate::sync::lock;

const FILE_NAME: &str = "RECOVERY";
/// The error text sent to a node that a recovery has excluded. That node matches this text, so it
/// is part of the protocol.
const EXCLUSION: &str = "the cluster was recovered without this node";

/// Whether a peer rejected a request because a recovery excluded this node.
pub(crate) fn is_exclusion(error: &RpcError) -> bool {
    matches!(error, RpcError::Refused(text) if text.contains(EXCLUSION))
}

/// Identifies one recovery from a lost quorum. All its survivors must agree on this value before
/// they elect a leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cohort {
    /// How often an operator has overwritten the voters of the metadata group, including this
    /// recovery.
    pub(super) times_forced: u64,
    pub(super) survivors: BTreeSet<RaftNodeId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// `cluster recover-quorum` or `debug raft force-single` is changing the Raft stores, or was interrupted.
    Forcing,
    /// The survivors have yet to elect leaders and fence the lost brokers.
    Forced,
    #[default]
    Running,
}

/// The content of the file. The default is that of a node that was never recovered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) stage: Stage,
    pub(super) cohort: Cohort,
    /// The nodes that this recovery or an earlier one has excluded.
    pub(super) lost: BTreeSet<RaftNodeId>,
    /// The operator has asked for unclean elections, and they have not been held yet.
    pub(super) accept_loss: bool,
}

impl Record {
    pub(super) fn load(vfs: &dyn Vfs, data_dir: &Path) -> Result<Self, CoordinatorError> {
        Ok(record_file::load(vfs, &data_dir.join(FILE_NAME))?.unwrap_or_default())
    }

    pub(super) fn store(&self, vfs: &dyn Vfs, data_dir: &Path) -> Result<(), CoordinatorError> {
        record_file::store(vfs, &data_dir.join(FILE_NAME), self)
    }
}

/// The `RECOVERY` file of a running node. `load`, `begin` and the `finish_` methods block.
pub(crate) struct RecoveryFile {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
    record: Mutex<Record>,
    /// Held while the file is written.
    writing: Mutex<()>,
    begun: Notify,
    forks: ForkFile,
}

impl RecoveryFile {
    pub(crate) fn load(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Self, CoordinatorError> {
        let record = Record::load(&*vfs, data_dir)?;
        if record.stage == Stage::Forcing {
            return Err(CoordinatorError::RecoveryInterrupted);
        }
        Ok(Self {
            forks: ForkFile::load(Arc::clone(&vfs), data_dir)?,
            vfs,
            data_dir: data_dir.to_owned(),
            record: Mutex::new(record),
            writing: Mutex::default(),
            begun: Notify::new(),
        })
    }

    pub(crate) const fn forks(&self) -> &ForkFile {
        &self.forks
    }

    pub(crate) fn cohort(&self) -> Cohort {
        lock(&self.record).cohort.clone()
    }

    pub(crate) fn is_survivor(&self, node: RaftNodeId) -> bool {
        lock(&self.record).cohort.survivors.contains(&node)
    }

    pub(crate) fn is_lost(&self, node: RaftNodeId) -> bool {
        lock(&self.record).lost.contains(&node)
    }

    /// Rejects a peer that a recovery has excluded.
    pub(crate) fn admit(&self, peer: &PeerIdentity) -> Result<(), RpcError> {
        let has_lost = !lock(&self.record).lost.is_empty();
        if !has_lost || !self.is_lost(RaftNodeId::derive(&peer.name, &peer.incarnation)) {
            return Ok(());
        }
        Err(RpcError::Refused(EXCLUSION.to_owned()))
    }

    /// Whether the lost brokers have yet to be fenced.
    pub(crate) fn is_pending(&self) -> bool {
        lock(&self.record).stage == Stage::Forced
    }

    /// Whether this node must compare its Raft logs with those of other survivors before it votes.
    pub(crate) fn awaits_survivors(&self) -> bool {
        let record = lock(&self.record);
        record.cohort.survivors.len() > 1 && record.stage == Stage::Forced
    }

    pub(crate) fn accepts_loss(&self) -> bool {
        lock(&self.record).accept_loss
    }

    /// Records that the running node has made the survivors of `cohort` the voters.
    pub(super) fn begin(
        &self,
        cohort: Cohort,
        lost: BTreeSet<RaftNodeId>,
        accept_loss: bool,
    ) -> Result<(), CoordinatorError> {
        self.update(|record| {
            record.lost.extend(lost);
            record.lost.retain(|id| !cohort.survivors.contains(id));
            (record.stage, record.cohort) = (Stage::Forced, cohort);
            record.accept_loss = accept_loss;
        })?;
        self.begun.notify_one();
        Ok(())
    }

    /// Records that the other survivors have gone through more recoveries, and so number this one differently.
    pub(super) fn renumber(&self, times_forced: u64) -> Result<(), CoordinatorError> {
        self.update(|record| record.cohort.times_forced = times_forced)
    }

    /// Whether a recovery is pending of which this node is the only survivor.
    pub(crate) fn is_pending_alone(&self) -> bool {
        self.is_pending() && !self.awaits_survivors()
    }

    /// Waits for the next [`Self::begin`], or returns for an earlier one.
    pub(crate) async fn begun(&self) {
        self.begun.notified().await;
    }

    pub(crate) fn finish_fencing(&self) -> Result<(), CoordinatorError> {
        self.update(|record| record.stage = Stage::Running)
    }

    pub(crate) fn finish_elections(&self) -> Result<(), CoordinatorError> {
        self.update(|record| record.accept_loss = false)
    }

    fn update(&self, change: impl FnOnce(&mut Record)) -> Result<(), CoordinatorError> {
        let _writing = lock(&self.writing);
        let mut record = lock(&self.record).clone();
        change(&mut record);
        record.store(&*self.vfs, &self.data_dir)?;
        *lock(&self.record) = record;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::MemVfs;

    use super::*;

    #[test]
    fn the_format_is_stable_and_corruption_is_refused() {
        let record = Record {
            stage: Stage::Forced,
            cohort: Cohort {
                times_forced: 3,
                survivors: [RaftNodeId::new(7)].into(),
            },
            lost: [8, 9].map(RaftNodeId::new).into(),
            accept_loss: true,
        };
        let (vfs, dir) = (MemVfs::new(), Path::new("/data"));
        vfs.create_dir_all(dir).unwrap();
        assert_eq!(Record::load(&vfs, dir).unwrap(), Record::default());
        record.store(&vfs, dir).unwrap();
        let path = dir.join(FILE_NAME);
        let bytes = vfs.read_file(&path, 100).unwrap();
        assert_eq!(bytes[..bytes.len() - 4], [1, 1, 3, 1, 7, 2, 8, 9, 1]);
        assert_eq!(Record::load(&vfs, dir).unwrap(), record);
        vfs.flip_bit(&path, 6, 1).unwrap();
        let error = Record::load(&vfs, dir).unwrap_err().to_string();
        assert!(error.contains("/data/RECOVERY"), "{error}");
    }
}
