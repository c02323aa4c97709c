//! Writes a snapshot of the applied state.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{RaftSnapshotBuilder, Snapshot};
use rivven_core_types::FrozenState;

use super::{Machine, MachineSnapshot};
use crate::error::RaftStoreError;
use crate::runtime::{RaftInstant, guard};
use crate::storage::disk_state::image::Checkpoint;
use crate::storage::engine::{Engine, Source, contain};
use crate::storage::history::Digest;
use crate::storage::snapshot::{SnapshotDir, SnapshotFile};
use crate::telemetry;
use crate::types::{SnapshotMeta, TypeConfig};

/// The pause before a snapshot that has lacked a file descriptor or disk space is built again.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(10);

type Frozen = Result<Arc<dyn FrozenState>, String>;

/// Writes one frozen state as a snapshot.
pub(crate) struct Builder {
    machine: Machine,
    state: Frozen,
    meta: SnapshotMeta,
    digest: Option<Digest>,
    log_bytes: u64,
}

impl Machine {
    /// openraft applies nothing until this returns.
    pub(super) async fn builder(&self) -> Builder {
        let freeze = async {
            if let Some(store) = self.disk() {
                self.sync_state(store).await?;
            }
            let frozen = self.run(|engine, _| match engine {
                Engine::Memory(machine) => contain(|| machine.freeze()),
                Engine::Disk(_) => Ok(Arc::new(Checkpoint) as Arc<dyn FrozenState>),
            });
            frozen.await
        };
        let state = freeze.await.unwrap_or_else(|error| Err(error.to_string()));
        let core = guard(&self.core);
        Builder {
            machine: self.clone(),
            state,
            meta: core.meta.clone(),
            digest: core.history.digest(),
            log_bytes: self.log.bytes_since_snapshot().0,
        }
    }
}

/// Writes a snapshot and restores it as a start would. Only then does it get its name, so the log is
/// never purged behind a snapshot that cannot be read. Blocks, but holds no lock that `apply` needs.
fn write_verified(
    dir: &SnapshotDir,
    source: &Source,
    meta: &SnapshotMeta,
    state: Frozen,
) -> Result<SnapshotFile, RaftStoreError> {
    let (header, path) = (dir.header(meta)?, dir.building());
    let written = state.and_then(|state| {
        contain(|| {
            let file = dir.write(&header, &*state)?;
            // Free the frozen state before a second copy is built.
            drop(state);
            if let Source::Memory(prototype) = source {
                prototype.restore(dir.open_snapshot(&path)?)?;
            }
            Ok(file)
        })
    });
    let panicked = |panic| Err(RaftStoreError::io("write", &path)(io::Error::other(panic)));
    let file = written.unwrap_or_else(panicked).inspect_err(|_| {
        // If the removal fails, the next start removes the file.
        dir.remove(&path).unwrap_or_default();
    })?;
    dir.publish(&file, header.last)
}

impl Builder {
    /// Returning an error would stop openraft, and after a restart it would fail the same way. So
    /// this gives the current snapshot, which openraft ignores because it already has it. Without a
    /// new snapshot the log merely grows.
    fn give_up(&self, error: &RaftStoreError) -> MachineSnapshot {
        let group = self.machine.dir.group();
        tracing::error!(group = group.get(), %error, "cannot write a snapshot");
        telemetry::snapshot_failure(group);
        let mut core = guard(&self.machine.core);
        core.snapshot_failure = Some(error.to_string());
        core.snapshot_retry = error
            .is_shortage()
            .then(|| RaftInstant::after(SNAPSHOT_RETRY));
        let (meta, snapshot) = core.snapshot.clone().unwrap_or_else(|| {
            let nothing = SnapshotFile {
                path: PathBuf::new(),
                bytes: 0,
            };
            (SnapshotMeta::default(), nothing)
        });
        Snapshot { meta, snapshot }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<MachineSnapshot> {
        let state = std::mem::replace(&mut self.state, Err("built twice".to_owned()));
        let machine = &self.machine;
        guard(&machine.core).check_open()?;
        let (dir, source) = (machine.dir.clone(), machine.source.clone());
        let (meta, digest) = (self.meta.clone(), self.digest);
        let written = machine.files().run(move |()| {
            let began = RaftInstant::after(Duration::ZERO);
            let file = write_verified(&dir, &source, &meta, state)?;
            // Save the digest before the snapshot is recorded, because a start cannot use a digest
            // that is older than the snapshot.
            if let Some(digest) = digest {
                dir.history_file().save(digest);
            }
            Ok((file, RaftInstant::after(Duration::ZERO) - began))
        });
        let (file, cost) = match written.await? {
            Ok(written) => written,
            Err(error) => return Ok(self.give_up(&error)),
        };
        *guard(&machine.snapshot_cost) = cost;
        let recorded = machine.record(&self.meta, &file, self.log_bytes, true);
        let stale = recorded.await?;
        {
            let mut core = guard(&machine.core);
            core.snapshot_failure = None;
            let held = core.snapshot.as_ref().map(|(held, _)| held.last_log_id);
            // The leader may have sent a newer snapshot meanwhile.
            if held <= Some(self.meta.last_log_id) {
                core.snapshot = Some((self.meta.clone(), file.clone()));
            }
        }
        machine.remove(stale).await;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: file,
        })
    }
}
