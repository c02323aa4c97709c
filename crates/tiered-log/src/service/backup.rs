//! Takes the backups that are requested or scheduled, on the coordinator.

mod partition;

use std::pin::pin;
use std::sync::Mutex;

use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_core_types::Unpoisoned as _;

use super::ports::{Metadata, Term};
use super::{
    BackupProgress, BackupSchedule, Bucket, DEADLINE, OnEnd, RETRY_PAUSE, Result, Service, damage,
    ownership, watching,
};
use crate::backup::{Base, Draft, Manifest};
use crate::ledger::{Attempt, Damage, Extent};
use crate::obstacle::{lasting, passing};
use crate::{BlobError, save};

/// A step is repeated for so many intervals before the backup fails. Retention and compaction then get as long
/// before a scheduled backup may hold them again.
const PATIENCE: u32 = 12;
const PARTITIONS_PER_BROKER: usize = 4;
/// The most missing objects of the history that one backup reports.
const MAX_INSPECTED: usize = 5;

/// Fails now where a backup would fail later.
async fn check(bucket: Bucket<'_>) -> Result<()> {
    bucket.node.check_backup().await?;
    ownership::check_marker(bucket).await
}

impl Bucket<'_> {
    /// Asks for a backup, whose id will be above the returned number. A full one uploads all untiered records again.
    pub async fn request_backup(self, is_full: bool) -> Result<u64> {
        check(self).await?;
        let extent = if is_full {
            Extent::Full
        } else {
            Extent::Incremental
        };
        let mut after = 0;
        self.service()
            .update(&mut |ledger, _| {
                after = ledger.request_backup(extent)?;
                Ok(())
            })
            .await?;
        Ok(after)
    }
}

impl Service<'_> {
    /// The id of the backup for which [`Bucket::request_backup`] has returned `after`. Call it once a backup above that
    /// is complete. It fails if that may only be a later one.
    pub async fn requested_backup(self, after: u64) -> Result<u64> {
        self.current_ledger().await?.outcome(after)
    }

    /// The schedule of backups, as this node knows it.
    pub fn schedule(self) -> Result<Option<BackupSchedule>> {
        Ok(self.ledger()?.schedule())
    }

    /// Sets or removes the schedule of backups. Only setting it needs a bucket.
    pub async fn set_schedule(self, schedule: Option<BackupSchedule>) -> Result<()> {
        if let Some(schedule) = schedule {
            let bucket = self.bucket()?;
            let least = bucket.intervals(PATIENCE).as_secs().max(1);
            if u64::from(schedule.every_seconds) < least || schedule.keep == 0 {
                return Err(lasting(format!(
                    "a schedule needs a period of at least {least} s, and keeps at least one backup"
                )));
            }
            check(bucket).await?;
        }
        self.apply(|ledger, now| ledger.set_schedule(schedule, now))
            .await?;
        Ok(())
    }
}

