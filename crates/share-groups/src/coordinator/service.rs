//! The coordinator's queue of proposals, its members' deadlines, and the cleanup after deleted topics.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::coordination::{Coordinator, Event};
use rivven_core_types::{Clock, Gather as _, LogIndex, MonoTime, ProposeError, UnixMillis};
use tokio::sync::oneshot;

use super::turns::Turns;
use crate::command::{self, Action, Command, Op, OpResult, Terms};
use crate::error::ShareError;
use crate::metrics;
use crate::ports::ShareCatalog;
use crate::state::{ShareState, ShareWatch};

/// The default limit on the replicated state.
const DEFAULT_MAX_BYTES: u64 = 256 << 20;
/// The size up to which proposals share a command.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The size of the queue at which it refuses proposals.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// How often the members' deadlines are checked.
const TICK: Duration = Duration::from_millis(500);
/// How often the coordinator looks for deleted topics.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

pub(super) type Outcome = Result<Vec<OpResult>, ShareError>;

/// Operations that enter the log together. Dropping it fails them with [`ShareError::Unavailable`].
pub(super) struct Proposal {
    ops: Vec<Op>,
    bytes: usize,
    terms: Terms,
    caller: oneshot::Sender<Outcome>,
}

pub(super) struct Service {
    state: ShareWatch,
    catalog: Arc<dyn ShareCatalog>,
    pub(super) is_leading: bool,
    pub(super) terms: Terms,
    /// When each member expires, by group id and member id.
    deadlines: BTreeMap<Arc<str>, BTreeMap<String, MonoTime>>,
    queue: VecDeque<Proposal>,
    queued_bytes: usize,
    next_tick: Option<MonoTime>,
    next_cleanup: MonoTime,
    turns: Turns,
    /// The end of the rest in which nothing is proposed.
    rest: Option<MonoTime>,
    clock: Arc<dyn Clock>,
}

impl Service {
    pub(super) fn new(
        state: ShareWatch,
        catalog: Arc<dyn ShareCatalog>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            state,
            catalog,
            is_leading: false,
            terms: Terms {
                max_bytes: DEFAULT_MAX_BYTES,
                ..Terms::default()
            },
            deadlines: BTreeMap::new(),
            queue: VecDeque::new(),
            queued_bytes: 0,
            next_tick: None,
            next_cleanup: MonoTime::default(),
            turns: Turns::default(),
            rest: None,
            clock,
        }
    }

    pub(super) fn propose(&mut self, ops: Vec<Op>) -> oneshot::Receiver<Outcome> {
        let (caller, outcome) = oneshot::channel();
        if !self.is_leading {
            drop(caller.send(Err(ShareError::NotCoordinator)));
        } else if self.queued_bytes < MAX_QUEUED_BYTES {
            let (bytes, terms) = (ops.iter().map(command::size).sum(), self.terms);
            self.queued_bytes += bytes;
            self.queue.push_back(Proposal {
                ops,
                bytes,
                terms,
                caller,
            });
        }
        outcome
    }

    /// Extends the session of a member.
    pub(super) fn touch(&mut self, group: &str, member: &str, until: MonoTime) {
        let members = self.deadlines.entry(group.into()).or_default();
        members.insert(member.to_owned(), until);
    }

    /// Removes the state of deleted topics. It also starts a session for each member without one:
    /// those of an earlier coordinator, and those whose join has committed after its caller gave up.
    fn clean_up(&mut self, state: &ShareState, now: MonoTime) {
        self.next_cleanup = now + CLEANUP_INTERVAL;
        for (id, group) in state.groups() {
            if !group.members.is_empty() {
                let until = now + self.catalog.settings(id).session_timeout;
                let members = self.deadlines.entry(id.into()).or_default();
                for member in group.members() {
                    members.entry(member.id.clone()).or_insert(until);
                }
            }
            let mut deleted: BTreeSet<_> = group.partitions.keys().map(|p| p.topic).gather();
            deleted.extend(group.topics.keys());
            deleted.retain(|topic| !self.catalog.has_topic(*topic));
            for topic in deleted {
                drop(self.propose(vec![(id.to_owned(), Action::DeleteTopic(topic))]));
            }
        }
    }

    fn set_gauges(&self, state: &ShareState) {
        let members: usize = self.deadlines.values().map(BTreeMap::len).sum();
        metrics::GROUPS.get().set(state.groups().len() as f64);
        metrics::MEMBERS.get().set(members as f64);
        metrics::STATE_BYTES.get().set(state.size_bytes() as f64);
    }
}

