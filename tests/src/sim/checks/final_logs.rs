//! The final check of the partitions that the clients write. It reads the disks directly, except for tiered ones.

use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LogError, Offset, PartitionId};
use tokio::time::{sleep, timeout};

use super::durability::is_damaged;
use super::isolation::CommittedRead;
use crate::compacted::Broken;
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::state::history::{Value, check_log, records};
use crate::sim::world::cluster::LOGS;
use crate::sim::world::stored::stored_batches;

pub(crate) fn check_logs(ctx: &RunContext, partitions: &[PartitionId]) {
    for partition in partitions {
        if let Err((invariant, detail)) = check_partition(ctx, *partition) {
            ctx.violate(invariant, detail);
        }
    }
}

pub(crate) async fn check_tiered_logs(ctx: &RunContext, partitions: &[PartitionId]) {
    for partition in partitions {
        let Ok(read) = timeout(RECOVERY_LIMIT, read_whole(ctx, *partition)).await else {
            return ctx.violate("a log can be read", ctx.label(*partition));
        };
        let checked = values(&read)
            .and_then(|log| check_log(*partition, ctx.history().seen(*partition), &log));
        if let Err((invariant, detail)) = checked {
            ctx.violate(invariant, detail);
        }
    }
}

/// Only the leader serves the records in the bucket.
async fn read_whole(ctx: &RunContext, partition: PartitionId) -> CommittedRead {
    loop {
        for node in ctx.running() {
            let end = ctx.history().seen(partition).committed;
            if let Ok(read) =
                CommittedRead::from_offset(&node.coordinator, partition, Some(Offset::ZERO)).await
                && read.next >= end
            {
                return read;
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// The records of a partition that is written outside transactions.
pub(crate) fn values(read: &CommittedRead) -> Result<Vec<(Offset, Value)>, Broken> {
    let mut log = Vec::new();
    for (offset, (_, text)) in &read.records {
        let value = text
            .as_ref()
            .and_then(|text| Value::decode(text.as_bytes()));
        let record = Offset::new(*offset).ok().zip(value);
        log.push(record.ok_or_else(|| ("no phantom record", format!("{text:?} at {offset}")))?);
    }
    Ok(log)
}

/// The disks of the nodes that hold a partition.
fn disks_of(ctx: &RunContext, partition: PartitionId) -> Vec<(usize, MemVfs)> {
    let running = ctx.running();
    let state = running.first().map(|node| node.coordinator.cluster_state());
    let record = state.as_ref().and_then(|state| state.partition(&partition));
    let replicas = record.map(|r| r.replicas.clone()).unwrap_or_default();
    let cluster = ctx.cluster();
    let numbers = replicas.iter().filter_map(|id| cluster.node_of(*id));
    numbers.map(|n| (n, cluster.nodes[n].disk.copy())).collect()
}

/// The bytes below the high watermark, which all replicas must share.
pub(super) fn equal_bytes(ctx: &RunContext, partition: PartitionId) -> Result<Vec<u8>, Broken> {
    let statuses = ctx.running().into_iter().filter_map(|node| {
        let status = node.coordinator.replication()?.status(partition)?;
        Some(status.high_watermark)
    });
    let high_watermark = statuses.max().unwrap_or_default();
    let mut first: Option<Vec<u8>> = None;
    for (n, disk) in disks_of(ctx, partition) {
        let dumped = match stored_batches(&disk, LOGS.as_ref(), partition, high_watermark) {
            // Injected corruption that no read has detected yet, and that any read would detect.
            Err(LogError::Corrupt { .. }) if is_damaged(ctx, n, partition) => continue,
            dumped => dumped,
        };
        let dumped = dumped.map_err(|e| ("a log can be read", format!("node {}: {e}", n + 1)))?;
        match &first {
            None => first = Some(dumped),
            Some(first) if *first == dumped => {}
            Some(first) => {
                let detail = format!(
                    "{partition} below {high_watermark}: {} bytes elsewhere, {} on node {}",
                    first.len(),
                    dumped.len(),
                    n + 1
                );
                return Err(("replicas are equal byte by byte", detail));
            }
        }
    }
    Ok(first.unwrap_or_default())
}

fn check_partition(ctx: &RunContext, partition: PartitionId) -> Result<(), Broken> {
    let bytes = bytes::Bytes::from(equal_bytes(ctx, partition)?);
    let log = records(bytes).map_err(|e| ("a log holds whole batches", e))?;
    check_log(partition, ctx.history().seen(partition), &log)
}
