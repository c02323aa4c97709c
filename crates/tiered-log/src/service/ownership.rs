//! Whether this is the cluster's bucket, and whether the cluster is alone in its folder.
//!
//! The *marker* is created once. A node that does not see it has another bucket than its peers.

use super::{Bucket, DEADLINE, ProblemKind, Result, damage};
use crate::ledger::Ledger;
use crate::obstacle::{lasting, passing};
use crate::ownership::{LOOK, Ownership};
use crate::{BlobError, ClusterId};

pub(super) async fn mark(bucket: Bucket<'_>) -> Result<()> {
    let marked = bucket.folder().mark().await.map_err(passing);
    bucket.notes().marking_error = marked.clone().err();
    marked?;
    let ledger = bucket.service().ledger()?;
    if ledger.last_restore().is_some_and(|last| last.is_drill) {
        // The restore could not write this. Only the flag of a drill's origin counts.
        bucket.folder().note_origin(bucket.cluster, true).await?;
    }
    bucket
        .service()
        .apply(|ledger, _| ledger.is_marked = true)
        .await?;
    Ok(())
}

impl Bucket<'_> {
    /// States that a twin or a borrower is gone for good.
    pub async fn forget(self, name: &str) -> Result<()> {
        self.folder().forget(name).await
    }

    /// Accepts this node's bucket as the cluster's, although it lacks what the cluster has stored so far.
    /// The tiered records that it lacks count as damage, until they are put back or [skipped](Self::skip).
    pub async fn accept(self) -> Result<()> {
        match read_marker(self).await {
            Ok(()) => return Err(lasting("this is the cluster's bucket already")),
            Err(error) if !self.notes().lacks_marker => return Err(error),
            Err(_) => {}
        }
        let stored = self.folder().manifests().await?;
        self.service()
            .apply(|ledger, _| ledger.forget_missing(&stored))
            .await?;
        // This comes before the marker, so that the call can be repeated after a failure.
        damage::note_missing_history(self).await?;
        mark(self).await
    }

    /// Takes the next step in the removal of another cluster's folder. Call it on one node until it returns `true`.
    pub async fn remove_cluster(self, cluster: ClusterId) -> Result<bool> {
        let now = self.node.now();
        let folder = self.folder();
        // The loan in that cluster's folder says this too, but it may be lost.
        if self
            .service()
            .current_ledger()
            .await?
            .lenders
            .contains(&cluster)
        {
            return Err(lasting(
                "this cluster was restored from it, and still needs its objects",
            ));
        }
        let begun = self.notes().removal.filter(|it| it.cluster == cluster);
        let removal = match begun {
            Some(removal) => removal,
            None => {
                folder
                    .begin_removal(cluster, now, self.intervals(1))
                    .await?
            }
        };
        // After a failure, that cluster may not have been able to answer. The wait then begins anew.
        self.notes().removal = None;
        let is_gone = folder.continue_removal(removal, now).await?;
        self.notes().removal = (!is_gone).then_some(removal);
        Ok(is_gone)
    }
}

/// Fails unless this node has seen the marker within the last interval, or sees it now.
pub(super) async fn check_marker(bucket: Bucket<'_>) -> Result<()> {
    let is_recent = |at| bucket.node.now().since(at) < bucket.intervals(1);
    if bucket.notes().marker_seen_at.is_some_and(is_recent) {
        return Ok(());
    }
    read_marker(bucket).await
}

pub(super) async fn read_marker(bucket: Bucket<'_>) -> Result<()> {
    let now = bucket.node.now();
    let marker = bucket.layout().marker();
    let is_marked = bucket
        .wait_for(DEADLINE / 2, &|state| {
            bucket
                .service()
                .read(state)
                .is_ok_and(|ledger| ledger.is_marked)
        })
        .await;
    let seen = bucket.store().read(&marker, None).await.map(drop);
    if !matches!(seen, Err(BlobError::Unavailable(_))) {
        bucket.notes().lacks_marker = seen.is_err();
    }
    let seen = seen.map_err(|error| match error {
        BlobError::NotFound(_) if is_marked => passing(format!(
            "the bucket lacks {marker}, so it is not the one that this cluster has used; correct \
             the settings, or run `bucket accept` if that one is lost"
        )),
        BlobError::NotFound(_) => passing(match &bucket.notes().marking_error {
            Some(error) => format!("the cluster cannot write to the bucket: {error}"),
            None => "the cluster has not yet written to the bucket; `bucket status` has the reason"
                .to_owned(),
        }),
        error => error.into(),
    });
    bucket.notes().marker_seen_at = seen.is_ok().then_some(now);
    bucket.note(ProblemKind::Unreachable, seen.as_ref().err());
    seen
}

/// Compares the tokens in the folder with the ledger, and renews this cluster's.
pub(super) async fn look(bucket: Bucket<'_>, ownership: &mut Ownership) -> Result<()> {
    let began = bucket.node.now();
    let folder = bucket.folder();
    let found = folder.tokens().await?;
    let mut ledger = bucket.service().current_ledger().await?;
    let recoveries = bucket.node.recoveries();
    folder.delete_old_tokens(&ledger, &found).await?;
    if ownership.renews(&found, &ledger, recoveries, began) {
        ledger = draw_token(bucket, recoveries).await?;
        folder.delete_old_tokens(&ledger, &found).await?;
    }
    ownership.looked(&found, &ledger, began, bucket.node.now());
    bucket.notes().twins = ownership.twins().to_vec();
    Ok(())
}

/// Replaces a token that stays missing. A twin or a removal waits for that answer, and the coordinator may be the
/// one node that cannot reach the bucket.
pub(super) async fn stand_in(bucket: Bucket<'_>) {
    let mut was_missing = false;
    loop {
        tokio::time::sleep(bucket.intervals(LOOK)).await;
        let is_missing = lacks_token(bucket).await == Ok(true);
        // A single look may fall into the coordinator's own renewal.
        if was_missing && is_missing {
            let _the_next_look_tries_again = draw_token(bucket, bucket.node.recoveries()).await;
        }
        was_missing = is_missing;
    }
}

async fn lacks_token(bucket: Bucket<'_>) -> Result<bool> {
    let ledger = bucket.service().ledger()?;
    match ledger.tokens.last() {
        // A node with another bucket must leave nothing there.
        Some(token) if !bucket.folder().has_token(*token).await? => {
            read_marker(bucket).await.map(|()| true)
        }
        _ => Ok(false),
    }
}

async fn draw_token(bucket: Bucket<'_>, recoveries: u64) -> Result<Ledger> {
    let token = bucket.random();
    let ledger = bucket
        .service()
        .apply(|ledger, _| ledger.add_token(token, recoveries))
        .await?;
    bucket.folder().create_token(token).await?;
    Ok(ledger)
}
