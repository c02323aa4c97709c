//! Where a node keeps its partition logs: in its own segment files, or in the application's store.

mod external;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::{LogError, LogStore, Offset, PartitionId, UnixMillis, Vfs};
use rivven_segment_log::{KeptLogs, SegmentLogConfig, SegmentLogStore};
use tokio::sync::watch;

use crate::error::CoordinatorError;
use external::ExternalLogs;

const BUILT_IN_DIR: &str = "logs";
/// Holds the checkpoint and the kept records of a node that uses the application's store. Its
/// presence marks the data directory as such a node's.
const EXTERNAL_DIR: &str = "external-logs";
/// The name of a file that the built-in store has from the node's first registration on. Its
/// presence shows that the data directory uses that store.
const BUILT_IN_MARK: &str = "shutdown";

/// A log store that the application supplies.
pub(crate) struct ApplicationStore {
    pub(crate) store: Arc<dyn LogStore>,
    /// Whether any call to a log may block, so that shards must stay off the async runtime.
    pub(crate) may_block: bool,
}

/// The partition logs of a node. The node's shutdown waits until every clone has been dropped.
#[derive(Clone)]
pub(crate) struct NodeLogs {
    /// Holds the logs too, unless there is an `external` store.
    segments: SegmentLogStore,
    external: Option<Arc<ExternalLogs>>,
    /// Declared last, so that it is dropped after the stores.
    is_stopping: watch::Receiver<bool>,
}

/// The directory of the segment store in `data_dir`.
pub(crate) fn segments_dir(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<PathBuf> {
    let is_external = vfs.exists(&data_dir.join(EXTERNAL_DIR))?;
    Ok(data_dir.join(if is_external {
        EXTERNAL_DIR
    } else {
        BUILT_IN_DIR
    }))
}

/// Refuses a change between the two kinds of store, after which every log would seem lost.
fn check_kind(vfs: &dyn Vfs, data_dir: &Path, is_external: bool) -> io::Result<()> {
    let was_external = vfs.exists(&data_dir.join(EXTERNAL_DIR))?;
    let was_built_in = vfs.exists(&data_dir.join(BUILT_IN_DIR).join(BUILT_IN_MARK))?;
    let what = match (is_external, was_external) {
        (false, true) => {
            "in the application's log store; pass that store to the builder's `log_store` or \
             `simple_log_store`"
        }
        (true, false) if was_built_in => {
            "in the built-in log store; to change the store, add a new node and remove this one"
        }
        _ => return Ok(()),
    };
    let dir = data_dir.display();
    Err(io::Error::other(format!(
        "the node of {dir} keeps its records {what}"
    )))
}

impl NodeLogs {
    /// Opens the logs of the node in `data_dir`. Blocks.
    pub(crate) fn open(
        vfs: Arc<dyn Vfs>,
        data_dir: &Path,
        settings: SegmentLogConfig,
        application: Option<ApplicationStore>,
        is_stopping: watch::Receiver<bool>,
    ) -> Result<Self, CoordinatorError> {
        let is_external = application.is_some();
        check_kind(&*vfs, data_dir, is_external).map_err(CoordinatorError::DataDir)?;
        let dir = data_dir.join(if is_external {
            EXTERNAL_DIR
        } else {
            BUILT_IN_DIR
        });
        let segments = SegmentLogStore::open(dir, vfs, settings)?;
        let external = application.map(|store| ExternalLogs::new(store, segments.clone()));
        Ok(Self {
            segments,
            external: external.map(Arc::new),
            is_stopping,
        })
    }

    /// The store that holds the logs.
    pub(crate) fn store(&self) -> &dyn LogStore {
        match &self.external {
            Some(external) => &**external,
            None => &self.segments,
        }
    }

    /// Like [`Self::store`], for the replication manager, whose own shutdown drops it.
    pub(super) fn shared_store(&self) -> Arc<dyn LogStore> {
        match &self.external {
            Some(external) => Arc::clone(external) as _,
            None => Arc::new(self.segments.clone()),
        }
    }

    /// The built-in store. It has no logs if the application has its own.
    pub(crate) fn segments(&self) -> SegmentLogStore {
        self.segments.clone()
    }

    /// Whether any call to a log may block.
    pub(super) fn may_block(&self) -> bool {
        self.external.as_ref().is_some_and(|e| e.may_block())
    }

    /// Whether the node's shutdown is waiting for this value to be dropped.
    pub(super) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// See [`SegmentLogStore::recover_log`].
    pub(super) fn recover_log(&self, partition: PartitionId) -> Result<(Offset, u64), LogError> {
        let Some(external) = &self.external else {
            return self.segments.recover_log(partition);
        };
        let opened = external.open(partition)?;
        Ok((opened.log.log_end(), opened.cut_bytes))
    }

    /// See [`SegmentLogStore::committed_offsets`].
    pub(super) fn committed_offsets(&self) -> Result<BTreeMap<PartitionId, Offset>, LogError> {
        self.segments.committed_offsets()
    }

    /// See [`SegmentLogStore::is_older_copy`].
    pub(super) fn is_older_copy(&self) -> bool {
        self.segments.is_older_copy()
    }

    /// See [`SegmentLogStore::may_have_lost_writes`].
    pub(super) fn may_have_lost_writes(&self) -> bool {
        self.segments.may_have_lost_writes()
    }

    /// The records that are kept for an operator.
    pub(super) const fn kept(&self) -> KeptLogs<'_> {
        self.segments.kept()
    }

    /// See [`KeptLogs::set_aside`].
    pub(super) fn set_aside(
        &self,
        partition: PartitionId,
        since: Option<UnixMillis>,
    ) -> Result<Option<PathBuf>, LogError> {
        match &self.external {
            Some(external) => external.set_aside(partition, since),
            None => self.kept().set_aside(partition, since),
        }
    }
}
