//! The state and logic that exist only on the Raft leader: sessions, join barriers and plans.
//!
//! A *join barrier* collects the JoinGroup requests of one classic rebalance. A *plan* is a newly
//! computed target assignment (KIP-848).
//!
//! This core does no I/O. Its inputs are the time, requests and the outcomes of proposals. Its
//! outputs are proposals and responses. It reads the applied state and never changes it.

mod budget;
mod catalog;
mod classic;
mod config;
mod consumer;
mod flapping;
mod maintenance;
mod migration;
mod plan;
mod requests;
mod sessions;
mod staging;
mod standalone;
mod subscribed;
mod timers;
mod viewers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rivven_core_types::coordination::Timers;
use rivven_core_types::{MonoTime, UnixMillis};

use crate::command::{Heartbeat, Op, OpResult};
use crate::error::GroupError;
use crate::ids::{GroupId, MAX_SHORT_GROUP_ID_BYTES, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;
use crate::state::{ConsumerMember, Group, GroupPhase, GroupsState};
use budget::Budget;
use classic::barrier::Barrier;
use flapping::ClientIdentity;
use timers::Timer;

pub use budget::DEFAULT_MAX_STATE_BYTES;
pub(crate) use budget::Reservation;
pub use catalog::{SubscribedTopics, TopicCatalog, TopicShape};
#[cfg(test)]
pub(crate) use classic::embedded;
pub use config::{GroupConfig, GroupOverrides};
#[cfg(feature = "tokio")]
pub(crate) use consumer::compile as compile_pattern;
pub use plan::chosen_assignor;
pub use requests::{
    ClassicHeartbeat, HeartbeatAnswer, JoinRequest, Joined, LeaveRequest, Leaving, Request,
    Response, SyncRequest, Synced, Ticket,
};
pub use viewers::Viewer;

/// Maximum number of operations that wait to be proposed.
pub const MAX_QUEUED_OPS: usize = 100_000;

/// The time, group state and topics that a [`GroupCoordinator`] reads during one call.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The monotonic time.
    pub now: MonoTime,
    /// The wall-clock time, which may be wrong.
    pub wall: UnixMillis,
    /// The latest applied state.
    pub state: &'a GroupsState,
    /// The cluster's topics.
    pub topics: &'a dyn TopicCatalog,
}

impl std::fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("now", &self.now)
            .finish_non_exhaustive()
    }
}

/// What the coordinator does after an operation has been applied.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// Nothing.
    Nobody,
    /// Responds with the operation's result.
    Done(Ticket),
    /// Continues a heartbeat of the consumer protocol.
    Heartbeat(Ticket, Shared<Heartbeat>),
    /// Responds to the joins that waited for this new target assignment.
    Target(GroupId),
    /// Responds to the JoinGroup requests of a classic rebalance. The number identifies the
    /// proposal.
    Round(GroupId, u64),
    /// Responds to the SyncGroup requests that waited for the group leader's assignment.
    Sync(GroupId),
    /// Responds to a classic static member that has returned. Holds its old and new member ids.
    Replace(Ticket, Box<JoinRequest>, MemberId, MemberId),
    /// Responds to a classic member that joins a group of the consumer protocol under this id.
    ClassicJoin(Ticket, Box<JoinRequest>, MemberId),
    /// Rebalances a classic group after members were removed.
    Removed(GroupId, Option<(Ticket, Response)>),
    /// Records that a member of the consumer protocol was removed for exceeding a timeout, in order
    /// to detect clients that repeatedly join and leave.
    Fenced(GroupId, Arc<ConsumerMember>),
}

/// An operation that waits to be committed.
#[derive(Debug)]
pub struct Proposal {
    /// The operation.
    pub op: Op,
    waiter: Waiter,
    /// The value of `GroupCoordinator::leadership_epoch` when the proposal was created.
    leadership_epoch: u64,
    _reservation: Reservation,
}

