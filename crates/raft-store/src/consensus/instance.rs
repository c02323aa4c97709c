//! One instance of the Raft core: an open store, a restored state, and openraft running on both.
//! The supervisor discards a failed instance and builds a new one.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use rivven_core_types::{PeerRpc, RaftGroupId};

use crate::config::{RaftNodeConfig, RaftNodeOptions};
use crate::consensus::neighbours::Neighbours;
use crate::error::RaftStoreError;
use crate::network::learners::Learners;
use crate::network::lease::Lease;
use crate::network::receiver::Receiver;
use crate::network::rest::Rest;
use crate::network::roles::{self, Roles};
use crate::network::sender::Network;
use crate::runtime::guard;
use crate::storage::backup::Restore;
use crate::storage::engine::StateSpec;
use crate::storage::identity::Identity;
use crate::storage::log::store::LogStore;
use crate::storage::state_machine::{Machine, RaftCore};

/// Maximum wait for a peer to write one chunk of a snapshot.
const CHUNK_DEADLINE: Duration = Duration::from_secs(10);

/// Maximum wait for a newly started openraft instance to report the log state that it has loaded.
const LOAD_DEADLINE: Duration = Duration::from_secs(30);

/// How many batches may wait for a slow state machine. When more do, the Raft core stops responding.
/// A batch takes about 100 bytes, since its entries stay in the log.
const MAX_WAITING_BATCHES: u64 = 1 << 20;

/// No client reads at the follower of a shard, so it may learn of a commit this much later.
const SHARD_COMMIT_LINGER: Duration = Duration::from_millis(100);

/// Everything that is needed to open and reopen a store.
pub(crate) struct Context {
    pub(crate) config: RaftNodeConfig,
    pub(crate) options: RaftNodeOptions,
    pub(crate) identity: Mutex<Identity>,
    pub(crate) state: StateSpec,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) rpc: Arc<dyn PeerRpc>,
    /// Whether this is a further group, which shares the journal and the memory of the others.
    pub(crate) is_guest: bool,
    /// Whether it is a further group of a `GroupHost`.
    pub(crate) is_shard: bool,
    /// The first opening of the store takes this.
    pub(crate) restore: Mutex<Option<Restore>>,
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
        broadcast_submitted_on_append: Some(true),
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
        guard(&self.identity).raft_id_in(self.group()).get()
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
            commit_linger: if self.is_shard {
                SHARD_COMMIT_LINGER
            } else {
                Duration::ZERO
            },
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

impl Store {
    /// How long the log or the state has been waiting for the disk.
    pub(crate) fn waited(&self) -> Duration {
        self.log.waited().max(self.machine.stall.waited())
    }

    /// Says which file waits for disk space, if one does.
    pub(crate) fn shortage(&self) -> Option<String> {
        let error = self
            .log
            .shortage()
            .or_else(|| self.machine.stall.reason())?;
        Some(format!(
            "this member waits until it can write again: {error}"
        ))
    }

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
