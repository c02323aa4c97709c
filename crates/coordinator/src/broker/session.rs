//! The broker's side of its session: registers with the controller, then sends heartbeats.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rivven_core_types::watch;
use rivven_core_types::{
    Clock, Gather as _, Incarnation, LogDirId, NodeInfo, NodeName, PartitionId, PeerRpc,
    RaftNodeId, RpcError,
};
use rivven_isr::{LocalBroker, ReplicationManager};
use rivven_metadata::{ClusterState, Command, CommandResult, LevelRange, Registration};
use rivven_raft_store::{RaftHandle, RaftState};

use crate::backoff::Backoff;
use crate::broker::metadata_feed::FeedProgress;
use crate::broker::storage_fault::{FaultLog, StorageFault};
use crate::broker::{conflicts, partition_events};
use crate::config::SessionConfig;
use crate::context::NodeContext;
use crate::controller::Controller;
use crate::controller::log_sizes::{Reporter, SizeReport};
use crate::error::CoordinatorError;
use crate::incidents::IncidentLog;
use crate::messages::{BROKER_HEARTBEAT, HeartbeatReply, HeartbeatRequest};
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;

/// Timeout of one registration attempt.
const REGISTER_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of logs that one registration reports as having lost records. It keeps the
/// command within its limit of 4 MiB.
const MAX_UNCLEAN_LOGS: usize = 100_000;
/// Pause after a failed heartbeat or registration.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// After a write has waited so long, the local Raft node may be unaware of a new controller.
const SLOW_RAFT_WRITE: Duration = Duration::from_millis(250);

/// How often the events and conflicts of the local replicas are collected.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum pause between the heartbeats of a broker that waits for permission to stop.
const MAX_STOPPING_PAUSE: Duration = Duration::from_millis(500);

/// Maximum pause after a refused registration. Each attempt adds an entry to the Raft log.
const MAX_REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// Builds the registration command. Fails if this build does not support the cluster's metadata
/// level (its feature version).
fn announcement(
    registration: &Registration,
    state: &ClusterState,
) -> Result<Command, CoordinatorError> {
    state.check_build(&registration.info.name, registration.levels)?;
    Ok(registration.clone().into_command())
}

/// The state of a broker's session with the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionStatus {
    /// The broker id and node epoch of the current registration.
    pub local: Option<LocalBroker>,
    /// Whether the controller has fenced this broker, so that it cannot lead partitions.
    pub fenced: bool,
    /// Whether the controller has approved this broker's request to shut down.
    pub may_stop: bool,
    /// Whether no controller has responded for a whole session timeout. The broker may have been
    /// fenced or removed.
    pub is_lost: bool,
}

impl SessionStatus {
    /// The status before the first registration.
    pub(crate) const NONE: Self = Self {
        local: None,
        fenced: true,
        may_stop: false,
        is_lost: false,
    };

    /// Whether this broker may lead partitions.
    pub fn is_active(&self) -> bool {
        self.local.is_some() && !self.fenced && !self.is_lost
    }
}

/// The session of this broker.
pub(crate) struct BrokerSession {
    info: NodeInfo,
    incarnation: Incarnation,
    raft_id: RaftNodeId,
    log_dir: LogDirId,
    config: SessionConfig,
    heartbeat_deadline: Duration,
    disk_stall_timeout: Duration,
    raft: RaftHandle,
    rpc: Arc<dyn PeerRpc>,
    clock: Arc<dyn Clock>,
    incidents: IncidentLog,
    state: StateWatch,
    proposer: MetadataProposer,
    controller: Arc<Controller>,
    stopping: Arc<AtomicBool>,
    local: watch::Sender<Option<LocalBroker>>,
    status: watch::Sender<SessionStatus>,
    feed: watch::Receiver<FeedProgress>,
}

enum HeartbeatOutcome {
    Alive { fenced: bool, may_stop: bool },
    StaleEpoch,
    NoController,
}

