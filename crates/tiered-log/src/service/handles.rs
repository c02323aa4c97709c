//! What the parts of the service share in one node.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use rivven_core_types::Unpoisoned as _;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use super::ports::{Condition, ExportRequest, Exported, Logs, Metadata, Node};
use super::report::Reports;
use super::{BackupProgress, BucketOptions, ProblemKind, Result};
use crate::folder::{Folder, Removal};
use crate::ledger::Damages;
use crate::obstacle::{lasting, passing};
use crate::schedule::Stopwatch;
use crate::{
    BlobStore, ClusterId, Entropy, Layout, LeaderEpoch, MonoTime, Obstacle, Offset, PartitionId,
    Reader, UnixMillis,
};

/// What one process remembers.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Memory {
    pub(super) local: OnceLock<Local>,
    pub(super) reports: tokio::sync::Mutex<Option<Reports>>,
    pub(super) stopwatch: Mutex<Stopwatch>,
    /// The damage for which the ledger of release 0.1.7 has no field.
    pub(super) damages: Mutex<Damages>,
    /// Set if this process has seen the cluster begin to use a bucket.
    pub(super) is_founder: OnceLock<()>,
}

#[derive(Debug)]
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

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// Each with the time at which it began.
    pub(super) faults: BTreeMap<ProblemKind, (MonoTime, String)>,
    pub(super) marker_seen_at: Option<MonoTime>,
    /// Whether the bucket has last answered that it has no marker.
    pub(super) lacks_marker: bool,
    /// Why this node, as the coordinator, cannot create the marker.
    pub(super) marking_error: Option<Obstacle>,
    /// The partition of the fault [`ProblemKind::Download`], and whether it waits at damage.
    pub(super) stalled_download: Option<(PartitionId, bool)>,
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

impl Memory {
    /// Gives the node a bucket, unless it has one already. Returns the reader, which the caller has to run.
    pub fn attach(&self, options: BucketOptions) -> Option<Arc<Reader>> {
        let store = Arc::clone(&options.store);
        let reader = Arc::new(Reader::new(store, options.memory_bytes / 2));
        let local = Local {
            memory: Semaphore::new(upload_kibibytes(&options)),
            options,
            reader: Arc::clone(&reader),
            notes: Mutex::default(),
            backup_turn: tokio::sync::Mutex::default(),
            hurry: Notify::new(),
        };
        self.local.set(local).ok().map(|()| reader)
    }

    /// What [`Self::attach`] was given.
    pub fn options(&self) -> Option<&BucketOptions> {
        self.local.get().map(|local| &local.options)
    }
}

/// The calls that work without a bucket. Any node takes them.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Service<'a> {
    pub(super) node: &'a dyn Node,
    pub(super) memory: &'a Memory,
}

impl<'a> Service<'a> {
    /// The service of a node.
    pub const fn new(node: &'a dyn Node, memory: &'a Memory) -> Self {
        Self { node, memory }
    }

    /// Fails if the node has no bucket, or is still starting.
    pub fn bucket(self) -> Result<Bucket<'a>> {
        let node = self.node;
        let Some(local) = self.memory.local.get() else {
            return Err(lasting(format!(
                "{} has no bucket; set bucket.url or bucket.directory on every node",
                node.name()
            )));
        };
        let started = node.logs().zip(node.metadata().cluster());
        let (logs, cluster) =
            started.ok_or_else(|| passing(format!("{} is starting", node.name())))?;
        Ok(Bucket {
            memory: self.memory,
            node,
            local,
            logs,
            cluster,
        })
    }

    pub(super) fn has_bucket(self) -> bool {
        self.memory.local.get().is_some()
    }
}

/// The calls that need the bucket. Any node takes them, unless they say otherwise.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Bucket<'a> {
    pub(super) memory: &'a Memory,
    pub(super) node: &'a dyn Node,
    pub(super) local: &'a Local,
    pub(super) logs: &'a dyn Logs,
    pub(super) cluster: ClusterId,
}

impl<'a> Bucket<'a> {
    pub(super) const fn service(self) -> Service<'a> {
        Service::new(self.node, self.memory)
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
        self.node.entropy()
    }

    pub(super) fn notes(self) -> MutexGuard<'a, Notes> {
        self.local.notes.lock().unpoisoned()
    }

    pub(super) fn wall(self) -> UnixMillis {
        self.node.wall()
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
    pub(super) async fn wait_for(self, limit: Duration, holds: Condition<'_>) -> bool {
        let waiting = self.node.wait_until(holds);
        tokio::time::timeout(limit, waiting).await.is_ok()
    }

    /// The epoch in which this node leads a partition.
    pub(super) fn leads(self, state: &dyn Metadata, id: PartitionId) -> Option<LeaderEpoch> {
        let (leader, epoch) = state.leadership(id)?;
        (leader == Some(self.logs.node_id())).then_some(epoch)
    }

    pub(super) async fn export(self, id: PartitionId, request: ExportRequest) -> Result<Exported> {
        let exported = self.logs.export(id, request).await?;
        exported.ok_or_else(|| passing("its new leader cannot vouch for its records yet"))
    }
}
