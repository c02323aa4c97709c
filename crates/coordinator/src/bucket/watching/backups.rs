//! The group coordinator's slow checks: of the objects that only backups have, and of the nodes' keys.

use rivven_core_types::{MonoTime, Offset, wire};
use rivven_metadata::ClusterState;
use rivven_tiered_log::backup::Manifest;
use rivven_tiered_log::checking::{self, Budget};
use rivven_tiered_log::{Chain, planner};

use crate::bucket::backup::keys;
use crate::bucket::shared::{Attached, Result};
use crate::bucket::{BucketError, ProblemKind, ledger, ownership};
use crate::jobs::OnEnd;

/// About what a chain adds to a manifest.
const BYTES_PER_CHAIN: u64 = 200;

/// Why a backup cannot be restored whole.
#[derive(Clone)]
pub(in crate::bucket) struct BackupDamage {
    /// An offset that cannot be read, or `None` for the manifest.
    pub(in crate::bucket) place: Option<(Chain, Offset)>,
    pub(in crate::bucket) message: String,
    found_at: MonoTime,
    checked_at: MonoTime,
}

pub(in crate::bucket) fn note_damage(
    bucket: Attached<'_>,
    id: u64,
    place: Option<(Chain, Offset)>,
    message: String,
) {
    let now = bucket.node.now();
    bucket.notes().damaged_backups.entry(id).or_insert_with(|| {
        tracing::warn!(id, message, "a backup is damaged");
        BackupDamage {
            place,
            message,
            found_at: now,
            checked_at: now,
        }
    });
}

pub(in crate::bucket) fn note_damaged_manifest(bucket: Attached<'_>, id: u64) {
    note_damage(
        bucket,
        id,
        None,
        "its manifest is missing or damaged".to_owned(),
    );
}

pub(in crate::bucket) async fn run(bucket: Attached<'_>) {
    let _resign = OnEnd(|| {
        let mut notes = bucket.notes();
        notes.faults.remove(&ProblemKind::Key);
        notes.damaged_backups.clear();
    });
    let mut budget = super::budget(bucket);
    let mut stored_bytes = None;
    let mut compared = None;
    loop {
        compare_keys(bucket, &mut compared).await;
        let _the_next_round_tries_again = recheck(bucket).await;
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

/// Forgets the damage of pruned backups, and that which was mended.
async fn recheck(bucket: Attached<'_>) -> Result<()> {
    let ledger = ledger::read(&bucket.node.cluster_state())?;
    bucket
        .notes()
        .damaged_backups
        .retain(|id, _| ledger.keeps(*id));
    let now = bucket.node.now();
    let all = bucket.notes().damaged_backups.clone();
    for (id, damage) in all {
        if now.since(damage.checked_at) < checking::recheck_pause(now.since(damage.found_at)) {
            continue;
        }
        let is_intact = match damage.place {
            Some((chain, offset)) => super::inspect(bucket, &chain, offset).await?.is_ok(),
            None => bucket.folder().intact_manifest(id).await?.is_some(),
        };
        let mut notes = bucket.notes();
        if is_intact {
            notes.damaged_backups.remove(&id);
        } else if let Some(damage) = notes.damaged_backups.get_mut(&id) {
            damage.checked_at = now;
        }
    }
    Ok(())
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
        note_damaged_manifest(bucket, id);
        stored_bytes.get_or_insert(0);
        budget.spend(0);
        return Ok(());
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
        // The finding must last as long as a backup shares the object.
        let shares =
            |other: &Chain| other.id == chain.id && (other.start..other.end).contains(&offset);
        let last = bucket.folder().intact_manifest(newest).await?;
        let id = if last.is_some_and(|last| last.chains().any(shares)) {
            newest
        } else {
            id
        };
        let topic = manifest
            .topics
            .iter()
            .find(|topic| topic.logs.iter().any(|log| log.chains().any(shares)));
        let name = topic.map(|topic| topic.name.as_str()).unwrap_or_default();
        note_damage(
            bucket,
            id,
            Some((*chain, offset)),
            format!("{name}-{}, {hole}", chain.partition.index),
        );
    }
    Ok(())
}
