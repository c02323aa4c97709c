//! Disks that run full, and descriptors that run out. A node must get over both without a restart.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::Balancing;
use rivven_core_types::{PartitionId, Rng, Vfs};
use rivven_metadata::Configs;

use crate::sim::clients::produce_fetch::write_once;
use crate::sim::faults::operational::up_to;
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::{LOGS, SimCluster};

const MAX_SHORTAGE_MILLIS: u64 = 4_000;
const DEADLINE: Duration = Duration::from_secs(2);

const BURST_KEYS: [&[u8]; 2] = [b"a", b"b"];
const BURST_RECORD_BYTES: usize = 16 << 10;
const BURST_RECORDS: usize = 32;
/// What a cleaned log of the burst may hold: the keys, and a few records that are not committed.
const CLEANED_BYTES: usize = 8 * BURST_RECORD_BYTES;
/// No record is cleaned before the burst is over.
const BURST_CONFIGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.compaction.lag.ms", "3000"),
    ("max.compaction.lag.ms", "3000"),
];
/// How long the disk stays full while other faults may keep the cleaner from working.
const PATIENCE: Duration = Duration::from_secs(8);
/// How long the cleaner may take without faults.
const CLEANING_LIMIT: Duration = Duration::from_secs(30);

/// How often the operator looks at the disks.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A disk counts as full if less than its size divided by this is unused. A node refuses records
/// below a twentieth, and accepts them again above a sixteenth.
const FULL_DIVISOR: u64 = 16;

/// Another program takes all the space of node `n` for a while.
pub(super) async fn fill_disk(ctx: &RunContext, n: usize, mut rng: Rng) {
    let length = up_to(&mut rng, MAX_SHORTAGE_MILLIS);
    ctx.log(format!("the disk of node {} is full for {length:?}", n + 1));
    let disk = ctx.cluster().nodes[n].disk.clone();
    let before = disk.shortages();
    disk.take_space(0);
    ctx.wait(length, RunContext::is_calm).await;
    if disk.shortages() > before {
        ctx.mark(Mark::SpaceRefused);
    }
    disk.release_space();
}

/// Connections take most or all of the descriptors of node `n` for a while.
pub(super) async fn take_descriptors(ctx: &RunContext, n: usize, mut rng: Rng) {
    let length = up_to(&mut rng, MAX_SHORTAGE_MILLIS);
    let disk = ctx.cluster().nodes[n].disk.clone();
    let fewer = usize::try_from(rng.below(6)).unwrap_or(0);
    let limit = disk.descriptors().saturating_sub(fewer);
    ctx.log(format!(
        "node {} may open {limit} files for {length:?}",
        n + 1
    ));
    let before = disk.shortages();
    disk.limit_descriptors(Some(limit));
    ctx.wait(length, RunContext::is_calm).await;
    if disk.shortages() > before {
        ctx.mark(Mark::DescriptorRefused);
    }
    disk.limit_descriptors(ctx.cluster().limits.descriptors);
}

/// Updates of two keys take the last space of node `n`. Nothing but compaction frees any.
pub(super) async fn compacted_burst(ctx: &RunContext, n: usize, mut rng: Rng) {
    let Some(partition) = burst_partition(ctx, n).await else {
        return;
    };
    let value = vec![b'x'; BURST_RECORD_BYTES];
    for key in BURST_KEYS.into_iter().cycle().take(BURST_RECORDS) {
        let written = write_once(ctx, &mut rng, partition, key, &value).await;
        if written.is_none() || ctx.is_calm() {
            break;
        }
    }
    let directory = Path::new(LOGS).join(partition.to_string());
    let stored = |ctx: &RunContext| -> usize {
        let files = ctx.cluster().nodes[n].disk.files(&directory);
        files.iter().map(|(_, length)| length).sum()
    };
    let is_cleaned = |ctx: &RunContext| {
        let is_in_service = ctx.cluster().nodes[n].in_service;
        stored(ctx) <= CLEANED_BYTES || !is_in_service
    };
    if is_cleaned(ctx) || ctx.is_calm() {
        return;
    }
    // Nothing, or less than the reserve of the smallest disk.
    let free = rng.below(2) * rng.below(256 << 10);
    ctx.log(format!(
        "a compacted topic leaves {free} bytes on node {}",
        n + 1
    ));
    let disk = ctx.cluster().nodes[n].disk.clone();
    disk.take_space(free);
    if ctx.wait(PATIENCE, is_cleaned).await
        || ctx.is_calm() && ctx.wait(CLEANING_LIMIT, is_cleaned).await
    {
        ctx.mark(Mark::FullDiskCleaned);
    } else if ctx.is_calm() {
        let detail = format!("node {} has {} bytes for two keys", n + 1, stored(ctx));
        ctx.violate("compaction frees a full disk", detail);
    }
    disk.release_space();
}

