//! The Raft groups of a node. Every operation on all groups is written here, once.
//!
//! The metadata group comes first. Every other group is *secondary*: its members are the voters of
//! the metadata group. See [`super::secondary`].
//!
//! # Adding a group
//! Add its id and name to [`GROUPS`], and its state machine to the call of [`RaftStores::open`].
//! The group is then opened, started, initialized with a new cluster, routed to, kept on the right
//! voters, quarantined, watched for failure, recovered from a lost quorum and shut down.
//!
//! A cluster that already exists must also initialize the new group once, as
//! `GroupService::form` does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    Gather as _, LogIndex, NodeName, PeerRpc, RaftGroupId, RaftNodeId, StateMachine, Term,
};
use rivven_raft_store::{
    Identity, RaftHandle, RaftNode, RaftNodeConfig, RaftNodeOptions, RaftState, RaftStatus,
    RaftStoreError, Voter,
};
use tokio::sync::Mutex;

use super::secondary::SecondaryGroup;
use crate::config::{ClusterMode, CoordinatorConfig};
use crate::environment::CoordinatorPorts;

/// The id of each Raft group, and its name in logs and errors. Groups start in this order and stop
/// in reverse. The response to the `GENERATION` request lists them in this order, so a new group
/// goes at the end.
pub(crate) const GROUPS: [(RaftGroupId, &str); 2] = [
    (RaftGroupId::METADATA, "metadata"),
    (RaftGroupId::GROUPS, "consumer groups"),
];

pub(crate) const GROUP_COUNT: usize = GROUPS.len();

/// How long a removed node waits to be dropped from the voters of a Raft group. If it leads the
/// group, it waits without a limit.
const RELEASE_DEADLINE: Duration = Duration::from_secs(10);

/// The position of a group in [`GROUPS`]. An unknown id gets that of the metadata group, which
/// refuses requests for other groups.
pub(crate) fn index_of(group: RaftGroupId) -> usize {
    GROUPS.iter().position(|(id, _)| *id == group).unwrap_or(0)
}

/// Owns the Raft nodes and their stores, in the order of [`GROUPS`].
#[derive(Default)]
pub(crate) struct RaftStores(Vec<Mutex<RaftNode>>);

impl RaftStores {
    /// Opens or creates the store of each group, which also locks the data directory against a
    /// second process. `machines` has the order of [`GROUPS`].
    pub(crate) async fn open(
        &mut self,
        config: &CoordinatorConfig,
        ports: &CoordinatorPorts,
        identity: &Identity,
        rpc: Arc<dyn PeerRpc>,
        machines: [Box<dyn StateMachine>; GROUP_COUNT],
    ) -> Result<(), RaftStoreError> {
        for ((group, _), machine) in GROUPS.into_iter().zip(machines) {
            let raft_config = RaftNodeConfig {
                node_id: config.node.name.to_string(),
                standalone: config.mode == ClusterMode::Standalone,
                data_dir: config.data_dir.clone(),
                heartbeat_interval_ms: config.raft.heartbeat_interval_ms,
                election_timeout_min_ms: config.raft.election_timeout_min_ms,
                election_timeout_max_ms: config.raft.election_timeout_max_ms,
                snapshot_threshold: config.raft.snapshot_threshold,
                initial_members: Vec::new(),
            };
            let options = RaftNodeOptions {
                group,
                vfs: Arc::clone(&ports.vfs),
                entropy: Arc::clone(&ports.entropy),
                io: Arc::clone(&ports.io),
                limits: config.raft.limits,
                runtime: ports.runtime.clone(),
                lease_reads: false,
            };
            let (identity, rpc) = (identity.clone(), Arc::clone(&rpc));
            let node = RaftNode::open(raft_config, identity, options, machine, rpc).await?;
            self.0.push(Mutex::new(node));
        }
        Ok(())
    }

    /// Keeps all groups from campaigning once they start. Even a sole voter's log then stays as it is.
    pub(crate) fn hold_elections(&mut self) {
        for node in &mut self.0 {
            node.get_mut().handle().hold_elections();
        }
    }

    /// Starts all groups and returns their handles.
    pub(crate) async fn start(&mut self) -> Result<RaftGroups, RaftStoreError> {
        for node in &mut self.0 {
            node.get_mut().start().await?;
        }
        Ok(RaftGroups(std::array::from_fn(|index| {
            self.0[index].get_mut().handle()
        })))
    }

    /// Stops all groups and closes their stores.
    pub(crate) async fn shutdown(&self) {
        for node in self.0.iter().rev() {
            node.lock().await.shutdown().await;
        }
    }
}

/// The handles of all Raft groups, in the order of [`GROUPS`].
#[derive(Clone)]
pub(crate) struct RaftGroups([RaftHandle; GROUP_COUNT]);

impl RaftGroups {
    pub(crate) const fn metadata(&self) -> &RaftHandle {
        &self.0[0]
    }

    /// The group that handles requests for `group`. See [`index_of`].
    pub(crate) fn get(&self, group: RaftGroupId) -> &RaftHandle {
        &self.0[index_of(group)]
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, RaftHandle> {
        self.0.iter()
    }

    /// The last entry of each group's log. That of a group that does not run is `None`.
    pub(crate) fn log_ends(&self) -> Vec<Option<(Term, LogIndex)>> {
        self.iter().map(RaftHandle::last_log_id).collect()
    }

    /// All groups but the metadata group.
    pub(crate) fn secondaries(&self) -> impl Iterator<Item = SecondaryGroup> {
        let groups = GROUPS.into_iter().zip(&self.0).skip(1);
        groups.map(|((_, name), raft)| SecondaryGroup::new(name, raft.clone()))
    }

    /// The voters of any group, other than the node `own`.
    pub(crate) fn other_voters(&self, own: &NodeName) -> BTreeSet<NodeName> {
        let voters = self.iter().flat_map(|raft| raft.status().voters);
        let names = voters.map(|voter| voter.name);
        names.filter(|name| name != own).gather()
    }

    /// Initializes the groups of a new cluster. Only the metadata group must succeed.
    pub(crate) async fn initialize(&self, voters: Vec<Voter>) -> Result<(), RaftStoreError> {
        self.metadata().initialize(voters.clone()).await?;
        for group in self.secondaries() {
            group.initialize(voters.clone()).await;
        }
        Ok(())
    }

    /// Fails unless every Raft group other than the metadata group has committed the removal of
    /// this member.
    pub(crate) async fn check_removed_from_secondaries(
        &self,
        member: RaftNodeId,
    ) -> Result<(), RaftStoreError> {
        for group in self.secondaries() {
            group.check_removed(member).await?;
        }
        Ok(())
    }

    /// Transfers the leadership of each Raft group that the node `own` leads, except the metadata
    /// group.
    pub(crate) async fn hand_over_secondaries(&self, own: &NodeName) {
        for group in self.secondaries() {
            group.hand_over(own).await;
        }
    }

    /// Waits until the removed node `own` has lost its vote in every group. Its vote may be needed
    /// to commit its own removal.
    pub(crate) async fn wait_until_released(&self, own: RaftNodeId) {
        let is_free = |status: &RaftStatus| status.voters.iter().all(|v| v.raft_id != own);
        for raft in self.iter() {
            // The other voters may commit the removal without notifying this node, so the wait is
            // bounded. While this node is the leader they cannot do without it, so it keeps
            // waiting.
            let release = || raft.wait_status(RELEASE_DEADLINE, "the release of its vote", is_free);
            while release().await.is_err() && raft.status().state == RaftState::Leader {}
        }
    }
}
