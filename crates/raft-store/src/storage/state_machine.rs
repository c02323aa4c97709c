//! Implements openraft's state machine on top of the [`StateMachine`] trait.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, Raft};
use rivven_core_types::{CommittedEntry, FrozenState, LogIndex, StateMachine, Term};

use crate::error::RaftStoreError;
use crate::runtime::worker::Worker;
use crate::runtime::{RaftInstant, SHORTAGE_RETRY, guard, sleep};
use crate::storage::history::{Digest, History};
use crate::storage::log::database::SnapshotRecord;
use crate::storage::log::store::LogStore;
use crate::storage::snapshot::{SnapshotDir, SnapshotFile, SnapshotHeader};
use crate::telemetry;
use crate::types::{
    Applied, LastMembership, LogId, LogIdRecord, SnapshotMeta, TypeConfig, entry_bytes,
};

/// Maximum number of entries applied under one lock.
const APPLY_CHUNK_ENTRIES: usize = 256;
/// Approximate number of bytes applied before the task yields.
const APPLY_BYTES: usize = 128 * 1024;

/// The pause before a snapshot that has lacked a file descriptor or disk space is built again.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(10);

pub(crate) type MachineSnapshot = Snapshot<
    openraft::vote::leader_id_std::CommittedLeaderId<u64>,
    crate::types::Membership,
    SnapshotFile,
>;

/// openraft's Raft core, running on a [`Machine`].
pub(crate) type RaftCore = Raft<TypeConfig, Machine>;

/// The state machine that the application supplied. It never applies commands, and only builds the
/// working ones with `restore`.
pub(crate) type Prototype = Arc<Mutex<Box<dyn StateMachine>>>;

/// The state machine, with its last applied entry, its membership and its newest snapshot.
pub(crate) struct AppliedState {
    machine: Box<dyn StateMachine>,
    last_applied: Option<LogId>,
    pub(crate) history: History,
    membership: LastMembership,
    snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    /// Set when the supervisor has discarded this state, so that a leftover task cannot change the
    /// data that readers share with the state machine that replaces it.
    closed: bool,
    /// Why this build cannot apply the log, if it cannot. The state is then unusable.
    stopped: Option<String>,
    /// When to build the snapshot again that a shortage has prevented.
    snapshot_retry: Option<RaftInstant>,
    /// Why the last snapshot failed, if it did.
    snapshot_failure: Option<String>,
}

/// Runs code of the application, and returns the message of its panic as an error. openraft does
/// not notice that the task that applies entries or builds a snapshot has died.
fn contain<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        format!(
            "the state machine panicked: {}",
            text.unwrap_or("no message")
        )
    })
}

/// A shared handle to the applied state.
#[derive(Clone)]
pub(crate) struct Machine {
    core: Arc<Mutex<AppliedState>>,
    prototype: Prototype,
    dir: SnapshotDir,
    files: Worker<()>,
    log: LogStore,
}

impl AppliedState {
    pub(crate) fn new(
        mut machine: Box<dyn StateMachine>,
        snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    ) -> Self {
        machine.installed();
        let meta = snapshot
            .as_ref()
            .map(|(meta, _)| meta.clone())
            .unwrap_or_default();
        Self {
            machine,
            last_applied: meta.last_log_id,
            history: History::after(meta.last_log_id.map(Into::into)),
            membership: meta.last_membership,
            snapshot,
            closed: false,
            stopped: None,
            snapshot_retry: None,
            snapshot_failure: None,
        }
    }

    /// The newest snapshot, or an empty one if there is none.
    fn current_snapshot(&self) -> MachineSnapshot {
        let held = self.snapshot.clone();
        let (meta, snapshot) = held.unwrap_or_else(|| {
            let nothing = SnapshotFile {
                path: PathBuf::new(),
                bytes: 0,
            };
            (SnapshotMeta::default(), nothing)
        });
        Snapshot { meta, snapshot }
    }

    /// Marks this state as permanently unusable, because of an error that a restart of openraft
    /// would hit again on the same log.
    fn stop(&mut self, reason: String) -> io::Error {
        self.closed = true;
        self.stopped = Some(reason.clone());
        io::Error::other(reason)
    }

    fn apply(&mut self, chunk: &mut Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        if self.closed {
            return Err(io::Error::other("this state machine was closed"));
        }
        let commands: Vec<_> = chunk
            .iter()
            .filter_map(|(entry, _)| committed(entry))
            .collect();
        let applied = contain(|| self.machine.apply(&commands)).map_err(|panic| {
            let index = |entry: Option<&CommittedEntry>| entry.map_or(0, |e| e.index.get());
            let (first, last) = (index(commands.first()), index(commands.last()));
            self.stop(format!("applying log entries {first} to {last}, {panic}"))
        });
        let results = match applied? {
            Ok(results) if results.len() == commands.len() => results,
            Ok(results) => {
                let (want, got) = (commands.len(), results.len());
                let text = format!("the state machine gave {got} results for {want} commands");
                return Err(self.stop(text));
            }
            Err(stop) => return Err(self.stop(stop.to_string())),
        };
        let mut results = results.into_iter();
        for (entry, responder) in chunk.drain(..) {
            self.last_applied = Some(entry.log_id);
            self.history.apply(&entry);
            let result = match entry.payload {
                EntryPayload::Normal(_) => results.next().unwrap_or_default(),
                EntryPayload::Blank => Bytes::new(),
                EntryPayload::Membership(membership) => {
                    self.membership = LastMembership::new(Some(entry.log_id), membership);
                    Bytes::new()
                }
            };
            if let Some(responder) = responder {
                responder.send(Applied(result));
            }
        }
        Ok(())
    }
}

