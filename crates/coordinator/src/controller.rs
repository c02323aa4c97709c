//! The controller: the leader of the metadata Raft group tracks broker sessions and fences brokers
//! whose session expires. The state machine elects new partition leaders as part of the fencing
//! command.

pub(crate) mod actions;
pub(crate) mod layout;
pub(crate) mod log_sizes;
pub(crate) mod names;
mod planner;
pub(crate) mod rebalancer;
mod sessions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt as _, StreamExt as _};
use rivven_core_types::{
    Clock, FencedState, NodeName, PeerIdentity, PeerRpc, ProposeError, Proposer, RaftGroupId,
    Reply, RpcError, RpcRequest, Term,
};
use rivven_metadata::{ClusterState, Command, CommandResult, LevelCommand, LevelRange};
use rivven_raft_store::{Member, RaftHandle, RaftState, RaftStatus};

use crate::config::{CoordinatorConfig, SessionConfig};
use crate::context::NodeContext;
use crate::controller::log_sizes::{LogSizes, SizeReport};
use crate::controller::sessions::Sessions;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::membership::failure_detector::FailureDetector;
use crate::messages::{BROKER_HEARTBEAT, HeartbeatReply, HeartbeatRequest};
use crate::raft::proposals;
use crate::raft::state_watch::StateWatch;
use crate::sync::lock;

/// How often the sessions are checked.
const TICK: Duration = Duration::from_millis(50);
/// How often a node that is not the controller checks for a pause or a network partition.
const STANDBY_TICK: Duration = Duration::from_millis(250);
/// Timeout of the controller's own commands.
const COMMAND_DEADLINE: Duration = Duration::from_secs(2);

/// This node's controller role. It is idle unless the node leads the metadata group.
pub(crate) struct Controller {
    own_name: NodeName,
    raft: RaftHandle,
    state: StateWatch,
    clock: Arc<dyn Clock>,
    config: SessionConfig,
    /// How long after its last acknowledgement from a Raft quorum the controller still extends
    /// broker sessions.
    quorum_timeout: Duration,
    default_min_isr: u32,
    bootstrapper: Arc<Bootstrapper>,
    groups: GroupService,
    rpc: Arc<dyn PeerRpc>,
    detector: Arc<FailureDetector>,
    sessions: Mutex<Option<(Term, Sessions)>>,
    log_sizes: Arc<LogSizes>,
}

/// How long a controller keeps broker sessions alive without an acknowledgement from a Raft quorum.
/// It is half a session timeout, which bounds how long a partitioned controller can extend the
/// session of its own broker. It is at least one election timeout, because only Raft heartbeats
/// confirm a quorum.
fn quorum_timeout(config: &CoordinatorConfig) -> Duration {
    let election = Duration::from_millis(config.raft.election_timeout_max_ms);
    election.max(config.session.timeout / 2)
}

/// The command that raises the metadata level (the cluster's feature version, like Kafka's
/// `metadata.version`), if that is safe. Every registered broker must support the next level. Every
/// Raft member must also be such a broker, because it will apply the new commands. A member that
/// has not registered with its current data directory has not reported which levels it supports.
fn level_due(state: &ClusterState, raft: &RaftStatus) -> Option<Command> {
    let (from, to) = (state.level(), state.next_level()?);
    let has_reported_levels = |member: &Member| {
        let broker = state.broker_by_raft_id(member.raft_id);
        broker.is_some_and(|b| b.state != FencedState::Removed)
    };
    let mut members = raft.voters.iter().chain(&raft.learners);
    members
        .all(has_reported_levels)
        .then_some(Command::Level(LevelCommand::Raise { from, to }))
}

/// The command that raises a new cluster to the lowest metadata level that this build supports. A
/// cluster starts at level 1, where a build with a higher minimum cannot register, so the Raft
/// leader raises the level before any broker registers. All founding members have the same minimum.
fn first_level_due(state: &ClusterState, own: LevelRange) -> Option<Command> {
    let (from, to) = (state.level(), own.min);
    let has_no_brokers = state.brokers().all(|b| b.state == FencedState::Removed);
    (has_no_brokers && from < to).then_some(Command::Level(LevelCommand::Raise { from, to }))
}

