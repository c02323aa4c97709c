//! Long polls of followers, over RPC.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BrokerId, NodeEpoch, Offset, PartitionId, PeerIdentity, Reply, RpcError, RpcKind, RpcRequest,
    RpcResponse, Unpoisoned,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::inner::Inner;
use crate::core::ReplicaFetched;
use crate::driver::command::{Command, ReplicaRead, ReplicaResponse, shard_of};
use crate::driver::fetch::pieces::Piece;
use crate::driver::fetch::protocol::{
    self, FetchEntry, FetchHeader, NO_SESSION, Outcome, Premise, ResponseEntry,
};
use crate::driver::fetch::session::{ReportedPosition, Session, SessionError, Table};
use crate::error::ReplicationError;

/// The maximum time that any fetch is held.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(60);
/// How long a pipelined poll waits for the one before it, which may have been lost.
const MAX_TURN_WAIT: Duration = Duration::from_secs(5);

pub(super) fn handle_rpc(inner: &Arc<Inner>, peer: &PeerIdentity, request: RpcRequest) -> Reply {
    if request.kind != RpcKind::REPLICA_FETCH {
        return Reply::Now(Err(RpcError::UnknownKind { kind: request.kind }));
    }
    // Identify the follower by the authenticated peer name, never by the message content.
    let broker = {
        let table = inner.brokers.read().unpoisoned();
        let found = table
            .brokers
            .iter()
            .find(|(_, (name, _))| *name == peer.name);
        found.map(|(broker, _)| *broker)
    };
    let Some(broker) = broker else {
        let text = format!("{} is not a registered broker", peer.name);
        return Reply::Now(Err(RpcError::Refused(text)));
    };
    if let Some(wanted) = Piece::decode(&request.meta) {
        let piece = inner.sessions.piece(broker, wanted);
        let unknown = || RpcError::Refused("the response is no longer held".to_owned());
        return Reply::Now(piece.ok_or_else(unknown));
    }
    match protocol::decode_fetch(&request.meta, &request.body) {
        Ok((header, entries)) => {
            let inner = Arc::clone(inner);
            Reply::Later(Box::pin(replica_fetch(inner, broker, header, entries)))
        }
        Err(error) => Reply::Now(Err(error)),
    }
}

fn bytes_limit(limit: u32, max: usize) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX).min(max)
}

async fn replica_fetch(
    inner: Arc<Inner>,
    broker: BrokerId,
    header: FetchHeader,
    entries: Vec<FetchEntry>,
) -> Result<RpcResponse, RpcError> {
    if header.session_id == NO_SESSION {
        return report(&inner, broker, &header, entries).await;
    }
    let refused = |error: SessionError| RpcError::Refused(error.to_string());
    let session = inner.sessions.of(broker, &header).map_err(refused)?;
    let sequence = header.sequence;
    let now = inner.ports.clock.now();
    let arrived = if header.is_pipelined {
        let turn = tokio::time::timeout(MAX_TURN_WAIT, session.await_turn(sequence, now));
        turn.await.unwrap_or(Err(SessionError::OutOfTurn))
    } else {
        session.arrive(sequence, now)
    };
    arrived.map_err(refused)?;
    session.set_paused(header.max_bytes == 0);
    let wait = Duration::from_millis(u64::from(header.max_wait_ms)).min(MAX_WAIT);
    let deadline = Instant::now() + wait;
    let limit = inner.config.fetch_max_partitions;
    let mut entries = Some(entries);
    let mut named = Vec::new();
    // How many partitions were ready at the last wake-up and have not been read yet.
    let mut unread = 0;
    loop {
        let mut table = session.table.lock().await;
        let has_successor = session.is_superseded(sequence);
        if has_successor && !header.is_pipelined {
            // The wake-up was meant for the newer fetch, so pass it on.
            session.wake.notify_one();
            return Err(refused(SessionError::Superseded));
        }
        if let Some(entries) = entries.take() {
            named = table.take(&session, &header, entries).map_err(refused)?;
        }
        let is_expired = Instant::now() >= deadline;
        if unread == 0 {
            unread = session.ready_count();
        }
        let positions = table.take_due(&session, &mut named, limit);
        unread = unread.saturating_sub(limit);
        let mut max_bytes = bytes_limit(header.max_bytes, inner.config.fetch_max_bytes);
        if header.is_pipelined {
            max_bytes = table.room(max_bytes);
        }
        let responses = read_replicas(&inner, &session, &header, positions, max_bytes).await?;
        let (mut response, deferred) =
            select_entries(&header, responses, &HighWatermarks::Defer(&session));
        for partition in deferred {
            session.defer(partition);
        }
        let now = inner.ports.clock.now();
        if is_expired || !response.table.is_empty() && table.is_deferred_due(now) {
            // A busy partition waits for two of these turns.
            table.deferred_sent(now + inner.config.fetch_max_wait / 2);
            let positions = if is_expired {
                table.deferred(&session, limit)
            } else {
                table.deferred_and_quiet(&session, limit)
            };
            let responses = read_replicas(&inner, &session, &header, positions, 0).await?;
            response.extend(select_entries(&header, responses, &HighWatermarks::Include).0);
        }
        table.has_read();
        if is_expired || has_successor || !response.table.is_empty() {
            return respond(&session, &mut table, &header, &response);
        }
        drop(table);
        if unread > 0 {
            // Nothing new so far, but no further wake-up will announce the remaining ready
            // partitions. Each is read once per wake-up, so the loop terminates.
            continue;
        }
        // Whether woken or timed out, the next iteration reads and responds as needed.
        let _elapsed = tokio::time::timeout_at(deadline, session.wake.notified()).await;
    }
}

