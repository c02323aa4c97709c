//! The fetch loop, which fetches partitions that this node follows from one leader. Under a heavy
//! load, several loops share them (see `division`).
//!
//! A loop has one long poll in flight. If a flush finishes while the poll is waiting, a *progress
//! report*, a second fetch that requests no records, sends the new durable end at once. The poll's
//! wait therefore never delays an acknowledgement, and data in transit is never discarded. Both
//! kinds of fetch carry an increasing `session_epoch`, and the leader ignores the progress in a
//! superseded one.
//!
//! The polls form an incremental fetch session (KIP-227). Each includes only the partitions whose
//! position changed or that were in the last response. A failed poll ends the session. A poll that
//! the follower *abandons*, after a metadata change or when a partition's backoff ends, does not,
//! because each poll identifies the last response that arrived.
//!
//! Under a heavy load over a long link, the loop has several polls in flight instead (see `pipeline`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, BrokerId, Clock, Lane, MonoTime, NodeEpoch, NodeName, PartitionId, PeerRpc,
    RpcError, RpcKind, RpcRequest, RpcResponse, Unpoisoned,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::command::{Asked, Command, Positions, Wanted, shard_of};
use super::disk::free_space::FreeSpace;
use super::fetch::pieces;
use super::fetch::protocol::{self, FetchEntry, FetchHeader, NO_SESSION, Outcome};
use crate::config::ReplicationConfig;
use crate::core::{FetchReply, ReplicaFetched};
use division::Load;
pub(super) use division::Signals;
use pipeline::Pipeline;
use sizing::FetchSize;
use window::Sample;

mod division;
mod pipeline;
pub(super) mod sizing;
mod window;

/// Added to the long poll's wait to get the deadline of the call.
const CALL_SLACK: Duration = Duration::from_secs(5);
/// When the follower abandons a long poll, the next fetch repeats its partitions. A fetch that
/// repeats more than this many requests an immediate response. Under a stream of metadata changes,
/// each fetch would otherwise be abandoned too, and repeat the partitions of all earlier ones.
const MAX_REPEATED_IN_POLL: usize = 4;
/// Shards are asked for positions at the same time if each may return about this many.
const MIN_POSITIONS_PER_SHARD: usize = 32;
/// Responses below this size that follow each other within [`STREAM_GAP`] form a stream.
const SMALL_RESPONSE_BYTES: usize = 64 << 10;
const STREAM_GAP: Duration = Duration::from_millis(50);
/// How long a poll in a stream waits for this node's syncs.
const MAX_SYNC_WAIT: Duration = Duration::from_millis(5);
/// A response is *wide* if at least this many of its partitions need a sync, and have few bytes on average. Sending
/// their positions before and after the sync would cost more than their records, so the poll waits longer.
const WIDE_PARTITIONS: usize = 8;
const WIDE_PARTITION_BYTES: usize = 4 << 10;
const MAX_WIDE_SYNC_WAIT: Duration = Duration::from_millis(25);
/// The first warning is logged after this many consecutive failures.
const WARN_AFTER_FAILURES: u64 = 5;
/// The warning is repeated after this many further failures.
const WARN_EVERY: u64 = 100;

/// Whether to log a warning after this many consecutive failures.
pub(super) const fn is_warning_due(failures: u64) -> bool {
    failures >= WARN_AFTER_FAILURES && (failures - WARN_AFTER_FAILURES).is_multiple_of(WARN_EVERY)
}

/// The signals of all fetch loops, by leader.
pub(super) type SignalTable = Arc<RwLock<BTreeMap<BrokerId, Arc<Signals>>>>;

/// Signals the fetch loop of `leader`, if there is one.
pub(super) fn signal(table: &SignalTable, leader: BrokerId, notify: impl FnOnce(&Signals)) {
    let table = table.read().unpoisoned();
    if let Some(signals) = table.get(&leader) {
        notify(signals);
    }
}

/// The names and node epochs of the brokers.
#[derive(Debug, Default)]
pub(super) struct BrokerTable {
    pub(super) local_epoch: Option<NodeEpoch>,
    pub(super) brokers: BTreeMap<BrokerId, (NodeName, NodeEpoch)>,
}

