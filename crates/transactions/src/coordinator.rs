//! The coordinator's logic, without I/O: it queues operations, and acts on their results.

mod expiry;
mod progress;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rivven_core_types::transaction::{Marker, TransactionError, TransactionalId};
use rivven_core_types::{MonoTime, PartitionId, UnixMillis};

use crate::command::{Action, Op, OpResult, Reply};
use crate::state::TransactionsState;
use progress::Progress;

/// The number of queued operations at which requests are refused.
const MAX_QUEUED_OPS: usize = 65_536;
/// The size of the queued operations at which requests are refused.
const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// The maximum size of one operation. It leaves room for the command's other fields.
const MAX_OP_BYTES: usize = rivven_core_types::limits::MAX_COMMAND_BYTES - 1024;
/// The size up to which operations share a command.
const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// The pause before a failed step is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The limits of a [`crate::TransactionCoordinator`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionConfig {
    /// The longest timeout that a producer may choose. The default is 15 minutes.
    pub max_timeout: Duration,
    /// How long an id without a transaction is kept. The default is 7 days.
    pub id_expiration: Duration,
    /// The limit on [`TransactionsState::size_bytes`]. The default is 256 MiB. Once
    /// [starts are tracked](crate::TransactionCoordinator::track_starts), the oldest idle ids expire
    /// early above 3/4 of it.
    pub max_state_bytes: usize,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            max_timeout: Duration::from_secs(15 * 60),
            id_expiration: Duration::from_secs(7 * 24 * 3600),
            max_state_bytes: 256 * 1024 * 1024,
        }
    }
}

/// The time and the applied state during one step.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) now: MonoTime,
    pub(crate) wall: UnixMillis,
    pub(crate) state: &'a TransactionsState,
}

/// An operation, and the caller that waits for it.
pub(crate) struct Proposal<T> {
    pub(crate) op: Op,
    pub(crate) max_state_bytes: usize,
    caller: Option<T>,
}

/// Markers to write. The outcome goes to [`Core::written`].
pub(crate) struct MarkerWrite {
    pub(crate) id: TransactionalId,
    /// Distinguishes this write from those of earlier terms.
    pub(crate) serial: u64,
    pub(crate) marker: Marker,
    pub(crate) partitions: Vec<PartitionId>,
}

/// The coordinator. `T` identifies the caller of a request.
pub(crate) struct Core<T> {
    pub(crate) config: TransactionConfig,
    /// Whether every member of the Raft group knows [`Op::Anchor`].
    pub(crate) keeps_anchors: bool,
    is_leading: bool,
    queue: VecDeque<Proposal<T>>,
    queued_bytes: usize,
    /// The ids that have a transaction or a waiting request.
    progress: BTreeMap<TransactionalId, Progress<T>>,
    /// When each of them next needs attention.
    due: BTreeSet<(MonoTime, TransactionalId)>,
    /// When to propose a barrier, because a proposal may have committed unnoticed.
    barrier_at: Option<MonoTime>,
    expire_at: Option<MonoTime>,
    serial: u64,
    pub(crate) replies: Vec<(T, OpResult)>,
    pub(crate) writes: Vec<MarkerWrite>,
}

impl<T> Core<T> {
    pub(crate) const fn new(config: TransactionConfig) -> Self {
        Self {
            config,
            keeps_anchors: false,
            is_leading: false,
            queue: VecDeque::new(),
            queued_bytes: 0,
            progress: BTreeMap::new(),
            due: BTreeSet::new(),
            barrier_at: None,
            expire_at: None,
            serial: 0,
            replies: Vec::new(),
            writes: Vec::new(),
        }
    }

    pub(crate) const fn is_leading(&self) -> bool {
        self.is_leading
    }

    pub(crate) fn lead(&mut self, view: View<'_>) {
        self.resign();
        self.is_leading = true;
        self.expire_at = Some(view.now);
        self.advance_all(view);
    }

    pub(crate) fn resign(&mut self) {
        self.is_leading = false;
        let queued = self.queue.drain(..).filter_map(|proposal| proposal.caller);
        let progress = std::mem::take(&mut self.progress).into_values();
        let callers = queued.chain(progress.flat_map(Progress::into_callers));
        let refusals = callers.map(|caller| (caller, Err(TransactionError::NotCoordinator)));
        self.replies.extend(refusals);
        self.due.clear();
        self.writes.clear();
        (self.queued_bytes, self.barrier_at, self.expire_at) = (0, None, None);
    }

    /// Takes a request.
    ///
    /// A verification that the applied state confirms needs no Raft entry. That state may be stale,
    /// which is no worse than a transaction that ends right after the response. The partition
    /// detects both cases by its markers.
    pub(crate) fn request(&mut self, view: View<'_>, op: Op, caller: T) {
        if self.is_leading
            && let Op::Act {
                id,
                producer,
                action,
            } = &op
            && let Some((partitions, log_ends)) = action.verification()
            && let Some(record) = view.state.get(id.as_str())
            && let Ok(number) = record.verify(*producer, partitions)
            && record.covers(partitions, log_ends)
        {
            return self.answer(view, &record.id, op, Ok(Reply::Open(number)), caller);
        }
        if would_resemble_renewal(view.state, &op) {
            let refusal = Err(TransactionError::Concurrent);
            return self.replies.push((caller, refusal));
        }
        if let Op::Act { id, .. } = &op {
            self.complete_with_request(id);
        }
        self.submit(op, caller);
    }

    fn submit(&mut self, op: Op, caller: T) {
        let refusal = if !self.is_leading {
            TransactionError::NotCoordinator
        } else if size_of_op(&op) > MAX_OP_BYTES {
            TransactionError::TooLarge
        } else if self.queue.len() >= MAX_QUEUED_OPS || self.queued_bytes >= MAX_QUEUED_BYTES {
            TransactionError::Unavailable
        } else {
            return self.enqueue(op, Some(caller));
        };
        self.replies.push((caller, Err(refusal)));
    }

