//! What the parts of this module share in one node, and their access to the metadata.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, ClusterId, Entropy, LeaderEpoch, MonoTime, Offset, PartitionId, Term, UnixMillis,
};
use rivven_isr::ReplicationManager;
use rivven_metadata::{BucketCommand, ClusterState, Command, MetadataLevel};
use rivven_tiered_log::folder::{Folder, Removal};
use rivven_tiered_log::schedule::Stopwatch;
use rivven_tiered_log::{BlobStore, Layout, Reader};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::summary::Reports;
use super::{BackupProgress, BucketError, BucketOptions, ProblemKind};
use crate::ClusterCoordinator;
use crate::sync::lock;

pub(super) type Result<T> = std::result::Result<T, BucketError>;

/// The deadline of a change to the metadata, the groups or a log.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The most partitions in one command or request.
pub(super) const PARTITIONS_PER_CALL: usize = 5_000;

pub(super) fn failed(reason: impl ToString) -> BucketError {
    BucketError::Failed(reason.to_string())
}

pub(super) fn refused(reason: impl ToString) -> BucketError {
    BucketError::Refused(reason.to_string())
}

#[derive(Default)]
pub(super) struct Shared {
    local: OnceLock<Local>,
    /// The group coordinator's last round of reports, and its time.
    pub(super) reports: tokio::sync::Mutex<Option<(MonoTime, Reports)>>,
    pub(super) stopwatch: Mutex<Stopwatch>,
    /// Set if this process has seen the cluster begin to use a bucket.
    pub(super) is_founder: OnceLock<()>,
}

pub(super) struct Local {
    pub(super) options: BucketOptions,
    pub(super) reader: Arc<Reader>,
    /// A permit for each KiB of whole objects in memory.
    memory: Semaphore,
    notes: Mutex<Notes>,
    /// When a backup may begin its next object.
    pub(super) backup_turn: tokio::sync::Mutex<MonoTime>,
    /// Says that [`Notes::wanted`] has changed.
    pub(super) hurry: Notify,
}

#[derive(Default)]
pub(super) struct Notes {
    /// Each with the time at which it began.
    pub(super) faults: BTreeMap<ProblemKind, (MonoTime, String)>,
    pub(super) marker_seen_at: Option<MonoTime>,
    /// Whether the bucket has last answered that it has no marker.
    pub(super) lacks_marker: bool,
    /// Why this node, as the group coordinator, cannot create the marker.
    pub(super) marking_error: Option<BucketError>,
    /// Whether a download waits at damage, which does not pass by itself.
    pub(super) is_download_blocked: bool,
    pub(super) removal: Option<Removal>,
    /// The offsets up to which a backup waits for uploads.
    pub(super) wanted: BTreeMap<PartitionId, Offset>,
    pub(super) pending_bytes: u64,
    /// The free bytes of the disk in the last minutes, oldest first.
    pub(super) free_bytes: VecDeque<(MonoTime, u64)>,
    pub(super) backup: Option<BackupProgress>,
    pub(super) twins: Vec<String>,
    pub(super) borrowers: Vec<String>,
}

/// An upload holds its object twice, because it reads it back.
fn upload_kibibytes(options: &BucketOptions) -> usize {
    (options.memory_bytes / 4 / 1024).max(1)
}

impl Shared {
    pub(super) fn of(node: &ClusterCoordinator) -> &Self {
        node.inner.extensions.get()
    }

    /// Returns the reader to run, unless the node has a bucket already.
    pub(super) fn attach(node: &ClusterCoordinator, options: BucketOptions) -> Option<Arc<Reader>> {
        let reader = Arc::new(Reader::new(
            Arc::clone(&options.store),
            options.memory_bytes / 2,
        ));
        node.replicas()
            .attachment
            .reader
            .set(Arc::clone(&reader))
            .ok()?;
        let local = Local {
            memory: Semaphore::new(upload_kibibytes(&options)),
            options,
            reader: Arc::clone(&reader),
            notes: Mutex::default(),
            backup_turn: tokio::sync::Mutex::default(),
            hurry: Notify::new(),
        };
        Self::of(node).local.set(local).ok().map(|()| reader)
    }

    pub(super) fn is_attached(&self) -> bool {
        self.local.get().is_some()
    }
}

/// A registered node that has a bucket.
#[derive(Clone, Copy)]
pub(super) struct Attached<'a> {
    pub(super) node: &'a ClusterCoordinator,
    pub(super) local: &'a Local,
    pub(super) logs: &'a ReplicationManager,
    pub(super) cluster: ClusterId,
}

