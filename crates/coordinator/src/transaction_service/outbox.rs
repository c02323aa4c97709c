//! Joins the calls for one node into requests.
//!
//! A call can take seconds, as when a follower has stalled. The receiver then responds without it.
//! The call is repeated once, in a queue of its own, so that it does not delay the others again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rivven_core_types::BrokerId;
use rivven_transactions::TransactionError;
use tokio::sync::{Notify, oneshot};

use super::messages::{Answers, Call, CallResult, MAX_CALLS};
use crate::sync::lock;

/// The maximum number of requests in flight from one queue. The connection must keep room for the
/// followers' fetches, without which no marker completes.
const MAX_IN_FLIGHT: usize = 16;
/// The size up to which calls share a request.
const MAX_REQUEST_BYTES: usize = 1 << 20;
/// The size of a queue at which it refuses calls.
const MAX_QUEUED_BYTES: usize = 8 << 20;

/// The receiver of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Coordinator,
    Broker(BrokerId),
}

/// Delivers requests.
pub(super) trait Delivery {
    /// Returns within seconds. Calls without an entry in the result have failed.
    async fn deliver(&self, target: Target, calls: &[Call]) -> Answers;
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueueId {
    target: Target,
    is_repeat: bool,
}

/// Dropping it fails the call.
type Caller = oneshot::Sender<CallResult>;

#[derive(Default)]
struct Queue {
    calls: VecDeque<(Call, Caller, usize)>,
    bytes: usize,
    in_flight: usize,
}

impl Queue {
    fn next_request(&mut self) -> Option<(Vec<Call>, Vec<Caller>)> {
        let (mut calls, mut callers, before) = (Vec::new(), Vec::new(), self.bytes);
        while self.in_flight < MAX_IN_FLIGHT
            && calls.len() < MAX_CALLS
            && (calls.is_empty() || before - self.bytes < MAX_REQUEST_BYTES)
            && let Some((call, caller, size)) = self.calls.pop_front()
        {
            self.bytes -= size;
            if !caller.is_closed() {
                calls.push(call);
                callers.push(caller);
            }
        }
        self.in_flight += usize::from(!calls.is_empty());
        (!calls.is_empty()).then_some((calls, callers))
    }
}

/// The calls that wait to be sent. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queues: Mutex<Queues>,
    has_calls: Notify,
}

#[derive(Default)]
struct Queues {
    by_id: BTreeMap<QueueId, Queue>,
    is_closed: bool,
}

/// Fails all present and future calls when it is dropped.
struct Closer<'a>(&'a Shared);

impl Drop for Closer<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.0.queues);
        queues.is_closed = true;
        queues.by_id.clear();
    }
}

impl Outbox {
    /// Queues a call before it returns.
    pub(super) fn send(
        &self,
        target: Target,
        call: Call,
    ) -> impl Future<Output = CallResult> + use<> {
        let (caller, result) = oneshot::channel();
        let is_repeat = false;
        self.push(QueueId { target, is_repeat }, call, caller);
        async { result.await.unwrap_or(Err(TransactionError::Unavailable)) }
    }

    fn push(&self, id: QueueId, call: Call, caller: Caller) {
        let size = call.size();
        let mut queues = lock(&self.0.queues);
        if queues.is_closed {
            return;
        }
        let queue = queues.by_id.entry(id).or_default();
        if queue.bytes < MAX_QUEUED_BYTES {
            queue.bytes += size;
            queue.calls.push_back((call, caller, size));
            self.0.has_calls.notify_one();
        }
    }

    /// Sends the calls until the future is dropped.
    pub(super) async fn run(&self, delivery: &impl Delivery) {
        let _closer = Closer(&self.0);
        let mut requests = FuturesUnordered::new();
        loop {
            lock(&self.0.queues).by_id.retain(|id, queue| {
                while let Some((calls, callers)) = queue.next_request() {
                    requests.push(self.request(delivery, *id, calls, callers));
                }
                queue.in_flight > 0
            });
            tokio::select! {
                biased;
                Some(()) = requests.next() => {}
                // Yield, so that other runnable tasks can add their calls to the same request.
                () = self.0.has_calls.notified() => tokio::task::yield_now().await,
            }
        }
    }

    async fn request(
        &self,
        delivery: &impl Delivery,
        id: QueueId,
        calls: Vec<Call>,
        callers: Vec<Caller>,
    ) {
        let answers = delivery.deliver(id.target, &calls).await;
        for ((call, caller), answer) in calls.into_iter().zip(callers).zip(answers) {
            match answer {
                Some(result) => drop(caller.send(result)),
                None if id.is_repeat => {}
                None => {
                    let is_repeat = true;
                    self.push(QueueId { is_repeat, ..id }, call, caller);
                }
            }
        }
        if let Some(queue) = lock(&self.0.queues).by_id.get_mut(&id) {
            queue.in_flight -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use rivven_transactions::TransactionalId;

    use super::super::messages::Answer;
    use super::*;

    /// Records the size of each request, and never ends the calls for the id `slow`.
    #[derive(Default)]
    struct Peer(Mutex<Vec<usize>>);

    impl Delivery for Peer {
        async fn deliver(&self, _: Target, calls: &[Call]) -> Answers {
            lock(&self.0).push(calls.len());
            let is_slow = |call: &Call| matches!(call, Call::Abort(id) if id.as_str() == "slow");
            let answer = |call| (!is_slow(call)).then_some(Ok(Answer::Aborted(true)));
            calls.iter().map(answer).collect()
        }
    }

    #[tokio::test]
    async fn calls_share_a_request_and_a_slow_one_is_repeated_alone() {
        let (outbox, peer) = (Outbox::default(), Peer::default());
        let send = |id| {
            let id = TransactionalId::new(id).unwrap();
            outbox.send(Target::Coordinator, Call::Abort(id))
        };
        let results = tokio::select! {
            biased;
            results = join_all(["a", "slow", "b"].map(send)) => results,
            () = outbox.run(&peer) => unreachable!(),
        };
        let (done, failed) = (Answer::Aborted(true), TransactionError::Unavailable);
        assert_eq!(results, [Ok(done.clone()), Err(failed), Ok(done)]);
        assert_eq!(*lock(&peer.0), [3, 1]);
        assert_eq!(send("after the stop").await, Err(failed));
    }
}
