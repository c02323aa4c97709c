//! Fills the restored partitions that this node leads, as a mirror's copier would. Their promotion then aborts
//! the transactions that were open at the time of the backup.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{
    BoxFuture, LeaderEpoch, Offset, PartitionId, RecordBatch, split_stored_batches,
};
use rivven_metadata::{BucketCommand, ClusterState, Download, RemoteChange};

use crate::bucket::ProblemKind;
use crate::bucket::shared::{
    Attached, DEADLINE, PARTITIONS_PER_CALL, RETRY_PAUSE, Result, failed, named,
};

const CONCURRENT_PARTITIONS: usize = 16;
/// An append may have to wait until a silent follower has left the ISR.
const APPEND_DEADLINE: Duration = Duration::from_secs(30);
/// A partition's turn ends after this time, so that small ones do not wait for large ones.
const TURN: Duration = Duration::from_secs(2);

type Job = (PartitionId, LeaderEpoch, Download);

/// The led partitions whose restore has stored all else.
fn due(bucket: Attached<'_>, state: &ClusterState) -> Vec<Job> {
    let unfinished = super::current(state).map(|restore| restore.id);
    let all = state
        .bucket()
        .partitions()
        .filter_map(|(id, record)| Some((id, record.download.as_ref()?)));
    all.filter(|(_, download)| Some(download.restore) != unfinished)
        .filter_map(|(id, download)| Some((id, bucket.leads(state, id)?, download.clone())))
        .collect()
}

/// Runs until the node stops.
pub(in crate::bucket) async fn run(bucket: Attached<'_>) {
    let mut states = bucket.node.watch_cluster_state();
    loop {
        let state = std::sync::Arc::clone(&states.borrow_and_update());
        let (jobs, mut fault) = (due(bucket, &state), None);
        let is_idle = jobs.is_empty();
        let mut turns = stream::iter(jobs)
            .map(|job| turn(bucket, job))
            .buffer_unordered(CONCURRENT_PARTITIONS)
            .ready_chunks(PARTITIONS_PER_CALL);
        while let Some(ended) = turns.next().await {
            let mut changes = Vec::new();
            for ((id, epoch, _), result) in ended {
                match result {
                    Ok(is_done) => {
                        changes.extend(is_done.then_some((id, epoch, RemoteChange::Downloaded)))
                    }
                    Err(error) => fault = Some(format!("{}: {error}", named(&state, id))),
                }
            }
            if !changes.is_empty()
                && let Err(error) = bucket.commit(BucketCommand::Change(changes)).await
            {
                fault = Some(error.to_string());
            }
        }
        drop(state);
        bucket.note(ProblemKind::Download, fault.as_ref());
        if is_idle || fault.is_some() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        if is_idle && states.changed().await.is_err() {
            return;
        }
    }
}

fn turn(bucket: Attached<'_>, job: Job) -> BoxFuture<'_, (Job, Result<bool>)> {
    Box::pin(async move {
        let result = fill(bucket, &job).await;
        (job, result)
    })
}

/// Returns whether the log is complete and committed.
async fn fill(bucket: Attached<'_>, &(id, epoch, ref download): &Job) -> Result<bool> {
    let (log, until) = (bucket.logs.mirror_log(id).await?, bucket.node.now() + TURN);
    let (start, mut end) = (
        download
            .chains
            .first()
            .map_or(download.end, |first| first.start),
        log.end,
    );
    loop {
        let batches = next_batches(bucket, download, start, end).await?;
        end = batches
            .last()
            .and_then(|last| last.header().end_offset())
            .unwrap_or(end);
        let appended = bucket
            .logs
            .append_mirrored([(id, (epoch, batches))].into(), APPEND_DEADLINE)
            .await
            .remove(&id);
        let appended = appended.ok_or_else(|| failed("the node is stopping"))??;
        if end >= download.end {
            // A partition with a history has begun its log at `start` already.
            if appended.log_start < start {
                bucket.logs.trim_mirror(id, epoch, start, DEADLINE).await?;
            }
            return Ok(true);
        }
        if bucket.node.now() >= until {
            return Ok(false);
        }
    }
}

/// The batches for a log that ends at `end`. A gap stands for the offsets before the backup's first batch.
async fn next_batches(
    bucket: Attached<'_>,
    download: &Download,
    start: Offset,
    end: Offset,
) -> Result<Vec<RecordBatch>> {
    let (from, mut batches) = (start.max(end), Vec::new());
    if from < download.end {
        batches = split_stored_batches(
            bucket
                .local
                .reader
                .read(&download.chains, from, usize::MAX)
                .await?
                .bytes,
        )?;
    }
    if let Some(first) = batches.first_mut()
        && let Some(rest) = first.gap_from(end)
    {
        *first = rest;
    }
    let base = batches
        .first()
        .and_then(|first| first.header().base())
        .unwrap_or(from);
    Ok(RecordBatch::gap(end, base).map_or(batches, |gap| vec![gap]))
}
