//! Whether this is the cluster's bucket, and who else needs the objects in the cluster's folder.
//!
//! - The *marker* is created once. A node that does not see it has another bucket than its peers.
//! - A *token* is replaced from time to time. One that the metadata does not know is from a twin: a copy of
//!   the cluster, or the cluster itself before its metadata went back.
//! - A *loan* lists the chains that a cluster reads in the folder of the one from which it was restored.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::ClusterId;
use rivven_raft_store::offline::times_forced;
use rivven_tiered_log::{BlobError, Chain, Layout};

use super::ProblemKind;
use super::ledger::{self, Ledger};
use super::shared::{Attached, DEADLINE, Result, failed, refused};

/// So many tokens are remembered, because the creation of an old one may arrive late.
const MAX_TOKENS: usize = 16;

/// The chains that this cluster reads in the folder of each other one.
pub(super) type Loans = BTreeMap<ClusterId, BTreeSet<Chain>>;

pub(super) async fn mark(bucket: Attached<'_>) -> Result<()> {
    rivven_tiered_log::save(bucket.store(), &bucket.layout().marker(), &())
        .await
        .or_else(|error| match error {
            BlobError::Damaged(_only_its_existence_counts) => Ok(()),
            error => Err(error),
        })?;
    let marked = |ledger: &mut Ledger| {
        ledger.is_marked = true;
        Ok(())
    };
    ledger::update(bucket, &marked).await.map(drop)
}

/// Marks a bucket that lacks what the cluster has stored so far.
pub(super) async fn accept(bucket: Attached<'_>) -> Result<()> {
    match read_marker(bucket).await {
        Ok(()) => return Err(refused("this is the cluster's bucket already")),
        Err(error) if !bucket.notes().lacks_marker => return Err(error),
        Err(_) => {}
    }
    let stored = bucket.list(&bucket.layout().backups()).await?;
    let forget_lost_backups = |ledger: &mut Ledger| {
        ledger
            .newest
            .take_if(|id| !stored.contains(&id.to_string()));
        Ok(())
    };
    ledger::update(bucket, &forget_lost_backups).await?;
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
    let (now, marker) = (bucket.node.now(), bucket.layout().marker());
    let is_marked = bucket
        .wait_for(DEADLINE / 2, &|state| {
            Ledger::of(state).is_ok_and(|ledger| ledger.is_marked)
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
        BlobError::NotFound(_) => {
            failed("the cluster has not yet been able to write to the bucket; does that exist?")
        }
        error => error.into(),
    });
    bucket.notes().marker_seen_at = seen.is_ok().then_some(now);
    bucket.note(ProblemKind::Unreachable, seen.as_ref().err());
    seen
}

/// Makes sure that the folder has this cluster's token, and returns whether it has no other one.
pub(super) async fn is_sole_owner(bucket: Attached<'_>, renews: bool) -> Result<bool> {
    let (folder, store) = (bucket.layout().owners(), bucket.store());
    let (name, path) = (
        |token: &u64| format!("{token:016x}"),
        |name: &str| format!("{folder}/{name}"),
    );
    let mut found = bucket.list(&folder).await?;
    let mut ledger = Ledger::of(&*bucket.current().await?)?;
    let recoveries = times_forced(bucket.node.context().rafts.metadata().term());
    let current = ledger
        .tokens
        .last()
        .map(name)
        .filter(|_| ledger.recoveries == recoveries);
    if let Some(current) = &current {
        if !found.contains(current) {
            store
                .create(&path(current), vec![current.clone().into()])
                .await?;
        }
        for old in Vec::from_iter(
            ledger
                .tokens
                .iter()
                .map(name)
                .filter(|old| old != current && found.contains(old)),
        ) {
            store.delete(&path(&old)).await?;
        }
    }
    // A twin deletes the tokens that both know, so a missing one is replaced by one that it does not know.
    if renews || current.is_none_or(|current| !found.contains(&current)) {
        let token = bucket.random();
        let renew = |ledger: &mut Ledger| {
            let kept = if ledger.recoveries == recoveries {
                MAX_TOKENS - 1
            } else {
                0
            };
            ledger
                .tokens
                .drain(..ledger.tokens.len().saturating_sub(kept));
            ledger.tokens.push(token);
            ledger.recoveries = recoveries;
            Ok(())
        };
        ledger = ledger::update(bucket, &renew).await?;
        store
            .create(&path(&name(&token)), vec![name(&token).into()])
            .await?;
    }
    found.retain(|other| ledger.tokens.iter().all(|own| name(own) != *other));
    let is_alone = found.is_empty();
    bucket.notes().twins = found;
    Ok(is_alone)
}

/// The cluster that has the loan with this name.
pub(super) fn borrower(loan: &str) -> &str {
    loan.split('_').next().unwrap_or(loan)
}

pub(super) async fn add_loan(
    bucket: Attached<'_>,
    lender: ClusterId,
    chains: &BTreeSet<Chain>,
) -> Result<()> {
    let name = format!(
        "{}/{}_{:016x}",
        Layout::of(lender).loans(),
        bucket.cluster,
        bucket.random()
    );
    Ok(rivven_tiered_log::save(bucket.store(), &name, chains).await?)
}

/// The full names of the loans or tokens in `folder` that belong to `owner`.
pub(super) async fn names_of(
    bucket: Attached<'_>,
    folder: String,
    owner: &str,
) -> Result<Vec<String>> {
    let names = bucket.list(&folder).await?.into_iter();
    Ok(names
        .filter(|name| borrower(name) == owner)
        .map(|name| format!("{folder}/{name}"))
        .collect())
}

pub(super) async fn forget(bucket: Attached<'_>, owner: &str) -> Result<()> {
    let mut names = names_of(bucket, bucket.layout().owners(), owner).await?;
    names.extend(names_of(bucket, bucket.layout().loans(), owner).await?);
    for name in &names {
        bucket.store().delete(name).await?;
    }
    (!names.is_empty()).then_some(()).ok_or_else(|| {
        refused(format!(
            "{owner} is neither a twin nor a borrower of this cluster"
        ))
    })
}