/// Whether SWIM considers a majority of the voters dead. A Raft leader is in contact with a
/// majority, so on the leader this means that a network partition has healed and SWIM's view is
/// stale. Acting on it would fence live brokers.
fn is_swim_stale(voters: &[Member], is_dead: impl Fn(&NodeName) -> bool) -> bool {
    let alive = voters.iter().filter(|voter| !is_dead(&voter.name)).count();
    alive * 2 <= voters.len()
}

impl Controller {
    pub(crate) fn new(
        context: &NodeContext,
        bootstrapper: Arc<Bootstrapper>,
        groups: GroupService,
        detector: Arc<FailureDetector>,
        log_sizes: Arc<LogSizes>,
    ) -> Self {
        Self {
            own_name: context.name().clone(),
            raft: context.rafts.metadata().clone(),
            state: context.state.clone(),
            clock: Arc::clone(&context.ports.clock),
            config: context.config.session.clone(),
            quorum_timeout: quorum_timeout(&context.config),
            default_min_isr: context.config.replication.min_isr,
            bootstrapper,
            groups,
            rpc: context.rpc(),
            detector,
            sessions: Mutex::default(),
            log_sizes,
        }
    }

    /// Runs until the caller aborts it at shutdown.
    pub(crate) async fn run(&self) {
        let mut status = self.raft.watch_status();
        let mut was_paused = false;
        let mut distrusts_swim_until = self.clock.now();
        loop {
            self.follow_leadership(was_paused);
            // After a process pause or a network partition, SWIM rediscovers members one by one, so
            // it is trusted again only after a full session timeout. Raft followers track this too,
            // because they may become the controller in the meantime.
            let now = self.clock.now();
            if was_paused || is_swim_stale(&status.borrow().voters, |name| self.is_dead(name)) {
                distrusts_swim_until = now + self.config.timeout;
            }
            self.act(now >= distrusts_swim_until).await;
            let tick = if self.raft.is_leader() {
                self.groups.form(&self.raft.status(), &self.rpc).await;
                self.config.paced(TICK)
            } else {
                self.config.paced(STANDBY_TICK).min(self.quorum_timeout / 2)
            };
            let slept = self.clock.now();
            // The next check follows a tick or a change of the Raft status.
            if let Ok(Err(_)) = tokio::time::timeout(tick, status.changed()).await {
                return;
            }
            was_paused = self.clock.now().since(slept) > self.quorum_timeout;
        }
    }

    /// Resets or drops the session table as leadership changes. `was_paused` is true if this
    /// process was paused.
    fn follow_leadership(&self, was_paused: bool) {
        let mut sessions = lock(&self.sessions);
        let held = sessions.as_ref().map(|(term, _)| *term);
        if held.is_none() && !self.raft.is_leader() {
            return;
        }
        let status = self.raft.status();
        if status.state != RaftState::Leader {
            if held.is_some() {
                tracing::info!(term = %status.term, "no longer the controller");
            }
            *sessions = None;
            self.log_sizes.clear();
            return;
        }
        let is_new = held != Some(status.term);
        if is_new {
            tracing::info!(term = %status.term, "this node is the controller");
            crate::metrics::CONTROLLER_ELECTIONS.get().increment(1);
        }
        // Restart all sessions. Brokers are not at fault for heartbeats that this node refused or
        // missed while it was partitioned or paused.
        if is_new || was_paused || !self.raft.is_followed(self.quorum_timeout) {
            let table = Sessions::new(self.config.clone(), self.clock.now());
            *sessions = Some((status.term, table));
        }
    }

