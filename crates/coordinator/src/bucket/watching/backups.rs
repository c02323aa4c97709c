//! The group coordinator's slow checks: of the objects that only backups have, and of the nodes' keys.

use rivven_core_types::wire;
use rivven_metadata::ClusterState;
use rivven_tiered_log::backup::{Manifest, SavedLog};
use rivven_tiered_log::checking::{self, Budget};
use rivven_tiered_log::ledger::Damage;
use rivven_tiered_log::{Chain, planner};

use crate::bucket::backup::keys;
use crate::bucket::shared::{Attached, Result};
use crate::bucket::{BucketError, ProblemKind, damage, ledger, ownership};
use crate::jobs::OnEnd;

/// About what a chain adds to a manifest.
const BYTES_PER_CHAIN: u64 = 200;

pub(in crate::bucket) async fn run(bucket: Attached<'_>) {
    let _resign = OnEnd(|| drop(bucket.notes().faults.remove(&ProblemKind::Key)));
    let mut rechecks = damage::Rechecks::default();
    let mut budget = super::budget(bucket);
    let mut stored_bytes = None;
    let mut compared = None;
    loop {
        compare_keys(bucket, &mut compared).await;
        let _the_next_round_tries_again = rechecks.run(bucket).await;
        if let Err(error) = scrub(bucket, &mut budget, &mut stored_bytes).await {
            tracing::debug!(%error, "cannot check a backup");
        }
        tokio::time::sleep(bucket.intervals(2)).await;
    }
}

/// `compared` is a hash of the processes whose keys were last compared.
async fn compare_keys(bucket: Attached<'_>, compared: &mut Option<u64>) {
    let state = bucket.node.cluster_state();
    let active = state.brokers().filter(|broker| broker.is_active());
    let processes = Some(wire::hash(
        0,
        &Vec::from_iter(active.map(|broker| (broker.id, broker.node_epoch))),
    ));
    if *compared == processes {
        return;
    }
    match keys::compare(bucket).await {
        Ok(true) => bucket.note(ProblemKind::Key, None::<&str>),
        Err(error @ BucketError::Refused(_)) => bucket.note(ProblemKind::Key, Some(error)),
        Ok(false) | Err(_) => return,
    }
    *compared = processes;
}

/// The chains of a backup that no leader checks.
fn unshared(state: &ClusterState, manifest: &Manifest) -> Vec<Chain> {
    let is_tiered = |saved: &Chain| {
        let record = state.bucket().partition(saved.partition);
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
    bucket: Attached<'_>,
    budget: &mut Budget,
    stored_bytes: &mut Option<u64>,
) -> Result<()> {
    let state = bucket.node.cluster_state();
    let ledger = ledger::read(&state)?;
    let is_due = budget.is_due(stored_bytes.unwrap_or(0).max(1), bucket.node.now());
    let Some(newest) = ledger.newest() else {
        return Ok(());
    };
    // The first round only learns the size.
    if !is_due && stored_bytes.is_some() {
        return Ok(());
    }
    ownership::check_marker(bucket).await?;
    let mut ids = bucket.folder().manifests().await?;
    ids.retain(|id| *id < newest && ledger.keeps(*id));
    let id = ids
        .into_iter()
        .chain([newest])
        .min_by_key(|_| bucket.random())
        .unwrap_or(newest);
    let manifest = bucket.folder().intact_manifest(id).await?;
    let Some(manifest) = manifest else {
        stored_bytes.get_or_insert(0);
        budget.spend(0);
        return damage::note_manifest(bucket, id).await;
    };
    let chains = unshared(&state, &manifest);
    *stored_bytes = Some(chains.iter().map(Chain::bytes).sum());
    if !is_due {
        return Ok(());
    }
    budget.spend(manifest.state.len() as u64 + manifest.chains().count() as u64 * BYTES_PER_CHAIN);
    let Some((chain, offset)) = checking::sample(&chains, [bucket.random(), bucket.random()])
    else {
        return Ok(());
    };
    let checked = super::inspect(bucket, chain, offset).await?;
    budget.spend(*checked.as_ref().unwrap_or(&(planner::OBJECT_BYTES as u64)));
    if let Err(hole) = checked {
        let mut topics = manifest.topics.iter();
        let topic = topics.find(|topic| {
            topic
                .logs
                .iter()
                .flat_map(SavedLog::chains)
                .any(|it| it == chain)
        });
        let name = topic.map(|topic| topic.name.as_str()).unwrap_or_default();
        let message = format!("{name}-{}, {hole}", chain.partition.index);
        let mut found = Damage::new(*chain, hole.offsets, &message);
        found.add_backup(id);
        damage::note(bucket, vec![found]).await?;
    }
    Ok(())
}
