//! Takes the backups that are requested or scheduled, on the group coordinator.

pub(super) mod cut;
pub(super) mod keys;
mod mirrors;
pub(super) mod partition;
pub(super) mod state;

use std::sync::Mutex;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_core_types::Term;
use rivven_metadata::ClusterState;
use rivven_tiered_log::backup::{Base, Draft, Manifest};
use rivven_tiered_log::ledger::{Attempt, Damage, Extent};
use rivven_tiered_log::save;

use super::shared::{Attached, RETRY_PAUSE, Result, Shared, failed, named, refused};
use super::{
    BackupProgress, BackupSchedule, BucketError, damage, ledger, ownership, summary, watching,
};
use crate::ClusterCoordinator;
use crate::backoff::Backoff;
use crate::jobs::OnEnd;
use crate::sync::lock;

/// A step is repeated for so many intervals before the backup fails. Retention and compaction then get as long
/// before a scheduled backup may hold them again.
const PATIENCE: u32 = 12;
const PARTITIONS_PER_BROKER: usize = 4;
/// The most missing objects of the history that one backup reports.
const MAX_INSPECTED: usize = 5;

/// Fails now where a backup would fail later.
async fn check(bucket: Attached<'_>) -> Result<()> {
    if keys::key(bucket, bucket.node.security().user_count())?.is_some() {
        keys::compare(bucket).await?;
    }
    ownership::check_marker(bucket).await
}

pub(super) async fn request(bucket: Attached<'_>, is_full: bool) -> Result<u64> {
    check(bucket).await?;
    let extent = if is_full {
        Extent::Full
    } else {
        Extent::Incremental
    };
    let mut after = 0;
    ledger::update(bucket.node, &mut |ledger, _| {
        after = ledger.request_backup(extent)?;
        Ok(())
    })
    .await?;
    Ok(after)
}

/// Removing the schedule needs no bucket.
pub(super) async fn schedule(
    node: &ClusterCoordinator,
    schedule: Option<BackupSchedule>,
) -> Result<()> {
    if let Some(schedule) = schedule {
        let bucket = Attached::of(node)?;
        let least = bucket.intervals(PATIENCE).as_secs().max(1);
        if u64::from(schedule.every_seconds) < least || schedule.keep == 0 {
            return Err(refused(format!(
                "a schedule needs a period of at least {least} s, and keeps at least one backup"
            )));
        }
        check(bucket).await?;
    }
    ledger::apply(node, |ledger, now| ledger.set_schedule(schedule, now)).await?;
    Ok(())
}