pub(crate) fn committed(entry: &crate::types::Entry) -> Option<CommittedEntry> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(CommittedEntry {
            index: LogIndex::new(entry.log_id.index),
            term: Term::new(entry.log_id.leader_id.term),
            command: command.0.clone(),
        }),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

impl Machine {
    pub(crate) fn new(
        core: AppliedState,
        prototype: Prototype,
        dir: SnapshotDir,
        files: Worker<()>,
        log: LogStore,
    ) -> Self {
        Self {
            core: Arc::new(Mutex::new(core)),
            prototype,
            dir,
            files,
            log,
        }
    }

    /// Prevents further changes of this state.
    pub(crate) fn close(&self) {
        guard(&self.core).closed = true;
    }

    /// Makes this state permanently unusable.
    pub(crate) fn halt(&self, reason: String) {
        drop(guard(&self.core).stop(reason));
    }

    /// See [`History::digest`].
    pub(crate) fn digest(&self) -> Option<Digest> {
        guard(&self.core).history.digest()
    }

    /// See [`History::digest_at`].
    pub(crate) fn digest_at(&self, last: LogIdRecord) -> Option<Digest> {
        guard(&self.core).history.digest_at(last)
    }

    /// Takes over another member's digest, and saves it.
    pub(crate) async fn adopt_digest(&self, digest: Digest) {
        guard(&self.core).history.adopt(digest);
        if let Some(digest) = self.digest() {
            let file = self.dir.history_file();
            let saved = self.files.run(move |()| file.save(digest));
            saved.await.unwrap_or_default();
        }
    }

    /// Why this build cannot apply the log, if it cannot.
    pub(crate) fn stopped(&self) -> Option<String> {
        guard(&self.core).stopped.clone()
    }

    pub(crate) fn snapshot_failure(&self) -> Option<String> {
        guard(&self.core).snapshot_failure.clone()
    }

    /// The last applied index and the state's hash, read atomically. There is no index once the
    /// state machine has stopped, because the state may include some later entries.
    pub(crate) fn hash(&self) -> (Option<LogIndex>, u64) {
        let core = guard(&self.core);
        let applied = core.last_applied.filter(|_| core.stopped.is_none());
        (
            applied.map(|id| LogIndex::new(id.index)),
            core.machine.hash(),
        )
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
        &self.files
    }

    /// Whether it is time to build a snapshot that a shortage has prevented. It says so once.
    pub(crate) fn take_snapshot_retry(&self) -> bool {
        let retry = &mut guard(&self.core).snapshot_retry;
        retry.take_if(|at| at.left() == Duration::ZERO).is_some()
    }

    /// Runs `job` on the loop for files. Repeats it after a shortage until this state is closed,
    /// because an error would stop the Raft core.
    async fn run_patiently<T: Send + 'static>(
        &self,
        job: impl FnOnce(&()) -> Result<T, RaftStoreError> + Clone + Send + 'static,
    ) -> io::Result<Result<T, RaftStoreError>> {
        loop {
            match self.files.run(job.clone()).await? {
                Err(error) if error.is_shortage() && !guard(&self.core).closed => {
                    tracing::warn!(%error, "a snapshot cannot be installed yet");
                }
                done => return Ok(done),
            }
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
            let is_intact = |older: &SnapshotRecord| !self.dir.is_corrupt(older.last);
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
                .files
                .run(move |()| dir.remove(&dir.path(Some(old.last))));
            if let Ok(Err(error)) = removed.await {
                tracing::warn!(%error, "cannot remove an old snapshot");
            }
        }
    }

    fn builder(&self) -> Builder {
        let core = guard(&self.core);
        Builder {
            machine: self.clone(),
            state: contain(|| core.machine.freeze()),
            meta: SnapshotMeta {
                last_log_id: core.last_applied,
                last_membership: core.membership.clone(),
            },
            digest: core.history.digest(),
            log_bytes: self.log.bytes_since_snapshot().0,
        }
    }
}

/// Writes one frozen state as a snapshot.
pub(crate) struct Builder {
    machine: Machine,
    state: Result<Arc<dyn FrozenState>, String>,
    meta: SnapshotMeta,
    digest: Option<Digest>,
    log_bytes: u64,
}

