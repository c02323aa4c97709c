//! Reads committed records from partition leaders.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rivven_core_types::{LogIndex, NodeName, Offset, PartitionId, RecordBatch, TopicId, TopicName};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::messages::{
    FETCH, FetchFrom, FetchReply, FetchRequest, FetchedSlice, Refusal, encode_isolation, millis,
};
use super::record::{self, Record};
use super::routing::{self, Deadline, Leader, NO_LEADER};
use super::{Client, ClientError, MAX_TIMEOUT, serve, topic_name};
use crate::node::ClusterCoordinator;

/// Decoding of a response stops once its records take this much memory. The rest is fetched again.
pub(super) const MAX_DECODED_BYTES: usize = 32 << 20;
/// Minimum interval between fetches that return nothing. It prevents spinning when a leader has too
/// many long polls and responds at once.
pub(super) const MIN_EMPTY_FETCH_INTERVAL: Duration = Duration::from_millis(50);

/// The result of [`Client::fetch`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FetchedRecords {
    /// The records from the requested offset on, in order. Empty if none arrived in time, or if
    /// all offsets up to `next_offset` are compacted, aborted or transaction markers.
    pub records: Vec<Record>,
    /// The offset to fetch next.
    pub next_offset: i64,
    /// The first offset of the log.
    pub log_start: i64,
    /// The offset after the last readable record. With `read_committed`, that is the last stable offset.
    pub high_watermark: i64,
}

/// What a leader returned for one partition.
pub(super) type PartitionData = Result<(FetchedSlice, Bytes), Refusal>;

impl Client {
    /// Reads committed records of one partition from `offset` on, about 1 MiB at most. If there are
    /// none yet, this waits up to `max_wait` for some. The client's timeout starts after `max_wait`.
    ///
    /// # Errors
    /// [`ClientError::OffsetOutOfRange`] gives the valid range. [`ClientError::UnreadableBatch`] is
    /// returned once `offset` has reached a batch that cannot be decoded.
    pub async fn fetch(
        &self,
        topic: &str,
        partition: u32,
        offset: i64,
        max_wait: Duration,
    ) -> Result<FetchedRecords, ClientError> {
        let name = topic_name(topic)?;
        let from = Offset::new(offset).map_err(|e| ClientError::InvalidArgument(e.to_string()))?;
        let max_wait = max_wait.min(MAX_TIMEOUT);
        let wait_until = Instant::now() + max_wait;
        let mut deadline = Deadline::after(max_wait + self.timeout);
        let topic = self.topic(&name, partition, &deadline).await?;
        let id = PartitionId::new(topic.id, partition);
        let operation = || format!("fetch from {name}-{partition}");
        loop {
            self.check_running()?;
            if self.node.cluster_state().partition(&id).is_none() {
                return Err(ClientError::UnknownTopic { topic: name });
            }
            let started = Instant::now();
            let wait = wait_until.saturating_duration_since(started);
            let attempt = timeout_at(deadline.at, fetch_one(self, id, from, wait)).await;
            match attempt.map_err(|_| deadline.expired(operation()))? {
                Ok((slice, bytes)) => {
                    let mut budget = MAX_DECODED_BYTES;
                    let (records, next) = decode(&name, partition, from, bytes, &mut budget)?;
                    if next > from || Instant::now() >= wait_until {
                        return Ok(FetchedRecords {
                            next_offset: next.get(),
                            records,
                            log_start: slice.log_start.get(),
                            high_watermark: slice.high_watermark.get(),
                        });
                    }
                    sleep_until(wait_until.min(started + MIN_EMPTY_FETCH_INTERVAL)).await;
                }
                Err(Refusal::Retry(cause)) => deadline.retry(cause, operation).await?,
                Err(Refusal::OffsetOutOfRange { log_start, log_end }) => {
                    return Err(ClientError::OffsetOutOfRange {
                        topic: name,
                        partition,
                        offset,
                        log_start: log_start.get(),
                        log_end: log_end.get(),
                    });
                }
                Err(refusal) => return Err(ClientError::rejected(operation(), refusal)),
            }
        }
    }
}

async fn fetch_one(
    client: &Client,
    partition: PartitionId,
    offset: Offset,
    wait: Duration,
) -> PartitionData {
    let leader = Leader::of(&client.node.cluster_state(), partition);
    let leader = leader.ok_or_else(|| Refusal::retry(NO_LEADER))?;
    let from = [FetchFrom {
        partition,
        offset,
        leader_epoch: leader.epoch,
    }];
    let mut results = fetch_from(client, &leader.name, &from, wait).await;
    let missing = || Err(Refusal::retry("the response is empty"));
    results.pop().unwrap_or_else(missing)
}

/// Sends one fetch to `leader`. Returns one result for each partition, in the order of the request.
pub(super) async fn fetch_from(
    client: &Client,
    leader: &NodeName,
    partitions: &[FetchFrom],
    wait: Duration,
) -> Vec<PartitionData> {
    let Some(first) = partitions.first() else {
        return Vec::new();
    };
    let (node, wait) = (&client.node, wait.min(serve::MAX_WAIT));
    let attempt = async {
        if *leader == node.config().node.name {
            return Ok(serve::fetch(client, partitions, wait).await);
        }
        let polls = &node.client_state().polls;
        let permit = polls.try_own(leader);
        if permit.is_some() || wait.is_zero() {
            return fetch_remote(client, leader, partitions, wait).await;
        }
        let until = Instant::now() + wait;
        let read = || fetch_remote(client, leader, partitions, Duration::ZERO);
        let results = read().await?;
        let is_empty = |result: &PartitionData| result.as_ref().is_ok_and(|(_, b)| b.is_empty());
        let waited = timeout_at(until, polls.wait(client, leader, partitions));
        if !results.iter().all(is_empty) || waited.await.is_err() {
            return Ok(results);
        }
        read().await
    };
    // A broker that fails loses all its leaderships at once, so it is enough to watch the first
    // partition for a leader change.
    let watched = Leader {
        name: leader.clone(),
        epoch: first.leader_epoch,
    };
    let outcome = routing::while_leader(node, (first.partition, &watched), attempt).await;
    outcome.unwrap_or_else(|cause| vec![Err(Refusal::Retry(cause)); partitions.len()])
}

