//! `/api/records`: a page of a topic's records, from whichever nodes lead its partitions.
//!
//! The node keeps nothing between requests. A response has the cursors for the pages around it.

mod cursor;
mod query;
mod row;
mod scan;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::{ClusterCoordinator, TopicReader};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use self::query::{Query, Start};
use self::scan::{Bounds, Budget, Scan};
use super::Admin;
use super::access::Caller;
use super::reply::{Refusal, Reply, internal, json, render};

pub(super) const PATH: &str = "/api/records";

/// Maximum number of requests that read at once, and how long a further one waits for its turn.
const MAX_SCANS: usize = 4;
const MAX_QUEUED: Duration = Duration::from_secs(1);
/// How long a leader may take to respond.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// A request stops reading after this time, or after so many bytes, read or decompressed.
const MAX_SCAN_TIME: Duration = Duration::from_secs(2);
const MAX_SCAN_BYTES: usize = 256 << 20;
/// A request reads from so many partitions at once, or from as many as their largest batches fit
/// into the bytes.
const MAX_READS: u32 = 16;
const MAX_BYTES_IN_FLIGHT: u32 = 32 << 20;

pub(super) async fn show(
    State(admin): State<Admin>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply {
    static SCANS: Semaphore = Semaphore::const_new(MAX_SCANS);
    let query = Query::parse(&uri)?;
    caller.may_read(&query.topic)?;
    let busy = "too many requests are reading records; try again";
    let permit = timeout(MAX_QUEUED, SCANS.acquire()).await;
    let permit = permit.map_err(|_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, busy))?;
    // The control runtime must not copy records. The task keeps its turn even if the client leaves.
    let task = admin.data.spawn(async move {
        let _permit = permit;
        read(&admin.coordinator, query).await
    });
    task.await.map_err(internal)?
}

async fn read(node: &ClusterCoordinator, query: Query) -> Reply {
    /// One request decodes at a time, which takes at most one core and one decompressed batch.
    static DECODER: Semaphore = Semaphore::const_new(1);
    let unknown = Refusal::not_found(format!("there is no topic {:?}", query.topic));
    let client = node.client().with_timeout(LEADER_TIMEOUT);
    let Ok(reader) = client.topic_reader(&query.topic) else {
        return Err(unknown);
    };
    let (id, count) = (reader.topic().id, reader.topic().partitions);
    let partitions = query.partitions_of(id, count)?;
    let bounds = bounds(&reader, partitions.clone(), query.start).await;
    let largest = node.cluster_state().topic_options(&id).max_message_bytes;
    let width = (MAX_BYTES_IN_FLIGHT / largest.max(1)).clamp(1, MAX_READS);
    let budget = Budget {
        bytes: MAX_SCAN_BYTES,
        until: Instant::now() + MAX_SCAN_TIME,
    };
    let mut scan = Scan::new(query, partitions.zip(bounds), budget);
    loop {
        let reads = scan.next_reads(width as usize);
        if reads.is_empty() {
            break;
        }
        let results = reader.batches(&reads).await;
        let _turn = DECODER.acquire().await.map_err(internal)?;
        let decode = tokio::task::spawn_blocking(move || {
            for (read, result) in reads.into_iter().zip(results) {
                scan.take(read, result.map_err(|error| error.to_string()));
            }
            scan
        });
        scan = decode.await.map_err(internal)?;
    }
    if node.cluster_state().topic_by_id(&id).is_none() {
        return Err(unknown);
    }
    render(move || json(&scan.into_page(id, count))).await
}

async fn bounds(
    reader: &TopicReader,
    partitions: Range<u32>,
    start: Start,
) -> Vec<Result<Bounds, String>> {
    let time = match start {
        Start::Time(time) => Some(time),
        _ => None,
    };
    let results = reader.offsets(partitions, time).await.into_iter();
    let results = results.map(|result| result.map_err(|error| error.to_string()));
    let bounds = results.map(|result| {
        result.map(|offsets| Bounds {
            log_start: offsets.log_start.get(),
            end: offsets.end.get(),
            at_time: offsets.at_timestamp.map(|offset| offset.get()),
        })
    });
    bounds.collect()
}