/// A member's session.
#[derive(Debug)]
struct Session {
    deadline: MonoTime,
    /// When the session's timer fires.
    timer: MonoTime,
    /// The deadline for a classic member's next JoinGroup or SyncGroup, in a group of the consumer
    /// protocol.
    step_deadline: Option<MonoTime>,
    /// The assignment that the member last confirmed. A flag would not be enough, because a
    /// proposal with an unknown outcome can change the assignment without any response.
    confirmed: Option<Partitions>,
    /// Whether the member may have missed a response that gave it more partitions. Such a response
    /// need not raise the member epoch, so the epoch in its next heartbeat does not show whether it
    /// arrived.
    may_lack_a_grant: bool,
}

/// The coordinator's unreplicated state for one group.
#[derive(Debug, Default)]
struct LocalGroup {
    sessions: BTreeMap<MemberId, Session>,
    /// The JoinGroup requests of a classic rebalance in progress. Boxed, because most groups have
    /// none.
    barrier: Option<Box<Barrier>>,
    /// JoinGroup requests that arrived while a new generation was being committed.
    waiting: VecDeque<(Ticket, JoinRequest)>,
    /// Member ids that were issued but not used yet (KIP-394), with their expiry times.
    pending_ids: BTreeMap<MemberId, MonoTime>,
    /// Classic members that wait for their group leader's assignment.
    syncs: BTreeMap<MemberId, Ticket>,
    sync_deadline: Option<MonoTime>,
    sync_in_flight: bool,
    /// Joins of the consumer protocol whose response waits for the first target assignment that
    /// includes their member.
    parked: BTreeMap<MemberId, (Ticket, Shared<Heartbeat>)>,
    plan: plan::Plan,
    viewers: viewers::Viewers,
    flapping: flapping::Flapping,
    /// Whether the group's conversion to a classic group is being committed.
    is_downgrading: bool,
    /// Counts a long group id against the state size limit, because the group may not be in the
    /// state.
    long_id: Option<Reservation>,
}

/// The group coordinator's logic, without I/O or a runtime.
///
/// The caller supplies requests and the time, proposes the resulting operations to Raft, and
/// reports their outcomes. With the `tokio` feature, `ConsumerCoordinator` does this for you.
#[derive(Debug)]
pub struct GroupCoordinator {
    config: GroupConfig,
    leading: bool,
    /// The leadership epoch: counts how often this coordinator has taken over. Proposals from an
    /// earlier epoch trigger no further work.
    leadership_epoch: u64,
    /// Counts the proposals that end the JoinGroup phase of a classic rebalance, to give each a
    /// unique number.
    rounds: u64,
    groups: BTreeMap<GroupId, LocalGroup>,
    timers: Timers<Timer>,
    queue: VecDeque<Proposal>,
    replies: Vec<(Ticket, Response)>,
    maintenance: maintenance::Maintenance,
    /// Groups for which a proposal failed and may or may not have been committed.
    unknown_outcomes: BTreeSet<GroupId>,
    /// The number of members in all groups, which scales the heartbeat interval.
    members: usize,
    budget: Budget,
}

impl GroupCoordinator {
    /// Creates a coordinator that rejects requests until `lead` is called.
    pub fn new(config: GroupConfig) -> Self {
        Self {
            config,
            leading: false,
            leadership_epoch: 0,
            rounds: 0,
            groups: BTreeMap::new(),
            timers: Timers::default(),
            queue: VecDeque::new(),
            replies: Vec::new(),
            maintenance: maintenance::Maintenance::default(),
            unknown_outcomes: BTreeSet::new(),
            members: 0,
            budget: Budget::new(),
        }
    }

    /// Limits [`GroupsState::size_bytes`]: requests that would exceed `bytes` get [`GroupError::StateFull`].
    /// The default is [`DEFAULT_MAX_STATE_BYTES`].
    pub const fn set_max_state_bytes(&mut self, bytes: usize) {
        self.budget.limit = bytes;
    }