async fn fetch_remote(
    client: &Client,
    leader: &NodeName,
    partitions: &[FetchFrom],
    wait: Duration,
) -> Result<Vec<PartitionData>, String> {
    let request = FetchRequest::Records {
        partitions: partitions.to_vec(),
        max_wait_ms: millis(wait),
    };
    call(client, leader, request, partitions, wait).await
}

/// Sends `request`, which reads `partitions`, to another node.
pub(super) async fn call(
    client: &Client,
    leader: &NodeName,
    request: FetchRequest,
    partitions: &[FetchFrom],
    wait: Duration,
) -> Result<Vec<PartitionData>, String> {
    let node = &client.node;
    let request = (request, encode_isolation(client.isolation));
    let (reply, body) = routing::call(node, leader, FETCH, request, wait).await?;
    let body = with_remaining_pieces(node, leader, partitions, &reply, body).await?;
    split(reply, body, partitions.len())
        .ok_or_else(|| format!("{leader}: the fetch response does not match the request"))
}

/// Completes the body of a response that holds only the start of one partition's batch.
async fn with_remaining_pieces(
    node: &ClusterCoordinator,
    leader: &NodeName,
    partitions: &[FetchFrom],
    reply: &FetchReply,
    body: Bytes,
) -> Result<Bytes, String> {
    let lengths = reply.iter().map(|r| r.as_ref().map_or(0, |s| s.length));
    let mut lengths = partitions.iter().copied().zip(lengths);
    let Some((from, length)) = lengths.find(|(_, length)| *length as usize > body.len()) else {
        return Ok(body);
    };
    let mut whole = BytesMut::from(body);
    while let Some(position) = u32::try_from(whole.len()).ok().filter(|at| *at < length) {
        let request = (FetchRequest::Piece { from, position }, Bytes::new());
        let (reply, piece) = routing::call(node, leader, FETCH, request, serve::MAX_WAIT).await?;
        // The leader reads the batch again for each piece, and compaction may have shortened it.
        if piece.is_empty() || !matches!(reply.as_slice(), [Ok(slice)] if slice.length == length) {
            return Err(format!(
                "{leader}: a large batch changed while it was fetched"
            ));
        }
        whole.extend_from_slice(&piece);
    }
    Ok(whole.freeze())
}

/// Splits a response body among the partitions. Returns `None` if counts or lengths do not match.
pub(super) fn split(
    reply: FetchReply,
    mut body: Bytes,
    partitions: usize,
) -> Option<Vec<PartitionData>> {
    let lengths = reply.iter().flatten().map(|slice| u64::from(slice.length));
    if reply.len() != partitions || lengths.sum::<u64>() != body.len() as u64 {
        return None;
    }
    let mut take = |slice: FetchedSlice| (slice, body.split_to(slice.length as usize));
    Some(reply.into_iter().map(|r| r.map(&mut take)).collect())
}

/// Decodes the records from offset `from` on, and subtracts the bytes of memory that they take from
/// `budget`. Stops when the budget is used up, or before an unreadable batch. That batch is an
/// error only if it is the first, so the caller first receives everything that is readable.
///
/// Also returns the offset to fetch next, which is past the offsets that compaction has removed.
pub(super) fn decode(
    topic: &TopicName,
    partition: u32,
    from: Offset,
    mut bytes: Bytes,
    budget: &mut usize,
) -> Result<(Vec<Record>, Offset), ClientError> {
    let (mut records, mut next) = (Vec::new(), from);
    while !bytes.is_empty() && *budget > 0 {
        let mut end = from.checked_add(1).unwrap_or(from);
        let batch = RecordBatch::split_stored(&mut bytes).map_err(|e| e.to_string());
        let decoded = batch.and_then(|batch| {
            let header = batch.header();
            end = header.end_offset().ok_or("the batch has invalid offsets")?;
            record::decode(topic, partition, &batch)
        });
        match decoded {
            Ok((decoded, memory)) => {
                *budget = budget.saturating_sub(memory);
                // The first batch may start before the requested offset.
                records.extend(decoded.into_iter().filter(|r| r.offset >= next.get()));
                next = next.max(end);
            }
            Err(reason) if next == from => {
                return Err(ClientError::UnreadableBatch {
                    topic: topic.clone(),
                    partition,
                    offset: from.get(),
                    next_offset: end.get(),
                    reason,
                });
            }
            Err(_) => break,
        }
    }
    Ok((records, next))
}

/// Waits up to `wait` until `peer` has opened its replicas of `topic` as of the metadata log index
/// `index`.
pub(crate) async fn await_remote_replicas(
    node: &ClusterCoordinator,
    peer: &NodeName,
    (topic, index): (TopicId, LogIndex),
    wait: Duration,
) -> Result<(), String> {
    let request = FetchRequest::AwaitReplicas {
        topic,
        index,
        max_wait_ms: millis(wait),
    };
    let response = routing::call(node, peer, FETCH, (request, Bytes::new()), wait);
    response.await.map(drop)
}