/// Encodes the response to a poll, and records it in the session.
fn respond(
    session: &Session,
    table: &mut Table,
    header: &FetchHeader,
    response: &PendingResponse,
) -> Result<RpcResponse, RpcError> {
    let encoded = protocol::encode_response(&response.table, &response.records)?;
    for entry in &response.table {
        if matches!(entry.outcome, Outcome::Data { bytes: 1.., .. }) {
            table.mark_busy(entry.partition);
        }
    }
    if header.is_pipelined {
        let entries = protocol::decode_response(&encoded)?;
        table.finish_pipelined(session, header.sequence, &entries);
        if response.records.is_empty() {
            // The follower may still need the pieces of an earlier response, which then fills the window.
            return Ok(encoded);
        }
    } else {
        for entry in &response.table {
            let refused = matches!(entry.outcome, Outcome::Refused(_));
            table.mark_sent(entry.partition, refused);
        }
        table.finish(header.sequence);
    }
    session.oversized.offer(header.session_epoch, encoded)
}

/// Handles a fetch without a session, which requests no records and only reports the follower's
/// positions. Responds at once.
async fn report(
    inner: &Arc<Inner>,
    broker: BrokerId,
    header: &FetchHeader,
    entries: Vec<FetchEntry>,
) -> Result<RpcResponse, RpcError> {
    let session_epoch = header.session_epoch;
    let reported = |entry| ReportedPosition {
        entry,
        session_epoch,
        ahead: None,
    };
    let positions = entries.into_iter().map(reported).collect();
    let who = (broker, header.node_epoch);
    let responses = read_by_shard(inner, who, None, positions, [0, 0]).await?;
    let (response, _) = select_entries(header, responses, &HighWatermarks::Include);
    protocol::encode_response(&response.table, &response.records)
}

async fn read_replicas(
    inner: &Arc<Inner>,
    session: &Arc<Session>,
    header: &FetchHeader,
    positions: Vec<ReportedPosition>,
    max_bytes: usize,
) -> Result<Vec<ReplicaResponse>, RpcError> {
    let per_partition = bytes_limit(header.partition_max_bytes, inner.config.fetch_max_bytes);
    let who = (session.broker, header.node_epoch);
    let limits = [max_bytes, per_partition.min(max_bytes)];
    read_by_shard(inner, who, Some(session), positions, limits).await
}

/// Reads from all shards at once, within the total and per-partition byte limits.
async fn read_by_shard(
    inner: &Arc<Inner>,
    (broker, node_epoch): (BrokerId, NodeEpoch),
    session: Option<&Arc<Session>>,
    positions: Vec<ReportedPosition>,
    [max_bytes, partition_max_bytes]: [usize; 2],
) -> Result<Vec<ReplicaResponse>, RpcError> {
    let mut left = max_bytes;
    let mut responses = Vec::with_capacity(positions.len());
    let groups = group(positions.into_iter().enumerate(), inner.shards.len(), |s| {
        s.entry.partition
    });
    let share = max_bytes
        .div_ceil(groups.len().max(1))
        .max(partition_max_bytes);
    let mut reads = Vec::with_capacity(groups.len());
    for (shard, positions) in groups {
        let (reply, response) = oneshot::channel();
        let command = Command::ReplicaRead(ReplicaRead {
            broker,
            node_epoch,
            entries: positions
                .into_iter()
                .map(|(_, reported)| reported)
                .collect(),
            max_bytes: share,
            partition_max_bytes,
            session: session.cloned(),
            reply,
        });
        let shard = inner.shards.get(shard).ok_or(RpcError::Shutdown)?;
        shard.send(command).await.map_err(|_| RpcError::Shutdown)?;
        reads.push(response);
    }
    let mut left_out = Vec::new();
    for read in reads {
        for mut response in read.await.map_err(|_| RpcError::Shutdown)? {
            // Each shard may exceed its share of the response, so these records may not fit.
            if left == 0 && !response.records.is_empty() {
                response.records.clear();
                left_out.push(response.entry.partition);
            }
            left = left.saturating_sub(response.record_bytes());
            responses.push(response);
        }
    }
    if let Some(session) = session {
        // The shard that has filled this response has already queued its other partitions, and would fill the next one too.
        session.queue_first(&left_out);
    }
    Ok(responses)
}

