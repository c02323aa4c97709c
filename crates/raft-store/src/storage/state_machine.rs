//! Implements openraft's state machine. The folder holds what it does with snapshots.
//!
//! The application's code runs on an I/O thread, so that a slow command delays neither heartbeats
//! nor other tasks. Only a state machine that is [quick](rivven_core_types::StateMachine::is_quick)
//! runs on openraft's task.

mod building;
mod exporting;
mod installing;
mod stall;

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt};
use openraft::Raft;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::vote::leader_id_std::CommittedLeaderId;
use rivven_core_types::LogIndex;
use tokio::sync::oneshot;

use self::building::Builder;
use self::exporting::Exports;
use self::stall::Stall;
use crate::error::RaftStoreError;
use crate::runtime::worker::Worker;
use crate::runtime::{SHORTAGE_RETRY, guard, sleep};
use crate::storage::applied::{self, AppliedState, Chunk};
use crate::storage::disk_state::DiskStore;
use crate::storage::engine::{Engine, Source};
use crate::storage::history::Digest;
use crate::storage::log::database::SnapshotRecord;
use crate::storage::log::store::LogStore;
use crate::storage::snapshot::{SnapshotDir, SnapshotFile};
use crate::types::{
    LastMembership, LogId, LogIdRecord, Membership, SnapshotMeta, TypeConfig, entry_bytes,
};

/// Maximum number of entries in one call of the state machine.
const APPLY_CHUNK_ENTRIES: usize = 256;
/// Approximate number of bytes that a quick state machine applies before the task yields.
const QUICK_APPLY_BYTES: usize = 128 * 1024;
/// Approximate number of bytes in one call of any other state machine.
const APPLY_BYTES: usize = 2 * 1024 * 1024;

pub(crate) type MachineSnapshot = Snapshot<CommittedLeaderId<u64>, Membership, SnapshotFile>;

/// openraft's Raft core, running on a [`Machine`].
pub(crate) type RaftCore = Raft<TypeConfig, Machine>;

/// The I/O loops of a [`Machine`].
#[derive(Clone)]
pub(crate) struct Workers {
    /// For snapshot files.
    pub(crate) files: Worker<()>,
    /// For the application's code. `None` for a quick state machine.
    pub(crate) apply: Option<Worker<()>>,
}

/// A shared handle to the applied state.
#[derive(Clone)]
pub(crate) struct Machine {
    engine: Arc<Mutex<Engine>>,
    core: Arc<Mutex<AppliedState>>,
    source: Source,
    dir: SnapshotDir,
    workers: Workers,
    log: LogStore,
    exports: Arc<Mutex<Exports>>,
    /// How long the last snapshot took to write and to read back.
    snapshot_cost: Arc<Mutex<Duration>>,
    pub(crate) stall: Stall,
}

impl Machine {
    pub(crate) fn new(
        (engine, core): (Engine, AppliedState),
        source: Source,
        dir: SnapshotDir,
        workers: Workers,
        log: LogStore,
    ) -> Self {
        Self {
            engine: Arc::new(Mutex::new(engine)),
            core: Arc::new(Mutex::new(core)),
            source,
            dir,
            workers,
            log,
            exports: Arc::default(),
            snapshot_cost: Arc::default(),
            stall: Stall::default(),
        }
    }

    pub(crate) const fn disk(&self) -> Option<&Arc<DiskStore>> {
        match &self.source {
            Source::Memory(_) => None,
            Source::Disk(store) => Some(store),
        }
    }

    /// Prevents further changes of this state.
    pub(crate) fn begin_closing(&self) {
        guard(&self.core).closed = true;
        self.disk().inspect(|store| store.begin_closing());
    }

    /// Waits for the application's code, and closes the state's files and the I/O loops. The log
    /// must be closed, so that a state on disk is not ahead of it.
    pub(crate) async fn close(&self) {
        if let Some(apply) = &self.workers.apply {
            apply.close().await;
        }
        if let Some(store) = self.disk() {
            self.discard_export().await;
            let file = store.take_file().await;
            let closed = self.files().run(move |()| drop(file));
            closed.await.unwrap_or_default();
        }
        self.files().close().await;
    }

