//! Pipelining of AppendEntries requests to one follower.

use std::time::Duration;

use futures_util::stream::{FusedStream as _, FuturesOrdered};
use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;

use super::linger::Linger;
use crate::runtime::sleep;
use crate::types::TypeConfig;

/// Sends up to `max_in_flight` requests concurrently and yields their outcomes in order.
///
/// A request without entries carries only the commit index. It is held back while others are in
/// flight, because its response would wait for theirs. Any later request replaces it: that one
/// carries the commit index too, and openraft counts a response as acknowledging the earlier
/// requests as well. It then waits at least for `least_linger`; see [`Linger`].
pub(super) fn pipelined<'s, S, F>(
    input: S,
    least_linger: Duration,
    max_in_flight: impl Fn() -> usize + Copy + Send + 's,
    call: impl Fn(AppendEntriesRequest<TypeConfig>) -> F + Send + 's,
) -> impl Stream<Item = F::Output> + Send + 's
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 's,
    F: Future<Output: Send> + Send + 's,
{
    let policy = Linger::new(least_linger);
    let state = (
        input.fuse(),
        FuturesOrdered::new(),
        None,
        None,
        policy,
        call,
    );
    stream::unfold(
        state,
        move |(mut input, mut calls, mut held, mut last_sent, mut policy, call)| async move {
            loop {
                let linger = policy.wait();
                if calls.is_empty() && (linger.is_zero() || input.is_terminated()) {
                    calls.extend(held.take().map(&call));
                }
                let has_capacity =
                    (calls.is_empty() || calls.len() < max_in_flight()) && !input.is_terminated();
                let lingers = calls.is_empty() && held.is_some();
                tokio::select! {
                    biased;
                    rpc = input.next(), if has_capacity => {
                        let Some(rpc): Option<AppendEntriesRequest<TypeConfig>> = rpc else {
                            continue;
                        };
                        let may_linger = !linger.is_zero() && last_sent == Some(rpc.prev_log_id);
                        if rpc.entries.is_empty() && (may_linger || !calls.is_empty()) {
                            held = Some(rpc);
                        } else {
                            if !rpc.entries.is_empty() {
                                policy.on_entries(lingers);
                            }
                            held = None;
                            last_sent = Some(rpc.last_log_id());
                            calls.push_back(call(rpc));
                        }
                    }
                    outcome = calls.next(), if !calls.is_empty() => {
                        return Some((outcome?, (input, calls, held, last_sent, policy, call)));
                    }
                    () = async { sleep(linger).await }, if lingers => {
                        policy.on_expiry();
                        calls.extend(held.take().map(&call));
                    }
                    else => return None,
                }
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use openraft::EntryPayload;
    use tokio::sync::{mpsc, oneshot};

    use super::*;
    use crate::types::{Entry, LogId, Vote};

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_lingers_for_the_next_entries_and_is_then_sent_alone() {
        let linger = Duration::from_millis(50);
        let (requests, mut queue) = mpsc::unbounded_channel();
        let input = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let call = |rpc: AppendEntriesRequest<TypeConfig>| std::future::ready(rpc.entries.len());
        let mut sent = Box::pin(pipelined(input, linger, || 8, call));
        for (prev, entries, expected) in [
            (0, 0, Some(0)),
            (0, 1, Some(1)),
            (1, 0, None),
            (1, 2, Some(2)),
            (3, 0, None),
        ] {
            requests.send(request(prev, entries, prev)).unwrap();
            assert_eq!(sent.next().now_or_never().flatten(), expected);
        }
        assert_eq!(sent.next().await, Some(0));
    }

    /// Makes 1,000 writes, each after the one before has committed. Returns how many commit indexes were not sent at once.
    async fn held_commits(waits_for_follower: impl Fn(u64) -> bool) -> usize {
        let (requests, mut queue) = mpsc::unbounded_channel();
        let input = stream::poll_fn(move |cx| queue.poll_recv(cx));
        let call = |rpc: AppendEntriesRequest<TypeConfig>| std::future::ready(rpc.entries.len());
        let sent = pipelined(input, Duration::ZERO, || 8, call);
        let mut sent = Box::pin(sent);
        let mut held = 0;
        for index in 0..1000 {
            // It renews tokio's budget, without which a ready channel looks empty.
            tokio::task::yield_now().await;
            requests.send(request(index, 1, index)).unwrap();
            assert_eq!(sent.next().await, Some(1));
            requests.send(request(index + 1, 0, index + 1)).unwrap();
            if sent.next().now_or_never().is_none() {
                held += 1;
                if waits_for_follower(index) {
                    assert_eq!(sent.next().await, Some(0));
                }
            }
        }
        held
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_waits_only_while_that_saves_requests() {
        assert!(held_commits(|_| false).await > 950);
        assert!(held_commits(|index| index % 20 == 0).await > 900);
        assert!(held_commits(|_| true).await < 8);
    }

    /// A request with `entries` entries after index `prev`, and the commit index `commit`.
    fn request(prev: u64, entries: u64, commit: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new_term_index(1, index);
        let entry = |index| Entry {
            log_id: id(index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    #[tokio::test]
    async fn a_commit_index_alone_waits_for_the_next_entries_while_others_are_on_the_way() {
        let (ask, asked) = mpsc::unbounded_channel();
        let (sent, mut in_flight) = mpsc::unbounded_channel();
        let input = stream::unfold(asked, |mut asked| async move {
            asked.recv().await.map(|request| (request, asked))
        });
        let call = |rpc: AppendEntriesRequest<TypeConfig>| {
            let (reply, replied) = oneshot::channel();
            let call = (rpc.prev_log_id.unwrap().index, rpc.entries.len(), reply);
            sent.send(call).unwrap();
            async move { replied.await.unwrap() }
        };
        let mut outcomes = Box::pin(pipelined(Box::pin(input), Duration::ZERO, || 2, call));

        // Nothing is in flight.
        ask.send(request(5, 0, 4)).unwrap();
        assert!(outcomes.next().now_or_never().is_none());
        let (prev, entries, first) = in_flight.try_recv().unwrap();
        assert_eq!((prev, entries), (5, 0));
        // Two more requests with only a commit index, and then entries.
        for rpc in [request(5, 0, 5), request(5, 0, 5), request(5, 3, 5)] {
            ask.send(rpc).unwrap();
        }
        ask.send(request(8, 1, 5)).unwrap();
        assert!(outcomes.next().now_or_never().is_none());
        let (prev, entries, second) = in_flight.try_recv().unwrap();
        assert_eq!((prev, entries), (5, 3));
        assert!(in_flight.try_recv().is_err(), "two are on the way");
        first.send('a').unwrap();
        assert_eq!(outcomes.next().now_or_never(), Some(Some('a')));
        assert!(outcomes.next().now_or_never().is_none());
        let (prev, entries, third) = in_flight.try_recv().unwrap();
        assert_eq!((prev, entries), (8, 1));
        // The last commit index is sent as soon as nothing is in flight, before the stream ends.
        ask.send(request(9, 0, 9)).unwrap();
        drop(ask);
        second.send('b').unwrap();
        third.send('c').unwrap();
        assert_eq!(outcomes.next().now_or_never(), Some(Some('b')));
        assert_eq!(outcomes.next().now_or_never(), Some(Some('c')));
        assert!(outcomes.next().now_or_never().is_none());
        let (prev, entries, last) = in_flight.try_recv().unwrap();
        assert_eq!((prev, entries), (9, 0));
        last.send('d').unwrap();
        assert_eq!(outcomes.next().now_or_never(), Some(Some('d')));
        assert_eq!(outcomes.next().now_or_never(), Some(None));
    }
}
