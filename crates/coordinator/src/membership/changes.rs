//! Cluster membership: joins, voter changes and removals. The leader of the metadata group makes
//! the changes, by the rules in [`crate::raft::voters`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    Clock, FencedState, Gather as _, LogIndex, MonoTime, NodeName, PeerIdentity, RaftNodeId, Reply,
    RpcError, RpcKind, RpcRequest,
};
use rivven_metadata::{BrokerRecord, ClusterState, Command, PlacementCommand, Rejection};
use rivven_raft_store::{Member, RaftHandle, RaftMembership, RaftState, RaftStoreError};

use super::turns::{CHANGE_DEADLINE, Turns};
use crate::context::NodeContext;
use crate::environment::network::ClusterNetwork;
use crate::error::CoordinatorError;
use crate::messages::{
    CLUSTER_JOIN, JoinReply, JoinRequest, MemberInfo, RemoveReply, RemoveRequest, RemoveTarget,
};
use crate::peers::{Codec, Method};
use crate::raft::proposals::MetadataProposer;
use crate::raft::registry::RaftGroups;
use crate::raft::state_watch::StateWatch;
use crate::raft::voters::{self, MemberStatus, Step, View};
use crate::sync::lock;

/// How often the leader checks whether a change is needed.
const TICK: Duration = Duration::from_millis(200);
/// Timeout of a read barrier.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);
/// A voter whose broker has had no session with the controller for this long is replaced by a
/// learner, if there is one. This is longer than any restart should take.
const VOTER_REPLACED_AFTER: Duration = Duration::from_secs(60);
/// A vote moves for the sake of the racks only between members that have been active for this long.
const STEADY_AFTER: Duration = Duration::from_secs(10);
/// Pause before a request to the leader is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time that this node spends on a forwarded request.
const MAX_FORWARDED_DEADLINE: Duration = Duration::from_secs(60);
const CLUSTER_REMOVE: Method<RemoveRequest, RemoveReply> =
    Method::new(RpcKind::CLUSTER_REMOVE, Codec::META, Codec::META);

/// Manages the cluster's membership. It acts only while this node leads the metadata group.
pub(crate) struct Members {
    own: MemberInfo,
    target_voters: usize,
    /// The metadata group.
    raft: RaftHandle,
    rafts: RaftGroups,
    state: StateWatch,
    proposer: MetadataProposer,
    rpc: Arc<dyn ClusterNetwork>,
    clock: Arc<dyn Clock>,
    /// The time at which each Raft member was first seen without a broker session.
    away_since: Mutex<BTreeMap<RaftNodeId, MonoTime>>,
    /// The time at which each Raft member was first seen with its present session.
    active_since: Mutex<BTreeMap<RaftNodeId, MonoTime>>,
    turns: Turns,
}

/// The cluster's record of a node name.
enum NameRecord<'a> {
    Unregistered,
    /// The name is registered with the same data directory (incarnation).
    Same(&'a BrokerRecord),
    Other(&'a BrokerRecord),
}

fn known<'a>(state: &'a ClusterState, node: &MemberInfo) -> NameRecord<'a> {
    match state.broker_by_name(&node.name) {
        None => NameRecord::Unregistered,
        Some(record) if record.incarnation == node.incarnation => NameRecord::Same(record),
        Some(record) => NameRecord::Other(record),
    }
}

impl Members {
    pub(crate) fn new(context: &NodeContext) -> Self {
        Self {
            own: context.own.clone(),
            target_voters: context.config.raft.voters,
            raft: context.rafts.metadata().clone(),
            rafts: context.rafts.clone(),
            state: context.state.clone(),
            proposer: context.proposer.clone(),
            rpc: Arc::clone(&context.network.rpc),
            clock: Arc::clone(&context.ports.clock),
            away_since: Mutex::default(),
            active_since: Mutex::default(),
            turns: Turns::default(),
        }
    }

    /// Runs for one term as the controller.
    pub(crate) async fn run(&self) {
        lock(&self.away_since).clear();
        lock(&self.active_since).clear();
        let mut status = self.raft.watch_status();
        loop {
            self.act().await;
            if let Ok(Err(_)) = tokio::time::timeout(TICK, status.changed()).await {
                return;
            }
        }
    }

