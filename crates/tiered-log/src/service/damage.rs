//! Keeps the damage that any node has met in the ledger, until it is mended or nothing needs those records.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use super::{Bucket, Result, ownership, watching};
use crate::backup::Manifest;
use crate::ledger::Damage;
use crate::{BlobError, ClusterId, Hole, MonoTime, Offset, checking};

const CONCURRENT_MANIFESTS: usize = 8;

/// Stores damage, and which backups share it.
pub(super) async fn note(bucket: Bucket<'_>, mut found: Vec<Damage>) -> Result<()> {
    let state = bucket.node.metadata();
    let before = bucket.service().read(&*state)?;
    // Damage in an unrelated cluster's backup must not take the room of this one's.
    let may_use = |cluster| cluster == bucket.cluster || before.lenders.contains(&cluster);
    found.retain(|damage| may_use(damage.chain.cluster) && !before.knows(damage));
    if found.is_empty() {
        return Ok(());
    }
    let mut ids = bucket.folder().manifests().await?;
    ids.retain(|id| before.keeps(*id));

    // Any backup may share it, because a restore brings old objects back into use.
    let load = |id| async move {
        (
            id,
            bucket.folder().served_manifest(bucket.cluster, id).await,
        )
    };
    let mut manifests = stream::iter(ids).map(load).buffered(CONCURRENT_MANIFESTS);
    while let Some((id, loaded)) = manifests.next().await {
        let Ok(manifest) = loaded? else {
            note_manifest(bucket, id).await?;
            continue;
        };
        for damage in found.iter_mut().filter(|it| it.is_in_backup(&manifest)) {
            damage.add_backup(id);
        }
    }
    found.retain(|damage| {
        let is_read = state.chains().any(|chain| damage.is_in(chain));
        is_read || damage.backup().is_some() || damage.chain.cluster == bucket.cluster
    });
    bucket
        .service()
        .apply(|ledger, now| {
            for mut damage in found.clone() {
                // A backup that has ended meanwhile did not know of the damage.
                if let Some(id) = ledger.newest().filter(|id| Some(*id) != before.newest()) {
                    damage.add_backup(id);
                }
                if damage.backup() == ledger.newest() && !state.is_upgraded() {
                    // The ledger of release 0.1.7 has no other way to keep a backup or a prune from relying on it.
                    ledger.forget_newest();
                }
                ledger.note_damage(damage, now);
            }
        })
        .await?;
    Ok(())
}

pub(super) async fn note_manifest(bucket: Bucket<'_>, id: u64) -> Result<()> {
    bucket
        .service()
        .apply(|ledger, now| ledger.note_damaged_manifest(id, now))
        .await?;
    Ok(())
}

/// Lists this cluster's manifests, and stores which of its backups have none.
pub(super) async fn manifests(bucket: Bucket<'_>) -> Result<Vec<u64>> {
    // A backup that ends during the listing is not missing.
    let before = bucket.service().current_ledger().await?;
    let stored = bucket.folder().manifests().await?;
    // In another bucket, all manifests are missing.
    ownership::read_marker(bucket).await?;
    let expected = before.with_missing(&[]);
    bucket
        .service()
        .apply(|ledger, now| ledger.note_listing(&expected, &stored, now))
        .await?;
    Ok(stored)
}

/// Reads a manifest, and stores the damage if it is one of this cluster's. The outer error is a failure of the store.
pub(super) async fn manifest(
    bucket: Bucket<'_>,
    cluster: ClusterId,
    id: u64,
) -> Result<std::result::Result<Manifest, BlobError>> {
    let loaded = bucket.folder().served_manifest(cluster, id).await?;
    if loaded.is_err() && cluster == bucket.cluster {
        note_manifest(bucket, id).await?;
    }
    Ok(loaded)
}

/// The records of a backup for which the bucket lists no object.
pub(super) async fn missing(bucket: Bucket<'_>, manifest: &Manifest) -> Result<Vec<Damage>> {
    let chains = manifest.chains().copied().collect();
    let missing = bucket.folder().missing(chains).await?;
    let describe =
        |(chain, offsets)| Damage::missing(&manifest.partition_with(&chain), chain, offsets);
    Ok(missing.into_iter().map(describe).collect())
}