/// The partition of the bursts, which the first one creates.
async fn burst_partition(ctx: &RunContext, n: usize) -> Option<PartitionId> {
    let node = ctx.running().into_iter().find(|node| node.number == n)?;
    let mut topic = SimCluster::topic("burst", 1).ok()?;
    topic.durability = ctx.durability;
    if let Some(found) = node.coordinator.cluster_state().topic(&topic.name) {
        return Some(PartitionId::new(found.id, 0));
    }
    let configs = Configs::from(BURST_CONFIGS.map(|(key, value)| (key.into(), value.into())));
    let coordinator = &node.coordinator;
    let created = coordinator.create_topic_with_configs(&topic, configs, DEADLINE);
    let created = tokio::time::timeout(DEADLINE, node.scope.hold(created)).await;
    Some(PartitionId::new(created.ok()?.ok()?, 0))
}

/// The nodes whose space a drain, a rebalance or a reassignment waits for after the faults, as the controller reports them.
async fn holding_up_moves(ctx: &RunContext) -> Vec<usize> {
    let running = ctx.running();
    let has_goal = |node: &&Node| {
        let status = node.coordinator.placement_status();
        let is_draining = status.draining.iter().any(|(_, replicas)| *replicas > 0);
        status.rebalancing || is_draining || status.reassigning > 0
    };
    let Some(asked) = running.iter().find(has_goal).filter(|_| ctx.is_calm()) else {
        return Vec::new();
    };
    let Ok(status) = Balancing::of(&asked.coordinator).status(DEADLINE).await else {
        return Vec::new();
    };
    let waits = status.waits.into_iter();
    let stuck = waits.filter(|wait| wait.code == "no_space" && wait.is_stuck);
    let names = Vec::from_iter(stuck.flat_map(|wait| wait.nodes));
    let is_named = |node: &&Node| names.contains(&node.coordinator.config().node.name.to_string());
    let named = running.iter().filter(is_named);
    named.map(|node| node.number).collect()
}

/// Doubles a disk that its node has filled, or whose space a move waits for, as an operator would. Runs until the
/// task is aborted.
pub(crate) async fn enlarge_disks(ctx: Arc<RunContext>) {
    let mut was_full = vec![false; ctx.cluster().nodes.len()];
    loop {
        tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        let holding_up = holding_up_moves(&ctx).await;
        for (n, was_full) in was_full.iter_mut().enumerate() {
            let disk = ctx.cluster().nodes[n].disk.clone();
            let Ok(Some(room)) = disk.room(LOGS.as_ref()) else {
                continue;
            };
            let is_full = disk.used_bytes() + room.total / FULL_DIVISOR > room.total;
            let stays_full = std::mem::replace(was_full, is_full) && is_full;
            if stays_full || holding_up.contains(&n) {
                ctx.cluster().nodes[n].resize_disk(room.total * 2);
                ctx.mark(Mark::DiskEnlarged);
                ctx.log(format!("the full disk of node {} is doubled", n + 1));
            }
        }
    }
}
