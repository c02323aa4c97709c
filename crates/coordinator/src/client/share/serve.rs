//! Serves the requests of share consumers, both this node's own and those of its peers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_core_types::{BoxFuture, NodeName, PartitionId, Reply, RpcError, RpcRequest};
use rivven_share_groups::{
    Acknowledgement, Demand, Heartbeat, LogRead, LogReader, ShareError, ShareFetch, ShareSession,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::messages::{
    Answer, Beat, Call, Delivery, Fetch, Fetched, Item, MAX_RECORDS, Request, Response, SHARE,
    Verdict,
};
use crate::client::messages::millis;
use crate::client::serve::MAX_WAIT;
use crate::client::slots::Slots;
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// How long an acknowledgement waits at most for the group coordinator to store it.
pub(super) const MAX_STORE_WAIT: Duration = Duration::from_secs(30);
/// The limit on the batches of one read. Only the first may exceed it.
const MAX_FETCH_BYTES: usize = 4 << 20;
/// The limit on the batches in one response.
const MAX_SENT_BYTES: usize = 12 << 20;
const MAX_SESSIONS: usize = 10_000;
/// How long a session is kept after its close, or after its last lock must have expired.
const SESSION_GRACE: Duration = Duration::from_secs(10);
/// What the group's description shows as the client's id.
const CLIENT_ID: &str = "rivven-in-process";

/// The members' sessions at this node, and the limits on the requests of each peer. Together with
/// those of [`crate::client::serve`], the limits stay below that of a connection.
#[derive(Default)]
struct Server {
    sessions: Mutex<Sessions>,
    heartbeats: Slots<32>,
    long_polls: Slots<24>,
    others: Slots<32>,
}

/// By group id and member id, each with the time from which it may be removed.
type Sessions = BTreeMap<(String, String), (Arc<Session>, Instant)>;

struct Session {
    locks: ShareSession,
    /// The number of the latest fetch. It is `u64::MAX` once the session is closed.
    latest: watch::Sender<u64>,
    /// A fetch holds this while it runs.
    last_sent: tokio::sync::Mutex<Sent>,
}

/// The number of a fetch, and the records in its answer.
#[derive(Default)]
struct Sent(u64, Vec<(PartitionId, Range<i64>)>);

/// Handles `CLIENT_SHARE`. If the peer already has its maximum number of long polls pending here, a
/// fetch does not wait for records.
pub(crate) fn handle(
    node: ClusterCoordinator,
    peer: &NodeName,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let mut request = SHARE.read(request)?;
    let server: &Server = node.inner.extensions.get();
    let other = || server.others.of(peer).try_acquire_owned();
    let slot = match &mut request.call {
        Call::Heartbeat { .. } => server.heartbeats.of(peer).try_acquire_owned(),
        Call::Fetch(fetch) => server.long_polls.of(peer).try_acquire_owned().or_else(|_| {
            fetch.max_wait_ms = 0;
            other()
        }),
        _ => other(),
    };
    let busy = |_| RpcError::Refused("too many share requests are in flight".to_owned());
    let (slot, peer) = (slot.map_err(busy)?, peer.clone());
    Ok(SHARE.reply_later(async move {
        let _slot = slot;
        Ok(respond(&node, &peer, request).await)
    }))
}

/// Answers a member on the node `from`.
pub(crate) async fn respond(
    node: &ClusterCoordinator,
    from: &NodeName,
    request: Request,
) -> Response {
    let (group, member) = (request.group.as_str(), request.member.as_str());
    let lock_duration = node.share_groups().catalog().settings(group).lock_duration;
    let session = |needed_for| session(node, group, member, needed_for);
    match request.call {
        Call::Heartbeat { epoch, topics } => {
            let topics = topics.iter().map(String::as_str);
            let mut beat = Heartbeat::new(group, member, epoch).subscribe(topics);
            beat.member.client_id = CLIENT_ID.to_owned();
            beat.member.client_host = from.to_string();
            heartbeat(node, beat).await.map(Answer::Heartbeat)
        }
        Call::Start(partitions) => Ok(Answer::Results(start(node, group, partitions).await)),
        Call::Fetch(fetch) => {
            let mut fetched = session(MAX_WAIT + lock_duration)?.fetch(fetch).await;
            fetched.lock_ms = millis(lock_duration);
            Ok(Answer::Fetched(fetched))
        }
        Call::Acknowledge { items, .. } if items.len() > MAX_RECORDS as usize => {
            let rule = format!("an acknowledgement may have {MAX_RECORDS} items");
            Err(ShareError::InvalidRequest(rule))
        }
        Call::Acknowledge { items, max_wait_ms } => {
            let session = session(lock_duration)?;
            let wait = Duration::from_millis(max_wait_ms.into()).min(MAX_STORE_WAIT);
            let until = Instant::now() + wait;
            let results = items.into_iter().map(|item| session.apply(item, until));
            Ok(Answer::Results(join_all(results).await))
        }
        Call::Close { received } => {
            session(Duration::ZERO)?.close(received).await;
            Ok(Answer::Results(Vec::new()))
        }
    }
}

async fn heartbeat(node: &ClusterCoordinator, beat: Heartbeat) -> Result<Beat, ShareError> {
    let coordinator = node.share_groups().coordinator().await?;
    let joined = (beat.epoch == Heartbeat::JOIN).then(|| beat.group.clone());
    let response = coordinator.heartbeat(beat).await?;
    let state = coordinator.state();
    let group = joined.and_then(|id| state.group(&id));
    let started = group.into_iter().flat_map(|group| group.partitions());
    Ok(Beat {
        epoch: response.epoch,
        interval_ms: millis(response.interval),
        assignment: response.assignment,
        started: started.map(|(partition, _)| partition).collect(),
    })
}

/// Lets a fetch open the partitions' windows without acquiring anything.
struct NoRecords;

impl LogReader for NoRecords {
    fn read(&self, read: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
        let nothing = vec![Ok(Bytes::new()); read.partitions.len()];
        Box::pin(std::future::ready(nothing))
    }
}

/// Makes the group store a start offset in each partition that has none. The result is a success
/// for each partition whose start offset is stored.
async fn start(
    node: &ClusterCoordinator,
    group: &str,
    partitions: Vec<PartitionId>,
) -> Vec<Result<(), ShareError>> {
    let session = node.share_groups().session(group);
    let open = ShareFetch::new(partitions.clone(), Demand::at_most(1), Duration::ZERO);
    let opened = session.acquire(open, &NoRecords).await.deliver().await;
    // An empty acknowledgement succeeds once the window is open and stored.
    let stored = join_all(partitions.iter().map(|p| session.acknowledge(*p, &[])));
    let explain = |error| match error {
        ShareError::NotAcquired(_) => opened.obstacle.clone().unwrap_or(ShareError::Unavailable),
        error => error,
    };
    let results = stored.await.into_iter();
    results.map(|result| result.map_err(explain)).collect()
}

/// Finds or opens a member's session, and keeps it for at least `needed_for`.
fn session(
    node: &ClusterCoordinator,
    group: &str,
    member: &str,
    needed_for: Duration,
) -> Result<Arc<Session>, ShareError> {
    let server: &Server = node.inner.extensions.get();
    let (key, now) = ((group.to_owned(), member.to_owned()), Instant::now());
    let mut sessions = lock(&server.sessions);
    if !sessions.contains_key(&key) {
        sessions.retain(|_, (_, until)| now < *until);
        if sessions.len() >= MAX_SESSIONS {
            let rule = format!("a node serves {MAX_SESSIONS} in-process share consumers");
            return Err(ShareError::InvalidRequest(rule));
        }
    }
    let (session, until) = sessions.entry(key).or_insert_with(|| {
        let session = Session {
            locks: node.share_groups().session(group),
            latest: watch::Sender::new(0),
            last_sent: tokio::sync::Mutex::default(),
        };
        (Arc::new(session), now)
    });
    *until = now + needed_for + SESSION_GRACE;
    Ok(Arc::clone(session))
}

impl Session {
    async fn fetch(&self, fetch: Fetch) -> Fetched {
        let mut latest = self.latest.subscribe();
        self.latest.send_modify(|n| *n = fetch.number.max(*n));
        let number = fetch.number;
        tokio::select! {
            biased;
            // Records that are acquired and not yet delivered go back without being counted.
            _ = latest.wait_for(|latest| *latest > number) => Fetched::default(),
            fetched = self.deliver(fetch) => fetched,
        }
    }

    async fn deliver(&self, fetch: Fetch) -> Fetched {
        let mut last_sent = self.last_sent.lock().await;
        self.take_back_lost(&mut last_sent, fetch.received);
        let demand = Demand::at_most(fetch.max_records.min(MAX_RECORDS));
        let max_wait = Duration::from_millis(fetch.max_wait_ms.into()).min(MAX_WAIT);
        let mut request = ShareFetch::new(fetch.partitions, demand, max_wait);
        request.max_bytes = MAX_FETCH_BYTES;
        let fetched = self.locks.fetch(request).await;
        last_sent.0 = fetch.number;
        let (mut deliveries, mut room) = (Vec::new(), MAX_SENT_BYTES);
        for delivery in fetched.deliveries {
            let (partition, acquired) = (delivery.partition, delivery.acquired.iter());
            (last_sent.1).extend(acquired.clone().map(|a| (partition, a.offsets.clone())));
            let left = room.checked_sub(delivery.batches.iter().map(Bytes::len).sum());
            room = left.unwrap_or(room);
            deliveries.push(Delivery {
                partition,
                acquired: (acquired.map(|a| (a.offsets.clone(), a.delivery_count))).collect(),
                batches: left.map(|_| delivery.batches.concat().into()),
            });
        }
        Fetched {
            lock_ms: 0,
            deliveries,
            errors: fetched.errors,
            obstacle: fetched.obstacle,
        }
    }

    /// Takes back the records of the last answer, unless the member has received it.
    fn take_back_lost(&self, last_sent: &mut Sent, received: u64) {
        let Sent(number, records) = std::mem::take(last_sent);
        for (partition, offsets) in records.into_iter().filter(|_| number > received) {
            self.locks.give_back(partition, offsets);
        }
    }

    /// Applies an item, and waits until it is stored.
    async fn apply(&self, item: Item, until: Instant) -> Result<(), ShareError> {
        let kind = match item.verdict {
            Verdict::Gap => Acknowledgement::Gap,
            Verdict::Accept => Acknowledgement::Accept,
            Verdict::Release => Acknowledgement::Release,
            Verdict::Reject => Acknowledgement::Reject,
            Verdict::Renew => Acknowledgement::Renew,
            Verdict::GiveBack => {
                self.locks.give_back(item.partition, item.offsets);
                return Ok(());
            }
        };
        let stored = async {
            let (partition, items) = (item.partition, [(item.offsets, kind)]);
            let mut outcome = self.locks.acknowledge(partition, &items).await;
            // The acknowledgement has changed the window but is not stored yet. An empty
            // acknowledgement waits for the same write without applying the item again.
            while outcome == Err(ShareError::Unavailable) {
                outcome = match self.locks.acknowledge(partition, &[]).await {
                    Err(ShareError::NotAcquired(_)) => Err(ShareError::NotLeader),
                    outcome => outcome,
                };
            }
            outcome
        };
        let outcome = timeout_at(until, stored).await;
        outcome.unwrap_or(Err(ShareError::Unavailable))
    }

    async fn close(&self, received: u64) {
        self.latest.send_replace(u64::MAX);
        self.take_back_lost(&mut *self.last_sent.lock().await, received);
        self.locks.close();
    }
}
