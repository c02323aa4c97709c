//! Stores all of a backup but its records, on the coordinator. Each step may be repeated.

pub(super) mod download;
pub(super) mod history;
mod planning;

use std::collections::BTreeSet;

use super::ports::Metadata;
use super::{Bucket, DEADLINE, OnEnd, ProblemKind, Result, Service};
use crate::backup::Manifest;
use crate::folder::Loans;
use crate::ledger::Restore;
use crate::obstacle::{lasting, passing};
use crate::{Layout, TopicId};

const REFUSAL_ADVICE: &str = "if the store can never serve one object again, remove that from the bucket, so that it counts as lost";

impl Service<'_> {
    /// The id of the restore that has yet to store all but the records.
    fn unopened_restore(self, state: &dyn Metadata) -> Option<u64> {
        Some(self.read(state).ok()?.restore()?.id)
    }

    /// The id of the restore that has anything left to do.
    pub(super) fn unfinished_restore(self, state: &dyn Metadata) -> Option<u64> {
        let downloading = || state.downloads().next().map(|(_, it)| it.restore);
        self.unopened_restore(state).or_else(downloading)
    }
}

impl Bucket<'_> {
    /// Ends a restore, and deletes those of its topics that serve no partition yet.
    pub async fn cancel_restore(self) -> Result<()> {
        let service = self.service();
        let running = service.unfinished_restore(&*self.node.current().await?);
        let id = running.ok_or_else(|| lasting("no restore is running"))?;
        let ledger = service.apply(|ledger, _| ledger.cancel_restore(id)).await?;
        if ledger.restore().is_some() {
            let has_ended = |state: &dyn Metadata| service.unopened_restore(state).is_none();
            if self.wait_for(DEADLINE, &has_ended).await {
                return Ok(());
            }
            return Err(passing(
                "the restore is cancelled, and will end after its current step",
            ));
        }
        delete_closed_topics(self).await?;
        let state = self.node.metadata();
        match state.downloads().find_map(|(id, _)| state.name(id.topic)) {
            Some(name) => Err(passing(format!(
                "clients may have written to some partitions of {name}, so its restore goes on until you delete the topic"
            ))),
            None => Ok(()),
        }
    }
}

pub(super) async fn run(bucket: Bucket<'_>) {
    let _resign = OnEnd(|| drop(bucket.notes().faults.remove(&ProblemKind::Restore)));
    let is_due = |state: &dyn Metadata| bucket.service().unopened_restore(state).is_some();
    loop {
        bucket.node.wait_until(&is_due).await;

        let result = Box::pin(complete(bucket)).await;
        bucket.note(ProblemKind::Restore, result.as_ref().err());
        if result.is_err() {
            tokio::time::sleep(bucket.intervals(1) / 2).await;
            if !is_due(&*bucket.node.metadata()) {
                bucket.note(ProblemKind::Restore, None::<&str>);
            }
        }
    }
}

/// Deletes the restored topics to which no client can have written.
async fn delete_closed_topics(bucket: Bucket<'_>) -> Result<()> {
    let state = bucket.node.current().await?;
    let is_closed = |topic: &TopicId| {
        state
            .partitions(*topic)
            .all(|id| state.download(id).is_some())
    };
    let closed = Vec::from_iter(state.topics().filter(is_closed));
    for id in closed {
        bucket.node.delete_topic(id).await?;
    }
    Ok(())
}

/// The manifest of a restore's backup, with only the topics that it takes.
async fn manifest(bucket: Bucket<'_>, restore: &Restore) -> Result<Manifest> {
    let mut manifest = bucket
        .folder()
        .manifest(restore.cluster, restore.backup)
        .await?;
    if let Some(name) = &restore.options.topic {
        manifest.topics.retain(|topic| topic.name == *name);
    }
    Ok(manifest)
}

async fn complete(bucket: Bucket<'_>) -> Result<()> {
    let service = bucket.service();
    let ledger = service.current_ledger().await?;
    let Some(restore) = ledger.restore() else {
        return Ok(());
    };
    if ledger.cancelled_restore() == Some(restore.id) {
        delete_closed_topics(bucket).await?;
        service
            .apply(|ledger, _| ledger.drop_restore(restore.id))
            .await?;
        return Ok(());
    }
    let manifest = manifest(bucket, restore).await?;
    // A cluster that cannot write to its bucket reads no history in place.
    if ledger.is_marked {
        borrow(bucket, restore, &manifest).await?;
        if restore.options.topic.is_none() && restore.cluster != bucket.cluster {
            let is_drill = ledger.last_restore().is_some_and(|last| last.is_drill);
            bucket
                .folder()
                .note_origin(restore.cluster, is_drill)
                .await?;
        }
    }
    let schedule = bucket.node.restore(restore, &manifest).await?;
    service
        .apply(|ledger, now| ledger.complete_restore(restore.id, schedule, now))
        .await?;
    Ok(())
}

/// The chains of a backup that are in the folders of other clusters.
fn loans(bucket: Bucket<'_>, manifest: &Manifest) -> Loans {
    let mut loans = Loans::new();
    for chain in manifest.chains() {
        if chain.cluster != bucket.cluster && !chain.is_hollow() {
            loans.entry(chain.cluster).or_default().insert(*chain);
        }
    }
    loans
}

/// Keeps other clusters from deleting the backup's objects.
async fn borrow(bucket: Bucket<'_>, restore: &Restore, manifest: &Manifest) -> Result<()> {
    let folder = bucket.folder();
    let loans = loans(bucket, manifest);
    bucket
        .service()
        .apply(|ledger, _| ledger.lenders.extend(loans.keys()))
        .await?;
    let read = BTreeSet::from_iter(bucket.node.metadata().chains().copied());
    for (lender, chains) in &loans {
        if !chains.is_subset(&read) {
            let borrowed = folder.borrow(*lender, chains, bucket.entropy()).await;
            // A download fails if it meets a deleted object, so it may go on while the sweeper tries the loan again.
            if restore.options.reads_in_place(manifest) {
                borrowed?;
            }
        }
    }
    // If the manifest is still there, it has kept the objects until now.
    let name = Layout::of(restore.cluster).backup(restore.backup);
    bucket.store().read(&name, Some(0..1)).await?;
    Ok(())
}
