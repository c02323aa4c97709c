//! Fills the restored partitions that this node leads, as a mirror's copier would. Their promotion then aborts
//! the transactions that were open at the time of the backup.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::transaction::{Outcome, Producer};
use rivven_core_types::{BoxFuture, LeaderEpoch, Offset, PartitionId, RecordBatch};
use rivven_metadata::{BucketCommand, ClusterState, Download, RemoteChange};
use rivven_tiered_log::ledger::Damage;
use rivven_tiered_log::restore::{Piece, fill_hole, is_aborted, next_piece};
use rivven_tiered_log::{BlobError, Hole};

use crate::bucket::shared::{
    Attached, DEADLINE, PARTITIONS_PER_CALL, RETRY_PAUSE, Result, commit, failed, named, refused,
};
use crate::bucket::{BucketError, ProblemKind, damage, ledger};

const CONCURRENT_PARTITIONS: usize = 16;
/// An append may have to wait until a silent follower has left the ISR.
const APPEND_DEADLINE: Duration = Duration::from_secs(30);
/// A partition's turn ends after this time, so that small ones do not wait for large ones.
const TURN: Duration = Duration::from_secs(2);

type Job = (PartitionId, LeaderEpoch, Download);

/// The led partitions whose restore has stored all else.
fn due(bucket: Attached<'_>, state: &ClusterState) -> Vec<Job> {
    let unfinished = super::unopened(state).map(|restore| restore.id);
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
        let jobs = due(bucket, &state);
        let mut fault = None;
        let mut damage = None;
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
                    Err(BucketError::Refused(reason)) => {
                        damage = Some(format!("{}, {reason}", named(&state, id)))
                    }
                    Err(error) => fault = Some(format!("{}: {error}", named(&state, id))),
                }
            }
            if !changes.is_empty()
                && let Err(error) = commit(bucket.node, BucketCommand::Change(changes)).await
            {
                fault = Some(error.to_string());
            }
        }
        drop(state);
        bucket.notes().is_download_blocked = damage.is_some();
        let fault = damage.or(fault);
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
    let until = bucket.node.now() + TURN;
    let start = download
        .chains
        .first()
        .map_or(download.end, |first| first.start);
    let mut end = bucket.logs.mirror_log(id).await?.end;
    loop {
        let batches =
            match next_piece(&bucket.local.reader, &download.chains, end, download.end).await? {
                Piece::Batches(batches) => batches,
                Piece::GivenUp(hole) => skip(bucket, id, download, end, &hole, false).await?,
                Piece::Damaged(hole) => {
                    note_damage(bucket, id, download, &hole).await?;
                    skip(bucket, id, download, end, &hole, true).await?
                }
                _ => return Err(failed("a piece of the backup is unknown")),
            };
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

/// This cluster's own backups may share the object.
async fn note_damage(
    bucket: Attached<'_>,
    id: PartitionId,
    download: &Download,
    hole: &Hole,
) -> Result<()> {
    let mut chains = download.chains.iter();
    let chain = chains.find(|chain| (chain.start..chain.end).contains(&hole.offsets.start));
    // Any other hole comes from the markers for an earlier one.
    let is_object = matches!(hole.error, BlobError::Damaged(_) | BlobError::NotFound(_));
    let Some(chain) = chain.filter(|_| is_object) else {
        return Ok(());
    };
    let message = format!("{}, {hole}", named(&bucket.node.cluster_state(), id));
    let found = Damage::new(*chain, hole.offsets.clone(), &message);
    damage::note(bucket, vec![found]).await
}

/// The batches that stand for a hole, in a log that ends at `end`. A loss needs consent, and is recorded first.
async fn skip(
    bucket: Attached<'_>,
    id: PartitionId,
    download: &Download,
    end: Offset,
    hole: &Hole,
    has_records: bool,
) -> Result<Vec<RecordBatch>> {
    let reader = &bucket.local.reader;
    let mut lost = hole.offsets.clone();
    let mut open = Vec::new();
    for producer in bucket.logs.active_producers(id).await? {
        let Some(first) = producer.transaction_start else {
            continue;
        };
        let producer = Producer::new(producer.id, producer.epoch);
        if has_records {
            open.push(producer);
            lost.start = lost.start.min(first);
        } else if !is_aborted(reader, &download.chains, producer, first).await? {
            open.push(producer);
        }
    }
    // Offsets that were given up had been tiered, so all earlier transactions were decided before the backup. An
    // aborted one that is still open has its marker behind them, or else the reader had left it out.
    let outcome = if has_records {
        Outcome::Abort
    } else {
        Outcome::Commit
    };
    let batches = fill_hole(hole, &open, outcome, end, download.end, bucket.wall());
    let filled_to = batches.last().and_then(|last| last.header().end_offset());
    lost.end = lost.end.max(filled_to.unwrap_or_default());
    if has_records || lost.end > hole.offsets.end {
        let ledger = ledger::read(&bucket.node.cluster_state())?;
        let consent = ledger
            .last_restore()
            .filter(|last| last.id == download.restore);
        if !consent.is_some_and(|last| last.accepts_loss) {
            return Err(refused(format!(
                "{hole}; put the object back, or go on without it by `bucket restore --accept-loss`"
            )));
        }
        super::history::note_loss(bucket, id, lost).await?;
    }
    Ok(batches)
}
