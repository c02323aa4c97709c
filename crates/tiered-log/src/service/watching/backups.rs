//! The coordinator's slow checks: of the objects that only backups have, and of the nodes' keys.

use crate::backup::Manifest;
use crate::checking::{self, Budget};
use crate::ledger::Damage;
use crate::service::ports::{BrokerId, Metadata};
use crate::service::{Bucket, OnEnd, ProblemKind, Result, damage};
use crate::{Chain, planner};

/// About what a chain adds to a manifest.
const BYTES_PER_CHAIN: u64 = 200;
/// The time between two listings of the manifests, in intervals.
const LISTING: u32 = 120;

pub(in crate::service) async fn run(bucket: Bucket<'_>) {
    let _resign = OnEnd(|| drop(bucket.notes().faults.remove(&ProblemKind::Key)));
    let mut rechecks = damage::Rechecks::default();
    let mut budget = super::budget(bucket);
    let mut stored_bytes = None;
    let mut compared = Vec::new();
    let mut next_listing = bucket.node.now();
    loop {
        let has_backups = bucket
            .service()
            .ledger()
            .is_ok_and(|it| it.newest().is_some());
        if has_backups
            && bucket.node.now() >= next_listing
            && damage::manifests(bucket).await.is_ok()
        {
            next_listing = bucket.node.now() + bucket.intervals(LISTING);
        }
        compare_keys(bucket, &mut compared).await;
        let _the_next_round_tries_again = rechecks.run(bucket).await;
        if let Err(error) = scrub(bucket, &mut budget, &mut stored_bytes).await {
            tracing::debug!(%error, "cannot check a backup");
        }
        tokio::time::sleep(bucket.intervals(2)).await;
    }
}

/// `compared` has the processes whose keys were last compared.
async fn compare_keys(bucket: Bucket<'_>, compared: &mut Vec<(BrokerId, u64)>) {
    let processes = bucket.node.metadata().nodes();
    if *compared == processes {
        return;
    }
    match bucket.node.compare_keys().await {
        Ok(true) => bucket.note(ProblemKind::Key, None::<&str>),
        Err(error) if error.is_lasting => bucket.note(ProblemKind::Key, Some(error)),
        Ok(false) | Err(_) => return,
    }
    *compared = processes;
}

/// The chains of a backup that no leader checks.
fn unshared(state: &dyn Metadata, manifest: &Manifest) -> Vec<Chain> {
    let is_tiered = |saved: &Chain| {
        let record = state.record(saved.partition);
        let mut chains = record.iter().flat_map(|record| &record.remote.chains);
        chains.any(|chain| chain.id == saved.id && chain.start <= saved.start)
    };
    manifest
        .chains()
        .filter(|chain| !is_tiered(chain))
        .copied()
        .collect()
}

/// Checks a random object of a random backup, if the budget allows that. `stored_bytes` is the size of the backup that
/// was last checked.
async fn scrub(
    bucket: Bucket<'_>,
    budget: &mut Budget,
    stored_bytes: &mut Option<u64>,
) -> Result<()> {
    let state = bucket.node.metadata();
    let ledger = bucket.service().read(&*state)?;
    let is_due = budget.is_due(stored_bytes.unwrap_or(0).max(1), bucket.node.now());
    let Some(newest) = ledger.newest() else {
        return Ok(());
    };
    // The first round only learns the size.
    if !is_due && stored_bytes.is_some() {
        return Ok(());
    }
    let mut ids = damage::manifests(bucket).await?;
    ids.retain(|id| *id < newest && ledger.keeps(*id));
    let id = ids
        .into_iter()
        .chain([newest])
        .min_by_key(|_| bucket.random())
        .unwrap_or(newest);
    let Ok(manifest) = damage::manifest(bucket, bucket.cluster, id).await? else {
        stored_bytes.get_or_insert(0);
        budget.spend(0);
        return Ok(());
    };
    let chains = unshared(&*state, &manifest);
    *stored_bytes = Some(chains.iter().map(Chain::bytes).sum());
    if !is_due {
        return Ok(());
    }
    budget.spend(manifest.state.len() as u64 + manifest.chains().count() as u64 * BYTES_PER_CHAIN);
    let Some((chain, offset)) = checking::sample(&chains, [bucket.random(), bucket.random()])
    else {
        return Ok(());
    };
    let memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
    let checked = bucket.folder().inspect(chain, offset).await?;
    drop(memory);
    budget.spend(*checked.as_ref().unwrap_or(&(planner::OBJECT_BYTES as u64)));
    if let Err(hole) = checked {
        let message = format!("{}, {hole}", manifest.partition_with(chain));
        let mut found = Damage::new(*chain, hole.offsets, &message);
        found.add_backup(id);
        damage::note(bucket, vec![found]).await?;
    }
    Ok(())
}
