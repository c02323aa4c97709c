//! Takes one id's transactions to their end: timeouts, markers, and the requests that wait for
//! markers. All of it derives from the replicated state, so a new coordinator resumes it.

use std::time::Duration;

use rivven_core_types::transaction::{TransactionError, TransactionalId};
use rivven_core_types::{MonoTime, PartitionId};

use super::{Core, MarkerWrite, RETRY_PAUSE, View};
use crate::command::{Op, OpResult, Reply, TransactionKey};
use crate::record::{DecidedTransaction, ProducerRecord};

/// How long a request waits for markers before it gets [`TransactionError::Concurrent`].
const MAX_WAIT: Duration = Duration::from_secs(3);
/// The maximum number of requests of one id that wait for markers.
const MAX_WAITERS: usize = 16_384;
/// How long a completion waits for a command to join, unless a request needs it.
const COMPLETION_DELAY: Duration = Duration::from_millis(100);
/// The pause before the coordinator repeats an operation of its own that has had no effect.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Progress<T> {
    /// The open transaction, and when to abort it.
    timeout: Option<(TransactionKey, MonoTime)>,
    /// The decided transactions whose markers are durable.
    durable: Vec<TransactionKey>,
    /// The decided transaction whose markers are being written.
    writing: Option<Writing>,
    /// The last completion that was proposed.
    proposed: Option<TransactionKey>,
    complete_at: Option<MonoTime>,
    waiters: Vec<Waiter<T>>,
    due: Option<MonoTime>,
}

struct Writing {
    key: TransactionKey,
    serial: u64,
    /// When to write again, and to which partitions. `None` while a write is in flight.
    retry: Option<(MonoTime, Vec<PartitionId>)>,
}

struct Waiter<T> {
    caller: T,
    op: Op,
    /// The reply, or `None` if the operation was refused and is to be proposed again.
    reply: Option<Reply>,
    until: MonoTime,
}

/// Whether the operation's success promises that earlier markers are durable.
pub(super) fn waits_for_markers(op: &Op) -> bool {
    match op {
        Op::Init { .. } => true,
        Op::Act { action, .. } => action.partitions().is_some(),
        _ => false,
    }
}

impl<T> Waiter<T> {
    /// Whether the request must wait for this decided transaction.
    fn waits_for(&self, decided: &DecidedTransaction, is_durable: bool) -> bool {
        let (
            Op::Act {
                producer, action, ..
            },
            Some(Reply::Open(number)),
        ) = (&self.op, &self.reply)
        else {
            return !is_durable;
        };
        let partitions = action.partitions().unwrap_or_default();
        let is_earlier =
            decided.marker.producer.id != producer.id || decided.marker.number < *number;
        // Within one producer epoch, a leader cannot tell two transactions apart. The earlier
        // transaction's completion must therefore be in the Raft log first, so that no later
        // coordinator treats it as unfinished.
        let is_done = is_durable && decided.writer() != *producer;
        is_earlier && !is_done && partitions.iter().any(|p| decided.partitions.contains(p))
    }
}

impl<T> Progress<T> {
    const fn new() -> Self {
        Self {
            timeout: None,
            durable: Vec::new(),
            writing: None,
            proposed: None,
            complete_at: None,
            waiters: Vec::new(),
            due: None,
        }
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = T> {
        self.waiters.into_iter().map(|waiter| waiter.caller)
    }

    fn next_due(&self) -> Option<MonoTime> {
        let retry = self.writing.as_ref().and_then(|w| w.retry.as_ref());
        let times = [
            self.timeout.map(|(_, at)| at),
            retry.map(|(at, _)| *at),
            self.complete_at,
            self.waiters.first().map(|waiter| waiter.until),
        ];
        times.into_iter().flatten().min()
    }
}

impl<T> Core<T> {
    /// Answers a request whose operation was applied, or lets it wait for markers.
    pub(super) fn answer(
        &mut self,
        view: View<'_>,
        id: &TransactionalId,
        op: Op,
        result: OpResult,
        caller: T,
    ) {
        let progress = self.progress.entry(id.clone());
        let waiters = &mut progress.or_insert_with(Progress::new).waiters;
        let waits = match &result {
            // The request for a new producer id waits too. A pending marker of an earlier id would
            // look like one that a renewal has left.
            Ok(_) => waits_for_markers(&op),
            Err(error) => *error == TransactionError::Concurrent,
        };
        if !waits {
            self.replies.push((caller, result));
        } else if waiters.len() < MAX_WAITERS {
            waiters.push(Waiter {
                caller,
                op,
                reply: result.ok(),
                until: view.now + MAX_WAIT,
            });
        } else {
            let refusal = Err(TransactionError::Concurrent);
            self.replies.push((caller, refusal));
        }
        self.advance(view, id);
    }

    /// Handles the outcome of a [`MarkerWrite`]: the partitions that still lack the marker.
    pub(crate) fn written(
        &mut self,
        view: View<'_>,
        id: &TransactionalId,
        serial: u64,
        missing: Vec<PartitionId>,
    ) {
        let Some(progress) = self.progress.get_mut(id) else {
            return;
        };
        let Some(writing) = progress.writing.as_mut().filter(|w| w.serial == serial) else {
            return;
        };
        if missing.is_empty() {
            progress.durable.push(writing.key);
            progress.writing = None;
        } else {
            writing.retry = Some((view.now + RETRY_PAUSE, missing));
        }
        self.advance(view, id);
    }