    fn enqueue(&mut self, op: Op, caller: Option<T>) {
        self.queued_bytes += size_of_op(&op);
        self.queue.push_back(Proposal {
            op,
            max_state_bytes: self.config.max_state_bytes,
            caller,
        });
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(crate) fn take_batch(&mut self) -> Vec<Proposal<T>> {
        let (mut count, mut bytes) = (0, 0);
        for size in self.queue.iter().map(|proposal| size_of_op(&proposal.op)) {
            if count > 0 && bytes + size > MAX_BATCH_BYTES {
                break;
            }
            (count, bytes) = (count + 1, bytes + size);
        }
        self.queued_bytes -= bytes;
        self.queue.drain(..count).collect()
    }

    /// Handles the outcome of a batch. An operation without a result gets `failure`.
    pub(crate) fn settle(
        &mut self,
        view: View<'_>,
        batch: Vec<Proposal<T>>,
        results: Vec<OpResult>,
        failure: TransactionError,
    ) {
        if self.is_leading && results.len() < batch.len() {
            self.barrier_at.get_or_insert(view.now + RETRY_PAUSE);
        }
        self.note_size(view);
        let mut results = results.into_iter();
        for Proposal { op, caller, .. } in batch {
            let result = results.next().unwrap_or(Err(failure));
            if !self.is_leading {
                // This node no longer learns of markers, so it cannot answer what waits for them.
                let result = match &result {
                    Ok(_) if progress::waits_for_markers(&op) => {
                        Err(TransactionError::NotCoordinator)
                    }
                    _ => result,
                };
                self.replies.extend(caller.map(|caller| (caller, result)));
                continue;
            }
            let id = match (&op, &result) {
                (Op::Init { id, .. } | Op::Act { id, .. }, _)
                | (Op::TimeOut(id, _) | Op::Complete(id, _) | Op::Abort(id), _)
                | (_, Ok(Reply::Resolved(Some(id), _))) => Some(id.clone()),
                (Op::Barrier | Op::Renew(_), Ok(_)) => {
                    self.advance_all(view);
                    None
                }
                _ => None,
            };
            match (id, caller) {
                (Some(id), Some(caller)) => self.answer(view, &id, op, result, caller),
                (Some(id), None) => self.advance(view, &id),
                (None, caller) => self.replies.extend(caller.map(|caller| (caller, result))),
            }
        }
    }

    fn advance_all(&mut self, view: View<'_>) {
        for record in view.state.active() {
            self.advance(view, &record.id);
        }
    }

    pub(crate) fn tick(&mut self, view: View<'_>) {
        let due = self.due.iter().take_while(|(at, _)| *at <= view.now);
        let due: Vec<_> = due.map(|(_, id)| id.clone()).collect();
        for id in &due {
            self.advance(view, id);
        }
        if self.barrier_at.take_if(|at| *at <= view.now).is_some() {
            self.enqueue(Op::Barrier, None);
        }
        if self.expire_at.is_some_and(|at| at <= view.now) {
            self.expire(view);
        }
    }

    pub(crate) fn next_tick(&self) -> Option<MonoTime> {
        let due = self.due.first().map(|(at, _)| *at);
        let times = [due, self.barrier_at, self.expire_at];
        times.into_iter().flatten().min()
    }
}

/// Whether `op` is an abort that would use up the last epoch while a V1 commit of that epoch awaits
/// its markers. [`TransactionsState::may_report`] would then withhold that commit.
fn would_resemble_renewal(state: &TransactionsState, op: &Op) -> bool {
    let fenced = match op {
        Op::Abort(id) => state.get(id.as_str()).filter(|it| it.open.is_some()),
        Op::Resolve(inquiry) | Op::ResolveFrom(inquiry, _) | Op::Anchor { inquiry, .. }
            if inquiry.abort =>
        {
            let record = state.by_producer_id(inquiry.producer.id);
            record.filter(|record| record.producer == inquiry.producer)
        }
        _ => None,
    };
    fenced.is_some_and(|record| {
        let mut markers = record.decided.iter().map(|decided| decided.marker);
        record.producer.next_epoch().epoch.get() == i16::MAX
            && markers.any(|it| it.outcome.is_commit() && it.producer == record.producer)
            && state.generation() > 0
    })
}

/// An upper bound of an operation's encoded size.
fn size_of_op(op: &Op) -> usize {
    const FIXED_BYTES: usize = 80;
    const PARTITION_BYTES: usize = 24;
    let (id, rest) = match op {
        Op::Barrier
        | Op::Resolve(_)
        | Op::ResolveFrom(..)
        | Op::Anchor { .. }
        | Op::Renew(_)
        | Op::TrackStarts => {
            return FIXED_BYTES;
        }
        Op::Init { id, .. }
        | Op::TimeOut(id, _)
        | Op::Complete(id, _)
        | Op::Expire(id, _)
        | Op::Remove { id, .. }
        | Op::Abort(id) => (id, 0),
        Op::Act { id, action, .. } => match action {
            Action::AddPartitions(list) | Action::AddTo(_, list) | Action::Verify(list) => {
                (id, list.len() * PARTITION_BYTES)
            }
            Action::Enlist { partitions, .. } => (id, partitions.len() * 2 * PARTITION_BYTES),
            Action::AddGroup(group) => (id, group.len()),
            Action::Stage { group, data, .. } => (id, group.len() + data.len()),
            Action::End { .. } => (id, 0),
        },
    };
    FIXED_BYTES + id.as_str().len() + rest
}