/// Stores the tiered records for which the bucket lists no object.
pub(super) async fn note_missing_history(bucket: Bucket<'_>) -> Result<()> {
    let state = bucket.node.current().await?;
    let chains = state.chains().copied().collect();
    let mut found = Vec::new();
    for (chain, offsets) in bucket.folder().missing(chains).await? {
        found.push(Damage::missing(
            &state.named(chain.partition),
            chain,
            offsets,
        ));
    }
    note(bucket, found).await
}

#[derive(Default)]
pub(super) struct Rechecks {
    /// When the coordinator has last looked at each damaged manifest, and at each damaged place of a chain.
    looks: BTreeMap<(u64, Option<[Offset; 2]>), MonoTime>,
    /// Whether the history has been listed since the ledger last got room for further damage.
    has_listed: bool,
}

impl Rechecks {
    /// Forgets the damage that was mended, or that nothing needs.
    pub(super) async fn run(&mut self, bucket: Bucket<'_>) -> Result<()> {
        let state = bucket.node.metadata();
        let ledger = bucket.service().read(&*state)?;
        let now = bucket.node.now();
        let time = bucket.service().time(&ledger);
        let earlier = std::mem::take(&mut self.looks);
        let mut is_due = |key, age: Duration| {
            let last = earlier.get(&key).copied();
            let recent = last.filter(|then| now.since(*then) < checking::recheck_pause(age));
            self.looks.insert(key, recent.unwrap_or(now));
            recent.is_none()
        };
        for (id, age) in ledger.damaged_manifests(time) {
            if is_due((id, None), age)
                && let Ok(manifest) = bucket.folder().manifest(bucket.cluster, id).await
            {
                bucket
                    .service()
                    .apply(|ledger, _| {
                        ledger.forget_damaged_manifest(id);
                        if ledger.keeps(id) {
                            ledger.note_shared_damage(id, &manifest);
                        }
                    })
                    .await?;
            }
        }
        for damage in ledger.damages() {
            let is_read = state.chains().any(|chain| damage.is_in(chain));
            // A running backup, or the draft of a failed one, may have taken the chain.
            let is_needed = is_read || damage.backup().is_some() || ledger.has_draft();
            let key = (
                damage.chain.id,
                Some([damage.offsets.start, damage.offsets.end]),
            );
            let remaining = if !is_needed {
                Some(Vec::new())
            } else if is_due(key, damage.age(time)) {
                remainder(bucket, damage).await
            } else {
                None
            };
            if let Some(remaining) = remaining {
                // The rest is stored first, so that no backup counts as whole in between.
                note(bucket, remaining).await?;
                bucket
                    .service()
                    .apply(|ledger, _| ledger.forget_damage(damage))
                    .await?;
                self.has_listed = false;
            }
        }
        if ledger.needs_check() && !self.has_listed {
            // Damage for which the ledger had no room takes the place of what was mended or given up.
            ownership::read_marker(bucket).await?;
            note_missing_history(bucket).await?;
            self.has_listed = true;
        }
        Ok(())
    }
}

/// What is left of the damage, or `None` unless some of it is known to be mended. So an object that the store refuses
/// does not hold up the look at other damage.
///
/// This also tells the node's reader of the damage, so that it is reported again after a restart.
async fn remainder(bucket: Bucket<'_>, damage: &Damage) -> Option<Vec<Damage>> {
    let mut part = damage.chain;
    part.end = part.end.min(damage.offsets.end);
    part.start = part.start.max(damage.offsets.start);
    let first = watching::inspect(bucket, &damage.chain, damage.offsets.start)
        .await
        .ok()?;
    if first.is_err_and(|hole| hole.offsets.end >= part.end) {
        return None;
    }

    let mut holes: Vec<Hole> = Vec::new();
    let mut next = Some((0, damage.offsets.start));
    while let Some((index, offset)) = next {
        let checked = bucket.check(&[&[part]], (index, offset.get())).await.ok()?;
        for (_, hole) in checked.holes {
            match holes.last_mut() {
                Some(last) if last.offsets.end >= hole.offsets.start => {
                    last.offsets.end = hole.offsets.end
                }
                _ => holes.push(hole),
            }
        }
        next = checked.next;
    }
    if holes
        .iter()
        .any(|it| it.offsets.start <= part.start && it.offsets.end >= part.end)
    {
        return None;
    }
    let name = bucket.node.metadata().named(damage.chain.partition);
    let describe = |hole: &Hole| {
        Damage::new(
            damage.chain,
            hole.offsets.clone(),
            &format!("{name}, {hole}"),
        )
    };
    Some(holes.iter().map(describe).collect())
}