    /// Makes this state permanently unusable.
    pub(crate) fn halt(&self, reason: String) {
        drop(guard(&self.core).stop(reason));
    }

    /// See [`History::digest`](super::history::History::digest).
    pub(crate) fn digest(&self) -> Option<Digest> {
        guard(&self.core).history.digest()
    }

    /// See [`History::digest_at`](super::history::History::digest_at).
    pub(crate) fn digest_at(&self, last: LogIdRecord) -> Option<Digest> {
        guard(&self.core).history.digest_at(last)
    }

    /// Takes over another member's digest, and saves it.
    pub(crate) async fn adopt_digest(&self, digest: Digest) {
        guard(&self.core).history.adopt(digest);
        if let Some(digest) = self.digest() {
            let file = self.dir.history_file();
            let saved = self.files().run(move |()| file.save(digest));
            saved.await.unwrap_or_default();
        }
    }

    /// Waits until the entry at `index` is applied, and returns the digest of the state at that
    /// point. `None` if it is too late for that, or if the state has no digest.
    pub(crate) async fn state_digest(&self, index: u64) -> Option<u64> {
        let (reply, digest) = oneshot::channel();
        let request = self.run(move |engine, core| {
            applied::request_digest(engine, core, index, reply);
        });
        request.await.ok()?;
        digest.await.ok()?
    }

    /// Why this build cannot apply the log, if it cannot.
    pub(crate) fn stopped(&self) -> Option<String> {
        guard(&self.core).stopped.clone()
    }

    pub(crate) fn snapshot_failure(&self) -> Option<String> {
        guard(&self.core).snapshot_failure.clone()
    }

    pub(crate) fn snapshot_cost(&self) -> Duration {
        *guard(&self.snapshot_cost)
    }

    /// The last applied index and the state's hash, read atomically. There is no index once the
    /// state machine has stopped, because the state may include some later entries. Blocks while
    /// a command is applied.
    pub(crate) fn hash(&self) -> (Option<LogIndex>, u64) {
        let engine = guard(&self.engine);
        let core = guard(&self.core);
        let applied = core.meta.last_log_id.filter(|_| core.stopped.is_none());
        drop(core);
        (applied.map(|id| LogIndex::new(id.index)), engine.hash())
    }

    /// Whether `path` is the newest snapshot.
    pub(crate) fn holds(&self, path: &Path) -> bool {
        let core = guard(&self.core);
        core.snapshot
            .as_ref()
            .is_some_and(|(_, file)| file.path == path)
    }

    pub(crate) const fn dir(&self) -> &SnapshotDir {
        &self.dir
    }

    pub(crate) const fn files(&self) -> &Worker<()> {
        &self.workers.files
    }

    /// Whether it is time to retry a snapshot that a shortage has prevented. Returns true only once
    /// for each retry.
    pub(crate) fn take_snapshot_retry(&self) -> bool {
        let retry = &mut guard(&self.core).snapshot_retry;
        retry.take_if(|at| at.left() == Duration::ZERO).is_some()
    }