impl Coordinator for Service {
    type Proposal = Proposal;
    type Results = Vec<OpResult>;

    /// Proposals wait only for their [`Turns`]. Each leader already batches its writes.
    const PROPOSAL_INTERVAL: Duration = Duration::ZERO;

    fn lead(&mut self, now: MonoTime) {
        self.resign();
        (self.is_leading, self.next_tick, self.next_cleanup) = (true, Some(now), now);
    }

    fn resign(&mut self) {
        (self.is_leading, self.next_tick, self.queued_bytes) = (false, None, 0);
        self.deadlines.clear();
        for proposal in self.queue.drain(..) {
            drop(proposal.caller.send(Err(ShareError::NotCoordinator)));
        }
        self.set_gauges(&ShareState::default());
    }

    fn applied(&self) -> LogIndex {
        self.state.current().applied()
    }

    fn tick(&mut self, now: MonoTime) {
        self.rest.take_if(|end| *end <= now);
        if self.next_tick.is_none_or(|at| now < at) {
            return;
        }
        let (state, mut expired) = (self.state.current(), Vec::new());
        if self.next_cleanup <= now {
            self.clean_up(&state, now);
        }
        self.deadlines.retain(|id, members| {
            let group = state.group(id);
            members.retain(|member, until| {
                let exists = group.is_some_and(|group| group.members.contains_key(member));
                if exists && *until <= now {
                    tracing::info!(
                        group = &**id,
                        member,
                        "a member of a share group has timed out"
                    );
                    expired.push((id.to_string(), Action::Leave(member.clone())));
                    // Schedule the next attempt now, in case this one fails.
                    *until = now + CLEANUP_INTERVAL;
                }
                exists
            });
            !members.is_empty()
        });
        expired
            .into_iter()
            .for_each(|op| drop(self.propose(vec![op])));
        self.set_gauges(&state);
        self.next_tick = Some(if self.deadlines.is_empty() {
            self.next_cleanup
        } else {
            now + TICK
        });
    }

    fn next_tick(&self, _now: MonoTime) -> Option<MonoTime> {
        self.next_tick.into_iter().chain(self.rest).min()
    }

    fn has_proposals(&self) -> bool {
        !self.queue.is_empty() && self.rest.is_none()
    }

    fn take_batch(&mut self) -> Vec<Proposal> {
        if !self.has_proposals() {
            return Vec::new();
        }
        self.turns.proposed(self.clock.now());
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.queue.front()
            && (batch.is_empty() || bytes + next.bytes <= MAX_BATCH_BYTES)
        {
            bytes += next.bytes;
            batch.extend(self.queue.pop_front());
        }
        self.queued_bytes -= bytes;
        batch
    }

    fn encode(batch: &[Proposal], _now: UnixMillis) -> Result<Bytes, ProposeError> {
        let command = Command {
            terms: batch.last().map(|last| last.terms).unwrap_or_default(),
            ops: batch.iter().flat_map(|proposal| &proposal.ops).collect(),
        };
        command::encode(&command).map_err(|error| ProposeError::NotUnderstood {
            reason: error.to_string(),
        })
    }

    fn decode(results: &[u8]) -> Vec<OpResult> {
        command::decode(results).unwrap_or_default()
    }

    fn settle(
        &mut self,
        now: MonoTime,
        batch: Vec<Proposal>,
        outcome: Result<Vec<OpResult>, ProposeError>,
    ) {
        self.next_tick = self.next_tick.map(|at| at.min(now + TICK));
        self.turns.settled(now, self.applied());
        self.rest = self.turns.rests_until(now);
        let mut results = outcome.map(Vec::into_iter);
        for Proposal { ops, caller, .. } in batch {
            drop(caller.send(match &mut results {
                Ok(results) if results.len() >= ops.len() => Ok(results.take(ops.len()).collect()),
                Err(ProposeError::NotLeader { .. }) => Err(ShareError::NotCoordinator),
                _ => Err(ShareError::Unavailable),
            }));
        }
    }

    fn deliver(&mut self) {}

    fn observe(event: Event<'_>) {
        if let Event::CannotCommit(_, error) = event {
            tracing::warn!(%error, "cannot commit the state of share groups");
        }
    }
}