    /// Waits until this node has applied all committed metadata, and returns whether it has. A new
    /// leader knows the Raft members from its log immediately, but their broker records only after
    /// this. Until then, a removed node that has rejoined with a new data directory appears to have
    /// taken another node's name.
    pub(crate) async fn is_current(&self) -> bool {
        self.raft.read_barrier(CONFIRM_DEADLINE).await.is_ok()
    }

    async fn act(&self) {
        if self.due(None).is_none() || !self.is_current().await {
            return;
        }
        let Ok(_turn) = self.turns.take(&self.raft).await else {
            return;
        };
        let Some(step) = self.due(None) else { return };
        let outcome = match &step {
            Step::SetVoters(voters) => self.raft.set_voters(voters, CHANGE_DEADLINE).await,
            Step::Remove(id) => self.release(*id).await,
            Step::HandOver(successor) => self.raft.transfer_leadership(successor).await,
        };
        match outcome {
            Ok(()) => {
                tracing::info!(?step, "the members of the metadata group have changed");
                crate::metrics::RAFT_MEMBERSHIP_CHANGES.get().increment(1);
            }
            // Another change is in progress, or this node was just elected or deposed.
            Err(
                error @ (RaftStoreError::MembershipRefused(_) | RaftStoreError::NotLeader { .. }),
            ) => {
                tracing::debug!(%error, ?step, "the membership change is deferred");
            }
            Err(error) => tracing::warn!(%error, ?step, "cannot change the members"),
        }
    }

    /// Removes a member from the metadata group. It loses its vote first, and is removed only after
    /// the other (secondary) Raft groups have removed it. Those groups copy the metadata group's
    /// voters with a delay, and would lose their majority permanently if two voters were shut down
    /// before they had caught up. With this order, an operator may stop the next node as soon as a
    /// removal is reported. No other membership change waits for them, because the metadata group
    /// must be able to recover on its own.
    async fn release(&self, id: RaftNodeId) -> Result<(), RaftStoreError> {
        let mut voters = self.raft.membership()?.voter_ids();
        if id != self.own.raft_id && voters.remove(&id) {
            self.raft.set_voters(&voters, CHANGE_DEADLINE).await?;
        }
        self.rafts.check_removed_from_secondaries(id).await?;
        self.raft.remove_member(id, CHANGE_DEADLINE).await
    }

    /// The next membership change, assuming that `leaving` has been removed.
    fn due(&self, leaving: Option<RaftNodeId>) -> Option<Step> {
        let state = self.state.current();
        // Until the first command has set the cluster id, no broker is registered and there is
        // nothing to decide.
        state.cluster_id()?;
        let membership = self.raft.membership().ok()?;
        let now = self.clock.now();
        let mut away = lock(&self.away_since);
        away.retain(|id, _| membership.members().any(|m| m.raft_id == *id));
        let mut statuses = BTreeMap::new();
        for member in membership.members() {
            statuses.insert(
                member.raft_id,
                member_status(&state, member, now, &mut away),
            );
        }
        drop(away);
        let steady = self.steady(&statuses, &membership, now);
        statuses.extend(leaving.map(|id| (id, MemberStatus::Removed)));
        let rack = |member: &Member| {
            let record = state.broker_by_name(&member.name)?;
            Some((member.raft_id, record.info.rack.clone()?))
        };
        let in_maintenance = |member: &Member| {
            let record = state.broker_by_name(&member.name)?;
            state.is_in_maintenance(record.id).then_some(member.raft_id)
        };
        let view = View {
            own: self.own.raft_id,
            membership: &membership,
            last_log: self.raft.status().last_log.unwrap_or(LogIndex::new(0)),
            target: self.target_voters,
            racks: membership.members().filter_map(rack).gather(),
            steady,
            in_maintenance: membership.members().filter_map(in_maintenance).gather(),
        };
        voters::next_step(&view, |member| {
            let member_status = statuses.get(&member.raft_id).copied();
            member_status.unwrap_or(MemberStatus::Unknown)
        })
    }