    /// Returns whether the coordinator serves requests.
    pub const fn is_leading(&self) -> bool {
        self.leading
    }

    /// Starts serving requests. Every member's session timeout starts afresh, and no member has to
    /// rejoin.
    pub fn lead(&mut self, view: View<'_>) {
        self.resign();
        self.leading = true;
        self.leadership_epoch += 1;
        self.maintenance.start(view, &self.config);
        for group in view.state.groups() {
            self.adopt(view, group);
        }
    }

    /// Starts the timers that the group's replicated state requires and that are not running yet:
    /// for sessions, a new target assignment, revocations and an unfinished classic rebalance.
    fn adopt(&mut self, view: View<'_>, group: &Group) {
        // The group may have changed its protocol.
        self.abandon_round(view, group.id());
        if let Some(local) = self.groups.get_mut(group.id()) {
            let sessions = local.sessions.values_mut();
            sessions.for_each(|session| session.step_deadline = None);
        }
        if let Some(consumer) = group.consumer() {
            for member in consumer.members() {
                self.adopt_member(view, group, &member.id);
                self.arm_revocation(view, group.id(), member);
            }
            self.want_plan(view, group);
        }
        if let Some(classic) = group.classic() {
            for member in classic.members() {
                self.adopt_member(view, group, &member.id);
            }
            let local = self.local(group.id());
            let (joins, syncs) = (local.barrier.is_some(), local.sync_deadline.is_some());
            if !joins && !classic.settled && !syncs {
                self.arm_sync(view, group);
            }
            if !joins && classic.rejoin {
                self.start_barrier(view, group.id(), false);
            }
        }
    }

    fn adopt_member(&mut self, view: View<'_>, group: &Group, member: &MemberId) {
        if !self.local(group.id()).sessions.contains_key(member) {
            self.arm_session(view, group, member);
            if let Some(session) = self.local(group.id()).sessions.get_mut(member) {
                // The coordinator does not know which responses the member has received.
                session.may_lack_a_grant = true;
            }
        }
    }

    /// Stops serving requests. Waiting requests fail with [`GroupError::NotCoordinator`].
    pub fn resign(&mut self) {
        self.leading = false;
        let refused = GroupError::NotCoordinator;
        for proposal in std::mem::take(&mut self.queue) {
            self.refuse(proposal, &refused);
        }
        for (_, local) in std::mem::take(&mut self.groups) {
            local.refuse_all(&refused, &mut self.replies);
        }
        self.timers = Timers::default();
        self.unknown_outcomes = BTreeSet::new();
        self.members = 0;
    }

    /// Fails the request behind a proposal that was not committed, or whose outcome is unknown.
    fn refuse(&mut self, proposal: Proposal, error: &GroupError) {
        let reply = match proposal.waiter {
            Waiter::Done(ticket) => (ticket, Response::Done(Err(error.clone()))),
            Waiter::Heartbeat(ticket, _) => (ticket, Response::Heartbeat(Err(error.clone()))),
            Waiter::Replace(ticket, ..) | Waiter::ClassicJoin(ticket, ..) => {
                (ticket, Response::Joined(Err(error.clone())))
            }
            Waiter::Removed(_, Some((ticket, _))) => (ticket, Response::Left(Err(error.clone()))),
            Waiter::Nobody
            | Waiter::Target(_)
            | Waiter::Round(..)
            | Waiter::Sync(_)
            | Waiter::Fenced(..)
            | Waiter::Removed(_, None) => return,
        };
        self.replies.push(reply);
    }