impl<'a> Attached<'a> {
    pub(super) fn of(node: &'a ClusterCoordinator) -> Result<Self> {
        let name = node.context().name();
        let local = Shared::of(node).local.get().ok_or_else(|| {
            refused(format!(
                "{name} has no bucket; set bucket.url or bucket.directory on every node"
            ))
        })?;
        let started = node
            .replicas()
            .manager()
            .zip(node.cluster_state().cluster_id());
        let (logs, cluster) = started.ok_or_else(|| failed(format!("{name} is starting")))?;
        Ok(Self {
            node,
            local,
            logs,
            cluster,
        })
    }

    pub(super) fn store(self) -> &'a dyn BlobStore {
        &*self.local.options.store
    }

    pub(super) const fn layout(self) -> Layout {
        Layout::of(self.cluster)
    }

    pub(super) fn folder(self) -> Folder<'a> {
        Folder::new(&self.local.reader, self.cluster)
    }

    pub(super) fn entropy(self) -> &'a dyn Entropy {
        &*self.node.ports().entropy
    }

    pub(super) fn notes(self) -> MutexGuard<'a, Notes> {
        lock(&self.local.notes)
    }

    pub(super) fn wall(self) -> UnixMillis {
        self.node.ports().clock.wall()
    }

    pub(super) fn random(self) -> u64 {
        self.entropy().next_u64()
    }

    pub(super) fn intervals(self, count: u32) -> Duration {
        self.local.options.interval * count
    }

    /// Waits for the memory for an object of about this size.
    pub(super) async fn reserve(self, bytes: usize) -> Option<SemaphorePermit<'a>> {
        let permits = (bytes / 1024).min(upload_kibibytes(&self.local.options));
        self.local
            .memory
            .acquire_many(u32::try_from(permits).ok()?)
            .await
            .ok()
    }

    /// Begins, updates or ends a fault.
    pub(super) fn note(self, kind: ProblemKind, fault: Option<impl ToString>) {
        let mut notes = self.notes();
        let since = notes.faults.remove(&kind).map(|(since, _)| since);
        match fault.map(|fault| fault.to_string()) {
            None if since.is_some() => tracing::info!(?kind, "a problem with the bucket has ended"),
            None => {}
            Some(reason) => {
                if since.is_none() {
                    tracing::warn!(?kind, reason, "there is a problem with the bucket");
                }
                notes
                    .faults
                    .insert(kind, (since.unwrap_or_else(|| self.node.now()), reason));
            }
        }
    }

    /// Waits until this node's metadata meets a condition. Returns whether it does.
    pub(super) async fn wait_for(
        self,
        limit: Duration,
        holds: &(dyn Fn(&ClusterState) -> bool + Sync),
    ) -> bool {
        let mut states = self.node.watch_cluster_state();
        let waiting =
            async { while !holds(&self.node.cluster_state()) && states.changed().await.is_ok() {} };
        tokio::time::timeout(limit, waiting).await.is_ok()
    }

    /// The epoch in which this node leads a partition.
    pub(super) fn leads(self, state: &ClusterState, id: PartitionId) -> Option<LeaderEpoch> {
        let partition = state.partition(&id)?;
        (partition.leader == Some(self.logs.node_id())).then_some(partition.leader_epoch)
    }

    /// The term in which this node is the group coordinator.
    pub(super) async fn leading_term(self) -> Option<Term> {
        self.node.groups().is_coordinator().then_some(())?;
        self.node.groups().leading_term().await
    }
}

/// Whether no node runs release 0.1.7 any more.
pub(super) fn is_upgraded(state: &ClusterState) -> bool {
    state.level() >= MetadataLevel::FOURTEENTH
}

pub(super) fn require_upgrade(state: &ClusterState) -> Result<()> {
    if is_upgraded(state) {
        return Ok(());
    }
    Err(failed(
        "this needs metadata level 14; upgrade all nodes first",
    ))
}

/// Metadata that has all that was committed before the call.
pub(super) fn current(node: &ClusterCoordinator) -> BoxFuture<'_, Result<Arc<ClusterState>>> {
    Box::pin(async move {
        let waited = tokio::time::timeout(DEADLINE, node.wait_for_metadata()).await;
        waited.map_err(|_| failed("this node reaches no controller"))?;
        Ok(node.cluster_state())
    })
}

/// Commits a command, and waits until this node has applied it.
pub(super) fn commit(
    node: &ClusterCoordinator,
    command: BucketCommand,
) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        node.proposer()
            .commit(&Command::Bucket(command), DEADLINE)
            .await?;
        Ok(())
    })
}

/// A partition as an operator knows it.
pub(super) fn named(state: &ClusterState, id: PartitionId) -> String {
    state.topic_by_id(&id.topic).map_or_else(
        || id.to_string(),
        |topic| format!("{}-{}", topic.name, id.index),
    )
}