    /// Proposes the commands that are due. If `trusts_swim` is true, a broker that SWIM considers
    /// dead is fenced early.
    async fn act(&self, trusts_swim: bool) {
        let propose = |command: Command| match proposals::encode(&command, &self.state.current()) {
            Ok(bytes) => {
                let proposal = self
                    .raft
                    .propose(RaftGroupId::METADATA, bytes, COMMAND_DEADLINE);
                Some(proposal.map(|outcome| (command, outcome)))
            }
            Err(error) => {
                tracing::error!(%error, ?command, "a command cannot be proposed");
                None
            }
        };
        // The commands enter the log in order, and share its syncs and messages. The brokers of a
        // lost rack are thus fenced in one step.
        let mut proposals: FuturesOrdered<_> = self
            .due(trusts_swim)
            .into_iter()
            .filter_map(propose)
            .collect();
        while let Some((command, outcome)) = proposals.next().await {
            match outcome.map(|proposed| CommandResult::decode(&proposed.result)) {
                Ok(Ok(CommandResult::Rejected(reason))) => {
                    tracing::info!(%reason, ?command, "the session command came too late");
                }
                Ok(Ok(CommandResult::ConfigsAltered)) => tracing::info!(
                    "topics that may date from before metadata level 4 now have overrides that \
                     keep their records; delete an override to follow the cluster default"
                ),
                Ok(Ok(result)) => tracing::info!(?command, ?result, "session changed"),
                Ok(Err(error)) => tracing::error!(%error, "unreadable result"),
                // This node was just elected or deposed. The next status check shows which.
                Err(error @ ProposeError::NotLeader { .. }) => {
                    tracing::debug!(%error, ?command, "not the leader to commit this");
                    return;
                }
                Err(error) => {
                    tracing::warn!(%error, ?command, "cannot commit a session command");
                    return;
                }
            }
        }
    }

    fn due(&self, trusts_swim: bool) -> Vec<Command> {
        let state = self.state.current();
        let sessions = lock(&self.sessions);
        let Some((_, sessions)) = sessions.as_ref() else {
            return Vec::new();
        };
        match (state.cluster_id(), self.bootstrapper.cluster_id()) {
            (None, Some(cluster_id)) => std::iter::once(Command::FormCluster { cluster_id })
                .chain(first_level_due(&state, LevelRange::SUPPORTED))
                .collect(),
            (None, None) => Vec::new(),
            (Some(_), _) => {
                let status = self.raft.status();
                let dead = |name: &NodeName| trusts_swim && self.is_dead(name);
                // Raise the metadata level first, so that a new cluster has that level by the time
                // its brokers are active.
                let mut due = Vec::from_iter(first_level_due(&state, LevelRange::SUPPORTED));
                due.extend(level_due(&state, &status));
                due.extend(state.settlement_due(self.default_min_isr));
                due.extend(sessions.due(self.clock.now(), &state, &dead));
                due
            }
        }
    }

    fn is_dead(&self, name: &NodeName) -> bool {
        *name != self.own_name && self.detector.is_dead(name)
    }

    /// Handles a broker's heartbeat.
    pub(crate) fn heartbeat(
        &self,
        sender: &NodeName,
        request: &HeartbeatRequest,
        sizes: &SizeReport,
    ) -> HeartbeatReply {
        let mut sessions = lock(&self.sessions);
        // A session table from an earlier term must not extend a session. Neither must a
        // partitioned controller: an openraft leader does not step down, so this node's broker
        // would keep serving partitions that other brokers now lead. A leader that has applied no
        // entry of its term may not know the registration yet.
        let leads =
            |term: &Term| self.raft.term() == *term && self.raft.is_followed(self.quorum_timeout);
        let Some((_, sessions)) = sessions.as_mut().filter(|(term, _)| leads(term)) else {
            return HeartbeatReply::NotController {
                leader: self.raft.leader().map(|(l, _)| l),
            };
        };
        let state = self.state.current();
        let reply = sessions.heartbeat(self.clock.now(), sender, request, &state);
        if matches!(reply, HeartbeatReply::Alive { .. }) {
            self.log_sizes.record(request.broker, sizes, &state);
        }
        reply
    }

