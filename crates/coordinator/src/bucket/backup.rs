//! Takes the backups that are requested or scheduled, on the group coordinator.

pub(super) mod cut;
pub(super) mod partition;
pub(super) mod state;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_core_types::{Arrange as _, Gather as _, PartitionId, Term};
use rivven_metadata::ClusterState;
use rivven_tiered_log::backup::{Manifest, SavedLog, SavedTopic};
use rivven_tiered_log::{BlobError, load, save};

use self::state::SavedState;
use super::ledger::{self, Extent, Ledger};
use super::shared::{Attached, RETRY_PAUSE, Result, failed, refused};
use super::{BackupProgress, BackupSchedule, BucketError, catalog, ownership, restore};
use crate::backoff::Backoff;
use crate::jobs::OnEnd;

/// A step is repeated for so many intervals before the backup fails. Retention and compaction then get as long
/// before a scheduled backup may hold them again.
const PATIENCE: u32 = 12;
const PARTITIONS_PER_BROKER: usize = 4;
const MAX_REASON_CHARS: usize = 1_000;

/// Fails now where a backup would fail later.
async fn check(bucket: Attached<'_>) -> Result<()> {
    state::key(bucket, bucket.node.security().user_count())?;
    ownership::check_marker(bucket).await
}

pub(super) async fn request(bucket: Attached<'_>, is_full: bool) -> Result<u64> {
    check(bucket).await?;
    let request = |ledger: &mut Ledger| {
        if restore::unfinished(&bucket.node.cluster_state()).is_some() {
            return Err(failed(
                "a restore is running; wait for its end, or run `bucket cancel-restore`",
            ));
        }
        ledger.requested = ledger.requested.max(Some(if is_full {
            Extent::Full
        } else {
            Extent::Incremental
        }));
        Ok(())
    };
    Ok(ledger::update(bucket, &request).await?.last_attempt)
}

pub(super) async fn schedule(bucket: Attached<'_>, schedule: Option<BackupSchedule>) -> Result<()> {
    if let Some(schedule) = schedule {
        let least = bucket.intervals(PATIENCE).as_secs().max(1);
        if u64::from(schedule.every_seconds) < least || schedule.keep == 0 {
            return Err(refused(format!(
                "a schedule needs a period of at least {least} s, and keeps at least one backup"
            )));
        }
        check(bucket).await?;
    }
    let set = |ledger: &mut Ledger| {
        ledger.schedule = schedule.map(|schedule| (schedule, bucket.wall()));
        ledger.failure.take_if(|_| schedule.is_none());
        Ok(())
    };
    ledger::update(bucket, &set).await.map(drop)
}

