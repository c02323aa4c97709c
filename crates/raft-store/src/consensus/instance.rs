//! One instance of the Raft core: an open store, a restored state, and openraft running on both.
//! The supervisor discards a failed instance and builds a new one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use rivven_core_types::{OpenMode, PeerRpc, RaftGroupId, Vfs};
use tokio::sync::mpsc;

use crate::config::{RaftNodeConfig, RaftNodeOptions};
use crate::consensus::neighbours::Neighbours;
use crate::error::RaftStoreError;
use crate::network::learners::Learners;
use crate::network::lease::Lease;
use crate::network::receiver::Receiver;
use crate::network::rest::Rest;
use crate::network::roles::{self, Roles};
use crate::network::sender::Network;
use crate::runtime::worker::Worker;
use crate::runtime::{carry, guard};
use crate::storage::applied::AppliedState;
use crate::storage::disk_state::{Kind, check_kind};
use crate::storage::engine::{Engine, Source, StateSpec};
use crate::storage::identity::Identity;
use crate::storage::log::database::{Db, Stored, database_path};
use crate::storage::log::disk::DiskLog;
use crate::storage::log::store::{LogStore, Memory};
use crate::storage::log::writer::Writer;
use crate::storage::snapshot::SnapshotDir;
use crate::storage::startup::Startup;
use crate::storage::state_machine::{Machine, RaftCore, Workers};

/// Maximum wait for a peer to write one chunk of a snapshot.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);

/// Maximum wait for a newly started openraft instance to report the log state that it has loaded.
const LOAD_DEADLINE: Duration = Duration::from_secs(30);

/// How many batches may wait for a slow state machine. When more do, the Raft core stops responding.
/// A batch takes about 100 bytes, since its entries stay in the log.
const MAX_WAITING_BATCHES: u64 = 1 << 20;

/// Everything that is needed to open and reopen a store.
pub(crate) struct Context {
    pub(crate) config: RaftNodeConfig,
    pub(crate) options: RaftNodeOptions,
    pub(crate) identity: Mutex<Identity>,
    pub(crate) state: StateSpec,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) rpc: Arc<dyn PeerRpc>,
}

/// What the blocking part of opening a store yields.
struct Opened {
    log: DiskLog,
    stored: Stored,
    state: (Engine, AppliedState),
    dir: SnapshotDir,
}

/// An open store: the Raft log and the state machine.
pub(crate) struct Store {
    pub(crate) log: LogStore,
    pub(crate) machine: Machine,
}

/// A running openraft instance (the Raft core), with its store, request handler and leader lease.
pub(crate) struct Instance {
    pub(crate) raft: RaftCore,
    pub(crate) store: Store,
    pub(crate) receiver: Receiver,
    pub(crate) lease: Arc<Lease>,
    pub(crate) learners: Learners,
    pub(crate) roles: Roles,
    pub(crate) rest: Arc<Rest>,
}

/// Builds openraft's configuration. A test below checks the overrides that matter most.
pub(crate) fn raft_config(
    config: &RaftNodeConfig,
    options: &RaftNodeOptions,
) -> Result<Config, RaftStoreError> {
    let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let built = Config {
        cluster_name: format!("rivven-{}", options.group),
        // openraft uses this as the deadline of a heartbeat's response, so it must exceed the round
        // trip. `heartbeats` sends them, at the configured interval.
        heartbeat_interval: config.election_timeout_min_ms.saturating_sub(1),
        enable_tick: false,
        election_timeout_min: config.election_timeout_min_ms,
        election_timeout_max: config.election_timeout_max_ms,
        install_snapshot_timeout: millis(options.limits.install_snapshot_timeout),
        // The supervisor triggers snapshots, by entries and by bytes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: options.limits.logs_kept_behind_snapshot,
        purge_batch_size: options.limits.purge_batch_entries,
        state_machine_channel_size: Some(MAX_WAITING_BATCHES),
        enable_pre_vote: Some(true),
        // A restarted leader would campaign without a pre-vote, and so depose its successor.
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    };
    built.validate().map_err(|e| RaftStoreError::Config {
        field: "raft",
        reason: e.to_string(),
    })
}

impl Context {
    pub(crate) fn group(&self) -> RaftGroupId {
        self.options.group
    }

    pub(crate) fn raft_id(&self) -> u64 {
        guard(&self.identity).raft_id.get()
    }

