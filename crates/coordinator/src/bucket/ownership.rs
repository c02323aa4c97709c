//! Whether this is the cluster's bucket, and whether the cluster is alone in its folder.
//!
//! The *marker* is created once. A node that does not see it has another bucket than its peers.

use rivven_core_types::ClusterId;
use rivven_raft_store::offline::times_forced;
use rivven_tiered_log::BlobError;
use rivven_tiered_log::ownership::Ownership;

use super::shared::{Attached, DEADLINE, Result, current, failed, refused};
use super::{ProblemKind, ledger};

pub(super) async fn mark(bucket: Attached<'_>) -> Result<()> {
    let marked = bucket.folder().mark().await.map_err(failed);
    bucket.notes().marking_error = marked.clone().err();
    marked?;
    let ledger = ledger::read(&bucket.node.cluster_state())?;
    if ledger.last_restore().is_some_and(|last| last.is_drill) {
        // The restore could not write this. Only the flag of a drill's origin counts.
        bucket.folder().note_origin(bucket.cluster, true).await?;
    }
    ledger::apply(bucket.node, |ledger, _| ledger.is_marked = true).await?;
    Ok(())
}

/// Marks a bucket that lacks what the cluster has stored so far.
pub(super) async fn accept(bucket: Attached<'_>) -> Result<()> {
    match read_marker(bucket).await {
        Ok(()) => return Err(refused("this is the cluster's bucket already")),
        Err(error) if !bucket.notes().lacks_marker => return Err(error),
        Err(_) => {}
    }
    let stored = bucket.folder().manifests().await?;
    ledger::apply(bucket.node, |ledger, _| ledger.forget_missing(&stored)).await?;
    mark(bucket).await
}

/// Fails unless this node has seen the marker within the last interval, or sees it now.
pub(super) async fn check_marker(bucket: Attached<'_>) -> Result<()> {
    let is_recent = |at| bucket.node.now().since(at) < bucket.intervals(1);
    if bucket.notes().marker_seen_at.is_some_and(is_recent) {
        return Ok(());
    }
    read_marker(bucket).await
}

pub(super) async fn read_marker(bucket: Attached<'_>) -> Result<()> {
    let now = bucket.node.now();
    let marker = bucket.layout().marker();
    let is_marked = bucket
        .wait_for(DEADLINE / 2, &|state| {
            ledger::read(state).is_ok_and(|ledger| ledger.is_marked)
        })
        .await;
    let seen = bucket.store().read(&marker, None).await.map(drop);
    if !matches!(seen, Err(BlobError::Unavailable(_))) {
        bucket.notes().lacks_marker = seen.is_err();
    }
    let seen = seen.map_err(|error| match error {
        BlobError::NotFound(_) if is_marked => failed(format!(
            "the bucket lacks {marker}, so it is not the one that this cluster has used; correct \
             the settings, or run `bucket accept` if that one is lost"
        )),
        BlobError::NotFound(_) => failed(match &bucket.notes().marking_error {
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
pub(super) async fn look(bucket: Attached<'_>, ownership: &mut Ownership) -> Result<()> {
    let began = bucket.node.now();
    let folder = bucket.folder();
    let found = folder.tokens().await?;
    let mut ledger = ledger::read(&*current(bucket.node).await?)?;
    let recoveries = times_forced(bucket.node.context().rafts.metadata().term());
    folder.delete_old_tokens(&ledger, &found).await?;
    if ownership.renews(&found, &ledger, recoveries, began) {
        let token = bucket.random();
        ledger =
            ledger::apply(bucket.node, |ledger, _| ledger.add_token(token, recoveries)).await?;
        folder.create_token(token).await?;
        folder.delete_old_tokens(&ledger, &found).await?;
    }
    ownership.looked(&found, &ledger, began, bucket.node.now());
    bucket.notes().twins = ownership.twins().to_vec();
    Ok(())
}

/// Takes the next step in the removal of another cluster's folder. Returns whether that is gone.
pub(super) async fn remove_cluster(bucket: Attached<'_>, cluster: ClusterId) -> Result<bool> {
    let now = bucket.node.now();
    let folder = bucket.folder();
    // The loan in that cluster's folder says this too, but it may be lost.
    if ledger::read(&*current(bucket.node).await?)?
        .lenders
        .contains(&cluster)
    {
        return Err(refused(
            "this cluster was restored from it, and still needs its objects",
        ));
    }
    let begun = bucket.notes().removal.filter(|it| it.cluster == cluster);
    let removal = match begun {
        Some(removal) => removal,
        None => {
            folder
                .begin_removal(cluster, now, bucket.intervals(1))
                .await?
        }
    };
    // After a failure, that cluster may not have been able to answer. The wait then begins anew.
    bucket.notes().removal = None;
    let is_gone = folder.continue_removal(removal, now).await?;
    bucket.notes().removal = (!is_gone).then_some(removal);
    Ok(is_gone)
}
