//! Passes what producers, consumers and disks show of compacted partitions to [`CompactedLog`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{LogError, Offset, PartitionId, RecordBatch, split_stored_batches};
use rivven_isr::{CleanerConfig, PartitionStatus, ReadResult, ReplicaRole};
use tokio::task::JoinSet;

use super::durability::is_damaged;
use super::observer::OBSERVE_INTERVAL;
use crate::compacted::{Broken, CompactedLog, Removable};
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::world::cleaner::{CleanerMetrics, CompactionPlan};
use crate::sim::world::cluster::LOGS;
use crate::sim::world::stored::stored_batches;

/// The interval between two readings of every replica's files.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// How long the final cleanings may take while they make progress. With the smallest key map and
/// the lowest rate, a long log needs some hundred cleanings of several seconds each.
const MAX_CLEANING_TIME: Duration = Duration::from_secs(3_600);

/// Declares `partitions` as compacted, and starts to watch their replicas.
pub(crate) fn start(
    ctx: &Arc<RunContext>,
    plan: CompactionPlan,
    partitions: &[PartitionId],
    actors: &mut JoinSet<()>,
) {
    ctx.log(format!("{plan:?}"));
    for partition in partitions {
        ctx.history().seen(*partition).compacted = Some(CompactedLog::default());
    }
    actors.spawn(configure_cleaners(Arc::clone(ctx), plan.cleaner()));
    let ctx = Arc::clone(ctx);
    actors.spawn(async move {
        loop {
            tokio::time::sleep(READ_INTERVAL).await;
            for (node, status) in replicas(&ctx) {
                // A replica may be incomplete or corrupt for now. The final check misses none.
                let _records = read_replica(&ctx, node, &status);
            }
        }
    });
}