    fn path(&self) -> PathBuf {
        database_path(&self.config.data_dir, self.group())
    }

    /// Opens the log, and creates it on the first start. Blocks, so it runs on an I/O thread.
    fn open_log(&self) -> Result<DiskLog, RaftStoreError> {
        let vfs = &*self.options.vfs;
        let path = self.path();
        let mut identity = guard(&self.identity);
        identity.reload()?;
        let incarnation = identity.incarnation;
        let exists = vfs
            .exists(&path)
            .map_err(RaftStoreError::io("look for", &path))?;
        let lost = |reason: &str| RaftStoreError::StoreLost {
            path: path.clone(),
            incarnation,
            reason: reason.to_owned(),
        };
        if identity.store_created(self.group()) {
            if !exists || is_empty(vfs, &path)? {
                return Err(lost("the file is missing or empty"));
            }
        } else if !exists {
            Db::create(vfs, &path, self.group(), incarnation)?;
        }
        let db = Db::open(vfs, &path, self.group())?;
        match db.incarnation()? {
            Some(found) if found == incarnation => {}
            Some(found) => return Err(lost(&format!("it belongs to incarnation {found}"))),
            None => return Err(lost("it holds no data")),
        }
        let log = DiskLog::open(vfs, db, incarnation, self.options.limits.journal_bytes)?;
        if !identity.store_created(self.group()) {
            identity.mark_store_created(self.group())?;
        }
        Ok(log)
    }

    /// Does all blocking work of opening the store, as one job on an I/O thread.
    fn open_files(&self) -> Result<Opened, RaftStoreError> {
        let limits = &self.options.limits;
        let vfs = Arc::clone(&self.options.vfs);
        let dir = SnapshotDir::open(
            vfs,
            &self.config.data_dir,
            self.group(),
            limits.max_snapshot_bytes,
        )?;
        let log = self.open_log()?;
        let mut stored = log.db().load(limits.tail_cache_bytes)?;
        let kind = match self.state.source {
            Source::Memory(_) => Kind::Memory,
            Source::Disk(_) => Kind::Disk {
                has_run: stored.last.is_some() || stored.snapshot.is_some(),
            },
        };
        check_kind(
            &*self.options.vfs,
            &self.config.data_dir,
            self.group(),
            kind,
        )?;
        let owner = guard(&self.identity).incarnation;
        let startup = Startup {
            log: &log,
            stored: &mut stored,
            dir: &dir,
            owner,
            tail_bytes: limits.tail_cache_bytes,
        };
        let state = startup.state(&self.state.source).inspect_err(|_| {
            if let Source::Disk(store) = &self.state.source {
                store.abandon();
            }
        })?;
        Ok(Opened {
            log,
            stored,
            state,
            dir,
        })
    }

    /// Opens the log, restores the state machine from its snapshot, and starts the I/O threads.
    pub(crate) async fn open(self: &Arc<Self>) -> Result<Store, RaftStoreError> {
        let io = &self.options.io;
        let limits = &self.options.limits;
        let files = Worker::spawn(io, "raft-files", ());
        let context = Arc::clone(self);
        let opened = files.run(move |()| context.open_files()).await;
        let opened = opened.map_err(RaftStoreError::io("open", self.path()));
        let Opened {
            log: disk,
            stored,
            state,
            dir,
        } = match opened.and_then(|opened| opened) {
            Ok(opened) => opened,
            Err(error) => {
                files.close().await;
                return Err(error);
            }
        };
        let db = Arc::clone(disk.db());
        let memory = Arc::new(Mutex::new(Memory::new(stored, limits.tail_cache_bytes)));
        let (queue, receiver) = mpsc::channel(limits.max_queued_writes);
        let checkpointer = Worker::spawn(io, "raft-settle", Arc::clone(&db));
        let writer = Writer::new(disk, checkpointer, Arc::clone(&memory), self.group());
        io.spawn("raft-log", Box::pin(carry(writer.run(receiver))));
        let reader = Worker::spawn(io, "raft-read", db);
        let log = LogStore::new(memory, queue, reader, limits.max_append_bytes);
        let apply = (!self.state.is_quick).then(|| Worker::spawn(io, "raft-apply", ()));
        let (source, workers) = (self.state.source.clone(), Workers { files, apply });
        let machine = Machine::new(state, source, dir, workers, log.clone());
        Ok(Store { log, machine })
    }