    /// Submits a request. [`GroupCoordinator::take_replies`] returns its response, now or after a
    /// later step.
    pub fn request(&mut self, view: View<'_>, ticket: Ticket, request: Request) {
        if !self.leading {
            self.replies
                .push((ticket, request.refusal(GroupError::NotCoordinator)));
            return;
        }
        let (request, viewer) = request.without_viewer();
        // Most heartbeats write nothing to the log.
        let is_heartbeat = matches!(
            request,
            Request::ClassicHeartbeat(_) | Request::Heartbeat(_)
        );
        let mut admitted = self.admit_id(view, request.group());
        if let (Err(GroupError::ShareGroup(_)), Request::Join(_)) = (&admitted, &request) {
            admitted = Err(GroupError::InconsistentProtocol);
        }
        admitted = admitted.and_then(|()| self.budget.admit(view.state, &request));
        if self.is_full() && !is_heartbeat {
            admitted = admitted.and(Err(GroupError::LoadInProgress));
        }
        if let Err(error) = admitted {
            // A refused request still shows that its member is alive.
            if let Some((group, member)) = request.sender() {
                self.touch(view, group, member);
            }
            self.replies.push((ticket, request.refusal(error)));
            return;
        }
        match request {
            Request::Join(join) => self.join(view, ticket, join),
            Request::Sync(sync) => self.sync(view, ticket, sync),
            Request::ClassicHeartbeat(beat) => self.classic_heartbeat(view, ticket, &beat),
            Request::Leave(leave) => self.leave(view, ticket, leave),
            Request::Heartbeat(beat) | Request::HeartbeatOf(beat, _) => {
                self.heartbeat(view, ticket, Shared::new(*beat), viewer);
            }
            Request::Propose(op) => self.propose_checked(view, ticket, op),
        }
    }

    /// Rejects a long group id that a replica could not decode, or that finds no memory.
    fn admit_id(&self, view: View<'_>, id: Option<&GroupId>) -> Result<(), GroupError> {
        if let Some(id) = id.filter(|id| view.state.reserved.contains(*id)) {
            return Err(GroupError::ShareGroup(id.clone()));
        }
        let is_long = |id: &&GroupId| id.as_str().len() > MAX_SHORT_GROUP_ID_BYTES;
        match id.filter(is_long) {
            Some(id) if !view.topics.allows_extensions() => {
                Err(GroupError::InvalidGroupId(format!(
                    "it is {} bytes long; at most {MAX_SHORT_GROUP_ID_BYTES} are allowed until all \
                     nodes are upgraded",
                    id.as_str().len()
                )))
            }
            Some(id) if view.state.group(id).is_none() && self.budget.is_backlogged() => {
                Err(GroupError::LoadInProgress)
            }
            _ => Ok(()),
        }
    }

    fn push(&mut self, op: Op, waiter: Waiter) {
        self.queue.push_back(Proposal {
            _reservation: self.budget.reserve_for(&op),
            op,
            waiter,
            leadership_epoch: self.leadership_epoch,
        });
    }

    /// Returns whether the operations that wait to be committed have reached their limit in number
    /// or bytes.
    fn is_full(&self) -> bool {
        self.queue.len() >= MAX_QUEUED_OPS || !self.queue.is_empty() && self.budget.is_backlogged()
    }

    fn local(&mut self, group: &GroupId) -> &mut LocalGroup {
        let local = self.groups.entry(group.clone()).or_default();
        let length = group.as_str().len();
        if length > MAX_SHORT_GROUP_ID_BYTES && local.long_id.is_none() {
            local.long_id = Some(self.budget.reserve(length));
        }
        local
    }

    #[cfg(test)]
    pub(crate) fn tracked_groups(&self) -> usize {
        self.groups.len()
    }

    /// Returns the number of operations that wait to be proposed.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Removes and returns the next operations to propose, in order.
    ///
    /// The batch has at most `max_ops` operations and about `max_bytes` bytes, but always includes
    /// the first waiting operation. Report its outcome to [`GroupCoordinator::applied`] or
    /// [`GroupCoordinator::failed`].
    pub fn take_batch(&mut self, max_ops: usize, max_bytes: usize) -> Vec<Proposal> {
        let mut batch = Vec::new();
        let mut bytes = 0usize;
        while let Some(next) = self.queue.front() {
            bytes = bytes.saturating_add(next.op.estimated_bytes());
            if !batch.is_empty() && (batch.len() >= max_ops || bytes > max_bytes) {
                break;
            }
            batch.extend(self.queue.pop_front());
        }
        batch
    }