impl BrokerSession {
    pub(crate) fn new(
        context: &NodeContext,
        log_dir: LogDirId,
        controller: Arc<Controller>,
        stopping: Arc<AtomicBool>,
        status: watch::Sender<SessionStatus>,
        feed: watch::Receiver<FeedProgress>,
    ) -> Self {
        Self {
            info: context.config.node.clone(),
            incarnation: context.own.incarnation,
            raft_id: context.own.raft_id,
            log_dir,
            config: context.config.session.clone(),
            heartbeat_deadline: (context.config.raft)
                .deadline(context.config.session.heartbeat_interval * 2),
            disk_stall_timeout: context.config.replication.disk_stall_timeout,
            raft: context.rafts.metadata().clone(),
            rpc: context.rpc(),
            clock: Arc::clone(&context.ports.clock),
            incidents: context.incidents.clone(),
            state: context.state.clone(),
            proposer: context.proposer.clone(),
            controller,
            stopping,
            local: watch::Sender::new(None),
            status,
            feed,
        }
    }

    /// Subscribes to the broker id and node epoch of each registration.
    pub(super) fn watch_registration(&self) -> watch::Receiver<Option<LocalBroker>> {
        self.local.subscribe()
    }

    /// Registers the broker, retrying until it succeeds, and publishes the new broker id and node
    /// epoch. `unclean` lists the partitions whose logs have lost records.
    pub(crate) async fn register(&self, unclean: &[PartitionId]) -> LocalBroker {
        let mut parts = unclean.chunks(MAX_UNCLEAN_LOGS);
        let mut local = self.announce(parts.next().unwrap_or_default()).await;
        // No replica of this broker is elected leader before the broker's first heartbeat, so it
        // can report the remaining logs in further registrations.
        for more in parts {
            local = self.announce(more).await;
        }
        local
    }

    async fn announce(&self, unclean: &[PartitionId]) -> LocalBroker {
        let registration = Registration {
            info: self.info.clone(),
            incarnation: self.incarnation,
            raft_id: self.raft_id,
            log_dir: self.log_dir,
            lossy: unclean.to_vec(),
            levels: LevelRange::SUPPORTED,
        };
        let mut failures = 0u32;
        let mut backoff = Backoff::new(RETRY_PAUSE, MAX_REFUSED_PAUSE);
        loop {
            let outcome = match announcement(&registration, &self.state.current()) {
                Ok(command) => self.proposer.commit(&command, REGISTER_DEADLINE).await,
                Err(refused) => Err(refused),
            };
            match outcome.map(|committed| committed.result) {
                Ok(CommandResult::Registered { broker, node_epoch }) => {
                    let local = LocalBroker {
                        id: broker,
                        node_epoch,
                    };
                    tracing::info!(%broker, %node_epoch, lossy = unclean.len(), "registered");
                    self.local.send_replace(Some(local));
                    self.update_status(|s| (s.local, s.fenced) = (Some(local), true));
                    return local;
                }
                Ok(other) => tracing::error!(?other, "unexpected result of a registration"),
                Err(error) => {
                    failures += 1;
                    // Only an attempt that the controller has refused is in its log.
                    if !matches!(&error, CoordinatorError::Rejected(why) if !why.is_retriable()) {
                        backoff.reset();
                    }
                    if failures.is_power_of_two() {
                        tracing::warn!(%error, failures, "cannot register yet");
                    }
                }
            }
            backoff.wait().await;
        }
    }

    /// Keeps the session alive, reports partition events and passes on the resignations of local
    /// leaders. Never returns.
    ///
    /// `unclean` lists the logs that the registration has already reported as having lost records.
    pub(crate) async fn run(
        &self,
        local: LocalBroker,
        replication: ReplicationManager,
        unclean: &[PartitionId],
    ) {
        let poll = self.config.paced(POLL_INTERVAL);
        let events = partition_events::run(
            local.id,
            &self.state,
            &replication,
            &*self.clock,
            &self.incidents,
            unclean,
            poll,
        );
        let conflicts = conflicts::run(local.id, &self.state, &replication, &self.proposer, poll);
        tokio::join!(
            self.keep_alive(local, &replication, unclean),
            events,
            conflicts
        );
    }