    /// Runs openraft on an open store.
    pub(crate) async fn run(
        &self,
        store: Store,
        may_campaign: bool,
    ) -> Result<Instance, RaftStoreError> {
        let limits = &self.options.limits;
        let config = match raft_config(&self.config, &self.options) {
            Ok(config) => Arc::new(Config {
                enable_elect: may_campaign,
                ..config
            }),
            Err(error) => {
                store.close().await;
                return Err(error);
            }
        };
        let promise = Duration::from_millis(self.config.election_timeout_max_ms);
        let lease = Arc::new(Lease::new(promise));
        let learners = Learners::default();
        let network = Network {
            group: self.group(),
            rpc: Arc::clone(&self.rpc),
            machine: store.machine.clone(),
            chunk_bytes: limits.snapshot_chunk_bytes,
            bytes_per_second: limits.snapshot_bytes_per_second,
            promise,
            late_votes: Arc::default(),
            chunk_deadline: CHUNK_DEADLINE,
            install_deadline: limits.install_snapshot_timeout,
            own_id: self.raft_id(),
            lease: Arc::clone(&lease),
            learners: learners.clone(),
        };
        let (log, machine) = (store.log.clone(), store.machine.clone());
        let id = self.raft_id();
        let raft = match Raft::new(id, config, network, log, machine.clone()).await {
            Ok(raft) => raft,
            Err(error) => {
                store.close().await;
                return Err(RaftStoreError::Raft(error.to_string()));
            }
        };
        learners.follow(raft.server_metrics());
        let instance = Instance {
            roles: roles::watch(&raft),
            raft,
            store,
            receiver: Receiver::new(machine),
            lease,
            learners,
            rest: Arc::new(Rest::new(
                promise,
                may_campaign && !self.options.lease_reads,
            )),
        };
        if let Err(error) = instance.wait_until_loaded(id, may_campaign).await {
            instance.close().await;
            return Err(error);
        }
        Ok(instance)
    }
}

fn is_empty(vfs: &dyn Vfs, path: &Path) -> Result<bool, RaftStoreError> {
    let file = vfs
        .open(path, OpenMode::Read)
        .map_err(RaftStoreError::io("open", path))?;
    file.is_empty().map_err(RaftStoreError::io("read", path))
}

impl Store {
    /// Stops applying entries, makes queued writes durable, and closes every file.
    pub(crate) async fn close(&self) {
        self.machine.begin_closing();
        self.log.close().await;
        self.machine.close().await;
    }
}

impl Instance {
    /// openraft's first metrics are a default value without members, so wait for the real ones. A
    /// node that has a log must never appear uninitialized, even briefly.
    async fn wait_until_loaded(
        &self,
        own_id: u64,
        may_campaign: bool,
    ) -> Result<(), RaftStoreError> {
        if self.store.log.has_no_entries() {
            return Ok(());
        }
        let wait = self.raft.wait(Some(LOAD_DEADLINE));
        let loaded = wait
            .metrics(|m| m.last_log_index.is_some(), "loaded state")
            .await;
        let loaded = loaded.map_err(|e| RaftStoreError::Raft(e.to_string()))?;
        if may_campaign && loaded.membership_config.voter_ids().eq([own_id]) {
            // The only voter need not wait for an election timeout. If the core has died already,
            // the supervisor notices that.
            self.raft.trigger().elect(false).await.unwrap_or_default();
        }
        Ok(())
    }

    /// Starts a leadership transfer. It first ends the group's rest, because the followers of a
    /// resting leader would start no election if the transfer failed.
    pub(crate) async fn transfer_leadership(&self, to: u64) -> Result<(), String> {
        self.rest.wake();
        let transfer = self.raft.trigger().transfer_leader(to).await;
        transfer.map_err(|error| error.to_string())
    }

    /// Stops the core, then closes the store.
    pub(crate) async fn close(&self) {
        self.store.machine.begin_closing();
        self.store.log.begin_closing();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the Raft core did not end cleanly");
        }
        self.store.close().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_leader_campaigns_again_and_other_unsafe_defaults_are_off() {
        let options = RaftNodeOptions::default();
        let config = raft_config(&RaftNodeConfig::default(), &options).unwrap();
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.allow_log_reversion, Some(false));
        assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
        assert!(config.max_in_snapshot_log_to_keep >= 100_000);
        assert_eq!(config.purge_batch_size, 256);
        assert!(config.install_snapshot_timeout >= 10_000);
    }
}