/// A response being assembled.
#[derive(Default)]
struct PendingResponse {
    table: Vec<ResponseEntry>,
    records: Vec<Bytes>,
}

impl PendingResponse {
    fn extend(&mut self, more: Self) {
        self.table.extend(more.table);
        self.records.extend(more.records);
    }
}

/// Whether a changed high watermark alone is included in a response.
enum HighWatermarks<'a> {
    /// The partition is left for a later response, because no write waits for the follower to learn
    /// the high watermark. A partition that the session has marked with `include_next` is still
    /// included.
    Defer(&'a Session),
    Include,
}

/// Selects the entries to send: those with records, a new log start or an error. Also returns the
/// deferred partitions, of which only the high watermark changed.
fn select_entries(
    header: &FetchHeader,
    responses: Vec<ReplicaResponse>,
    high_watermarks: &HighWatermarks<'_>,
) -> (PendingResponse, Vec<PartitionId>) {
    let mut pending = PendingResponse::default();
    let mut deferred = Vec::new();
    for response in responses {
        let (entry, length) = (response.entry, response.record_bytes());
        let partition = entry.partition;
        let is_forced = match high_watermarks {
            HighWatermarks::Defer(session) => session.take_forced(partition),
            HighWatermarks::Include => false,
        };
        let outcome = match response.result {
            Ok(ReplicaFetched::Data {
                high_watermark,
                log_start,
                bytes: _,
            }) => {
                // The follower limits the high watermark to the range of its own log.
                let position = &entry.position;
                let theirs = high_watermark
                    .min(position.fetch_offset)
                    .max(position.log_start);
                // Commits wait for a follower that probes, and it waits for this response.
                let is_awaited = is_forced || entry.high_watermark == Offset::MAX;
                if length == 0 && log_start <= position.log_start && !is_awaited {
                    if theirs == entry.high_watermark {
                        continue;
                    }
                    if matches!(high_watermarks, HighWatermarks::Defer(_)) {
                        deferred.push(partition);
                        continue;
                    }
                }
                let length = u32::try_from(length).unwrap_or(u32::MAX);
                pending.records.extend(response.records);
                Outcome::Data {
                    high_watermark,
                    log_start,
                    bytes: length,
                }
            }
            Ok(ReplicaFetched::Diverging { epoch, end }) => Outcome::Diverging { epoch, end },
            Err(ReplicationError::OffsetOutOfRange {
                log_start, log_end, ..
            }) => Outcome::OutOfRange { log_start, log_end },
            Err(error) => Outcome::Refused(error.kafka_code()),
        };
        let premise = match outcome {
            _ if !header.is_pipelined => None,
            Outcome::Data { .. } => Some(response.begins_at),
            // The leader has judged only the reported position.
            Outcome::Diverging { .. } | Outcome::OutOfRange { .. } | Outcome::Refused(_) => {
                Some(Premise {
                    position: entry.position,
                    horizon: entry.horizon,
                })
            }
        };
        pending.table.push(ResponseEntry {
            partition,
            outcome,
            premise,
        });
    }
    (pending, deferred)
}

/// Groups items by shard. Shards are ordered by their first appearance in the request.
pub(super) fn group<T>(
    items: impl Iterator<Item = (usize, T)>,
    shards: usize,
    partition: impl Fn(&T) -> PartitionId,
) -> Vec<(usize, Vec<(usize, T)>)> {
    let mut groups: Vec<(usize, Vec<(usize, T)>)> = Vec::new();
    for (index, item) in items {
        let shard = shard_of(partition(&item), shards);
        match groups.iter_mut().find(|(s, _)| *s == shard) {
            Some((_, group)) => group.push((index, item)),
            None => groups.push((shard, vec![(index, item)])),
        }
    }
    groups
}
