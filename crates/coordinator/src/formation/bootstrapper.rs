//! Forms or joins a cluster: probes the other members, announces the cluster id and initializes
//! Raft. [`super::decision`] makes the decisions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    Address, ClusterId, Entropy, FencedState, Gather as _, Incarnation, LogDirId, NodeName,
    PeerIdentity, Reply, RpcError, RpcRequest, SharedIoExecutor,
};
use rivven_metadata::{ClusterState, LevelRange};
use rivven_raft_store::{Identity, RaftStoreError, Voter};

use crate::config::{ClusterMember, SessionConfig};
use crate::context::NodeContext;
use crate::environment::blocking;
use crate::environment::network::ClusterNetwork;
use crate::error::CoordinatorError;
use crate::formation::decision::{self, Decision, OwnView};
use crate::messages::{
    BOOTSTRAP_COMMIT, BOOTSTRAP_PROBE, CLUSTER_JOIN, CommitReply, CommitRequest, Formation,
    JoinReply, JoinRequest, KnownAs, MemberInfo, ProbeReply, ProbeRequest,
};
use crate::peers::Method;
use crate::raft::registry::RaftGroups;
use crate::raft::state_watch::StateWatch;
use crate::sync::lock;

/// Pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a `BOOTSTRAP_PROBE` or `BOOTSTRAP_COMMIT` call.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// How long a request to join may take.
const JOIN_DEADLINE: Duration = Duration::from_secs(10);
/// How often a node without an active session checks whether it is still a member.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often, and how many times at most, a restarted node asks the seeds where its peers are.
const REDISCOVERY_INTERVAL: Duration = Duration::from_millis(500);
const REDISCOVERY_ROUNDS: u32 = 20;
/// How many members a node without an active broker session asks to readmit it at each check. They
/// forward the request to the controller.
const MAX_ASKED: usize = 3;
/// How many learners such a node probes at each check, besides the seeds and the voters. Each probe
/// opens a connection, and all nodes lose their sessions together.
const MAX_PROBED_LEARNERS: usize = 4;
/// The number of probe rounds between two log lines that say what the node waits for.
const REPORT_INTERVAL_ROUNDS: u32 = 25;

/// Bootstraps this node into a cluster.
pub(crate) struct Bootstrapper {
    identity: Mutex<Identity>,
    own: MemberInfo,
    members: Vec<ClusterMember>,
    session: SessionConfig,
    rafts: RaftGroups,
    network: Arc<dyn ClusterNetwork>,
    entropy: Arc<dyn Entropy>,
    io: SharedIoExecutor,
    state: StateWatch,
    /// The names of all nodes that are to form the cluster. Empty until all are known.
    names: Mutex<Vec<NodeName>>,
    progress: Mutex<Progress>,
}

/// What `ClusterCoordinator::ready` needs to know about formation.
#[derive(Default)]
struct Progress {
    /// Why the last round of probes did not form or join a cluster.
    reasons: Vec<String>,
    /// Why the last probe of each address failed.
    probe_errors: BTreeMap<Address, String>,
    /// The initial voters, if this process took part in forming the cluster. Cleared once
    /// `ClusterCoordinator::ready` has succeeded.
    founders: Vec<NodeName>,
    /// The members of an existing cluster that replied to the last round of probes.
    members: Vec<MemberInfo>,
}

/// The outcome of one probe of each seed.
pub(crate) struct Seeds {
    /// The other members of this node's cluster among them.
    pub(crate) members: Vec<MemberInfo>,
    pub(crate) silent: Vec<ClusterMember>,
}

impl Bootstrapper {
    pub(crate) fn new(context: &NodeContext, identity: Identity) -> Self {
        Self {
            identity: Mutex::new(identity),
            own: context.own.clone(),
            members: context.config.members.clone(),
            session: context.config.session.clone(),
            rafts: context.rafts.clone(),
            network: Arc::clone(&context.network.rpc),
            entropy: Arc::clone(&context.ports.entropy),
            io: Arc::clone(&context.ports.io),
            state: context.state.clone(),
            names: Mutex::default(),
            progress: Mutex::default(),
        }
    }

    /// Describes why this node has not formed or joined a cluster yet.
    pub(crate) fn waiting_for(&self) -> Vec<String> {
        let progress = lock(&self.progress);
        if progress.reasons.is_empty() {
            let pending =
                |member: &ClusterMember| format!("{} has not replied yet", member.address);
            return self.peers().map(pending).collect();
        }
        let errors = progress.probe_errors.iter();
        let errors = errors.map(|(address, error)| format!("probing {address} failed: {error}"));
        progress.reasons.iter().cloned().chain(errors).collect()
    }