    /// The members that have been active for a while. There are none until the other Raft groups have followed the
    /// last change, because a new voter starts there without any state.
    fn steady(
        &self,
        statuses: &BTreeMap<RaftNodeId, MemberStatus>,
        membership: &RaftMembership,
        now: MonoTime,
    ) -> BTreeSet<RaftNodeId> {
        let mut active = lock(&self.active_since);
        active.retain(|id, _| statuses.get(id) == Some(&MemberStatus::Active));
        for (id, status) in statuses {
            if *status == MemberStatus::Active {
                active.entry(*id).or_insert(now);
            }
        }
        let has_followed = |raft: &RaftHandle| {
            raft.membership().is_ok_and(|its| {
                its.outgoing.is_empty() && its.voter_ids() == membership.voter_ids()
            })
        };
        if !self.rafts.iter().all(has_followed) {
            return BTreeSet::new();
        }
        let steady = active
            .iter()
            .filter(|(_, since)| now.since(**since) >= STEADY_AFTER);
        steady.map(|(id, _)| *id).gather()
    }

    /// Handles `CLUSTER_JOIN`.
    pub(crate) fn handle_join(
        self: &Arc<Self>,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        let request = CLUSTER_JOIN.read(request)?;
        // A node may ask only for its own admission, but a member may forward another node's
        // request.
        let is_for_itself =
            request.node.name == peer.name && request.node.incarnation == peer.incarnation;
        if !is_for_itself && !request.forwarded {
            let text = format!("{} must not ask for {}", peer.name, request.node.name);
            return Err(RpcError::Refused(text));
        }
        let this = Arc::clone(self);
        Ok(CLUSTER_JOIN.reply_later(async move { Ok(this.join(request).await) }))
    }

    async fn join(&self, request: JoinRequest) -> JoinReply {
        let retry = |reason: String| JoinReply::Retry { reason };
        if self.raft.is_leader() {
            return self.admit(request.node).await;
        }
        let Some((leader, _)) = self.raft.leader().filter(|_| !request.forwarded) else {
            return retry(format!("{} knows no controller", self.own.name));
        };
        let forwarded = JoinRequest {
            forwarded: true,
            ..request
        };
        let response = CLUSTER_JOIN.call(&*self.rpc, &leader, &forwarded, CHANGE_DEADLINE);
        match response.await {
            Ok(reply) => reply,
            Err(error) => retry(format!("{leader}: {error}")),
        }
    }

    /// Adds a node as a learner. Runs on the leader.
    async fn admit(&self, node: MemberInfo) -> JoinReply {
        if !self.is_current().await {
            let reason = format!("no quorum confirms {} as the leader", self.own.name);
            return JoinReply::Retry { reason };
        }
        let state = self.state.current();
        match known(&state, &node) {
            NameRecord::Same(record) if record.state == FencedState::Removed => {
                return JoinReply::Removed;
            }
            NameRecord::Other(record) if record.state != FencedState::Removed => {
                let known = record.incarnation;
                return JoinReply::NameTaken { known };
            }
            // The new node inherits the removed node's broker id, but not its request to drain.
            NameRecord::Other(record) if state.is_draining(record.id) => {
                let undrain = Command::Place(PlacementCommand::SetDraining {
                    broker: record.id,
                    draining: false,
                });
                if let Err(error) = self.proposer.commit(&undrain, CHANGE_DEADLINE).await {
                    let reason = error.to_string();
                    return JoinReply::Retry { reason };
                }
            }
            NameRecord::Unregistered | NameRecord::Same(_) | NameRecord::Other(_) => {}
        }
        let learner = Member {
            raft_id: node.raft_id,
            name: node.name.clone(),
            address: node.address.clone(),
        };
        match self.turns.add(&self.raft, learner).await {
            Ok(false) => {
                // It may have moved since it was admitted. It cannot register its new address until
                // it has received the log.
                if !matches!(known(&state, &node), NameRecord::Same(_)) {
                    self.rpc.add_peer(node.name, node.address);
                }
                JoinReply::Accepted
            }
            Ok(true) => {
                tracing::info!(node = %node.name, raft_id = %node.raft_id, "joins as a learner");
                JoinReply::Accepted
            }
            Err(error) => JoinReply::Retry {
                reason: error.to_string(),
            },
        }
    }