/// One fetch loop for one leader.
pub(super) struct FetchLoop {
    pub(super) leader: BrokerId,
    /// Which of the leader's fetchers this is.
    pub(super) number: u8,
    pub(super) config: ReplicationConfig,
    pub(super) shards: Vec<mpsc::Sender<Command>>,
    pub(super) rpc: Arc<dyn PeerRpc>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) brokers: Arc<RwLock<Arc<BrokerTable>>>,
    pub(super) session_epochs: Arc<AtomicU64>,
    pub(super) signals: Arc<Signals>,
    pub(super) free_space: Arc<FreeSpace>,
}

/// A fetch in flight, with the positions that it sent.
struct InFlight {
    sent_at: Instant,
    entries: Vec<FetchEntry>,
    call: BoxFuture<'static, Result<RpcResponse, RpcError>>,
}

/// The follower's side of the fetch session (KIP-227).
#[derive(Debug, Default)]
struct SessionState {
    /// The session id, and this broker's node epoch when it opened the session. `None` before the
    /// first fetch and after a failed one.
    open: Option<(u64, NodeEpoch)>,
    /// The sequence number of the next fetch.
    next: u64,
    /// The sequence number of the last fetch whose response arrived.
    last_received: u64,
    /// The partitions of a fetch that the follower stopped waiting for, which must be sent again.
    again: Vec<PartitionId>,
    /// The shards whose partitions the session has.
    shards: Vec<usize>,
    /// The size of the last response, until it has been counted as load.
    received: usize,
    /// Whether the last response was small and came soon, as under a steady load of small writes.
    is_streaming: bool,
    /// The size of the last response.
    last_bytes: usize,
    /// Whether several polls may be in flight.
    is_pipelined: bool,
}

impl SessionState {
    /// How long a poll with these positions waits for their syncs.
    const fn sync_wait(&self, positions: &Positions) -> Option<Duration> {
        let syncing = positions.syncing.len();
        let is_wide =
            syncing >= WIDE_PARTITIONS && self.last_bytes < syncing * WIDE_PARTITION_BYTES;
        if is_wide && !positions.has_replicated {
            Some(MAX_WIDE_SYNC_WAIT)
        } else if self.is_streaming && syncing == positions.entries.len() {
            Some(MAX_SYNC_WAIT)
        } else {
            // Another position may let the leader acknowledge a write now.
            None
        }
    }
}

/// Why one iteration of the fetch loop ended.
enum RoundEnd {
    /// Start the next round at once.
    Again,
    /// The fetch failed.
    Failed(String),
    /// The manager has stopped.
    Stopped,
}

impl FetchLoop {
    /// Runs until its task is aborted or the shards have stopped.
    pub(super) async fn run(self) {
        let mut failures = 0u64;
        let mut session = SessionState::default();
        let mut size = FetchSize::new(&self.config);
        let mut pipeline = Pipeline::default();
        let mut load = Load::new(size.total);
        loop {
            let active = self.signals.active();
            let is_own = |shard: &usize| self.signals.owner(active, *shard) == self.number;
            let shards = (0..self.shards.len()).filter(is_own);
            if !shards.clone().eq(session.shards.iter().copied()) {
                session = SessionState::default();
                session.shards.extend(shards);
            }
            if !session.is_pipelined {
                pipeline.abandon();
            }
            if session.shards.is_empty() {
                self.wait_for_change(None).await;
                continue;
            }
            if self.number == 0 {
                self.signals.failures.store(failures, Ordering::Relaxed);
            }
            let began = self.clock.now();
            let was_pipelined = session.is_pipelined;
            let end = if was_pipelined {
                self.pipelined_round(&mut session, &mut pipeline).await
            } else {
                self.round(&mut session, size).await
            };
            let now = self.clock.now();
            let sample = Sample {
                bytes: session.received,
                took: now.since(began),
                round_trip: self.signals.round_trip.get(),
            };
            size.adapt(&self.config, sample.bytes, sample.took, sample.round_trip);
            if was_pipelined {
                // The pipeline may end because the link has become slow.
                size.per_partition = sizing::first_partition_bytes(&self.config);
            } else {
                session.is_pipelined = pipeline.begin(&self.config, sample);
            }
            session.last_bytes = session.received;
            session.is_streaming =
                session.received < SMALL_RESPONSE_BYTES && now.since(began) < STREAM_GAP;
            let bytes =
                matches!(end, RoundEnd::Again).then_some(std::mem::take(&mut session.received));
            if load.record(&self.signals, self.number, now, bytes) {
                session = SessionState::default();
                continue;
            }
            match end {
                RoundEnd::Again => failures = 0,
                RoundEnd::Stopped => return,
                RoundEnd::Failed(reason) => {
                    // The leader's session state is unknown now.
                    session = SessionState::default();
                    self.signals.round_trip.forget();
                    failures += 1;
                    crate::metrics::FETCH_FAILURES.get().increment(1);
                    if is_warning_due(failures) {
                        tracing::warn!(leader = %self.leader, failures, %reason,
                            "fetches from the leader keep failing");
                    }
                    tokio::time::sleep(self.config.fetch_interval).await;
                }
            }
        }
    }

