//! A node's slow checks: of the bucket, of the objects of the partitions that it leads, and of its disk.

pub(super) mod backups;

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::future::join3;

use super::ports::{BucketPartition, Metadata};
use super::restore::history;
use super::{Bucket, ProblemKind, Result, damage, ownership};
use crate::checking::{self, Budget};
use crate::{BlobError, Chain, Hole, MonoTime, Offset, PartitionId, StoredObject, ledger, planner};

/// The number of readings of the free space from which its trend is taken.
const READINGS: usize = 60;

/// Runs until the node stops.
pub(super) async fn run(bucket: Bucket<'_>) {
    let disk = async {
        loop {
            if let Some(free) = bucket.logs.free_bytes() {
                let readings = &mut bucket.notes().free_bytes;
                readings.push_back((bucket.node.now(), free));
                readings.drain(..readings.len().saturating_sub(READINGS));
            }
            tokio::time::sleep(bucket.intervals(1)).await;
        }
    };
    let objects = async {
        let mut budget = budget(bucket);
        let mut checked = BTreeMap::new();
        loop {
            if ownership::check_marker(bucket).await.is_ok() {
                recheck(bucket, &mut checked).await;
                let _the_reader_remembers_each_fault = scrub(bucket, &mut budget).await;
                let _the_next_round_tries_again = store_damage(bucket).await;
                let _the_next_round_tries_again = report_unreadable(bucket).await;
            }
            tokio::time::sleep(bucket.intervals(2)).await;
        }
    };
    join3(disk, objects, ownership::stand_in(bucket)).await;
}

/// Tiered records whose object is missing or damaged.
pub(super) struct Damage {
    pub(super) id: PartitionId,
    pub(super) offsets: Range<Offset>,
    pub(super) error: BlobError,
    object: StoredObject,
    chain: Chain,
}

/// The partition and the chain that have records in an object. Those of a download are reported with that.
fn user<'a>(state: &'a dyn Metadata, object: &StoredObject) -> Option<(PartitionId, &'a Chain)> {
    let chain = |record: &'a BucketPartition| {
        let mut chains = record.remote.chains.iter();
        chains.find(|chain| object.offsets_in(chain).is_some())
    };
    let mut records = state.records();
    records.find_map(|(id, record)| Some((id, chain(record)?)))
}

/// The damage that this node has met in the history of any partition.
pub(super) fn damaged(bucket: Bucket<'_>, state: &dyn Metadata) -> Vec<Damage> {
    let place = |(object, error)| {
        let (id, chain) = user(state, &object)?;
        Some(Damage {
            id,
            offsets: object.offsets_in(chain)?,
            error,
            object,
            chain: *chain,
        })
    };
    let found = bucket
        .local
        .reader
        .damaged(|object| user(state, object).is_some());
    found.into_iter().filter_map(place).collect()
}

/// Puts the damage that this node has met in any history into the ledger.
pub(super) async fn store_damage(bucket: Bucket<'_>) -> Result<()> {
    let state = bucket.node.metadata();
    let describe = |found: Damage| {
        let Range { start, end } = found.offsets;
        let name = state.named(found.id);
        let message = format!(
            "{name}, offsets {start} to {}: {}",
            end.get() - 1,
            found.error
        );
        ledger::Damage::new(found.chain, start..end, &message)
    };
    let found = damaged(bucket, &*state).into_iter().map(describe).collect();
    damage::note(bucket, found).await
}

fn budget(bucket: Bucket<'_>) -> Budget {
    let percent = bucket.local.options.check_percent_per_day;
    Budget::new(percent, bucket.node.now(), bucket.random())
}

pub(super) async fn inspect(
    bucket: Bucket<'_>,
    chain: &Chain,
    offset: Offset,
) -> Result<std::result::Result<u64, Hole>> {
    let _memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
    Ok(bucket.local.reader.inspect(chain, offset).await?)
}

/// Looks whether one of the damaged objects was put back. `checked` has the first and the last look at each.
async fn recheck(bucket: Bucket<'_>, checked: &mut BTreeMap<StoredObject, (MonoTime, MonoTime)>) {
    let state = bucket.node.metadata();
    let now = bucket.node.now();
    let all = damaged(bucket, &*state);
    checked.retain(|object, _| all.iter().any(|damage| damage.object == *object));
    let last = |damage: &&Damage| checked.get(&damage.object).map(|(_, last)| *last);
    let is_due = |damage: &&Damage| {
        let has_rested = |(first, last): &(MonoTime, MonoTime)| {
            now.since(*last) >= checking::recheck_pause(last.since(*first))
        };
        matches!(damage.error, BlobError::NotFound(_))
            || checked.get(&damage.object).is_none_or(has_rested)
    };
    let Some(damage) = all.iter().filter(is_due).min_by_key(last) else {
        return;
    };
    let is_new = !checked.contains_key(&damage.object);
    checked.entry(damage.object).or_insert((now, now)).1 = now;
    if is_new && state.is_upgraded() && bucket.leads(&*state, damage.id).is_none() {
        // The leader may still have the records.
        let _its_own_checks_remain =
            history::ask_leader(bucket, damage.id, damage.offsets.start, false).await;
    }
    let _the_reader_remembers_the_outcome =
        inspect(bucket, &damage.chain, damage.offsets.start).await;
}

/// Checks a random object of the partitions that this node leads, if the budget allows that.
async fn scrub(bucket: Bucket<'_>, budget: &mut Budget) -> Result<()> {
    let state = bucket.node.metadata();
    let led = state
        .records()
        .filter(|(id, _)| bucket.leads(&*state, *id).is_some());
    let chains = Vec::from_iter(led.flat_map(|(_, record)| &record.remote.chains).copied());
    let stored = chains.iter().map(Chain::bytes).sum();
    if budget.is_due(stored, bucket.node.now())
        && let Some((chain, offset)) = checking::sample(&chains, [bucket.random(), bucket.random()])
    {
        let checked = inspect(bucket, chain, offset).await?;
        budget.spend(checked.unwrap_or(planner::OBJECT_BYTES as u64));
    }
    Ok(())
}

async fn report_unreadable(bucket: Bucket<'_>) -> Result<()> {
    let state = bucket.node.metadata();
    let is_read = |object: &StoredObject| user(&*state, object).is_some();
    let failed = bucket.local.reader.retry_unreadable(is_read).await;
    let found = failed.and_then(|(object, error)| {
        let (id, chain) = user(&*state, &object)?;
        let name = state.named(id);
        let message = format!(
            "the history of {name} cannot be read at offset {}: {error}",
            object.id.start
        );
        let damage = ledger::Damage::new(*chain, object.offsets_in(chain)?, &message);
        // The store's own error may not name it, and the operator has to find it there.
        let problem = format!("{} (object {})", damage.message, object.name());
        Some((damage, problem))
    });
    let (found, problem) = found.unzip();
    bucket.note(ProblemKind::Unreadable, problem);
    damage::note(bucket, Vec::from_iter(found)).await
}
