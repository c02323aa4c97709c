//! Supervises the Raft core (the openraft instance): publishes its status, triggers snapshots, and
//! builds a new core after a panic.
//!
//! All Raft state is durable, so a new core on the same store continues where the old one stopped.
//! A store is not reopened after a failed write, because after a failed fsync the page cache may
//! show bytes that are not on the disk (Rebello et al., USENIX ATC 2020).

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{RaftMetrics, ServerState};
use rivven_core_types::{LogIndex, NodeName, RaftGroupId, RaftNodeId, Term};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinHandle;

use crate::consensus::instance::{Context, Instance, Store};
use crate::consensus::rebuild::Rebuild;
use crate::consensus::repair::Damage;
use crate::consensus::snapshot_trigger::SnapshotTrigger;
use crate::consensus::{claims, comparison, heartbeats, leader_watch, states, upkeep};
use crate::error::RaftStoreError;
use crate::network::claims::Claims;
use crate::network::history::Findings;
use crate::runtime::{
    RaftInstant, SHORTAGE_RETRY, Tasks, WatchReceiver, WatchSender, guard, sleep, spawn, timeout,
};
use crate::status::{RaftState, RaftStatus, member};
use crate::telemetry::{self, Outcomes};
use crate::types::{LogId, TypeConfig};

/// The window of [`crate::RaftLimits::max_restarts_per_minute`].
const RESTART_WINDOW: Duration = Duration::from_secs(60);

/// Minimum interval between two published statuses that differ only in their log indexes. openraft
/// updates its metrics at every append, commit and apply. A caller that waits for an entry watches
/// openraft directly, so this interval does not delay it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(10);
/// The same for a hosted group. Each status wakes its background tasks, and no application watches it.
const SHARD_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between checks for a stalled disk. A longer election timeout lengthens it, up to
/// [`DISK_STALL`].
const DISK_CHECK: Duration = Duration::from_millis(250);

/// Interval between checks for a stalled disk while the group rests.
const RESTING_CHECK: Duration = Duration::from_secs(5);
/// A write that waits longer than this counts as a disk stall, and the leader transfers leadership.
/// A leader that cannot write blocks the group, while its heartbeats prevent an election.
const DISK_STALL: Duration = Duration::from_secs(1);

/// The state shared by a node, its handles and its supervisor.
pub(crate) struct Shared {
    pub(crate) context: Arc<Context>,
    pub(crate) instance: ArcSwapOption<Instance>,
    pub(crate) status: WatchSender<RaftStatus>,
    pub(crate) proposals: Semaphore,
    pub(crate) outcomes: Outcomes,
    /// The tasks of the Raft core.
    tasks: Arc<Tasks>,
    /// Set while the leader says that this node is no member. Its own log does not say so, because
    /// a leader stops replicating to a member as soon as it appends the removal.
    is_removed: AtomicBool,
    /// Signals a change of `is_removed`.
    standing_changed: Notify,
    pub(crate) findings: Findings,
    pub(crate) claims: Claims,
    /// Members that the local log may lack, for a repair.
    pub(crate) donors: Mutex<BTreeMap<NodeName, RaftNodeId>>,
    /// Whether new cores must not campaign.
    pub(crate) holds_elections: AtomicBool,
    /// The number of cores that have been started.
    pub(crate) cores: AtomicU64,
    pub(super) rebuild: Mutex<Option<Rebuild>>,
    pub(super) rebuild_requested: Notify,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("status", &*self.status.borrow())
            .finish_non_exhaustive()
    }
}

/// Converts openraft's metrics to a status.
fn translate(group: RaftGroupId, restarts: u64, metrics: &RaftMetrics<TypeConfig>) -> RaftStatus {
    let membership = &metrics.membership_config;
    let members = |ids: Vec<u64>| {
        let known = ids
            .into_iter()
            .filter_map(|id| Some(member(id, membership.get_node(&id)?)));
        known.collect::<Vec<_>>()
    };
    let voters = members(membership.voter_ids().collect());
    let learners = members(membership.membership().non_write_voter_ids().collect());
    let leader = metrics
        .current_leader
        .and_then(|id| membership.get_node(&id));
    let state = match metrics.state {
        ServerState::Shutdown => RaftState::Stopped,
        _ if voters.is_empty() => RaftState::AwaitingMembers,
        ServerState::Learner => RaftState::Learner,
        ServerState::Follower => RaftState::Follower,
        ServerState::Candidate => RaftState::Candidate,
        ServerState::Leader => RaftState::Leader,
    };
    let index = |id: &Option<LogId>| id.map(|id| LogIndex::new(id.index));
    RaftStatus {
        group,
        term: Term::new(metrics.current_term),
        leader: leader.map(|node| node.name.clone()),
        state,
        last_log: metrics.last_log_index.map(LogIndex::new),
        committed: index(&metrics.local_committed),
        applied: index(&metrics.last_applied),
        snapshot: index(&metrics.snapshot),
        voters,
        learners,
        restarts,
        failure: None,
    }
}

