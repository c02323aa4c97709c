//! Opens a node's persistent state other than the Raft stores: its identity, its restart counter,
//! the generation counters that reveal a restored backup, the records of a restore and of the last
//! quorum recovery, and the partition logs.

use std::sync::Arc;

use rivven_raft_store::Identity;
use rivven_segment_log::SegmentLogConfig;

use crate::broker::logs::{ApplicationStore, NodeLogs};
use crate::broker::replicas::Replicas;
use crate::config::CoordinatorConfig;
use crate::environment::CoordinatorPorts;
use crate::environment::anchored::AnchoredVfs;
use crate::environment::ballast::BallastVfs;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::recovery::boots;
use crate::recovery::generation::RecordFile;
use crate::recovery::quorum_record::RecoveryFile;
use crate::recovery::restore::Mark;

/// The space that kept records leave for new ones.
const HEADROOM_ABOVE_RESERVE: u64 = 4 << 30;

pub(super) async fn load_identity(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<Identity, CoordinatorError> {
    let (vfs, entropy) = (Arc::clone(&ports.vfs), Arc::clone(&ports.entropy));
    let (dir, name) = (config.data_dir.clone(), config.node.name.clone());
    let identity = blocking::run(&ports.io, "rivven-identity", move || {
        Identity::load_or_create(&vfs, &dir, &name, entropy.as_ref())
    });
    Ok(identity.await??)
}

/// A node runs without a ballast if it cannot have one.
pub(super) async fn adopt_ballast(
    ballast: BallastVfs,
    ports: &CoordinatorPorts,
) -> Result<(), CoordinatorError> {
    if let Err(error) = blocking::run(&ports.io, "rivven-identity", move || ballast.adopt()).await?
    {
        tracing::warn!(%error, "cannot hold disk space back for a full disk");
    }
    Ok(())
}

pub(super) async fn open_log_store(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
    store: Option<ApplicationStore>,
    replicas: &Replicas,
) -> Result<NodeLogs, CoordinatorError> {
    let (vfs, dir) = (Arc::clone(&ports.vfs), config.data_dir.clone());
    let is_stopping = replicas.watch_stop();
    let default = SegmentLogConfig::default();
    let settings = SegmentLogConfig {
        max_open_files: config.max_open_log_files.unwrap_or(default.max_open_files),
        journal_bytes: config.log_journal_bytes.unwrap_or(default.journal_bytes),
        ..default
    };
    let store = blocking::run(&ports.io, "rivven-recovery", move || {
        NodeLogs::open(vfs, &dir, settings, store, is_stopping)
    });
    let (logs, reserve) = (store.await??, config.replication.disk_reserve_bytes);
    logs.segments()
        .set_headroom(reserve.saturating_add(HEADROOM_ABOVE_RESERVE));
    Ok(logs)
}

pub(super) async fn anchor(
    vfs: &Arc<AnchoredVfs>,
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<(), CoordinatorError> {
    let (vfs, dir) = (Arc::clone(vfs), config.data_dir.clone());
    let anchored = blocking::run(&ports.io, "rivven-identity", move || vfs.anchor(&dir));
    anchored.await?.map_err(CoordinatorError::DataDir)
}

/// Increments and returns the boot id, a restart counter in the data directory. SWIM uses it to
/// tell a restarted node from its previous process, regardless of the wall clock.
///
/// A new directory starts at the current Unix time in seconds. That exceeds the boot id of an
/// earlier directory with the same node name, unless that one was restarted more than once per
/// second on average.
pub(super) async fn next_boot_id(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<u64, CoordinatorError> {
    let (vfs, dir) = (Arc::clone(&ports.vfs), config.data_dir.clone());
    let seconds = u64::try_from(ports.clock.wall().0 / 1000).unwrap_or(0);
    let boot = blocking::run(&ports.io, "rivven-identity", move || {
        let last = boots::load(vfs.as_ref(), &dir)?.unwrap_or(seconds);
        let next = last.saturating_add(1);
        boots::store(vfs.as_ref(), &dir, next).map(|()| next)
    });
    boot.await?.map_err(CoordinatorError::DataDir)
}

pub(super) async fn load_generations(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<RecordFile, CoordinatorError> {
    let (vfs, dir) = (Arc::clone(&ports.vfs), config.data_dir.clone());
    let file = blocking::run(&ports.io, "rivven-identity", move || {
        RecordFile::load(vfs, &dir)
    });
    file.await?.map_err(CoordinatorError::DataDir)
}

pub(super) async fn load_recovery(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<Arc<RecoveryFile>, CoordinatorError> {
    let (vfs, dir) = (Arc::clone(&ports.vfs), config.data_dir.clone());
    let file = blocking::run(&ports.io, "rivven-identity", move || {
        RecoveryFile::load(vfs, &dir)
    });
    file.await?.map(Arc::new)
}

pub(super) async fn load_restore_mark(
    config: &CoordinatorConfig,
    ports: &CoordinatorPorts,
) -> Result<Option<Mark>, CoordinatorError> {
    let (vfs, dir) = (Arc::clone(&ports.vfs), config.data_dir.clone());
    blocking::run(&ports.io, "rivven-identity", move || {
        Mark::load(&*vfs, &dir)
    })
    .await?
}