    async fn round(&self, session: &mut SessionState, size: FetchSize) -> RoundEnd {
        // Read the node epoch before the positions, so that no position is sent under a later
        // epoch.
        let Some(node_epoch) = self.table().local_epoch else {
            return RoundEnd::Failed("this broker is not registered".to_owned());
        };
        let is_open = session
            .open
            .is_some_and(|(_, opened_in)| opened_in == node_epoch);
        // Abandoning the fetch that opens a session would make the leader refuse the next one.
        let is_poll = is_open && session.again.len() <= MAX_REPEATED_IN_POLL;
        let wanted = if is_open {
            Wanted::Session(std::mem::take(&mut session.again))
        } else {
            Wanted::All
        };
        let most = self.config.fetch_max_partitions;
        let Some(positions) = self.positions_for_poll(session, &wanted).await else {
            return RoundEnd::Stopped;
        };
        let retry = positions.retry_at.map(|at| self.until(at));
        let throttled = positions.throttled_until.map(|at| self.until(at));
        if !is_open {
            if positions.entries.is_empty() {
                let first = retry.into_iter().chain(throttled).min();
                self.wait_for_change(first).await;
                return RoundEnd::Again;
            }
            *session = SessionState {
                open: Some((self.next_epoch(), node_epoch)),
                shards: std::mem::take(&mut session.shards),
                ..SessionState::default()
            };
        }
        // Ask the leader to end the poll by the time the replication quota lets throttled
        // partitions fetch again. Abandoning the poll at that time instead could discard data in
        // transit for in-sync replicas.
        let max_wait = self.config.fetch_max_wait * u32::from(is_poll && !positions.has_more);
        let wait = throttled.map_or(max_wait, |throttled| throttled.min(max_wait));
        let sequence = session.next;
        session.next += 1;
        let fetch = Some((&*session, sequence));
        let mut poll = match self.send(node_epoch, positions.entries, fetch, size, wait) {
            Ok(poll) => poll,
            Err(reason) => return RoundEnd::Failed(reason),
        };
        let wakers = self.signals.wakers(self.number);
        let mut report: Option<InFlight> = None;
        let retry = tokio::time::sleep(retry.unwrap_or(wait + CALL_SLACK));
        tokio::pin!(retry);
        loop {
            // The fixed order keeps simulations deterministic. It starves no branch: all except the
            // progress reports end the round, and only one report is in flight at a time.
            tokio::select! {
                biased;
                response = &mut poll.call => {
                    let response = self.complete(response).await;
                    self.note_response(session, &response, poll.sent_at.elapsed());
                    let end = self.handle_response(None, response).await;
                    session.last_received = sequence;
                    return end;
                }
                response = pending_call(&mut report) => {
                    let entries = report.take().map(|r| r.entries).unwrap_or_default();
                    match self.handle_response(Some(&entries), response).await {
                        RoundEnd::Again => {}
                        end @ (RoundEnd::Failed(_) | RoundEnd::Stopped) => return end,
                    }
                }
                () = wakers.progress.notified(), if report.is_none() => {
                    let Some(positions) = self.positions(session, &Wanted::Changed, most).await else {
                        return RoundEnd::Stopped;
                    };
                    if positions.has_more {
                        // Nothing else will signal the partitions that did not fit into this
                        // report. They are sent after its response.
                        wakers.progress.notify_one();
                    }
                    if positions.entries.is_empty() {
                        continue;
                    }
                    match self.send(node_epoch, positions.entries, None, size, Duration::ZERO) {
                        Ok(call) => report = Some(call),
                        Err(reason) => return RoundEnd::Failed(reason),
                    }
                }
                () = wakers.changed.notified(), if is_poll => break,
                () = &mut retry, if is_poll => break,
            }
        }
        // The poll was abandoned, and the leader may or may not have received it.
        session.again = poll.entries.iter().map(|e| e.partition).collect();
        RoundEnd::Again
    }