/// Writes a snapshot and restores it as a start would. Only then does it get its name, so the log is
/// never purged behind a snapshot that cannot be read. Blocks, but holds no lock that `apply` needs.
fn write_verified(
    dir: &SnapshotDir,
    prototype: &Prototype,
    meta: &SnapshotMeta,
    state: Result<Arc<dyn FrozenState>, String>,
) -> Result<SnapshotFile, RaftStoreError> {
    let header = SnapshotHeader {
        group: dir.group().get(),
        cluster: dir.cluster()?.map(|id| *id.as_bytes()),
        last: meta.last_log_id.map(Into::into),
        membership: (&meta.last_membership).into(),
    };
    let path = dir.building();
    let written = state.and_then(|state| {
        contain(|| {
            let file = dir.write(&header, &*state)?;
            // Free the frozen state before a second copy is built.
            drop(state);
            dir.open_snapshot(&path)?.restore(&**guard(prototype))?;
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

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<MachineSnapshot> {
        let machine = &self.machine;
        let (dir, prototype) = (machine.dir.clone(), Arc::clone(&machine.prototype));
        let state = std::mem::replace(&mut self.state, Err("built twice".to_owned()));
        let (meta, digest) = (self.meta.clone(), self.digest);
        let written = machine.files.run(move |()| {
            let file = write_verified(&dir, &prototype, &meta, state)?;
            // Before the snapshot is recorded, because a start cannot use an older digest.
            if let Some(digest) = digest {
                dir.history_file().save(digest);
            }
            Ok::<_, RaftStoreError>(file)
        });
        let written = written.await?;
        let file = match written {
            Ok(file) => file,
            Err(error) => {
                // Returning an error would stop openraft, and after a restart it would fail the
                // same way. Return the current snapshot instead, which openraft ignores because it
                // already has it. Without a new snapshot the log merely grows.
                tracing::error!(group = machine.dir.group().get(), %error, "cannot write a snapshot");
                telemetry::snapshot_failure(machine.dir.group());
                let mut core = guard(&machine.core);
                core.snapshot_failure = Some(error.to_string());
                core.snapshot_retry = error
                    .is_shortage()
                    .then(|| RaftInstant::after(SNAPSHOT_RETRY));
                return Ok(core.current_snapshot());
            }
        };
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

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, LastMembership)> {
        let core = guard(&self.core);
        Ok((core.last_applied, core.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(APPLY_CHUNK_ENTRIES);
        let mut bytes = 0;
        while let Some(chunk) = chunks.next().await {
            let mut part = Vec::new();
            for entry in chunk {
                let entry = entry?;
                bytes += entry_bytes(&entry.0);
                part.push(entry);
                if bytes >= APPLY_BYTES {
                    guard(&self.core).apply(&mut part)?;
                    bytes = 0;
                    // After a restart there may be a long log, all in memory. Without yielding,
                    // nothing else on this thread would run, including the heartbeats of another
                    // group.
                    tokio::task::yield_now().await;
                }
            }
            if !part.is_empty() {
                guard(&self.core).apply(&mut part)?;
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let empty = guard(&self.core).last_applied.is_none();
        (force || !empty).then(|| self.builder())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let (dir, prototype) = (self.dir.clone(), Arc::clone(&self.prototype));
        let path = snapshot.path.clone();
        let restored = self.run_patiently(move |()| {
            let snapshot = dir.open_snapshot(&path)?;
            let header = snapshot.header.clone();
            Ok((header, snapshot.restore(&**guard(&prototype))?))
        });
        let restored: Result<_, RaftStoreError> = restored.await?;
        let (header, machine) = restored.map_err(|error| match &error {
            // The checksums were verified when the file arrived, so these errors mean that this
            // build cannot decode the state.
            RaftStoreError::Corrupt { .. }
            | RaftStoreError::FormatTooNew { .. }
            | RaftStoreError::StateUnsupported { .. }
            | RaftStoreError::UnknownCodec { .. } => guard(&self.core).stop(error.to_string()),
            // The error may be transient, so reading the file may succeed after openraft restarts.
            _ => error.into_io(),
        })?;
        if header.meta().as_ref() != Ok(meta) {
            return Err(io::Error::other(
                "the snapshot's header is not what was announced",
            ));
        }
        let log_bytes = self.log.bytes_since_snapshot().0;
        // The local log before the snapshot may differ from the leader's, so neither it nor an
        // older snapshot is kept as a fallback.
        let (dir, last) = (self.dir.clone(), meta.last_log_id.map(Into::into));
        let published = self.run_patiently(move |()| dir.publish(&snapshot, last));
        let file = published.await?.map_err(RaftStoreError::into_io)?;
        let stale = self.record(meta, &file, log_bytes, false).await?;
        {
            let mut core = guard(&self.core);
            if core.closed {
                return Err(io::Error::other("this state machine was closed"));
            }
            match contain(|| AppliedState::new(machine, Some((meta.clone(), file)))) {
                Ok(installed) => *core = installed,
                Err(panic) => return Err(core.stop(format!("installing a snapshot, {panic}"))),
            }
        }
        self.remove(stale).await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<MachineSnapshot>> {
        let core = guard(&self.core);
        let snapshot = core.snapshot.clone();
        Ok(snapshot.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