pub(super) async fn run(bucket: Attached<'_>) {
    let Some(term) = bucket.node.groups().leading_term().await else {
        return;
    };
    let mut rested_at = bucket.node.now();
    loop {
        let is_due = |state: &ClusterState| {
            Ledger::of(state).is_ok_and(|ledger| {
                let age = bucket
                    .wall()
                    .0
                    .cast_unsigned()
                    .abs_diff(ledger.newest.unwrap_or(0))
                    / 1000;
                let is_scheduled = bucket.node.now() >= rested_at
                    && ledger
                        .schedule
                        .is_some_and(|(schedule, _)| age >= u64::from(schedule.every_seconds));
                ledger.running.is_some()
                    || (is_scheduled || ledger.requested.is_some())
                        && restore::unfinished(state).is_none()
            })
        };
        if bucket.wait_for(bucket.intervals(1), &is_due).await {
            let _ended = OnEnd(|| bucket.notes().backup = None);
            if let Err(error) = attempt(bucket, term).await {
                tracing::warn!(%error, "a backup has failed");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            rested_at = bucket.node.now() + bucket.intervals(PATIENCE);
        }
    }
}

/// Begins a backup, which replaces one that an earlier coordinator has left unfinished, and records its end.
async fn attempt(bucket: Attached<'_>, term: Term) -> Result<()> {
    let begin = |ledger: &mut Ledger| {
        if ledger.running.is_some() {
            ledger.discard(ledger.last_attempt);
        }
        ledger.running = ledger
            .running
            .max(ledger.requested.take())
            .or(Some(Extent::Incremental));
        ledger.last_attempt = bucket.wall().0.cast_unsigned().max(ledger.last_attempt + 1);
        Ok(())
    };
    let begun = ledger::update(bucket, &begin).await?;
    let (id, taken) = (
        begun.last_attempt,
        Box::pin(take(bucket, term, &begun)).await,
    );
    if taken.is_err() && bucket.leading_term().await != Some(term) {
        return taken;
    }
    let end = |ledger: &mut Ledger| {
        if ledger.last_attempt != id {
            return Err(failed("another node has begun it again"));
        }
        (ledger.running, ledger.failure) = (
            None,
            taken.as_ref().err().map(|error| {
                (
                    id,
                    error.to_string().chars().take(MAX_REASON_CHARS).collect(),
                )
            }),
        );
        match taken {
            Ok(()) => ledger.newest = Some(id),
            Err(_) => ledger.discard(id),
        }
        Ok(())
    };
    let ended = ledger::update(bucket, &end).await?;
    taken?;
    tracing::info!(id, "a backup is complete");
    if let Some((schedule, _)) = ended.schedule {
        catalog::prune(bucket, schedule.keep as usize).await?;
    }
    Ok(())
}

/// Repeats a step that fails, for a while.
async fn patiently<T, F: Future<Output = Result<T>>>(
    bucket: Attached<'_>,
    mut step: impl FnMut() -> F,
) -> Result<T> {
    let end = bucket.node.now() + bucket.intervals(PATIENCE);
    let mut backoff = Backoff::new(RETRY_PAUSE / 4, bucket.intervals(2));
    loop {
        match step().await {
            Err(BucketError::Failed(_)) if bucket.node.now() < end => backoff.wait().await,
            result => return result,
        }
    }
}

/// The logs of the backup that this one continues.
async fn base(bucket: Attached<'_>, ledger: &Ledger) -> Result<BTreeMap<PartitionId, SavedLog>> {
    let Some(id) = ledger
        .newest
        .filter(|_| ledger.running != Some(Extent::Full))
    else {
        return Ok(BTreeMap::new());
    };
    let manifest: Manifest = match load(bucket.store(), &bucket.layout().backup(id)).await {
        Err(BlobError::NotFound(_) | BlobError::Damaged(_)) => Manifest::default(),
        loaded => loaded?,
    };
    let logs = |topic: SavedTopic| {
        (0..)
            .map(move |index| PartitionId::new(topic.id, index))
            .zip(topic.logs)
    };
    Ok(manifest.topics.into_iter().flat_map(logs).gather())
}

async fn take(bucket: Attached<'_>, term: Term, ledger: &Ledger) -> Result<()> {
    patiently(bucket, || check(bucket)).await?;
    let mut base = patiently(bucket, || base(bucket, ledger)).await?;
    let moment = patiently(bucket, || cut::of_cluster(bucket, term)).await?;
    let mut manifest = Manifest::default();
    (manifest.time, manifest.state) = (
        bucket.wall(),
        SavedState::of(bucket, &moment).await?.encode()?,
    );
    bucket.notes().backup = Some(BackupProgress {
        partitions: moment.cuts.len(),
        ..BackupProgress::default()
    });
    let copy = |(id, cut)| {
        let mut log = base.remove(&id).unwrap_or_default();
        log.cut = cut;
        partition::copy(bucket, id, log)
    };
    let copies = stream::iter(moment.cuts)
        .map(copy)
        .buffer_unordered(PARTITIONS_PER_BROKER * moment.state.broker_count().max(1));
    let mut logs: BTreeMap<PartitionId, Option<SavedLog>> = copies.try_collect().await?;
    for topic in moment.state.topics() {
        let logs: Option<Vec<_>> = topic.partition_ids().map(|id| logs.remove(&id)?).collect();
        manifest
            .topics
            .extend(logs.map(|logs| SavedTopic::new(topic.id, topic.name.clone(), logs)));
    }
    manifest.topics.arrange_by(|a, b| a.name.cmp(&b.name));
    manifest.added_bytes = bucket.notes().backup.unwrap_or_default().added_bytes;
    let name = bucket.layout().backup(ledger.last_attempt);
    patiently(bucket, || async {
        save(bucket.store(), &name, &manifest).await?;
        ownership::read_marker(bucket).await
    })
    .await
}