    fn note_response(
        &self,
        session: &mut SessionState,
        response: &Result<RpcResponse, RpcError>,
        took: Duration,
    ) {
        if let Ok(response) = response {
            session.received = response.body.len();
            self.signals.round_trip.note(took);
        }
    }

    /// Fetches the pieces of a response that exceeds a frame.
    async fn complete(
        &self,
        response: Result<RpcResponse, RpcError>,
    ) -> Result<RpcResponse, RpcError> {
        let table = self.table();
        let Some((name, _)) = table.brokers.get(&self.leader) else {
            return response;
        };
        pieces::complete(response?, |request| {
            self.rpc.call_on(name, self.number, request)
        })
        .await
    }

    fn until(&self, at: MonoTime) -> Duration {
        // Wait at least 1 ms, so that rounding never causes a busy loop.
        at.since(self.clock.now()).max(Duration::from_millis(1))
    }

    async fn wait_for_change(&self, retry: Option<Duration>) {
        let changed = self.signals.wakers(self.number).changed.notified();
        match retry {
            None => changed.await,
            Some(retry) => {
                // The next round checks again, whether this was notified or timed out.
                let _elapsed = tokio::time::timeout(retry, changed).await;
            }
        }
    }

    /// Collects the positions for a poll. In a stream, it first waits briefly for the syncs that the
    /// leader needs. The poll then reports them, which saves a progress report.
    async fn positions_for_poll(
        &self,
        session: &SessionState,
        wanted: &Wanted,
    ) -> Option<Positions> {
        let most = self.config.fetch_max_partitions;
        let mut all = self.positions(session, wanted, most).await?;
        let Some(wait) = session.sync_wait(&all) else {
            return Some(all);
        };
        let (progress, deadline) = (
            &self.signals.wakers(self.number).progress,
            Instant::now() + wait,
        );
        while !all.syncing.is_empty()
            && !all.has_more
            && all.entries.len() <= most / 2
            && timeout_at(deadline, progress.notified()).await.is_ok()
        {
            let (changed, room) = (Wanted::Session(Vec::new()), most - all.entries.len());
            all.update(self.positions(session, &changed, room).await?);
        }
        if all.has_more || all.retry_at.is_some() || all.throttled_until.is_some() {
            // A partition that is left out of the poll may have signalled, and still needs its report.
            progress.notify_one();
        }
        Some(all)
    }

    /// Collects the fetch positions of the followed partitions; `None` if a shard has stopped.
    async fn positions(
        &self,
        session: &SessionState,
        wanted: &Wanted,
        most: usize,
    ) -> Option<Positions> {
        let mut all = Positions::default();
        let mut shards = session.shards.clone();
        shards.retain(|shard| self.signals.take_unsent(*shard, wanted));
        for wave in shards.chunks(most.div_ceil(MIN_POSITIONS_PER_SHARD)) {
            let limit = (most - all.entries.len()) / wave.len();
            let mut responses = Vec::with_capacity(wave.len());
            for shard in wave {
                let (reply, response) = oneshot::channel();
                let command = Command::Positions {
                    leader: self.leader,
                    wanted: wanted.clone(),
                    limit,
                    reply,
                };
                self.shards.get(*shard)?.send(command).await.ok()?;
                responses.push(response);
            }
            for response in responses {
                all.extend(response.await.ok()?);
            }
        }
        Some(all)
    }

    fn table(&self) -> Arc<BrokerTable> {
        let table = self.brokers.read().unpoisoned();
        Arc::clone(&table)
    }