    pub(crate) fn founders(&self) -> Vec<NodeName> {
        lock(&self.progress).founders.clone()
    }

    /// The members of the cluster that this node is joining, as far as the seeds have shown them.
    pub(crate) fn members_found(&self) -> Vec<MemberInfo> {
        lock(&self.progress).members.clone()
    }

    pub(crate) fn forget_founders(&self) {
        lock(&self.progress).founders.clear();
    }

    /// The cluster id stored in this node's data directory, if there is one.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        lock(&self.identity).cluster_id
    }

    /// The id of this node's log directory.
    pub(crate) fn log_dir_id(&self) -> LogDirId {
        lock(&self.identity).log_dir_id
    }

    fn formation(&self) -> Formation {
        match self.cluster_id() {
            None => Formation::Uninitialized,
            Some(cluster) if self.rafts.metadata().is_initialized() => Formation::Member(cluster),
            Some(cluster) => Formation::Announced(cluster),
        }
    }

    /// Makes the cluster id durable and passes it to the network.
    async fn join_cluster(&self, cluster: ClusterId) -> Result<(), CoordinatorError> {
        let mut identity = lock(&self.identity).clone();
        let identity = blocking::outlast_shortage(&self.io, "rivven-identity", move || {
            identity.set_cluster_id(cluster)?;
            Ok(identity)
        })
        .await?;
        *lock(&self.identity) = identity;
        self.network.set_cluster_id(cluster);
        Ok(())
    }

    /// Gives a standalone node its cluster id. Its Raft groups initialize themselves.
    pub(crate) async fn form_standalone(&self) -> Result<(), CoordinatorError> {
        let random = || ClusterId::random(self.entropy.as_ref());
        self.join_cluster(self.cluster_id().unwrap_or_else(random))
            .await
    }

    /// Returns once the Raft log has a membership, either initialized here or replicated from the
    /// leader.
    pub(crate) async fn run(&self) -> Result<(), CoordinatorError> {
        let mut status = self.rafts.metadata().watch_status();
        for round in 0u32.. {
            if self.rafts.metadata().is_initialized() {
                return Ok(());
            }
            let mut replies = self.probe_all(self.seeds()).await;
            let mut own = self.own_view();
            decision::remove_aliases(&mut own, &mut replies);
            if let Some(names) = decision::member_names(&own, &replies) {
                *lock(&self.names) = names;
            }
            match decision::decide(&own, &replies) {
                Decision::Wait(reasons) => {
                    if round % REPORT_INTERVAL_ROUNDS == REPORT_INTERVAL_ROUNDS - 1 {
                        tracing::warn!(waiting_for = %reasons.join("; "), "cluster not formed yet");
                    }
                    lock(&self.progress).reasons = reasons;
                }
                Decision::Initialize { announced, voters } => {
                    if let Err(error) = self.initialize(announced, voters).await {
                        tracing::warn!(%error, "forming the cluster failed; trying again");
                        lock(&self.progress).reasons = vec![format!("forming it failed: {error}")];
                    }
                }
                Decision::Join { cluster, members } => {
                    let found = members.iter().filter_map(|address| replies.get(address));
                    lock(&self.progress).members = found.map(|it| it.node.clone()).collect();
                    let report = round % REPORT_INTERVAL_ROUNDS == REPORT_INTERVAL_ROUNDS - 1;
                    let asked: Vec<_> = members.iter().map(Address::to_string).collect();
                    let asked = format!("it has asked [{}] to admit it", asked.join(", "));
                    // Keep the previous refusal while the next request is in flight.
                    if !lock(&self.progress)
                        .reasons
                        .iter()
                        .any(|r| r.starts_with(&asked))
                    {
                        lock(&self.progress).reasons = vec![asked.clone()];
                    }
                    if let Some(reason) = self.join(cluster, &members).await? {
                        if report {
                            tracing::warn!(%cluster, %reason, "not admitted to the cluster yet");
                        }
                        lock(&self.progress).reasons = vec![format!("{asked}: {reason}")];
                    }
                }
                Decision::NameTaken { by, known } => return Err(self.name_taken(by, known)),
                Decision::Removed { by } => return Err(self.removed(by)),
            }
            // The leader's first message ends the wait early.
            let pause = self.session.paced(PROBE_INTERVAL);
            let changed = tokio::time::timeout(pause, status.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return Err(CoordinatorError::Shutdown);
            }
        }
        Ok(())
    }

    fn name_taken(&self, by: NodeName, known: Incarnation) -> CoordinatorError {
        CoordinatorError::NameTaken {
            name: self.own.name.clone(),
            by,
            known,
            found: self.own.incarnation,
        }
    }

    fn removed(&self, by: NodeName) -> CoordinatorError {
        let name = self.own.name.clone();
        CoordinatorError::Removed { name, by }
    }

    /// Asks the members of a cluster to admit this node. Returns the reason if none has admitted it
    /// yet.
    async fn join(
        &self,
        cluster: ClusterId,
        members: &[Address],
    ) -> Result<Option<String>, CoordinatorError> {
        // Store the cluster id first: once admitted, this node must never join another cluster.
        self.join_cluster(cluster).await?;
        let refused = self.ask_to_join(members).await?;
        if refused.is_none() {
            tracing::info!(%cluster, "admitted to the cluster");
        }
        Ok(refused)
    }

    /// Like [`Bootstrapper::join`], for a node that already has the cluster id. An existing member keeps
    /// its role.
    async fn ask_to_join(&self, members: &[Address]) -> Result<Option<String>, CoordinatorError> {
        let mut reason = String::new();
        for address in members {
            let request = JoinRequest {
                node: self.own.clone(),
                forwarded: false,
            };
            match self
                .call(CLUSTER_JOIN, address, &request, JOIN_DEADLINE)
                .await
            {
                Ok((_, JoinReply::Accepted)) => return Ok(None),
                Ok((peer, JoinReply::NameTaken { known })) => {
                    return Err(self.name_taken(peer.name, known));
                }
                Ok((peer, JoinReply::Removed)) => return Err(self.removed(peer.name)),
                Ok((_, JoinReply::Retry { reason: text })) => reason = text,
                Err(error) => reason = error.to_string(),
            }
        }
        Ok(Some(reason))
    }

    /// Returns when peers report that this node was removed, or that its name is registered with
    /// another data directory.
    ///
    /// It probes only while this node has no active broker session. Raft does not notify a removed
    /// member, so a node that was down has no other way to learn of its removal.
    ///
    /// The node also asks to be readmitted in two cases. If it is not a voter, the leader that
    /// admitted it may have failed before replicating that, leaving it unknown to the cluster. If a
    /// peer reports its name as taken, that peer may have stale metadata, and only the leader can
    /// decide.
    pub(crate) async fn watch_removal(&self, is_in_session: impl Fn() -> bool) -> CoordinatorError {
        let mut next_learner = 0;
        loop {
            tokio::time::sleep(self.session.paced(REMOVAL_CHECK_INTERVAL)).await;
            if is_in_session() || !self.rafts.metadata().is_initialized() {
                continue;
            }
            let status = self.rafts.metadata().status();
            let votes = status.voters.iter().any(|m| m.name == self.own.name);
            let mut addresses = self.seeds();
            let learners = take_turn(status.learners, &mut next_learner);
            let others = status.voters.into_iter().chain(learners);
            addresses.extend(
                others
                    .filter(|m| m.name != self.own.name)
                    .map(|m| m.address),
            );
            addresses.sort_unstable();
            addresses.dedup();
            let own = self.own_view();
            let replies = self.probe_all(addresses).await;
            self.learn_addresses(&replies);
            let mut is_taken = false;
            for reply in replies.values() {
                match decision::refusal(&own, reply) {
                    Some(Decision::Removed { by }) => return self.removed(by),
                    Some(_) => is_taken = true,
                    None => {}
                }
            }
            let some: Vec<Address> = replies.into_keys().take(MAX_ASKED).collect();
            if (!votes || is_taken)
                && let Err(error) = self.ask_to_join(&some).await
            {
                return error;
            }
        }
    }

    /// Probes the seeds for their current addresses until this node has an active broker session.
    /// Once is not enough: replaying the metadata log after a restart brings back addresses that
    /// the peers no longer have.
    pub(crate) async fn rediscover_peers(&self, is_in_session: impl Fn() -> bool) {
        for _ in 0..REDISCOVERY_ROUNDS {
            tokio::time::sleep(self.session.paced(REDISCOVERY_INTERVAL)).await;
            if is_in_session() {
                return;
            }
            if self.rafts.metadata().is_initialized() {
                self.learn_addresses(&self.probe_all(self.seeds()).await);
            }
        }
    }

    pub(crate) async fn ask_seeds(&self) -> Seeds {
        let replies = self.probe_all(self.seeds()).await;
        let is_silent = |seed: &&ClusterMember| !replies.contains_key(&seed.address);
        let silent = self.peers().filter(is_silent).cloned().collect();
        let of_cluster = self.cluster_id().map(Formation::Member);
        let members = replies
            .into_values()
            .filter(|reply| Some(reply.formation) == of_cluster)
            .map(|reply| reply.node)
            .filter(|node| node.name != self.own.name)
            .collect();
        Seeds { members, silent }
    }

    /// Updates the transport's address book with the addresses in the members' probe replies. If
    /// all nodes have changed their addresses, the seeds are the only way to find them.
    fn learn_addresses(&self, replies: &BTreeMap<Address, ProbeReply>) {
        let status = self.rafts.metadata().status();
        for node in replies.values().map(|reply| &reply.node) {
            let mut members = status.voters.iter().chain(&status.learners);
            if node.name != self.own.name && members.any(|m| m.raft_id == node.raft_id) {
                self.network
                    .add_peer(node.name.clone(), node.address.clone());
            }
        }
    }

    /// The configured members without this node, which may be unable to reach its own advertised address.
    fn peers(&self) -> impl Iterator<Item = &ClusterMember> {
        let own = &self.own;
        let members = self.members.iter();
        members.filter(|m| m.name.as_ref() != Some(&own.name) && m.address != own.address)
    }

    fn seeds(&self) -> Vec<Address> {
        self.peers().map(|m| m.address.clone()).collect()
    }

    fn own_view(&self) -> OwnView {
        let others = self
            .peers()
            .map(|m| (m.address.clone(), m.name.clone()))
            .gather();
        OwnView {
            node: self.own.clone(),
            formation: self.formation(),
            levels: LevelRange::SUPPORTED,
            others,
        }
    }

    /// Calls a node whose name is not known yet.
    fn call<Q, A>(
        &self,
        method: Method<Q, A>,
        address: &Address,
        request: &Q,
        deadline: Duration,
    ) -> impl Future<Output = Result<(PeerIdentity, A), RpcError>> + use<Q, A> {
        let sent = method.request(request, deadline);
        let response = sent.map(|request| self.network.call_address(address, request));
        async move {
            let (peer, response) = response?.await?;
            Ok((peer, method.result(&response)?))
        }
    }

    async fn probe_all(&self, addresses: Vec<Address>) -> BTreeMap<Address, ProbeReply> {
        let mut calls = tokio::task::JoinSet::new();
        for address in addresses {
            let request = ProbeRequest {
                name: self.own.name.clone(),
            };
            let call = self.call(BOOTSTRAP_PROBE, &address, &request, CALL_DEADLINE);
            calls.spawn(async move { (address, call.await) });
        }
        let (mut replies, mut errors) = (BTreeMap::new(), BTreeMap::new());
        while let Some(joined) = calls.join_next().await {
            let Ok((address, outcome)) = joined else {
                continue;
            };
            match outcome {
                // A reply counts only if its name matches the one authenticated in the handshake.
                Ok((peer, reply)) if peer.name == reply.node.name => {
                    replies.insert(address, reply);
                }
                Ok((peer, reply)) => {
                    tracing::warn!(%address, peer = %peer.name, claimed = %reply.node.name, "a probe reply names another node than the handshake did");
                }
                Err(error @ RpcError::Handshake { .. }) => {
                    tracing::warn!(%address, %error, "a member refuses this node");
                    errors.insert(address, error.to_string());
                }
                Err(error) => {
                    tracing::debug!(%address, %error, "a member does not respond");
                    errors.insert(address, error.to_string());
                }
            }
        }
        lock(&self.progress).probe_errors = errors;
        replies
    }

    async fn initialize(
        &self,
        announced: Option<ClusterId>,
        voters: Vec<MemberInfo>,
    ) -> Result<(), CoordinatorError> {
        let cluster = announced.unwrap_or_else(|| ClusterId::random(self.entropy.as_ref()));
        self.join_cluster(cluster).await?;
        for voter in voters.iter().filter(|voter| voter.name != self.own.name) {
            let commit = CommitRequest {
                cluster,
                voters: voters.clone(),
            };
            let call = self.call(BOOTSTRAP_COMMIT, &voter.address, &commit, CALL_DEADLINE);
            if let (_, CommitReply::Refused(reason)) = call.await? {
                let refused = format!("{} refuses cluster {cluster}: {reason}", voter.name);
                return Err(RpcError::Refused(refused).into());
            }
        }
        lock(&self.progress).founders = voters.iter().map(|v| v.name.clone()).collect();
        let voters: Vec<Voter> = voters
            .into_iter()
            .map(|v| Voter {
                raft_id: v.raft_id,
                name: v.name,
                address: v.address,
            })
            .collect();
        self.rafts.initialize(voters).await?;
        tracing::info!(%cluster, "cluster formed");
        Ok(())
    }

    /// Handles `BOOTSTRAP_PROBE`. `is_restored` holds while a restored node has not decided how it goes on.
    pub(crate) fn handle_probe(&self, peer: &PeerIdentity, is_restored: bool) -> Reply {
        let known = known_as(&self.state.current(), &self.own, &peer.name);
        // The backup may be of an abandoned history, whose removals do not hold.
        let known = known.filter(|known| !(is_restored && known.removed));
        let reply = ProbeReply {
            node: self.own.clone(),
            formation: self.formation(),
            members: lock(&self.names).clone(),
            known_as: known,
            levels: LevelRange::SUPPORTED,
        };
        BOOTSTRAP_PROBE.reply(&reply)
    }

    /// Handles `BOOTSTRAP_COMMIT`.
    pub(crate) fn handle_commit(
        self: &Arc<Self>,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        let commit = BOOTSTRAP_COMMIT.read(request)?;
        let (this, from) = (Arc::clone(self), peer.name.clone());
        Ok(BOOTSTRAP_COMMIT.reply_later(async move {
            let accepted = this.accept(&from, &commit).await;
            Ok(accepted.map_or_else(CommitReply::Refused, |()| CommitReply::Accepted))
        }))
    }

    async fn accept(&self, from: &NodeName, commit: &CommitRequest) -> Result<(), String> {
        let named: Vec<_> = commit.voters.iter().map(|v| v.name.clone()).collect();
        let ours = lock(&self.names).clone();
        if named != ours {
            return Err(format!(
                "{} has a different list of initial members",
                self.own.name
            ));
        }
        if named.first() != Some(from) {
            return Err(format!("{from} is not the member that initializes"));
        }
        let me = |v: &&MemberInfo| v.name == self.own.name && v.raft_id == self.own.raft_id;
        if !commit.voters.iter().any(|v| me(&v)) {
            return Err(format!("{} now has another raft id", self.own.name));
        }
        match self.join_cluster(commit.cluster).await {
            Ok(()) => {
                lock(&self.progress).founders = named;
                Ok(())
            }
            Err(CoordinatorError::RaftStore(RaftStoreError::ForeignCluster { ours, .. })) => {
                Err(format!("{} belongs to cluster {ours}", self.own.name))
            }
            Err(e) => Err(e.to_string()),
        }
    }
}

