//! Chooses the backup of a restore, and checks that the bucket and the disks allow it.

use std::time::Duration;

use crate::backup::Manifest;
use crate::ledger::Restore;
use crate::obstacle::{lasting, passing};
use crate::service::{
    BackupSummary, Bucket, RestoreOptions, RestorePlan, Result, damage, ownership,
};

/// The most missing places that a plan names.
const MAX_NAMED: usize = 5;
/// How long the plan looks for missing objects. The downloads and the check of the history find the others.
const LISTING_TIME: Duration = Duration::from_secs(12);

impl Bucket<'_> {
    /// Checks a restore, and begins it unless it is a dry run. The cluster completes it in the background.
    pub async fn restore(self, options: RestoreOptions) -> Result<RestorePlan> {
        let restore = choose(self, options).await?;
        let options = &restore.options;
        let manifest = super::manifest(self, &restore).await?;
        let mut plan = RestorePlan {
            id: restore.id,
            backup: BackupSummary::of(restore.backup, restore.cluster, &manifest),
            download_bytes: 0,
            notes: Vec::new(),
        };
        if options.backup.is_none() && restore.cluster != self.cluster {
            let note = format!(
                "this is the newest backup that the bucket has of the cluster {}",
                restore.cluster
            );
            plan.notes.push(note);
        }
        let disk_bytes = self.node.plan(&restore, &manifest, &mut plan).await?;
        check_room(self, disk_bytes).await?;
        plan.notes
            .extend(check_writable(self, &manifest, options).await?);
        plan.notes
            .extend(check_objects(self, &manifest, options).await?);
        plan.backup.damage = self
            .service()
            .ledger()?
            .damage_in(restore.backup, &manifest);
        if let Some(damage) = plan.backup.damage.first() {
            plan.notes
                .push(format!("this backup was found damaged: {damage}"));
        }
        if !options.is_dry_run {
            let topics = manifest.topics.len();
            self.service()
                .update(&mut |ledger, _| ledger.begin_restore(&restore, topics, self.cluster))
                .await?;
        }
        Ok(plan)
    }
}

async fn choose(bucket: Bucket<'_>, options: RestoreOptions) -> Result<Restore> {
    options.check()?;
    let all = bucket.backups().await?;
    let (id, cluster) = bucket.folder().choose(&all, &options).await?;
    let state = bucket.node.current().await?;
    if options.backup.is_none() {
        let ledger = bucket.service().read(&*state)?;
        bucket.folder().check_choice(&ledger, id, cluster).await?;
    }
    if options.accepts_loss || options.is_drill {
        state.require_upgrade()?;
    }
    if bucket.service().unfinished_restore(&*state).is_some() {
        return Err(lasting("a restore is running; `bucket status` shows it"));
    }
    if options.topic.is_none()
        && let Some(name) = state.topics().find_map(|id| state.name(id))
    {
        return Err(lasting(format!(
            "a whole backup goes only into a cluster without topics, and this one has {name}; name a topic to \
             restore, or use a new cluster"
        )));
    }
    // The id has 53 bits, which every JSON parser keeps.
    Ok(Restore::new(bucket.random() >> 11, cluster, id, options))
}

async fn check_room(bucket: Bucket<'_>, disk_bytes: u64) -> Result<()> {
    let reports = bucket.service().reports().await;
    let free: Option<u64> = reports.iter().map(|report| report.free_bytes).sum();
    match free {
        Some(free) if free < disk_bytes => Err(lasting(format!(
            "the replicas need {} MiB, and the nodes have {} MiB free",
            disk_bytes >> 20,
            free >> 20
        ))),
        _ => Ok(()),
    }
}

async fn try_writing(bucket: Bucket<'_>, manifest: &Manifest) -> Result<()> {
    if !bucket.service().ledger()?.is_marked {
        ownership::mark(bucket).await?;
    }
    for lender in super::loans(bucket, manifest).into_keys() {
        bucket.folder().probe(lender).await?;
    }
    Ok(())
}

/// Only a cluster that can write a loan may read history in place.
async fn check_writable(
    bucket: Bucket<'_>,
    manifest: &Manifest,
    options: &RestoreOptions,
) -> Result<Option<String>> {
    let Err(error) = try_writing(bucket, manifest).await else {
        return Ok(None);
    };
    if options.reads_in_place(manifest) {
        return Err(passing(format!(
            "this cluster cannot write to the bucket ({error}); if that is read-only, add `--set remote.storage.enable=false`"
        )));
    }
    let note = "this cluster cannot write to the bucket, so the backup must not be pruned during the restore";
    Ok(Some(note.to_owned()))
}

/// Looks whether the bucket lists all objects.
async fn check_objects(
    bucket: Bucket<'_>,
    manifest: &Manifest,
    options: &RestoreOptions,
) -> Result<Option<String>> {
    let listing = damage::missing(bucket, manifest);
    let Ok(missing) = tokio::time::timeout(LISTING_TIME, listing).await else {
        let note = "there were too many objects to look for missing ones in advance";
        return Ok(Some(note.to_owned()));
    };
    let missing = missing?;
    if missing.is_empty() {
        return Ok(None);
    }
    let mut places = Vec::new();
    for damage in missing.iter().take(MAX_NAMED) {
        let name = manifest.partition_with(&damage.chain);
        let last = damage.offsets.end.get() - 1;
        places.push(format!(
            "{name} from offset {} to {last}",
            damage.offsets.start
        ));
    }
    if missing.len() > MAX_NAMED {
        places.push("and others".to_owned());
    }
    // This cluster's own backups may share them.
    damage::note(bucket, missing).await?;
    let note = format!(
        "these records are missing from the bucket: {}",
        places.join(", ")
    );
    if options.accepts_loss {
        return Ok(Some(note));
    }
    Err(lasting(format!(
        "{note}; put their objects back, or add --accept-loss to restore the rest"
    )))
}