    fn next_epoch(&self) -> u64 {
        self.session_epochs.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a fetch with the given session and sequence number. Without a session it requests no
    /// records and only reports the positions. `node_epoch` is this broker's epoch when the
    /// positions were read.
    fn send(
        &self,
        node_epoch: NodeEpoch,
        entries: Vec<FetchEntry>,
        session: Option<(&SessionState, u64)>,
        size: FetchSize,
        max_wait: Duration,
    ) -> Result<InFlight, String> {
        let table = self.table();
        let Some((name, _)) = table.brokers.get(&self.leader) else {
            return Err("the leader is not registered".to_owned());
        };
        if table.local_epoch != Some(node_epoch) {
            return Err("this broker has registered again".to_owned());
        }
        let opened = session.and_then(|(state, sequence)| Some((state, sequence, state.open?)));
        let (session_id, sequence, last_received, max_bytes) = match opened {
            Some((state, sequence, (id, _))) => {
                // With a full disk the follower still fetches, without records, to learn the
                // leader's log start.
                let has_space = self.free_space.allows_fetches();
                let max_bytes = if has_space { size.total } else { 0 };
                (id, sequence, state.last_received, max_bytes)
            }
            None => (NO_SESSION, 0, 0, 0),
        };
        let header = FetchHeader {
            fetcher: self.number,
            is_pipelined: session.is_some_and(|(state, _)| state.is_pipelined),
            node_epoch,
            session_id,
            sequence,
            last_received,
            session_epoch: self.next_epoch(),
            max_wait_ms: u32::try_from(max_wait.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX),
            max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            partition_max_bytes: u32::try_from(size.per_partition).unwrap_or(u32::MAX),
        };
        let (meta, body) = protocol::encode_fetch(&header, &entries).map_err(|e| e.to_string())?;
        let request = RpcRequest {
            kind: RpcKind::REPLICA_FETCH,
            lane: Lane::Bulk,
            meta,
            body,
            deadline: if header.is_pipelined {
                pipeline::CALL_DEADLINE
            } else {
                max_wait + CALL_SLACK
            },
        };
        Ok(InFlight {
            sent_at: Instant::now(),
            call: self.rpc.call_on(name, self.number, request),
            entries,
        })
    }

    /// Passes a response to the shards. They append the records before they return the next fetch
    /// positions, because both go through the same queues. `report` holds the sent positions if the
    /// fetch had no session.
    async fn handle_response(
        &self,
        report: Option<&[FetchEntry]>,
        response: Result<RpcResponse, RpcError>,
    ) -> RoundEnd {
        let responses = match response.and_then(|r| protocol::decode_response(&r)) {
            Ok(responses) => responses,
            Err(error) => return RoundEnd::Failed(error.to_string()),
        };
        let sent: Option<BTreeMap<_, _>> =
            report.map(|entries| entries.iter().map(|e| (e.partition, e.position)).collect());
        let mut by_shard: Vec<Vec<_>> = self.shards.iter().map(|_| Vec::new()).collect();
        for (entry, bytes) in responses {
            let partition = entry.partition;
            let asked = match &sent {
                None => entry.premise.map_or(Asked::InSession, Asked::Pipelined),
                Some(sent) => match sent.get(&partition) {
                    Some(position) => Asked::Reported(*position),
                    None => {
                        let text = "the response has a partition that was not requested";
                        return RoundEnd::Failed(text.to_owned());
                    }
                },
            };
            let reply = match entry.outcome {
                Outcome::Data {
                    high_watermark,
                    log_start,
                    bytes: _,
                } => FetchReply::Fetched(ReplicaFetched::Data {
                    high_watermark,
                    log_start,
                    bytes,
                }),
                Outcome::Diverging { epoch, end } => {
                    FetchReply::Fetched(ReplicaFetched::Diverging { epoch, end })
                }
                Outcome::OutOfRange { log_start, log_end } => {
                    FetchReply::OutOfRange { log_start, log_end }
                }
                Outcome::Refused(_code) => FetchReply::Refused,
            };
            let shard = shard_of(partition, self.shards.len());
            if let Some(replies) = by_shard.get_mut(shard) {
                replies.push((partition, asked, reply));
            }
        }
        for (index, (shard, replies)) in self.shards.iter().zip(by_shard).enumerate() {
            if replies.is_empty() {
                continue;
            }
            self.signals.mark_unsent(index);
            let command = Command::Fetched {
                leader: self.leader,
                replies,
            };
            if shard.send(command).await.is_err() {
                return RoundEnd::Stopped;
            }
        }
        RoundEnd::Again
    }
}

/// Waits for the call's response. Never completes if there is no call.
async fn pending_call(call: &mut Option<InFlight>) -> Result<RpcResponse, RpcError> {
    match call {
        Some(in_flight) => (&mut in_flight.call).await,
        None => std::future::pending().await,
    }
}