    /// Sends heartbeats, and registers again when the controller requires it.
    async fn keep_alive(
        &self,
        mut local: LocalBroker,
        replication: &ReplicationManager,
        unclean: &[PartitionId],
    ) {
        let mut reported: BTreeSet<PartitionId> = unclean.iter().copied().gather();
        let mut sizes = Reporter::default();
        let mut faults = FaultLog::default();
        let mut session_ends = self.clock.now() + self.config.timeout;
        loop {
            let is_new = replication.corruption_found_in() == Some(local.node_epoch);
            let failed = replication.failed_logs();
            let corrupt: Vec<_> = failed.iter().filter(|(_, c)| *c).map(|(p, _)| *p).collect();
            if corrupt
                .iter()
                .any(|partition| is_new || !reported.contains(partition))
            {
                // Newly found corruption. Registering these replicas as having lost records stops
                // the cluster from relying on them. They are then rebuilt.
                tracing::error!(
                    logs = corrupt.len(),
                    "corrupt logs: reporting their records as lost"
                );
                self.update_status(|status| status.fenced = true);
                local = self.register(&corrupt).await;
                reported = corrupt.into_iter().gather();
            } else {
                // Forget reported logs that are intact again, so that new corruption in them is
                // reported. A log that is not open yet is not known to be intact.
                reported.retain(|p| corrupt.contains(p) || replication.status(*p).is_none());
            }
            let sent = self.clock.now();
            let is_disk_low = !replication.takes_records();
            let report = sizes.due(sent, is_disk_low, || replication.led_sizes());
            let fault = self.storage_fault(replication);
            faults.update(fault, &self.state.current(), replication);
            let pause = match self.heartbeat(local, fault.is_none(), &report).await {
                HeartbeatOutcome::Alive { fenced, may_stop } => {
                    session_ends = sent + self.config.timeout;
                    // Until the replicas learn of the fencing, they act as the leaders of
                    // partitions that have new ones.
                    let is_outdated = fenced && self.feed.borrow().unfenced_at().is_some();
                    if !is_outdated {
                        replication.controller_contact(session_ends);
                    }
                    self.update_status(|status| {
                        (status.fenced, status.may_stop) = (fenced, may_stop);
                        status.is_lost = false;
                    });
                    // A fenced broker serves no clients, so it sends heartbeats faster to get
                    // unfenced.
                    if fenced {
                        self.config.paced(RETRY_PAUSE)
                    } else if self.stopping.load(Ordering::Relaxed) {
                        self.config.heartbeat_interval.min(MAX_STOPPING_PAUSE)
                    } else {
                        self.config.heartbeat_interval
                    }
                }
                HeartbeatOutcome::StaleEpoch => {
                    tracing::warn!(
                        "the controller does not know this registration; registering again"
                    );
                    self.update_status(|status| status.fenced = true);
                    // The process and its logs are unchanged, so the new registration lists only
                    // the logs already reported as having lost records.
                    let unclean: Vec<_> = reported.iter().copied().collect();
                    local = self.register(&unclean).await;
                    RETRY_PAUSE
                }
                HeartbeatOutcome::NoController => {
                    let is_lost = self.clock.now() > session_ends;
                    self.update_status(|status| status.is_lost = is_lost);
                    self.config.paced(RETRY_PAUSE)
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn update_status(&self, update: impl FnOnce(&mut SessionStatus)) {
        self.status.send_if_modified(|status| {
            let before = *status;
            update(status);
            before != *status
        });
    }

    async fn heartbeat(
        &self,
        local: LocalBroker,
        disk_healthy: bool,
        sizes: &SizeReport,
    ) -> HeartbeatOutcome {
        // The controller must not unfence this broker before its replicas know that it was fenced.
        let unfenced_at = self.feed.borrow().unfenced_at();
        let request = HeartbeatRequest {
            broker: local.id,
            node_epoch: local.node_epoch,
            applied: unfenced_at.unwrap_or_else(|| self.state.current().applied()),
            disk_healthy,
            wants_shutdown: self.stopping.load(Ordering::Relaxed),
        };
        for node in self.possible_controllers() {
            let outcome = self.heartbeat_to(&node, &request, sizes).await;
            if !matches!(outcome, HeartbeatOutcome::NoController) {
                return outcome;
            }
        }
        HeartbeatOutcome::NoController
    }

    /// The nodes to try in turn. Raft names a new leader only after it has synced its vote. On a slow
    /// disk that outlasts the session, so the broker then tries the other voters too.
    fn possible_controllers(&self) -> Vec<NodeName> {
        let status = self.raft.status();
        let mut nodes: Vec<NodeName> = status.leader.iter().cloned().collect();
        if (SLOW_RAFT_WRITE..self.disk_stall_timeout).contains(&self.raft.disk_wait()) {
            let voters = status.voters.into_iter().map(|voter| voter.name);
            nodes.extend(voters.filter(|voter| Some(voter) != status.leader.as_ref()));
        }
        nodes
    }

    async fn heartbeat_to(
        &self,
        leader: &NodeName,
        request: &HeartbeatRequest,
        sizes: &SizeReport,
    ) -> HeartbeatOutcome {
        let reply = if *leader == self.info.name {
            Ok(self.controller.heartbeat(leader, request, sizes))
        } else {
            self.call(leader, request, sizes).await
        };
        match reply {
            Ok(HeartbeatReply::Alive { fenced, may_stop }) => {
                HeartbeatOutcome::Alive { fenced, may_stop }
            }
            Ok(HeartbeatReply::StaleEpoch) => HeartbeatOutcome::StaleEpoch,
            Ok(HeartbeatReply::NotController { .. }) => HeartbeatOutcome::NoController,
            Err(error) => {
                tracing::debug!(controller = %leader, %error, "heartbeat failed");
                HeartbeatOutcome::NoController
            }
        }
    }

    /// The storage fault for which this broker asks to be fenced, if any. A failed log or a stalled
    /// disk moves all its leaderships to replicas that work, as KIP-112 takes a whole log directory
    /// offline. A few corrupt logs are no such fault: they are fetched again from their leaders.
    fn storage_fault(&self, replication: &ReplicationManager) -> Option<StorageFault> {
        let is_raft_failed = self.raft.status().state == RaftState::Failed;
        let is_stalled = replication.is_disk_stalled();
        StorageFault::find(&replication.failed_logs(), is_stalled, is_raft_failed)
    }

    async fn call(
        &self,
        leader: &NodeName,
        request: &HeartbeatRequest,
        sizes: &SizeReport,
    ) -> Result<HeartbeatReply, RpcError> {
        let request = (request.clone(), sizes.encode()?);
        BROKER_HEARTBEAT
            .call(&*self.rpc, leader, &request, self.heartbeat_deadline)
            .await
    }
}

#[cfg(test)]
mod tests {
    use rivven_metadata::Rejection;

    use super::*;
    use crate::tests::builds::{Builds, registration};

    /// Otherwise the broker would add twenty refused registrations a second to the Raft log, forever.
    #[test]
    fn a_build_that_the_cluster_would_refuse_is_not_announced() {
        let mut builds = Builds::new();
        let fits = announcement(&registration(1, 1, 2), builds.state()).unwrap();
        assert_eq!(fits, registration(1, 1, 2).into_command());
        builds.apply(&fits);
        builds.raise(1, 2);
        for (min, max) in [(1, 1), (3, 4)] {
            let refused = announcement(&registration(2, min, max), builds.state());
            assert!(
                matches!(
                    &refused,
                    Err(CoordinatorError::Rejected(Rejection::LevelUnsupported { level, .. }))
                        if level.get() == 2
                ),
                "{refused:?}"
            );
        }
        announcement(&registration(2, 2, 4), builds.state()).unwrap();
    }

    /// The cluster may contain builds that cannot decode the command that reports levels.
    #[test]
    fn this_build_reports_its_levels_only_if_they_differ_from_the_default() {
        let builds = Builds::new();
        let own = Registration {
            levels: LevelRange::SUPPORTED,
            ..registration(1, 1, 1)
        };
        let command = announcement(&own, builds.state()).unwrap();
        let is_plain = matches!(command, Command::RegisterBroker { .. });
        assert_eq!(is_plain, LevelRange::SUPPORTED == LevelRange::FIRST_ONLY);
    }
}
