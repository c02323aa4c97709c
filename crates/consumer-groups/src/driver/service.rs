//! The group coordinator as the shared driver runs it: matches responses to their callers, and
//! encodes batches.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::coordination::{Coordinator, Event};
use rivven_core_types::wire::WireError;
use rivven_core_types::{LogIndex, MonoTime, ProposeError, UnixMillis, limits};
use tokio::sync::oneshot;

use super::GroupPorts;
use crate::command::{Batch, MAX_OPS, OpResult, decode_results};
use crate::coordinator::{
    GroupConfig, GroupCoordinator, MAX_QUEUED_OPS, Proposal, Request, Response, Ticket, View,
};
use crate::error::GroupError;
use crate::ids::{GroupId, MemberId};
use crate::metrics;
use crate::transaction::{GroupOffsets, PreparedOffsets};

/// Approximate size limit of the operations in one proposal, in bytes.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// How often cancelled requests are removed from the queue of requests that wait for this node to
/// become the Raft leader.
const EARLY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Service {
    ports: GroupPorts,
    calls: Calls,
}

impl Service {
    pub(super) fn new(config: GroupConfig, ports: GroupPorts) -> Self {
        let calls = Calls {
            coordinator: GroupCoordinator::new(config),
            tickets: BTreeMap::new(),
            joining: BTreeMap::new(),
            issued: 0,
            refused_as_full: 0,
            early: VecDeque::new(),
        };
        Self { ports, calls }
    }

    pub(super) const fn groups(&mut self) -> &mut GroupCoordinator {
        &mut self.calls.coordinator
    }

    pub(super) fn submit(
        &mut self,
        now: MonoTime,
        request: Request,
        sender: oneshot::Sender<Response>,
    ) {
        self.with_view(now, |calls, view| calls.submit(view, request, sender));
    }

    pub(super) fn submit_when_leading(
        &mut self,
        now: MonoTime,
        request: Request,
        sender: oneshot::Sender<Response>,
    ) {
        if self.calls.coordinator.is_leading() || self.calls.early.len() >= MAX_QUEUED_OPS {
            self.submit(now, request, sender);
        } else {
            self.calls.early.push_back((request, sender));
        }
    }

    pub(super) fn prepare_offsets(
        &mut self,
        now: MonoTime,
        request: GroupOffsets,
    ) -> Result<PreparedOffsets, GroupError> {
        self.with_view(now, |calls, view| {
            let prepared = calls.coordinator.prepare_offsets(view, request);
            if let Err(error @ GroupError::StateFull(_)) = &prepared {
                calls.count_refusal_as_full(error);
            }
            prepared
        })
    }

    /// Fails every pending request.
    pub(super) fn drop_calls(&mut self) {
        self.calls.tickets.clear();
        self.calls.joining.clear();
        self.calls.early.clear();
    }

    /// Runs `step` with the latest applied state.
    fn with_view<T>(&mut self, now: MonoTime, step: impl FnOnce(&mut Calls, View<'_>) -> T) -> T {
        let state = self.ports.state.current();
        let view = View {
            now,
            wall: self.ports.clock.wall(),
            state: &state,
            topics: self.ports.topics.as_ref(),
        };
        step(&mut self.calls, view)
    }
}

impl Coordinator for Service {
    type Proposal = Proposal;
    type Results = Vec<OpResult>;

    /// Limits the rate to 250 proposals per second, however fast commits are.
    const PROPOSAL_INTERVAL: Duration = Duration::from_millis(4);

    fn lead(&mut self, now: MonoTime) {
        self.with_view(now, |calls, view| {
            calls.coordinator.lead(view);
            for (request, sender) in std::mem::take(&mut calls.early) {
                if !sender.is_closed() {
                    calls.submit(view, request, sender);
                }
            }
        });
    }

    fn resign(&mut self) {
        self.calls.coordinator.resign();
    }

    fn applied(&self) -> LogIndex {
        self.ports.state.current().applied()
    }

    fn tick(&mut self, now: MonoTime) {
        self.with_view(now, |calls, view| calls.coordinator.tick(view));
        self.calls.early.retain(|(_, sender)| !sender.is_closed());
    }

    fn next_tick(&self, now: MonoTime) -> Option<MonoTime> {
        let early = (!self.calls.early.is_empty()).then(|| now + EARLY_INTERVAL);
        self.calls
            .coordinator
            .next_tick()
            .into_iter()
            .chain(early)
            .min()
    }

    fn has_proposals(&self) -> bool {
        self.calls.coordinator.queued() > 0
    }

    fn take_batch(&mut self) -> Vec<Proposal> {
        self.calls.coordinator.take_batch(MAX_OPS, MAX_BATCH_BYTES)
    }

    fn encode(batch: &[Proposal], now: UnixMillis) -> Result<Bytes, ProposeError> {
        if !batch.is_empty() {
            metrics::BATCH_OPERATIONS.get().record(batch.len() as f64);
        }
        Batch::encode_ops(now, batch.iter().map(|proposal| &proposal.op)).map_err(|error| {
            let group = batch.first().and_then(|proposal| proposal.op.group());
            let group = group.map(ToString::to_string);
            tracing::error!(%error, group, "a change of a group is too long for the log");
            let (length, max) = match error {
                WireError::TooLong { length, max } => (length, max),
                _ => (limits::MAX_COMMAND_BYTES, limits::MAX_COMMAND_BYTES),
            };
            ProposeError::TooLarge { length, max }
        })
    }