    /// Asks the current leader to remove a node. Returns once the node is in no Raft group, so
    /// that the next node may be stopped.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] and [`CoordinatorError::InvalidRequest`] changed nothing.
    /// [`CoordinatorError::Rpc`] means that no leader completed the removal in time; retrying is
    /// safe.
    pub(crate) async fn remove(
        &self,
        target: RemoveTarget,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let started = self.clock.now();
        loop {
            let left = deadline.saturating_sub(self.clock.now().since(started));
            let reply = match self.raft.leader() {
                None => RemoveReply::Retry {
                    reason: "no controller is known".to_owned(),
                },
                Some((leader, _)) if leader == self.own.name => {
                    self.remove_here(&target, left).await
                }
                Some((leader, _)) => {
                    let request = RemoveRequest {
                        target: target.clone(),
                        deadline_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
                    };
                    let response = CLUSTER_REMOVE.call(&*self.rpc, &leader, &request, left);
                    response.await.unwrap_or_else(|error| RemoveReply::Retry {
                        reason: format!("{leader}: {error}"),
                    })
                }
            };
            let reason = match reply {
                RemoveReply::Removed => return Ok(()),
                RemoveReply::Rejected(rejection) => return Err(rejection.into()),
                RemoveReply::Unknown => {
                    let text = format!("no node is named {}", target.name);
                    return Err(CoordinatorError::InvalidRequest(text));
                }
                RemoveReply::Retry { reason } => reason,
            };
            if self.clock.now().since(started) + RETRY_PAUSE >= deadline {
                let text = format!("{} is not removed yet: {reason}", target.name);
                return Err(RpcError::Refused(text).into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Handles `CLUSTER_REMOVE`.
    pub(crate) fn handle_remove(self: &Arc<Self>, request: &RpcRequest) -> Result<Reply, RpcError> {
        let request = CLUSTER_REMOVE.read(request)?;
        let this = Arc::clone(self);
        let deadline = Duration::from_millis(request.deadline_ms).min(MAX_FORWARDED_DEADLINE);
        let removed = async move { Ok(this.remove_here(&request.target, deadline).await) };
        Ok(CLUSTER_REMOVE.reply_later(removed))
    }

    /// Removes a node. Runs on the leader. The removal is first recorded in the metadata, so that
    /// any later leader can complete it, and then applied to the Raft group.
    async fn remove_here(&self, target: &RemoveTarget, deadline: Duration) -> RemoveReply {
        let retry = |reason: String| RemoveReply::Retry { reason };
        if !self.is_current().await {
            return retry(format!(
                "no quorum confirms {} as the leader",
                self.own.name
            ));
        }
        let state = self.state.current();
        let members = match self.raft.membership() {
            Ok(membership) => membership,
            Err(error) => return retry(error.to_string()),
        };
        let Some(record) = record_to_remove(&state, &members, &target.name) else {
            return self.remove_unregistered(target, &members).await;
        };
        if record.state != FencedState::Removed {
            let leads = record.raft_id == self.own.raft_id;
            if leads && self.due(Some(record.raft_id)).is_none() {
                let text = "it is the only one that holds the cluster's metadata; no other node has caught up yet";
                return retry(text.to_owned());
            }
            // After a restore, a former replica may have the only log.
            let mut recovering = state
                .needing_recovery()
                .filter(|it| !it.last_known_isr.is_empty());
            if !target.accept_loss
                && let Some(waiting) =
                    recovering.find(|it| state.replica_removed_in(&it.id, record.id).is_some())
            {
                return RemoveReply::Rejected(Rejection::LastElectableReplica {
                    broker: record.id,
                    partition: waiting.id,
                });
            }
            let command = Command::RemoveBroker {
                broker: record.id,
                node_epoch: record.node_epoch,
                accept_loss: target.accept_loss,
            };
            match self.proposer.commit(&command, deadline).await {
                Ok(_) => tracing::warn!(node = %target.name, "removed by an operator"),
                // The node has just registered again, so retry with its new epoch.
                Err(CoordinatorError::Rejected(stale @ Rejection::StaleNodeEpoch { .. })) => {
                    return retry(stale.to_string());
                }
                Err(CoordinatorError::Rejected(rejection)) => {
                    return RemoveReply::Rejected(rejection);
                }
                Err(error) => return retry(error.to_string()),
            }
        }
        self.until_gone(record.raft_id, deadline).await
    }

    /// Removes a node that joined but never registered. Only the Raft group knows of it.
    async fn remove_unregistered(
        &self,
        target: &RemoveTarget,
        membership: &RaftMembership,
    ) -> RemoveReply {
        let Some(member) = membership.members().find(|m| m.name == target.name) else {
            return RemoveReply::Unknown;
        };
        let release = async {
            let _turn = self.turns.take(&self.raft).await?;
            self.release(member.raft_id).await
        };
        match release.await {
            Ok(()) => RemoveReply::Removed,
            Err(error) => RemoveReply::Retry {
                reason: error.to_string(),
            },
        }
    }

    /// Waits until `run` has removed the member from all Raft groups. The metadata group is last.
    async fn until_gone(&self, raft_id: RaftNodeId, deadline: Duration) -> RemoveReply {
        let mut status = self.raft.watch_status();
        let gone = async {
            loop {
                drop(status.borrow_and_update());
                let membership = self.raft.membership()?;
                if !membership.members().any(|m| m.raft_id == raft_id) {
                    return Ok::<_, RaftStoreError>(());
                }
                if self.raft.status().state != RaftState::Leader {
                    let leader = self.raft.leader().map(|(leader, _)| leader);
                    return Err(RaftStoreError::NotLeader { leader });
                }
                status.changed().await?;
            }
        };
        match tokio::time::timeout(deadline, gone).await {
            Ok(Ok(())) => RemoveReply::Removed,
            Ok(Err(error)) => RemoveReply::Retry {
                reason: error.to_string(),
            },
            Err(_) => RemoveReply::Retry {
                reason:
                    "the Raft groups have not removed it yet; each needs a majority of its voters"
                        .to_owned(),
            },
        }
    }
}

/// The registration that a removal of `name` concerns. There is none if the successor of a removed
/// node has joined but not registered: it may have failed, and blocks the name until it is removed.
fn record_to_remove<'a>(
    state: &'a ClusterState,
    members: &RaftMembership,
    name: &NodeName,
) -> Option<&'a BrokerRecord> {
    let record = state.broker_by_name(name)?;
    let is_successor = |m: &Member| m.name == *name && m.raft_id != record.raft_id;
    let has_successor = record.state == FencedState::Removed && members.members().any(is_successor);
    (!has_successor).then_some(record)
}

/// Derives a Raft member's status from its broker record.
fn member_status(
    state: &ClusterState,
    member: &Member,
    now: MonoTime,
    away: &mut BTreeMap<RaftNodeId, MonoTime>,
) -> MemberStatus {
    let Some(record) = state.broker_by_name(&member.name) else {
        return MemberStatus::Unknown;
    };
    if record.raft_id != member.raft_id {
        // The name is registered with another data directory. Either this member was removed and
        // its successor has registered, or this member is the successor and has not registered yet.
        return if record.state == FencedState::Removed {
            MemberStatus::Unknown
        } else {
            MemberStatus::Removed
        };
    }
    match record.state {
        FencedState::Removed => MemberStatus::Removed,
        FencedState::Active => {
            away.remove(&member.raft_id);
            MemberStatus::Active
        }
        FencedState::Fenced | FencedState::ShuttingDown => {
            let since = *away.entry(member.raft_id).or_insert(now);
            if now.since(since) > VOTER_REPLACED_AFTER {
                MemberStatus::Lost
            } else {
                MemberStatus::Away
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::builds::Builds;
    use crate::tests::lone_node::LoneNode;

    #[tokio::test(start_paused = true)]
    async fn a_replacement_that_never_registered_can_be_removed() {
        let node = LoneNode::controller().await;
        let (raft, name) = (node.raft.handle(), NodeName::new("node-2").unwrap());
        let mut builds = Builds::new();
        builds.register(2, 1, 1);
        builds.remove(2);
        let is_registered =
            || record_to_remove(builds.state(), &raft.membership().unwrap(), &name).is_some();
        assert!(is_registered());
        let successor = Member {
            raft_id: RaftNodeId::new(9),
            name: name.clone(),
            address: "127.0.0.1:1".parse().unwrap(),
        };
        raft.add_learner(successor, CHANGE_DEADLINE).await.unwrap();
        assert!(!is_registered());
    }
}
