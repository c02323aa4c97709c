//! Keeps the damage that any node has met in the ledger, until it is mended or nothing needs those records.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{MonoTime, Offset};
use rivven_tiered_log::checking;
use rivven_tiered_log::ledger::Damage;

use super::shared::{Attached, Result, is_upgraded};
use super::{catalog, ledger, watching};

/// Stores damage, and which backups share it.
pub(super) async fn note(bucket: Attached<'_>, mut found: Vec<Damage>) -> Result<()> {
    let state = bucket.node.cluster_state();
    let before = ledger::read(&state)?;
    found.retain(|damage| !before.knows(damage));
    if found.is_empty() {
        return Ok(());
    }
    let mut ids = bucket.folder().manifests().await?;
    ids.retain(|id| before.keeps(*id));
    let found_in = found.iter().filter_map(Damage::backup).min();
    for id in ids.into_iter().rev() {
        let Some(manifest) = bucket.folder().intact_manifest(id).await? else {
            continue;
        };
        let mut is_shared = false;
        for damage in found.iter_mut().filter(|it| it.is_in_backup(&manifest)) {
            damage.add_backup(id);
            is_shared = true;
        }
        // A backup takes objects only from the one before it, and from the history.
        if !is_shared && found_in.is_none_or(|first| id < first) {
            break;
        }
    }
    ledger::apply(bucket.node, |ledger, now| {
        for mut damage in found.clone() {
            // A backup that has ended meanwhile did not know of the damage.
            if let Some(id) = ledger.newest().filter(|id| Some(*id) != before.newest()) {
                damage.add_backup(id);
            }
            if damage.backup() == ledger.newest() && !is_upgraded(&state) {
                // The ledger of release 0.1.7 has no other way to keep a backup or a prune from relying on it.
                ledger.forget_newest();
            }
            ledger.note_damage(damage, now);
        }
    })
    .await?;
    Ok(())
}

pub(super) async fn note_manifest(bucket: Attached<'_>, id: u64) -> Result<()> {
    ledger::apply(bucket.node, |ledger, now| {
        ledger.note_damaged_manifest(id, now)
    })
    .await?;
    Ok(())
}

/// When the group coordinator has last looked at each damaged manifest, and at each damaged place of a chain.
#[derive(Default)]
pub(super) struct Rechecks(BTreeMap<(u64, Option<[Offset; 2]>), MonoTime>);

impl Rechecks {
    /// Forgets the damage that was mended, or that nothing needs.
    pub(super) async fn run(&mut self, bucket: Attached<'_>) -> Result<()> {
        let state = bucket.node.cluster_state();
        let ledger = ledger::read(&state)?;
        let now = bucket.node.now();
        let time = ledger::time(bucket.node, &ledger);
        let earlier = std::mem::take(&mut self.0);
        let mut is_due = |key, age: Duration| {
            let last = earlier.get(&key).copied();
            let recent = last.filter(|then| now.since(*then) < checking::recheck_pause(age));
            self.0.insert(key, recent.unwrap_or(now));
            recent.is_none()
        };
        for (id, age) in ledger.damaged_manifests(time) {
            if is_due((id, None), age) && bucket.folder().intact_manifest(id).await?.is_some() {
                ledger::apply(bucket.node, |ledger, _| ledger.forget_damaged_manifest(id)).await?;
            }
        }
        for damage in ledger.damages() {
            let records = state.bucket().partitions();
            let is_read = records
                .flat_map(|(_, record)| record.chains())
                .any(|chain| damage.is_in(chain));
            // A running backup, or the draft of a failed one, may have taken the chain.
            let is_needed = is_read || damage.backup().is_some() || ledger.has_draft();
            let key = (
                damage.chain.id,
                Some([damage.offsets.start, damage.offsets.end]),
            );
            if !is_needed || is_due(key, damage.age(time)) && is_mended(bucket, damage).await? {
                ledger::apply(bucket.node, |ledger, _| ledger.forget_damage(damage)).await?;
            }
        }
        Ok(())
    }
}

/// This also tells the node's reader of the damage, so that it is reported again after a restart.
async fn is_mended(bucket: Attached<'_>, damage: &Damage) -> Result<bool> {
    let first = watching::inspect(bucket, &damage.chain, damage.offsets.start).await;
    // An object that the store refuses must not hold up the look at other damage.
    if !matches!(first, Ok(Ok(_))) {
        return Ok(false);
    }
    let mut part = damage.chain;
    part.end = part.end.min(damage.offsets.end);
    let mut next = Some((0, damage.offsets.start));
    while let Some((index, offset)) = next {
        let checked = catalog::check(bucket, &[&[part]], (index, offset.get())).await?;
        if !checked.holes.is_empty() {
            return Ok(false);
        }
        next = checked.next;
    }
    Ok(true)
}