type MetricsWatch = WatchReceiver<RaftMetrics<TypeConfig>>;

/// The parts of the status whose changes are published immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyState {
    term: u64,
    leader: Option<u64>,
    state: ServerState,
    membership: Option<LogId>,
    snapshot: Option<LogId>,
}

impl KeyState {
    fn of(metrics: &RaftMetrics<TypeConfig>) -> Self {
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader,
            state: metrics.state,
            membership: *metrics.membership_config.log_id(),
            snapshot: metrics.snapshot,
        }
    }
}

/// The log indexes in the status. Heartbeats change openraft's metrics, but not these.
type Progress = (Option<u64>, Option<LogId>, Option<LogId>);

const fn progress_of(metrics: &RaftMetrics<TypeConfig>) -> Progress {
    let last = metrics.last_log_index;
    (last, metrics.local_committed, metrics.last_applied)
}

/// Waits until [`KeyState`] changes, or until the log has progressed and `not_before` has passed. Returns
/// `Err` if the core has stopped.
async fn status_changed(
    metrics: &mut MetricsWatch,
    published: &(KeyState, Progress),
    not_before: RaftInstant,
) -> Result<(), ()> {
    let mut progress = false;
    let mut waited = std::pin::pin!(sleep(not_before.left()));
    loop {
        tokio::select! {
            biased;
            changed = metrics.changed() => changed.map_err(drop)?,
            () = &mut waited, if progress => return Ok(()),
        }
        let now = metrics.borrow_watched();
        progress = progress_of(&now) != published.1;
        if KeyState::of(&now) != published.0 || progress && not_before.left() == Duration::ZERO {
            return Ok(());
        }
    }
}

/// Why the supervisor stopped watching a core.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    StopRequested,
    RebuildRequested,
    CoreDied,
}