pub(super) async fn run(bucket: Attached<'_>) {
    let Some(term) = bucket.node.groups().leading_term().await else {
        return;
    };
    let mut rested_at = bucket.node.now();
    loop {
        let may_schedule = bucket.node.now() >= rested_at;
        let is_due = |state: &ClusterState| {
            ledger::read(state).is_ok_and(|ledger| {
                ledger.is_backup_due(ledger::time(bucket.node, &ledger), may_schedule)
            })
        };
        if bucket.wait_for(bucket.intervals(1), &is_due).await {
            let _ended = OnEnd(|| bucket.notes().backup = None);
            if let Err(error) = attempt(bucket, term, may_schedule).await {
                tracing::warn!(%error, "a backup has failed");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            rested_at = bucket.node.now() + bucket.intervals(PATIENCE);
        }
    }
}

/// Begins a backup, or goes on with one that an earlier coordinator has left, and records its end.
async fn attempt(bucket: Attached<'_>, term: Term, may_schedule: bool) -> Result<()> {
    let node = bucket.node;
    let mut begun = None;
    ledger::apply(node, |ledger, now| {
        begun = ledger.begin_backup(now, may_schedule)
    })
    .await?;
    let Some(attempt) = begun else {
        return Ok(());
    };
    let id = attempt.id;
    let has_ended =
        |state: &ClusterState| ledger::read(state).is_ok_and(|ledger| ledger.running() != Some(id));
    let taken = tokio::select! {
        biased;
        _ = bucket.wait_for(Duration::MAX, &has_ended) => return Ok(()),
        taken = Box::pin(take(bucket, term, attempt)) => taken,
    };
    let manifest = match taken {
        Ok(manifest) => manifest,
        // The next coordinator goes on with it.
        Err(error) if bucket.leading_term().await != Some(term) => return Err(error),
        Err(error) => {
            ledger::apply(node, |ledger, _| ledger.fail_backup(id, &error.to_string())).await?;
            return Err(error);
        }
    };
    let ended = ledger::update(node, &mut |ledger, _| {
        ledger.complete_backup(id)?;
        ledger.note_shared_damage(id, &manifest);
        Ok(())
    })
    .await?;
    tracing::info!(id, "a backup is complete");
    if ended.schedule().is_some() && summary::unreadable_history(node).await.is_none() {
        let stored = bucket.folder().manifests().await?;
        let tokens = bucket.folder().tokens().await?;
        ledger::apply(node, |ledger, _| {
            if ledger.check_alone(&tokens).is_ok() {
                ledger.prune_by_schedule(&stored);
            }
        })
        .await?;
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

async fn take(bucket: Attached<'_>, term: Term, attempt: Attempt) -> Result<Manifest> {
    patiently(bucket, || check(bucket)).await?;
    let mut draft = None;
    if let Some(number) = attempt.draft {
        draft = patiently(bucket, || async {
            Ok(bucket.folder().load_draft(number).await?)
        })
        .await?;
    }
    let mut saved = None;
    let draft = match draft {
        Some(draft) if attempt.resumes => draft,
        failed => {
            let base = patiently(bucket, || base(bucket, attempt, failed.clone())).await?;
            let draft = cut::draft(bucket, term, base).await?;
            saved = Some(patiently(bucket, || save_draft(bucket, attempt, &draft, None)).await?);
            draft
        }
    };
    let draft = upload(bucket, attempt, draft, saved).await?;
    let manifest = draft
        .manifest()
        .ok_or_else(|| failed("the uploads of a partition do not match its cut"))?;
    let name = bucket.layout().backup(attempt.id);
    patiently(bucket, || async {
        save(bucket.store(), &name, &manifest).await?;
        ownership::read_marker(bucket).await
    })
    .await?;
    Ok(manifest)
}

/// The earlier uploads whose objects are still there. It also looks for those of the history, which no backup can replace.
async fn base(bucket: Attached<'_>, attempt: Attempt, failed: Option<Draft>) -> Result<Base> {
    let folder = bucket.folder();
    let mut last = None;
    if let Some(id) = ledger::read(&bucket.node.cluster_state())?.newest() {
        last = folder.intact_manifest(id).await?;
        if last.is_none() {
            damage::note_manifest(bucket, id).await?;
        }
    }
    let last = last.filter(|_| attempt.base.is_some());
    let mut base = Base::new(last.as_ref(), failed);
    let state = bucket.node.cluster_state();
    let records = state.bucket().partitions();
    let history = Vec::from_iter(
        records
            .flat_map(|(_, record)| &record.remote.chains)
            .copied(),
    );
    let all = base.chains().chain(&history).copied().collect();
    let missing = folder.missing(all).await?;
    let ledger = ledger::read(&state)?;
    let damaged = ledger.damages().iter().map(|damage| damage.chain.id);
    let unusable = Vec::from_iter(missing.iter().map(|(chain, _)| chain.id).chain(damaged));
    base.forget(|chain| unusable.contains(&chain.id));
    let lost = missing.iter().filter(|(chain, _)| history.contains(chain));
    for (chain, offsets) in Vec::from_iter(lost.take(MAX_INSPECTED)) {
        let _the_reader_remembers_damage =
            bucket.local.reader.inspect(chain, offsets.start).await?;
        *Shared::of(bucket.node).reports.lock().await = None;
    }
    let mut found = Vec::new();
    for (chain, offsets) in missing {
        let name = named(&state, chain.partition);
        let last = offsets.end.get() - 1;
        let message = format!(
            "{name}, offsets {} to {last}: their objects are missing",
            offsets.start
        );
        found.push(Damage::new(chain, offsets, &message));
    }
    damage::note(bucket, found).await?;
    watching::store_damage(bucket).await?;
    Ok(base)
}

/// Stores a draft in the place of the one that this attempt has `saved` before. Returns its number.
async fn save_draft(
    bucket: Attached<'_>,
    attempt: Attempt,
    draft: &Draft,
    saved: Option<u64>,
) -> Result<u64> {
    let number = bucket.folder().save_draft(draft, bucket.entropy()).await?;
    ledger::update(bucket.node, &mut |ledger, _| {
        Ok(ledger.note_draft(attempt.id, number)?)
    })
    .await?;
    if let Some(old) = saved {
        let _the_sweeper_tries_again = bucket.folder().delete_draft(old).await;
    }
    Ok(number)
}

/// Completes all partitions, and saves the draft from time to time.
async fn upload(
    bucket: Attached<'_>,
    attempt: Attempt,
    draft: Draft,
    mut saved: Option<u64>,
) -> Result<Draft> {
    let pending = draft.pending();
    bucket.notes().backup = Some(BackupProgress {
        partitions: draft.partitions(),
        done: draft.partitions() - pending.len(),
        added_bytes: draft.added_bytes(),
    });
    let draft = Mutex::new(draft);
    let concurrency = PARTITIONS_PER_BROKER * bucket.node.cluster_state().broker_count().max(1);
    let copy = |(name, step)| partition::copy(bucket, name, step, &draft);
    let mut copying = Box::pin(
        stream::iter(pending)
            .map(Ok)
            .try_for_each_concurrent(concurrency, copy),
    );
    loop {
        let mut ended = tokio::time::timeout(bucket.intervals(1), &mut copying)
            .await
            .ok();
        if ended == Some(Ok(())) {
            return Ok(lock(&draft).clone());
        }
        // After a failure, the next backup takes what was uploaded.
        let checkpoint = lock(&draft).checkpoint();
        if let Some(checkpoint) = checkpoint {
            let mut saving = Box::pin(save_draft(bucket, attempt, &checkpoint, saved));
            let number = loop {
                tokio::select! {
                    biased;
                    number = &mut saving => break number,
                    result = &mut copying, if ended.is_none() => ended = Some(result),
                }
            };
            saved = number.ok().or(saved);
        }
        if let Some(result) = ended {
            return result.map(|()| lock(&draft).clone());
        }
    }
}