    /// Removes and returns the responses that are ready.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Response)> {
        std::mem::take(&mut self.replies)
    }

    /// Returns when to call [`GroupCoordinator::tick`] next.
    pub fn next_tick(&self) -> Option<MonoTime> {
        let maintenance = self.leading.then(|| self.maintenance.next());
        self.timers.next().into_iter().chain(maintenance).min()
    }

    /// Reports that a batch was not committed, or that its outcome is unknown.
    ///
    /// Members then repeat their requests. That is safe, because each operation is validated when
    /// it is applied.
    pub fn failed(&mut self, view: View<'_>, batch: Vec<Proposal>, error: &GroupError) {
        for proposal in batch {
            let group = match &proposal.waiter {
                Waiter::Target(group) | Waiter::Round(group, _) | Waiter::Sync(group) => {
                    Some(group.clone())
                }
                _ => None,
            };
            let current = self.leading && proposal.leadership_epoch == self.leadership_epoch;
            if current && matches!(proposal.op, Op::TopicsChanged { .. }) {
                self.maintenance.topic_change_finished(false);
            }
            if current && !matches!(proposal.op, Op::Commit { .. }) {
                self.downgrade_finished(&proposal.op);
                self.unknown_outcomes.extend(proposal.op.group().cloned());
            }
            self.refuse(proposal, error);
            if let Some(group) = group.filter(|_| current) {
                self.proposal_lost(&group, error);
            }
        }
        if !self.unknown_outcomes.is_empty() {
            self.maintenance.lost(view.now);
        }
    }

    fn proposal_lost(&mut self, group: &GroupId, error: &GroupError) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        let mut gone = std::mem::take(local);
        local.sessions = std::mem::take(&mut gone.sessions);
        local.plan = std::mem::take(&mut gone.plan);
        local.viewers = std::mem::take(&mut gone.viewers);
        local.plan.lost();
        local.long_id = gone.long_id.take();
        gone.refuse_all(error, &mut self.replies);
    }

    /// Reports that a batch was applied with these results. The state in `view` must include the
    /// batch.
    pub fn applied(&mut self, view: View<'_>, batch: Vec<Proposal>, results: Vec<OpResult>) {
        let mut results = results.into_iter();
        for proposal in batch {
            // A missing result means that the state machine did not understand the command.
            let result = results.next().unwrap_or(Err(GroupError::LoadInProgress));
            if !self.leading || proposal.leadership_epoch != self.leadership_epoch {
                match proposal.waiter {
                    Waiter::Done(ticket) => self.replies.push((ticket, Response::Done(result))),
                    _ => self.refuse(proposal, &GroupError::NotCoordinator),
                }
                continue;
            }
            if matches!(proposal.op, Op::TopicsChanged { .. }) {
                self.maintenance.topic_change_finished(result.is_ok());
            }
            let group = proposal.op.group().cloned();
            let converts = matches!(proposal.op, Op::Upgrade(_) | Op::Downgrade(_));
            self.downgrade_finished(&proposal.op);
            self.settle(view, proposal.waiter, result);
            if let Some(found) = group.and_then(|group| view.state.group(&group)) {
                if converts {
                    self.adopt(view, found);
                }
                self.want_plan(view, found);
            }
        }
        if self.leading {
            // The log preserves the order of proposals. An earlier proposal with an unknown outcome
            // is therefore in the state by now, or never will be.
            for group in std::mem::take(&mut self.unknown_outcomes) {
                if let Some(local) = self.groups.get_mut(&group) {
                    local.plan.settled();
                }
                if let Some(found) = view.state.group(&group) {
                    self.adopt(view, found);
                }
            }
        }
    }

    fn settle(&mut self, view: View<'_>, waiter: Waiter, result: OpResult) {
        match waiter {
            Waiter::Nobody => {}
            Waiter::Done(ticket) => self.replies.push((ticket, Response::Done(result))),
            Waiter::Heartbeat(ticket, beat) => self.heartbeat_applied(view, ticket, beat, result),
            Waiter::Target(group) => self.target_applied(view, &group, result),
            Waiter::Round(group, round) => self.round_applied(view, (&group, round), result),
            Waiter::Sync(group) => self.sync_applied(view, &group, &result),
            Waiter::Replace(ticket, join, old, id) => {
                self.replaced(view, ticket, &join, &old, &id, result);
            }
            Waiter::ClassicJoin(ticket, join, id) => {
                self.classic_join_applied(view, ticket, &join, id, result);
            }
            Waiter::Removed(group, reply) => {
                self.replies.extend(reply);
                self.rebalance_remaining(view, &group);
            }
            Waiter::Fenced(group, member) => {
                let consumer = view.state.group(&group).and_then(Group::consumer);
                if result.is_ok() {
                    let members = consumer.into_iter().flat_map(|c| c.members());
                    let flapping = &mut self.local(&group).flapping;
                    flapping.left(view.now, ClientIdentity::from(&member), members);
                }
            }
        }
    }

    /// Fires the timers that are due, and runs periodic maintenance.
    pub fn tick(&mut self, view: View<'_>) {
        if !self.leading {
            return;
        }
        while let Some(timer) = self.timers.pop(view.now) {
            match timer {
                Timer::Session(group, member) => self.session_due(view, &group, &member),
                Timer::Revocation(group, member, epoch) => {
                    self.revocation_due(view, group, member, epoch);
                }
                Timer::Group(group) => self.group_due(view, &group),
            }
        }
        self.maintain(view);
    }

    fn group_due(&mut self, view: View<'_>, group: &GroupId) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        local.pending_ids.retain(|_, end| *end > view.now);
        self.barrier_due(view, group);
        self.sync_due(view, group);
        self.plan_due(view, group);
    }

    /// Returns the group's phase as its members see it.
    pub fn phase(&self, group: &Group) -> GroupPhase {
        let local = self.groups.get(group.id());
        if self.is_preparing(group.id()) {
            GroupPhase::PreparingRebalance
        } else if local.is_some_and(|local| local.is_downgrading) {
            GroupPhase::Reconciling
        } else {
            group.phase()
        }
    }

    /// Returns whether the group is in the JoinGroup phase of a classic rebalance.
    fn is_preparing(&self, group: &GroupId) -> bool {
        let local = self.groups.get(group);
        local.is_some_and(|local| local.barrier.is_some())
    }
}

impl LocalGroup {
    fn refuse_all(self, error: &GroupError, replies: &mut Vec<(Ticket, Response)>) {
        let joins = self
            .barrier
            .into_iter()
            .flat_map(|barrier| barrier.into_tickets())
            .chain(self.waiting.into_iter().map(|(ticket, _)| ticket));
        replies.extend(joins.map(|t| (t, Response::Joined(Err(error.clone())))));
        let syncs = self.syncs.into_values();
        replies.extend(syncs.map(|t| (t, Response::Synced(Err(error.clone())))));
        let parked = self.parked.into_values();
        replies.extend(parked.map(|(t, _)| (t, Response::Heartbeat(Err(error.clone())))));
    }

    fn is_idle(&self) -> bool {
        self.sessions.is_empty()
            && self.barrier.is_none()
            && self.waiting.is_empty()
            && self.pending_ids.is_empty()
            && self.syncs.is_empty()
            && self.parked.is_empty()
            && !self.plan.in_flight
            && self.flapping.is_idle()
    }
}