    /// Does whatever is due for the id. Calling it again changes nothing.
    pub(super) fn advance(&mut self, view: View<'_>, id: &TransactionalId) {
        let mut progress = self.progress.remove(id).unwrap_or_else(Progress::new);
        if let Some(at) = progress.due {
            self.due.remove(&(at, id.clone()));
        }
        let record = view.state.get(id.as_str());
        let decided = record.map_or(&[][..], |record| &record.decided);
        let durable = &mut progress.durable;
        durable.retain(|key| decided.iter().any(|d| d.key() == *key));
        self.time_out(view, record, &mut progress);
        self.write_markers(view, id, decided, &mut progress);
        self.release_waiters(view, decided, &mut progress);
        self.complete(view, id, decided, &mut progress);
        progress.due = progress.next_due();
        self.due.extend(progress.due.map(|at| (at, id.clone())));
        if record.is_some_and(ProducerRecord::is_active) {
            self.progress.insert(id.clone(), progress);
        }
    }

    fn time_out(
        &mut self,
        view: View<'_>,
        record: Option<&ProducerRecord>,
        progress: &mut Progress<T>,
    ) {
        let known = progress.timeout.take();
        let Some(record) = record else { return };
        let (Some(open), Some(key)) = (&record.open, record.open_key()) else {
            return;
        };
        // If this node's clock is behind the one that began the transaction, the abort is late by
        // at most one timeout.
        let age = u64::try_from(view.wall.0.saturating_sub(open.started_at.0)).unwrap_or(0);
        let left = record.timeout().saturating_sub(Duration::from_millis(age));
        let known = known.filter(|(known, _)| *known == key);
        let mut at = known.map_or(view.now + left, |(_, at)| at);
        if at <= view.now {
            self.enqueue(Op::TimeOut(record.id.clone(), key), None);
            at = view.now + REPEAT_PAUSE;
        }
        progress.timeout = Some((key, at));
    }

    /// Writes the markers of one transaction at a time. A later marker that overtook an earlier one
    /// would end the earlier transaction with the wrong outcome.
    fn write_markers(
        &mut self,
        view: View<'_>,
        id: &TransactionalId,
        decided: &[DecidedTransaction],
        progress: &mut Progress<T>,
    ) {
        let next = decided
            .iter()
            .find(|d| !progress.durable.contains(&d.key()));
        let Some(next) = next else {
            progress.writing = None;
            return;
        };
        let key = next.key();
        let partitions = match progress.writing.as_mut().filter(|w| w.key == key) {
            None => next.partitions().collect(),
            Some(writing) => match writing.retry.take_if(|(at, _)| *at <= view.now) {
                Some((_, missing)) => missing,
                None => return,
            },
        };
        self.serial += 1;
        let (serial, retry) = (self.serial, None);
        progress.writing = Some(Writing { key, serial, retry });
        self.writes.push(MarkerWrite {
            id: id.clone(),
            serial,
            marker: next.marker,
            partitions,
        });
    }

    fn release_waiters(
        &mut self,
        view: View<'_>,
        decided: &[DecidedTransaction],
        progress: &mut Progress<T>,
    ) {
        for waiter in std::mem::take(&mut progress.waiters) {
            let is_durable = |d: &DecidedTransaction| progress.durable.contains(&d.key());
            let waits = match waiter.reply {
                Some(_) => decided.iter().any(|d| waiter.waits_for(d, is_durable(d))),
                None => decided.len() > 1,
            };
            if waits && view.now < waiter.until {
                progress.waiters.push(waiter);
            } else if waits {
                let refusal = Err(TransactionError::Concurrent);
                self.replies.push((waiter.caller, refusal));
            } else if let Some(reply) = waiter.reply {
                self.replies.push((waiter.caller, Ok(reply)));
            } else {
                self.submit(waiter.op, waiter.caller);
            }
        }
    }

    /// Lets a waiting completion share the command of the id's next request. After the next decision it would need a
    /// command of its own, which the following transaction would wait for.
    pub(super) fn complete_with_request(&mut self, id: &TransactionalId) {
        if let Some(progress) = self.progress.get_mut(id)
            && let Some(&key) = progress.durable.last()
            && progress.proposed != Some(key)
        {
            // If the command fails, the completion's own timer repeats it.
            progress.proposed = Some(key);
            self.enqueue(Op::Complete(id.clone(), key), None);
        }
    }

    /// Records that markers are durable: at once if that unblocks a request, otherwise later.
    fn complete(
        &mut self,
        view: View<'_>,
        id: &TransactionalId,
        decided: &[DecidedTransaction],
        progress: &mut Progress<T>,
    ) {
        let Some(&key) = progress.durable.last() else {
            progress.complete_at = None;
            return;
        };
        let is_needed = decided.len() > 1 || !progress.waiters.is_empty();
        let is_free = self.has_proposals();
        let at = progress.complete_at;
        let at = at.unwrap_or(view.now + COMPLETION_DELAY);
        progress.complete_at = Some(at);
        if at <= view.now || (is_needed || is_free) && progress.proposed != Some(key) {
            self.enqueue(Op::Complete(id.clone(), key), None);
            progress.proposed = Some(key);
            progress.complete_at = Some(view.now + REPEAT_PAUSE);
        }
    }
}
