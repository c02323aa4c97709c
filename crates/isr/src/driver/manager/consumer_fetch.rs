//! Long polls of consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::ReplicationManager;
use super::inner::Inner;
use super::long_poll::{MAX_WAIT, group};
use crate::core::{FetchPartition, ReadRequest, ReadResult};
use crate::driver::api::read_budget::ReadBudget;
use crate::driver::command::{Command, ConsumerFetch, ReadOutcome};
use crate::error::ReplicationError;

/// The minimum pause before re-reading for a consumer that has some records but fewer than
/// `min_bytes`.
const READ_AGAIN: Duration = Duration::from_millis(10);
/// How long a read without `min_bytes` waits for a bucket. Its caller takes no records for the end of the log.
const REMOTE_WAIT: Duration = Duration::from_secs(2);
/// The pause before a failed download is tried again.
const REMOTE_RETRY: Duration = Duration::from_millis(500);

impl ReplicationManager {
    /// Reads committed batches, waiting up to `max_wait` for `min_bytes`. Results are in request
    /// order. A partition error or a redirect to a follower ends the wait. A partition whose high
    /// watermark is still below the requested offset keeps waiting.
    ///
    /// A `budget` is asked before each read. Records that it does not allow end the wait, and are
    /// reported as [`ReadResult::has_more`]. So are records that a bucket has not delivered in time.
    /// Without `min_bytes`, a read that finds nothing else waits 2 s for those, and then fails with
    /// [`ReplicationError::OffsetNotAvailable`].
    pub async fn read_batches(
        &self,
        request: &ReadRequest,
        budget: Option<&dyn ReadBudget>,
    ) -> Vec<Result<ReadResult, ReplicationError>> {
        let began = Instant::now();
        let wake = Arc::new(Notify::new());
        loop {
            let hard_limit = budget.and_then(ReadBudget::reserve);
            let mut responses = read_shards(&self.inner, request, hard_limit, &wake).await;
            let awaited = self.add_remote_records(request, hard_limit, &mut responses, &wake);
            let bytes: usize = responses.values().map(record_bytes).sum();
            let insists = bytes == 0 && request.min_bytes == 0 && !awaited.is_empty();
            let mut deadline = began
                + if insists {
                    REMOTE_WAIT
                } else {
                    request.max_wait.min(MAX_WAIT)
                };
            let complete = responses.len() == request.partitions.len();
            let waits = complete && responses.values().all(may_wait);
            // A response is limited to `max_bytes`, so waiting for more is pointless.
            let enough = !insists && bytes >= request.min_bytes.min(request.max_bytes.max(1));
            if !waits || enough || Instant::now() >= deadline {
                for index in awaited {
                    match responses.get_mut(&index) {
                        Some(Ok(read)) if !insists => read.has_more = true,
                        _ => {
                            drop(responses.insert(index, Err(ReplicationError::OffsetNotAvailable)))
                        }
                    }
                }
                // A stopped shard returns no result.
                let take = |index| {
                    responses
                        .remove(&index)
                        .unwrap_or(Err(ReplicationError::Shutdown))
                };
                return (0..request.partitions.len()).map(take).collect();
            }
            // Free the records before waiting: they may be large, and thousands of consumers may be
            // waiting.
            drop(responses);
            if let Some(budget) = budget {
                budget.release();
            }
            if bytes > 0 {
                // Without this pause, each new record would cause all available records to be read
                // again.
                tokio::time::sleep_until(deadline.min(Instant::now() + READ_AGAIN)).await;
            }
            if !awaited.is_empty() {
                deadline = deadline.min(Instant::now() + REMOTE_RETRY);
            }
            // Whether woken or timed out, the next iteration reads and responds as needed.
            let _elapsed = tokio::time::timeout_at(deadline, wake.notified()).await;
        }
    }
}

fn record_bytes(response: &ReadOutcome) -> usize {
    response.as_ref().map_or(0, ReadResult::record_bytes)
}