impl Shared {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let group = context.group();
        let proposals = Semaphore::new(context.options.limits.max_inflight_proposals);
        let status = WatchSender::new(RaftStatus {
            group,
            ..RaftStatus::default()
        });
        Self {
            context,
            instance: ArcSwapOption::empty(),
            status,
            proposals,
            outcomes: Outcomes::new(group),
            tasks: Arc::default(),
            is_removed: AtomicBool::new(false),
            standing_changed: Notify::new(),
            findings: Findings::default(),
            claims: Claims::default(),
            donors: Mutex::default(),
            holds_elections: AtomicBool::new(false),
            cores: AtomicU64::new(0),
            rebuild: Mutex::default(),
            rebuild_requested: Notify::new(),
        }
    }

    pub(crate) fn group(&self) -> RaftGroupId {
        self.context.group()
    }

    /// The core's current status, or the last published one if no core is running.
    pub(crate) fn status_now(&self) -> RaftStatus {
        let restarts = self.status.borrow().restarts;
        match self.instance.load().as_ref() {
            Some(instance) => {
                let metrics = instance.raft.metrics();
                let mut now = translate(self.group(), restarts, &metrics.borrow_watched());
                now.failure = instance.store.shortage();
                if self.is_removed() {
                    (now.state, now.leader) = (RaftState::Removed, None);
                }
                now
            }
            None => self.status.borrow().clone(),
        }
    }

    /// The current term, without copying the membership.
    pub(crate) fn term(&self) -> Term {
        let instance = self.instance.load();
        let Some(instance) = instance.as_ref() else {
            return self.status.borrow().term;
        };
        let metrics = instance.raft.metrics();
        let term = metrics.borrow_watched().current_term;
        Term::new(term)
    }

    /// Whether the group has members, and whether this node is the leader. Every proposal needs
    /// these, so the membership is not copied.
    pub(crate) fn members_and_leadership(&self) -> (bool, bool) {
        let instance = self.instance.load();
        let Some(instance) = instance.as_ref() else {
            return (!self.status.borrow().voters.is_empty(), false);
        };
        let metrics = instance.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.voter_ids().next().is_some();
        (members, members && metrics.state == ServerState::Leader)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_removed(&self, is_removed: bool) {
        if self.is_removed.swap(is_removed, Ordering::Relaxed) != is_removed {
            self.standing_changed.notify_one();
        }
    }

    fn may_campaign(&self) -> bool {
        !self.holds_elections.load(Ordering::Relaxed)
    }

    /// Starts a Raft core on `store` and makes it the current one.
    pub(crate) async fn run_core(&self, store: Store) -> Result<(), RaftStoreError> {
        self.cores.fetch_add(1, Ordering::Relaxed);
        let run = self.context.run(store, self.may_campaign());
        let started = self.tasks.track(run).await;
        if started.is_err() {
            self.tasks.stop().await;
        }
        self.instance.store(Some(Arc::new(started?)));
        Ok(())
    }

    pub(crate) fn publish(&self) {
        let now = self.status_now();
        self.status.send_if_modified(|before| {
            telemetry::status(before, &now);
            let changed = *before != now;
            *before = now;
            changed
        });
    }

    pub(super) fn set_state(&self, state: RaftState, failure: Option<String>) {
        self.status.send_if_modified(|status| {
            status.state = state;
            status.leader = None;
            status.failure = failure;
            true
        });
    }

    fn fail(&self, reason: String) {
        tracing::error!(group = self.group().get(), %reason, "the Raft node has failed");
        self.set_state(RaftState::Failed, Some(reason));
    }

    /// Runs until `stop` resolves or its sender is dropped, or until the node fails permanently.
    pub(crate) async fn supervise(self: Arc<Self>, mut stop: oneshot::Receiver<()>) {
        let (mut restarts, _running) = (VecDeque::new(), self.context.neighbours.enter());
        // A node with a damaged state starts without a core.
        if self.instance.load().is_none()
            && let Err(reason) = self.rebuild_as_requested(&mut stop).await
        {
            self.fail(reason);
        }
        while let Some(instance) = self.instance.load_full() {
            let duties = self.start_duties(&instance);
            let ended = self.watch_core(&instance, &mut stop).await;
            duties.iter().for_each(JoinHandle::abort);
            drop(join_all(duties).await);
            self.instance.store(None);
            if ended != Ended::StopRequested {
                self.set_state(RaftState::Restarting, None);
            }
            instance.close().await;
            self.tasks.stop().await;
            instance.receiver.close().await;
            if ended == Ended::StopRequested {
                self.set_state(RaftState::Stopped, None);
                return;
            }
            let store = &instance.store;
            // The next opening finds out whether the damage concerns a page that the last sync needs.
            let is_damaged = store
                .machine
                .disk()
                .is_some_and(|it| it.last_damage().is_some());
            let stopped = store.machine.stopped().filter(|_| !is_damaged);
            let failure = store.log.failure().or(stopped);
            drop(instance);
            let restarted = match failure {
                Some(reason) => Err(reason),
                None if ended == Ended::CoreDied && !is_damaged => {
                    self.restart(&mut restarts, &mut stop).await
                }
                None => self.rebuild_as_requested(&mut stop).await,
            };
            if let Err(reason) = restarted {
                self.fail(reason);
                return;
            }
        }
    }

    /// Spawns the tasks that accompany a Raft core.
    fn start_duties(self: &Arc<Self>, instance: &Arc<Instance>) -> Vec<JoinHandle<Option<()>>> {
        let (shared, context) = (|| Arc::clone(self), || Arc::clone(&self.context));
        let instance = || Arc::clone(instance);
        let mut duties = Vec::new();
        if self.may_campaign() {
            duties.push(spawn(heartbeats::run(context(), instance())));
            duties.push(spawn(leader_watch::run(context(), instance())));
            duties.push(spawn(claims::run(shared(), instance())));
        }
        duties.push(spawn(comparison::run(shared(), instance())));
        if self.context.state.source.prototype().is_none() {
            duties.push(spawn(upkeep::run(shared(), instance())));
        }
        if self.context.state.is_compared {
            duties.push(spawn(states::run(shared(), instance())));
        }
        duties
    }

    async fn rebuild_as_requested(&self, stop: &mut oneshot::Receiver<()>) -> Result<(), String> {
        let request = guard(&self.rebuild).take();
        let mut outcome = None;
        if let Some(request) = request {
            outcome = Some((self.prepare_rebuild(&request).await, request.done));
        }
        if self.reopen(stop).await? {
            self.publish();
            drop(outcome.map(|(result, done)| done.send(result)));
        }
        Ok(())
    }

    async fn restart(
        &self,
        restarts: &mut VecDeque<RaftInstant>,
        stop: &mut oneshot::Receiver<()>,
    ) -> Result<(), String> {
        let now = RaftInstant::now();
        while restarts
            .front()
            .is_some_and(|at| now - *at > RESTART_WINDOW)
        {
            restarts.pop_front();
        }
        let max = self.context.options.limits.max_restarts_per_minute;
        if restarts.len() >= usize::try_from(max).unwrap_or(usize::MAX) {
            return Err(format!(
                "the Raft core died more than {max} times in a minute"
            ));
        }
        restarts.push_back(now);
        telemetry::restart(self.group());
        tracing::warn!(
            group = self.group().get(),
            "the Raft core died; building a new one"
        );
        if self.reopen(stop).await? {
            self.status.send_if_modified(|status| {
                status.restarts += 1;
                true
            });
            self.publish();
        }
        Ok(())
    }

    /// Opens the store again, and starts a core on it. Returns false if the node was stopped first.
    async fn reopen(&self, stop: &mut oneshot::Receiver<()>) -> Result<bool, String> {
        let store = loop {
            match self.context.open().await {
                Err(error) if error.is_shortage() => {
                    tracing::warn!(group = self.group().get(), %error, "the Raft store cannot be opened yet");
                    if timeout(SHORTAGE_RETRY, &mut *stop).await.is_ok() {
                        self.set_state(RaftState::Stopped, None);
                        return Ok(false);
                    }
                }
                Err(error) => {
                    let damage = Damage::assess(&self.context, error)
                        .await
                        .map_err(|e| e.to_string())?;
                    if !self.repair(&damage, stop).await {
                        self.set_state(RaftState::Stopped, None);
                        return Ok(false);
                    }
                }
                Ok(store) => break store,
            }
        };
        self.run_core(store).await.map_err(|e| e.to_string())?;
        Ok(true)
    }

    /// Publishes the status, triggers snapshots and checks for a stalled disk, until `stop`
    /// resolves or the Raft core dies. The metrics channel then closes, which is the only sign of a
    /// panic: openraft's `running_state` does not report one.
    async fn watch_core(&self, instance: &Instance, stop: &mut oneshot::Receiver<()>) -> Ended {
        let mut metrics = instance.raft.metrics();
        let mut trigger = SnapshotTrigger::default();
        let election = Duration::from_millis(self.context.config.election_timeout_min_ms);
        let disk_check = election.clamp(DISK_CHECK, DISK_STALL);
        let interval = if self.context.is_shard {
            SHARD_PROGRESS_INTERVAL
        } else {
            PROGRESS_INTERVAL
        };
        let mut next_disk_check = RaftInstant::after(DISK_CHECK);
        let mut last = None;
        loop {
            let published = {
                let now = metrics.borrow_watched();
                (KeyState::of(&now), progress_of(&now))
            };
            // Skip publishing if nothing has changed, because it copies the whole member list.
            let now = Some((
                published,
                self.is_removed(),
                instance.store.shortage().is_some(),
            ));
            if std::mem::replace(&mut last, now) == now {
                let status = self.status.borrow();
                telemetry::status(&status, &status);
            } else {
                self.publish();
            }
            trigger.snapshot_if_due(self, instance).await;
            let not_before = RaftInstant::after(interval);
            // A resting group can check less often, because any write changes the status and so
            // ends the longer pause.
            let pause = match instance.rest.is_resting() && instance.store.waited().is_zero() {
                true => RESTING_CHECK,
                false => next_disk_check.left(),
            };
            tokio::select! {
                biased;
                _ = &mut *stop => return Ended::StopRequested,
                () = self.rebuild_requested.notified() => return Ended::RebuildRequested,
                changed = status_changed(&mut metrics, &published, not_before) => if changed.is_err() {
                    return Ended::CoreDied;
                },
                () = self.standing_changed.notified() => {}
                () = instance.store.log.shared_failure() => return Ended::CoreDied,
                () = sleep(pause) => {}
            }
            if next_disk_check.left() == Duration::ZERO {
                next_disk_check = RaftInstant::after(disk_check);
                self.transfer_if_disk_stalled(instance).await;
            }
        }
    }

    /// Transfers leadership to the most up-to-date voter if this node's disk has stalled. Every
    /// check tries again, since the successor may be slow to respond too.
    async fn transfer_if_disk_stalled(&self, instance: &Instance) {
        let waited = instance.store.waited();
        let is_stalled = waited > DISK_STALL;
        telemetry::disk(self.group(), waited, is_stalled);
        if !is_stalled {
            return;
        }
        let successor = {
            let metrics = instance.raft.metrics();
            let metrics = metrics.borrow_watched();
            let own = self.context.raft_id();
            let is_voter = |id: u64| metrics.membership_config.voter_ids().any(|v| v == id);
            let matched = metrics.replication.iter().flatten();
            let others = matched.filter(|(id, _)| **id != own && is_voter(**id));
            let best = others.max_by_key(|(_, matched)| **matched);
            best.map(|(id, _)| *id)
        };
        // Only a leader has replication progress, so other nodes find no successor.
        let Some(successor) = successor else { return };
        tracing::warn!(
            group = self.group().get(),
            ?waited,
            successor,
            "the disk has stalled; transferring leadership"
        );
        let transfer = instance.transfer_leadership(successor);
        if let Ok(Err(error)) = timeout(DISK_CHECK, transfer).await {
            tracing::warn!(%error, "cannot transfer leadership");
        }
    }
}
