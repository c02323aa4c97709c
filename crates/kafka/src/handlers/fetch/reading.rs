//! Reads records within the response memory budget.
//!
//! Without a reservation, records count against the budget only when they are written to the
//! socket. Many consumers could then all read before any of them is counted.

use std::time::Duration;

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{BatchHeader, Offset, PartitionId};
use tokio::time::{Instant, sleep_until};

use crate::broker::{FetchPartition, FetchRequest, Fetched, FetchedRecords};
use crate::handlers::{Context, SMALL_RESPONSE_BYTES, within};

/// The minimum pause before reading again for a consumer that has fewer than `min_bytes`.
const READ_AGAIN: Duration = Duration::from_millis(10);

fn record_bytes(fetched: &Fetched) -> usize {
    fetched.result.as_ref().map_or(0, |read| read.records.len())
}

fn has_min_bytes(fetched: &[Fetched], request: &FetchRequest) -> bool {
    fetched.iter().map(record_bytes).sum::<usize>() >= request.min_bytes
}

/// Reads the records that are already available, with memory reserved for the response.
async fn read_reserved(
    context: &Context,
    request: &FetchRequest,
    max_batch_bytes: usize,
) -> Vec<Fetched> {
    let memory = &context.client.responses;
    memory.pool().wait_for_space().await;
    let _reserved = memory.charge(request.max_bytes.max(max_batch_bytes));
    let at_once = FetchRequest {
        max_wait: Duration::ZERO,
        ..request.clone()
    };
    let fetched = within(request.max_wait, context.broker.fetch(at_once)).await;
    fetched.unwrap_or_default()
}

/// Reads from topics whose batches have at most the default size.
async fn read_small(context: &Context, request: FetchRequest) -> Vec<Fetched> {
    if !context.client.is_caught_up() {
        let fetched = read_reserved(context, &request, MAX_RECORD_BATCH_BYTES).await;
        if has_min_bytes(&fetched, &request) || request.max_wait.is_zero() {
            return fetched;
        }
    }
    // A long poll reserves no memory, because it returns as soon as a few records are available.
    let fetched = within(request.max_wait, context.broker.fetch(request)).await;
    fetched.unwrap_or_default()
}

/// Reads from topics that allow larger batches. One such batch wakes all long polls, so they wait
/// without reading, and then reserve memory.
async fn read_large(
    context: &Context,
    request: FetchRequest,
    max_batch_bytes: usize,
) -> Vec<Fetched> {
    let deadline = Instant::now() + request.max_wait;
    let mut unseen = request.clone();
    loop {
        unseen.max_wait = deadline.saturating_duration_since(Instant::now());
        within(
            unseen.max_wait,
            context.broker.wait_for_records(unseen.clone()),
        )
        .await;
        let fetched = read_reserved(context, &request, max_batch_bytes).await;
        if has_min_bytes(&fetched, &request) || Instant::now() >= deadline {
            return fetched;
        }
        let reads = request.partitions.iter().zip(&fetched);
        let ends = reads.map(|(asked, fetched)| {
            let offset = log_end(asked.offset, fetched.result.as_ref().ok()?)?;
            Some(FetchPartition { offset, ..*asked })
        });
        // Waiting does not help after an error, a redirect or a response that is full.
        let Some(ends) = ends.collect() else {
            return fetched;
        };
        unseen.partitions = ends;
        drop(fetched);
        sleep_until(deadline.min(Instant::now() + READ_AGAIN)).await;
    }
}

/// The offset after a read from `from`, if the read has reached the high watermark.
fn log_end(from: Offset, read: &FetchedRecords) -> Option<Offset> {
    let (mut rest, mut end) = (read.records.as_ref(), from);
    while let Ok(header) = BatchHeader::parse(rest) {
        (rest, end) = (rest.get(header.total_bytes..)?, header.end_offset()?);
    }
    (end >= read.high_watermark && read.preferred_read_replica.is_none()).then_some(end)
}

/// Reads the partitions, none of whose batches should exceed `max_batch_bytes`.
pub(super) async fn read(
    context: &Context,
    request: FetchRequest,
    max_batch_bytes: usize,
) -> Vec<Fetched> {
    if request.partitions.is_empty() {
        return Vec::new();
    }
    let partitions: Vec<PartitionId> = request.partitions.iter().map(|p| p.partition).collect();
    let fetched = if max_batch_bytes > MAX_RECORD_BATCH_BYTES {
        read_large(context, request, max_batch_bytes).await
    } else {
        read_small(context, request).await
    };
    if fetched.len() != partitions.len() {
        let (requested, received) = (partitions.len(), fetched.len());
        tracing::warn!(
            requested,
            received,
            "the broker returned too few fetch results"
        );
    }
    let bytes: usize = fetched.iter().map(record_bytes).sum();
    context.client.set_caught_up(bytes <= SMALL_RESPONSE_BYTES);
    // A leader that has lost the controller and cannot commit still serves its committed records.
    // Once the client has read them all, redirect it, because newer records can only be on another
    // broker.
    let at_end = partitions
        .into_iter()
        .zip(&fetched)
        .filter(|(_, fetched)| record_bytes(fetched) == 0);
    context.redirect_if_isolated(at_end.map(|(partition, _)| partition));
    fetched
}