    /// Handles `BROKER_HEARTBEAT`.
    pub(crate) fn handle_heartbeat(
        &self,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        let (request, sizes) = BROKER_HEARTBEAT.read(request)?;
        let reply = self.heartbeat(&peer.name, &request, &SizeReport::decode(&sizes)?);
        Ok(BROKER_HEARTBEAT.reply(&reply))
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{Address, RaftNodeId};
    use rivven_metadata::MetadataLevel;

    use super::*;
    use crate::tests::builds::{Builds, range};

    fn members(ids: &[u64]) -> Vec<Member> {
        let member = |id: &u64| Member {
            raft_id: RaftNodeId::new(*id),
            name: NodeName::new(format!("node-{id}")).unwrap(),
            address: Address::new("127.0.0.1", 1).unwrap(),
        };
        ids.iter().map(member).collect()
    }

    fn group(voters: &[u64], learners: &[u64]) -> RaftStatus {
        RaftStatus {
            voters: members(voters),
            learners: members(learners),
            ..RaftStatus::default()
        }
    }

    #[test]
    fn swim_is_behind_while_it_holds_a_majority_of_the_voters_for_dead() {
        for (voters, bearable) in [(1, 0), (3, 1), (5, 2)] {
            let ids: Vec<u64> = (1..=voters).collect();
            let voters = members(&ids);
            let behind = |lost: usize| {
                let lost = &voters[..lost];
                is_swim_stale(&voters, |name| lost.iter().any(|m| m.name == *name))
            };
            assert!(!behind(bearable));
            assert!(behind(bearable + 1));
        }
    }

    /// Otherwise no broker could register, and without a registered broker the level would never
    /// rise.
    #[test]
    fn a_build_beyond_the_first_level_begins_a_cluster_with_its_own() {
        let mut builds = Builds::new();
        assert_eq!(first_level_due(builds.state(), range(1, 9)), None);
        let due = first_level_due(builds.state(), range(3, 4)).unwrap();
        builds.apply(&due);
        assert_eq!(builds.state().level(), MetadataLevel::new(3));
        assert_eq!(first_level_due(builds.state(), range(3, 4)), None);
        builds.register(1, 3, 4);

        let mut older = Builds::new();
        older.register(1, 1, 2);
        assert_eq!(first_level_due(older.state(), range(2, 2)), None);
        older.remove(1);
        assert!(first_level_due(older.state(), range(2, 2)).is_some());
    }

    /// In a new cluster, the first broker to register says nothing about the others. If they run an
    /// older build, they would stop at the raised level.
    #[test]
    fn the_level_rises_only_after_every_member_has_reported_its_levels() {
        let (from, to) = (MetadataLevel::new(1), MetadataLevel::new(2));
        let raise = Some(Command::Level(LevelCommand::Raise { from, to }));
        let mut builds = Builds::new();
        builds.register(1, 1, 2);
        assert_eq!(level_due(builds.state(), &group(&[1], &[])), raise);
        assert_eq!(level_due(builds.state(), &group(&[1, 2, 3], &[])), None);
        builds.register(2, 1, 2);
        builds.register(3, 1, 3);
        assert_eq!(level_due(builds.state(), &group(&[1, 2, 3], &[])), raise);
        assert_eq!(level_due(builds.state(), &group(&[1, 2, 3], &[4])), None);
        // A member whose disk was replaced has a new Raft id, which has not registered.
        assert_eq!(level_due(builds.state(), &group(&[1, 2, 9], &[])), None);

        builds.remove(3);
        assert_eq!(level_due(builds.state(), &group(&[1, 2, 3], &[])), None);
        assert_eq!(level_due(builds.state(), &group(&[1, 2], &[])), raise);
        builds.raise(1, 2);
        assert_eq!(level_due(builds.state(), &group(&[1, 2], &[])), None);
    }
}