    fn decode(results: &[u8]) -> Vec<OpResult> {
        let results = decode_results(results).unwrap_or_else(|error| {
            tracing::error!(%error, "unreadable results");
            Vec::new()
        });
        for error in results.iter().filter_map(|r| r.as_ref().err()) {
            metrics::REJECTED
                .with([error.code().to_string()])
                .increment(1);
        }
        results
    }

    fn settle(
        &mut self,
        now: MonoTime,
        batch: Vec<Proposal>,
        outcome: Result<Vec<OpResult>, ProposeError>,
    ) {
        self.with_view(now, |calls, view| match outcome {
            Ok(results) => calls.coordinator.applied(view, batch, results),
            Err(error) => {
                let error = refusal(&error);
                tracing::debug!(%error, "a change of the groups was not committed");
                calls.coordinator.failed(view, batch, &error);
            }
        });
    }

    fn deliver(&mut self) {
        self.calls.deliver();
    }

    fn observe(event: Event<'_>) {
        match event {
            Event::Proposed(took) => {
                metrics::PROPOSAL_SECONDS.get().record(took.as_secs_f64());
            }
            Event::CannotCommit(raft_group, error) => {
                tracing::warn!(%raft_group, %error, "the group coordinator cannot commit");
            }
            Event::Elected(term) => tracing::info!(%term, "this node is the group coordinator"),
            Event::Deposed(term) => tracing::info!(%term, "no longer the group coordinator"),
            _ => {}
        }
    }
}

/// The coordinator, and the callers that wait for it.
struct Calls {
    coordinator: GroupCoordinator,
    tickets: BTreeMap<Ticket, PendingCall>,
    /// The pending joins of each member.
    joining: BTreeMap<(GroupId, MemberId), Joining>,
    issued: u64,
    /// The number of requests that got [`GroupError::StateFull`].
    refused_as_full: u64,
    /// Requests that arrived before this node became the leader, in order of arrival.
    early: VecDeque<(Request, oneshot::Sender<Response>)>,
}

/// A caller that waits for a response.
#[derive(Debug)]
struct PendingCall {
    sender: oneshot::Sender<Response>,
    /// The group and member, if the request is a join of the consumer protocol.
    joins: Option<(GroupId, MemberId)>,
}

/// Tracks one member's concurrent join requests, so that an undelivered response does not fence a
/// member that has joined again.
#[derive(Debug, Default)]
struct Joining {
    waiting: usize,
    /// The latest of the member's joins whose response was delivered.
    delivered: Option<Ticket>,
}

impl Calls {
    fn submit(&mut self, view: View<'_>, request: Request, sender: oneshot::Sender<Response>) {
        self.issued += 1;
        let ticket = Ticket(self.issued);
        let joins = request.joins();
        if let Some(joins) = &joins {
            self.joining.entry(joins.clone()).or_default().waiting += 1;
        }
        self.tickets.insert(ticket, PendingCall { sender, joins });
        self.coordinator.request(view, ticket, request);
    }

    fn deliver(&mut self) {
        for (ticket, response) in self.coordinator.take_replies() {
            let Some(asked) = self.tickets.remove(&ticket) else {
                continue;
            };
            if let Some(error) = state_full(&response) {
                self.count_refusal_as_full(error);
            }
            let undelivered = asked.sender.send(response).err();
            let Some(joins) = asked.joins else {
                continue;
            };
            let has_rejoined = self.joined(&joins, ticket, undelivered.is_none());
            if let (Some(Response::Heartbeat(Ok(answer))), false) = (undelivered, has_rejoined) {
                self.coordinator.join_undelivered(joins.0, &answer);
            }
        }
    }

    fn count_refusal_as_full(&mut self, error: &GroupError) {
        metrics::STATE_FULL.get().increment(1);
        self.refused_as_full += 1;
        if self.refused_as_full.is_power_of_two() {
            tracing::warn!(refused = self.refused_as_full, "{error}");
        }
    }

    /// Records that a join has its response, and whether the caller received it. Returns whether
    /// the member has sent another join: one that is pending, or a later one whose response was
    /// delivered.
    fn joined(&mut self, joins: &(GroupId, MemberId), ticket: Ticket, delivered: bool) -> bool {
        let Some(joining) = self.joining.get_mut(joins) else {
            return false;
        };
        joining.waiting -= 1;
        if delivered {
            joining.delivered = joining.delivered.max(Some(ticket));
        }
        let (waits, later) = (joining.waiting > 0, joining.delivered > Some(ticket));
        if !waits {
            self.joining.remove(joins);
        }
        waits || later
    }
}

fn state_full(response: &Response) -> Option<&GroupError> {
    match response {
        Response::Joined(Err(error))
        | Response::Synced(Err(error))
        | Response::Heartbeat(Err(error))
        | Response::Done(Err(error)) => matches!(error, GroupError::StateFull(_)).then_some(error),
        _ => None,
    }
}

fn refusal(error: &ProposeError) -> GroupError {
    match error {
        ProposeError::NotLeader { .. } => GroupError::NotCoordinator,
        ProposeError::TooLarge { length, max } => GroupError::TooLarge {
            length: *length,
            max: *max,
        },
        _ => GroupError::LoadInProgress,
    }
}