/// Reads each partition once, and returns the results by their index in the request.
///
/// Only the request's first partition with records may exceed the byte limits (KIP-74), so its
/// shard must be read first. If there are several shards, a pass that reads no records finds it.
/// No partition exceeds `hard_limit`, which bounds the whole response.
async fn read_shards(
    inner: &Arc<Inner>,
    request: &ReadRequest,
    hard_limit: Option<usize>,
    wake: &Arc<Notify>,
) -> BTreeMap<usize, ReadOutcome> {
    let wanted = || request.partitions.iter().copied().enumerate();
    let mut groups = group(wanted(), inner.shards.len(), |p| p.partition);
    let mut responses = BTreeMap::new();
    let reads_records = hard_limit != Some(0);
    let max_bytes = request.max_bytes.min(hard_limit.unwrap_or(usize::MAX));
    if groups.len() > 1 || !reads_records {
        let probes = groups.into_iter().map(|shard| (shard, Limit::default()));
        responses.extend(read_at_once(inner, probes.collect(), request, wake).await);
        let has_records = |(index, _): &(usize, FetchPartition)| {
            reads_records && matches!(responses.get(index), Some(Ok(fetched)) if fetched.has_more)
        };
        let unread = wanted().filter(has_records);
        groups = group(unread, inner.shards.len(), |p| p.partition);
    }
    let mut bytes = 0;
    let mut groups = groups.into_iter().peekable();
    while groups.peek().is_some() {
        let mut may_exceed = bytes == 0 && hard_limit.is_none();
        // Read several shards concurrently, as long as the response has room for the most that all
        // of them may return.
        let (mut wave, mut left) = (Vec::new(), max_bytes.saturating_sub(bytes));
        while let Some(shard) = groups.next_if(|shard| wave.is_empty() || most_bytes(shard) <= left)
        {
            let limit = Limit {
                max_bytes: left,
                may_exceed: may_exceed && wave.is_empty(),
                checks_size: hard_limit.is_some(),
            };
            left = left.saturating_sub(most_bytes(&shard));
            wave.push((shard, limit));
        }
        for (index, mut response) in read_at_once(inner, wave, request, wake).await {
            // Withhold these records if they no longer fit. That happens when a first batch has
            // exceeded its partition's limit.
            if let Ok(read) = &mut response
                && !may_exceed
                && bytes + read.record_bytes() > max_bytes
            {
                read.withhold();
            }
            bytes += record_bytes(&response);
            may_exceed &= bytes == 0;
            let _probed = responses.insert(index, response);
        }
    }
    responses
}

/// A shard and its partitions, each with its index in the request.
type ShardPart = (usize, Vec<(usize, FetchPartition)>);

fn most_bytes((_, partitions): &ShardPart) -> usize {
    let limits = partitions.iter().map(|(_, wanted)| wanted.max_bytes);
    limits.fold(0, usize::saturating_add)
}

/// Whether a consumer's fetch may keep waiting after this result for one partition. It may after
/// `OffsetNotAvailable`, because an advancing high watermark wakes the fetch in that case too.
const fn may_wait(result: &ReadOutcome) -> bool {
    match result {
        // Records that did not fit into this read will not fit into the next one either.
        Ok(fetched) => fetched.preferred_read_replica.is_none() && !fetched.has_more,
        Err(error) => matches!(error, ReplicationError::OffsetNotAvailable),
    }
}

/// The fields of a [`ConsumerFetch`] that limit its bytes. The default reads no records.
#[derive(Default, Clone, Copy)]
struct Limit {
    max_bytes: usize,
    may_exceed: bool,
    checks_size: bool,
}

/// A shard that has stopped returns no results.
async fn read_at_once(
    inner: &Arc<Inner>,
    parts: Vec<(ShardPart, Limit)>,
    request: &ReadRequest,
    wake: &Arc<Notify>,
) -> Vec<(usize, ReadOutcome)> {
    let mut reads = Vec::with_capacity(parts.len());
    for ((shard, partitions), limit) in parts {
        let (Some(shard), Some(mailbox)) = (inner.shards.get(shard), inner.mailboxes.get(shard))
        else {
            continue;
        };
        let (reply, response) = oneshot::channel();
        let command = Command::Read(ConsumerFetch {
            partitions,
            max_bytes: limit.max_bytes,
            may_exceed: limit.may_exceed,
            checks_size: limit.checks_size,
            // A pass that reads no records needs no read-ahead.
            is_read_ahead: limit.max_bytes == 0 && !limit.may_exceed,
            options: request.options.clone(),
            wake: Arc::clone(wake),
            _permit: Arc::clone(&mailbox.reads.0).acquire_owned().await.ok(),
            reply,
        });
        let _stopped = shard.send(command).await;
        reads.push(response);
    }
    let mut results = Vec::new();
    for read in reads {
        results.extend(read.await.unwrap_or_default());
    }
    results
}