    /// Runs `job` where the application's code may run, with the engine's lock.
    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Engine, &Mutex<AppliedState>) -> T + Send + 'static,
    ) -> io::Result<T> {
        let Some(worker) = &self.workers.apply else {
            return Ok(job(&mut guard(&self.engine), &self.core));
        };
        let (engine, core) = (Arc::clone(&self.engine), Arc::clone(&self.core));
        worker.run(move |()| job(&mut guard(&engine), &core)).await
    }

    async fn apply_chunk(&self, chunk: Chunk) -> io::Result<()> {
        let apply = self.run(|engine, core| applied::apply(engine, core, chunk));
        apply.await??;
        match self.disk() {
            Some(store) if store.is_sync_due() => self.sync_state(store).await,
            Some(store) if store.has_deferred() => {
                self.write_state(store, DiskStore::write_deferred).await
            }
            _ => Ok(()),
        }
    }

    /// Makes a state on disk durable, after the entries that it includes.
    async fn sync_state(&self, store: &Arc<DiskStore>) -> io::Result<()> {
        self.log.barrier().await?;
        self.write_state(store, DiskStore::sync).await
    }

    /// Compacts a state on disk. Commands wait meanwhile. After an error the state is unusable.
    pub(crate) async fn compact_state(&self, store: &Arc<DiskStore>) -> io::Result<()> {
        let store = Arc::clone(store);
        let compact = self.run(move |_, core| {
            guard(core).check_open()?;
            store
                .compact()
                .map_err(|error| guard(core).stop(error.to_string()))
        });
        compact.await?
    }

    /// Runs `write`, and waits until the disk has had space for it.
    async fn write_state(
        &self,
        store: &Arc<DiskStore>,
        mut write: fn(&DiskStore) -> Result<(), RaftStoreError>,
    ) -> io::Result<()> {
        let wait = self.stall.watch();
        loop {
            guard(&self.core).check_open()?;
            let store = Arc::clone(store);
            match self.run(move |_, _| write(&store)).await? {
                Ok(()) => return Ok(()),
                Err(error) if error.is_shortage() => {
                    tracing::warn!(%error, "the state waits for disk space");
                    wait.begin(&error);
                }
                Err(error) => return Err(guard(&self.core).stop(error.to_string())),
            }
            write = DiskStore::write_deferred;
            sleep(SHORTAGE_RETRY).await;
        }
    }

    /// Records in the log store a snapshot whose file has its final name. Returns the snapshots
    /// that are no longer needed.
    async fn record(
        &self,
        meta: &SnapshotMeta,
        file: &SnapshotFile,
        log_bytes: u64,
        keeps_log: bool,
    ) -> io::Result<Vec<SnapshotRecord>> {
        if let Some(last) = meta.last_log_id.map(Into::into) {
            let record = SnapshotRecord {
                last,
                bytes: file.bytes,
            };
            // A state on disk cannot go back to an older snapshot.
            let is_intact =
                |older: &SnapshotRecord| self.disk().is_none() && !self.dir.is_corrupt(older.last);
            let stale = (self.log).record_snapshot(record, log_bytes, keeps_log, is_intact);
            return stale.await;
        }
        Ok(Vec::new())
    }

    /// Removes old snapshot files. A failure only wastes space, so it is logged, and the next start
    /// removes them.
    async fn remove(&self, stale: Vec<SnapshotRecord>) {
        for old in stale {
            let dir = self.dir.clone();
            let removed = self
                .files()
                .run(move |()| dir.remove(&dir.path(Some(old.last))));
            if let Ok(Err(error)) = removed.await {
                tracing::warn!(%error, "cannot remove an old snapshot");
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, LastMembership)> {
        let meta = guard(&self.core).meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let max_bytes = match self.workers.apply {
            None => QUICK_APPLY_BYTES,
            Some(_) => APPLY_BYTES,
        };
        // `ready_chunks` would allocate a whole chunk for each lone entry.
        let mut entries = entries.fuse();
        let mut bytes = 0;
        while let Some(first) = entries.next().await {
            let ready = std::iter::from_fn(|| entries.next().now_or_never().flatten());
            let mut chunk = Vec::new();
            for entry in std::iter::once(first)
                .chain(ready)
                .take(APPLY_CHUNK_ENTRIES)
            {
                let entry = entry?;
                bytes += entry_bytes(&entry.0);
                chunk.push(entry);
                if bytes >= max_bytes {
                    break;
                }
            }
            self.apply_chunk(chunk).await?;
            if bytes >= max_bytes {
                bytes = 0;
                // After a restart there may be a long log, all in memory. Without yielding,
                // nothing else on this thread would run, including the heartbeats of another
                // group.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let is_empty = guard(&self.core).meta.last_log_id.is_none();
        match force || !is_empty {
            true => Some(self.builder().await),
            false => None,
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        self.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<MachineSnapshot>> {
        let snapshot = guard(&self.core).snapshot.clone();
        Ok(snapshot.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