/// The learners to probe now, from position `next` on. Advances `next`, so that each gets its turn.
fn take_turn<T>(mut learners: Vec<T>, next: &mut usize) -> Vec<T> {
    let first = next.checked_rem(learners.len()).unwrap_or(0);
    *next = first + MAX_PROBED_LEARNERS;
    learners.rotate_left(first);
    learners.truncate(MAX_PROBED_LEARNERS);
    learners
}

/// What the node `own` tells a peer about its name.
///
/// A node that is joining replays the metadata, and meanwhile sees removed nodes as members. A peer
/// that has taken such a name would exit. So until it has applied its own registration, a node
/// reports only removals, which are permanent.
fn known_as(state: &ClusterState, own: &MemberInfo, peer: &NodeName) -> Option<KnownAs> {
    let record = state.broker_by_name(peer)?;
    let removed = record.state == FencedState::Removed;
    (removed || state.broker_by_raft_id(own.raft_id).is_some()).then_some(KnownAs {
        incarnation: record.incarnation,
        removed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::builds::{Builds, registration};

    #[test]
    fn learners_are_probed_a_few_at_a_time_and_in_turn() {
        let mut next = 0;
        assert_eq!(take_turn((0..6).collect(), &mut next), [0, 1, 2, 3]);
        assert_eq!(take_turn((0..6).collect(), &mut next), [4, 5, 0, 1]);
        assert!(take_turn(Vec::<u8>::new(), &mut next).is_empty());
    }

    #[test]
    fn a_joining_node_does_not_report_the_name_of_another_replacement_as_taken() {
        let successor = registration(3, 1, 1);
        let own = MemberInfo {
            name: successor.info.name,
            incarnation: successor.incarnation,
            raft_id: successor.raft_id,
            address: successor.info.cluster_addr,
        };
        let removed = |builds: &Builds, n: u8| {
            let known = known_as(builds.state(), &own, &registration(n, 1, 1).info.name);
            known.map(|known| known.removed)
        };
        let mut builds = Builds::new();
        builds.register(1, 1, 1);
        builds.register(2, 1, 1);
        assert_eq!(removed(&builds, 2), None);
        builds.remove(2);
        assert_eq!(removed(&builds, 2), Some(true));
        builds.register(3, 1, 1);
        assert_eq!(removed(&builds, 1), Some(false));
    }
}