/// Gives each new process the run's cleaner settings.
pub(crate) async fn configure_cleaners(ctx: Arc<RunContext>, config: CleanerConfig) {
    let mut configured = BTreeMap::new();
    loop {
        for node in ctx.running() {
            if let Some(replication) = node.coordinator.replication()
                && configured.insert(node.number, node.instance) != Some(node.instance)
                && let Err(error) = replication.set_cleaner(config.clone())
            {
                ctx.violate("the cleaner can be configured", error.to_string());
            }
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
}

pub(crate) fn is_compacted(ctx: &RunContext, partition: PartitionId) -> bool {
    ctx.history().seen(partition).compacted.is_some()
}

/// Runs `act` on the checker of a compacted partition, and reports the invariant that it finds
/// broken.
fn with_log<T>(
    ctx: &RunContext,
    partition: PartitionId,
    act: impl FnOnce(&mut CompactedLog) -> Result<T, Broken>,
) -> Option<T> {
    let outcome = act(ctx.history().seen(partition).compacted.as_mut()?);
    let label = || ctx.label(partition);
    let report = |(invariant, detail)| ctx.violate(invariant, format!("{}: {detail}", label()));
    outcome.map_err(report).ok()
}

/// What may be missing from a replica by now. A replica that copies the log also lacks records
/// whose successors it has yet to fetch.
fn removable(ctx: &RunContext, status: &PartitionStatus) -> Option<Removable> {
    let state = ctx
        .cluster()
        .running()
        .map(|node| node.cluster_state())
        .max_by_key(|s| s.applied())?;
    let cleanup = state.topic_options(&status.partition.topic).cleanup;
    let now = ctx.cluster().wall()?.0;
    let committed = ctx.history().seen(status.partition).committed;
    Some(Removable {
        superseded_below: committed.max(status.log_end).get(),
        expired_at: now.saturating_sub_unsigned(cleanup.delete_retention_ms),
    })
}

/// Records an acknowledgement, if the partition is compacted.
pub(crate) fn on_ack(ctx: &RunContext, partition: PartitionId, base: Offset, batch: &RecordBatch) {
    with_log(ctx, partition, |log| log.on_ack(base.get(), batch));
}

/// Checks the response of the replica with `status` to a fetch at `position`, and returns the
/// consumer's next position.
pub(crate) fn on_fetch(
    ctx: &RunContext,
    status: &PartitionStatus,
    position: Offset,
    fetched: &ReadResult,
) -> Option<Offset> {
    let removable = removable(ctx, status)?;
    let next = with_log(ctx, status.partition, |log| {
        let batches = split_stored_batches(fetched.bytes.clone());
        let batches = batches.map_err(|e| ("a fetch returns whole batches", e.to_string()))?;
        let next = log.on_fetch(position.get(), &batches, removable)?;
        // A follower that is copying the log may end in a gap.
        let is_leader = status.role == ReplicaRole::Leader;
        if is_leader && !batches.is_empty() && next == position.get() {
            let detail = format!("no record from {position} to {}", fetched.high_watermark);
            return Err(("a consumer makes progress", detail));
        }
        Ok(next)
    });
    Offset::new(next?).ok()
}

/// The online replicas of compacted partitions, each with the number of its node.
fn replicas(ctx: &RunContext) -> Vec<(usize, PartitionStatus)> {
    let mut found = Vec::new();
    for node in ctx.running() {
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        for status in statuses.into_iter().flatten() {
            let mut history = ctx.history();
            let seen = history.seen(status.partition);
            if seen.compacted.is_none() {
                continue;
            }
            seen.committed = seen.committed.max(status.high_watermark);
            if status.role != ReplicaRole::Offline {
                found.push((node.number, status));
            }
        }
    }
    found
}

/// Shows the checker a replica's files up to its high watermark, and returns how many records they
/// hold.
fn read_replica(ctx: &RunContext, node: usize, status: &PartitionStatus) -> Result<u64, String> {
    let disk = ctx.cluster().nodes[node].disk.clone();
    let (partition, end) = (status.partition, status.high_watermark);
    let bytes = stored_batches(&disk, LOGS.as_ref(), partition, end).map_err(|e| e.to_string())?;
    let batches = split_stored_batches(bytes.into()).map_err(|e| e.to_string())?;
    let removable = removable(ctx, status).ok_or("no node runs")?;
    let name = format!("node {} at {} ms", node + 1, ctx.millis());
    with_log(ctx, partition, |log| {
        log.on_replica(&name, &batches, removable)
    });
    let found = batches.last().and_then(|last| last.header().end_offset());
    if found.unwrap_or_default() < end {
        return Err(format!("the files end at {found:?}, before {end}"));
    }
    Ok(batches.iter().map(RecordBatch::record_count).sum())
}

fn reads_as_corrupt(ctx: &RunContext, node: usize, status: &PartitionStatus) -> bool {
    let disk = ctx.cluster().nodes[node].disk.clone();
    let stored = stored_batches(
        &disk,
        LOGS.as_ref(),
        status.partition,
        status.high_watermark,
    );
    matches!(stored, Err(LogError::Corrupt { .. }))
}

/// Reads every replica, and describes the first that is not completely cleaned.
fn find_uncleaned(ctx: &RunContext) -> Option<String> {
    let mut first = None;
    for (node, status) in replicas(ctx) {
        let wanted = with_log(ctx, status.partition, |log| {
            Ok((log.survivors(), log.end()))
        });
        let (survivors, end) = wanted?;
        let problem = match read_replica(ctx, node, &status) {
            // Injected corruption that no read has detected yet, and that any read would detect.
            Err(_)
                if is_damaged(ctx, node, status.partition)
                    && reads_as_corrupt(ctx, node, &status) =>
            {
                continue;
            }
            Err(error) => error,
            Ok(_) if status.high_watermark.get() != end => format!("{status:?} is not at {end}"),
            Ok(records) if records == survivors as u64 => continue,
            Ok(records) => format!("{records} records instead of {survivors}"),
        };
        let label = ctx.label(status.partition);
        first.get_or_insert_with(|| format!("{label} on node {}: {problem}", node + 1));
    }
    first
}

/// Waits until every replica is completely cleaned, and judges all observations. Every write must
/// be acknowledged by now.
pub(crate) async fn check_at_end(ctx: &RunContext, partitions: &[PartitionId]) {
    let began = tokio::time::Instant::now();
    let mut changed = began;
    let mut uncleaned = find_uncleaned(ctx);
    while uncleaned.is_some()
        && changed.elapsed() < RECOVERY_LIMIT
        && began.elapsed() < MAX_CLEANING_TIME
    {
        tokio::time::sleep(READ_INTERVAL).await;
        let before = std::mem::replace(&mut uncleaned, find_uncleaned(ctx));
        if uncleaned != before {
            changed = tokio::time::Instant::now();
        }
    }
    for partition in partitions {
        if let Some(summary) = with_log(ctx, *partition, |log| log.check()) {
            ctx.log(format!("{}: {summary}", ctx.label(*partition)));
            (0..summary.dropped_tombstones).for_each(|_| ctx.mark(Mark::TombstoneDropped));
        }
    }
    if let Some(detail) = uncleaned {
        ctx.violate("every replica is cleaned in the end", detail);
    }
}

/// The counters and coverage marks that follow from the nodes' metrics.
pub(crate) fn counters(metrics: &CleanerMetrics) -> Vec<(String, u64)> {
    let rename = |(name, count): (String, u64)| match name.as_str() {
        "cleanings: done" => (Mark::LogCleaned.counter(), count),
        "cleanings: key_map_full" => (Mark::KeyMapFull.counter(), count),
        "truncations: missed_tombstones" => (Mark::MissedTombstones.counter(), count),
        "moves: repair" => (Mark::RepairBegun.counter(), count),
        _ => (name, count),
    };
    metrics.counts().into_iter().map(rename).collect()
}