pub(super) async fn run(bucket: Bucket<'_>) {
    let term = loop {
        match bucket.node.leading_term().await {
            Some(term) => break term,
            // The term is only beginning, or its end is about to drop this task.
            None => tokio::time::sleep(RETRY_PAUSE).await,
        }
    };
    let mut rested_at = bucket.node.now();
    loop {
        let may_schedule = bucket.node.now() >= rested_at;
        let is_due = |state: &dyn Metadata| {
            bucket.service().read(state).is_ok_and(|ledger| {
                ledger.is_backup_due(bucket.service().time(&ledger), may_schedule)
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
async fn attempt(bucket: Bucket<'_>, term: Term, may_schedule: bool) -> Result<()> {
    // A bucket that is down must let the attempt begin, so that it fails.
    let listed = tokio::time::timeout(DEADLINE, bucket.folder().manifests()).await;
    let stored = listed.ok().and_then(|it| it.ok()).unwrap_or_default();
    let mut begun = None;
    bucket
        .service()
        .apply(|ledger, now| {
            begun = ledger.begin_backup(now, may_schedule);
            if let Some(attempt) = &mut begun {
                ledger.renumber(attempt, &stored, now, bucket.random());
            }
        })
        .await?;
    let Some(attempt) = begun else {
        return Ok(());
    };
    let id = attempt.id;
    let has_ended = |state: &dyn Metadata| {
        bucket
            .service()
            .read(state)
            .is_ok_and(|ledger| ledger.running() != Some(id))
    };
    let taking = Box::pin(take(bucket, term, attempt));
    let Either::Right((taken, _)) = select(bucket.node.wait_until(&has_ended), taking).await else {
        return Ok(());
    };
    let manifest = match taken {
        Ok(manifest) => manifest,
        // The next coordinator goes on with it.
        Err(error) if bucket.node.leading_term().await != Some(term) => return Err(error),
        Err(error) => {
            bucket
                .service()
                .apply(|ledger, _| ledger.fail_backup(id, &error.to_string()))
                .await?;
            return Err(error);
        }
    };
    let ended = bucket
        .service()
        .update(&mut |ledger, _| {
            ledger.complete_backup(id)?;
            ledger.note_shared_damage(id, &manifest);
            Ok(())
        })
        .await?;
    tracing::info!(id, "a backup is complete");
    if ended.schedule().is_some() && bucket.service().unreadable_history().await.is_none() {
        let stored = damage::manifests(bucket).await?;
        let tokens = bucket.folder().tokens().await?;
        bucket
            .service()
            .apply(|ledger, _| {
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
    bucket: Bucket<'_>,
    mut step: impl FnMut() -> F,
) -> Result<T> {
    let end = bucket.node.now() + bucket.intervals(PATIENCE);
    let mut pause = RETRY_PAUSE / 4;
    loop {
        match step().await {
            Err(error) if !error.is_lasting && bucket.node.now() < end => {}
            result => return result,
        }
        pause = pause.min(bucket.intervals(2));
        tokio::time::sleep(pause).await;
        pause *= 2;
    }
}

async fn take(bucket: Bucket<'_>, term: Term, attempt: Attempt) -> Result<Manifest> {
    patiently(bucket, || check(bucket)).await?;
    let mut draft = None;
    if let Some(number) = attempt.draft {
        draft = patiently(bucket, || async {
            // The cut is worth waiting for, whereas mere uploads can be repeated.
            if attempt.resumes {
                Ok(bucket.folder().load_draft(number).await?)
            } else {
                Ok(bucket.folder().served_draft(number).await?)
            }
        })
        .await?;
    }
    let mut saved = None;
    let draft = match draft {
        Some(draft) if attempt.resumes => draft,
        None if attempt.resumes => {
            return Err(lasting(
                "it was interrupted, and its draft is lost; take another backup",
            ));
        }
        failed => {
            let base = patiently(bucket, || base(bucket, attempt, failed.clone())).await?;
            let draft = patiently(bucket, || bucket.node.cut(term, base.clone())).await?;
            saved = Some(patiently(bucket, || save_draft(bucket, attempt, &draft, None)).await?);
            draft
        }
    };
    let draft = upload(bucket, attempt, draft, saved).await?;
    let manifest = draft
        .manifest()
        .ok_or_else(|| passing("the uploads of a partition do not match its cut"))?;
    patiently(bucket, || check_objects(bucket, &manifest)).await?;
    let name = bucket.layout().backup(attempt.id);
    patiently(bucket, || async {
        let saved = save(bucket.store(), &name, &manifest).await;
        // An object is never overwritten, so one that was stored badly must go. A readable one may be a twin's.
        if let Err(BlobError::Damaged(_)) = saved
            && let Err(BlobError::Damaged(_)) =
                bucket.folder().manifest(bucket.cluster, attempt.id).await
        {
            bucket.store().delete(&name).await?;
        }
        saved?;
        ownership::read_marker(bucket).await
    })
    .await?;
    Ok(manifest)
}

/// Fails if the backup's own uploads were lost while it ran. Damage in the history is only stored, because another
/// backup would share that too.
async fn check_objects(bucket: Bucket<'_>, manifest: &Manifest) -> Result<()> {
    let missing = damage::missing(bucket, manifest).await?;
    if missing.is_empty() {
        return Ok(());
    }
    // In another bucket, all objects are missing.
    ownership::read_marker(bucket).await?;
    let is_upload = |damage: &&Damage| {
        manifest
            .logs()
            .any(|(_, log)| log.copy == Some(damage.chain))
    };
    let lost = missing.iter().find(is_upload).map(|it| it.message.clone());
    damage::note(bucket, missing).await?;
    match lost {
        Some(lost) => Err(lasting(format!(
            "{lost}; the next backup uploads them again"
        ))),
        None => Ok(()),
    }
}

/// The earlier uploads whose objects are still there. It also looks for those of the history, which no backup can replace.
async fn base(bucket: Bucket<'_>, attempt: Attempt, failed: Option<Draft>) -> Result<Base> {
    let folder = bucket.folder();
    damage::manifests(bucket).await?;
    let mut last = None;
    if let Some(id) = bucket.service().ledger()?.newest() {
        last = damage::manifest(bucket, bucket.cluster, id).await?.ok();
    }
    let last = last.filter(|_| attempt.base.is_some());
    let mut base = Base::new(last.as_ref(), failed);
    let state = bucket.node.metadata();
    let records = state.records();
    let history = Vec::from_iter(
        records
            .flat_map(|(_, record)| &record.remote.chains)
            .copied(),
    );
    let all = base.chains().chain(&history).copied().collect();
    let missing = folder.missing(all).await?;
    let ledger = bucket.service().read(&*state)?;
    let damaged = ledger.damages().iter().map(|damage| damage.chain.id);
    let unusable = Vec::from_iter(missing.iter().map(|(chain, _)| chain.id).chain(damaged));
    base.forget(|chain| unusable.contains(&chain.id));
    let lost = missing.iter().filter(|(chain, _)| history.contains(chain));
    for (chain, offsets) in Vec::from_iter(lost.take(MAX_INSPECTED)) {
        let _the_reader_remembers_damage = bucket.local.reader.inspect(chain, offsets.start).await;
        *bucket.memory.reports.lock().await = None;
    }
    let mut found = Vec::new();
    for (chain, offsets) in missing {
        let name = state.named(chain.partition);
        found.push(Damage::missing(&name, chain, offsets));
    }
    damage::note(bucket, found).await?;
    watching::store_damage(bucket).await?;
    Ok(base)
}

/// Stores a draft in the place of the one that this attempt has `saved` before. Returns its number.
async fn save_draft(
    bucket: Bucket<'_>,
    attempt: Attempt,
    draft: &Draft,
    saved: Option<u64>,
) -> Result<u64> {
    let number = bucket.folder().save_draft(draft, bucket.entropy()).await?;
    bucket
        .service()
        .update(&mut |ledger, _| ledger.note_draft(attempt.id, number))
        .await?;
    if let Some(old) = saved {
        let _the_sweeper_tries_again = bucket.folder().delete_draft(old).await;
    }
    Ok(number)
}

/// Completes all partitions, and saves the draft from time to time.
async fn upload(
    bucket: Bucket<'_>,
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
    let concurrency = PARTITIONS_PER_BROKER * bucket.node.metadata().nodes().len().max(1);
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
            return Ok(draft.lock().unpoisoned().clone());
        }
        // After a failure, the next backup takes what was uploaded.
        let checkpoint = draft.lock().unpoisoned().checkpoint();
        if let Some(checkpoint) = checkpoint {
            let mut saving = pin!(save_draft(bucket, attempt, &checkpoint, saved));
            let number = match ended {
                Some(_) => saving.await,
                None => match select(&mut saving, &mut copying).await {
                    Either::Left((number, _)) => number,
                    Either::Right((result, saving)) => {
                        ended = Some(result);
                        saving.await
                    }
                },
            };
            saved = number.ok().or(saved);
        }
        if let Some(result) = ended {
            return result.map(|()| draft.lock().unpoisoned().clone());
        }
    }
}
