//! The checks at the end of a round: every replica and every node against the ledger.

use std::collections::BTreeMap;

use rivven_coordinator::ClusterCoordinator;
use rivven_coordinator::consumer_groups::GroupId;
use rivven_core_types::PartitionId;

use super::ledger::{EXISTS, Key, Target, Visible};
use super::requests::{GROUP, retry, targets};
use super::run::Run;
use super::watch::{read_replica, settle};
use crate::compacted::Broken;
use crate::sim::checks::convergence::eventually;
use crate::sim::state::context::RECOVERY_LIMIT;

const AGREE: &str = "replicas agree on the committed records";

/// Checks a cluster whose clients have ended their transactions.
pub(super) async fn audit(run: &Run) -> Option<()> {
    settle(run).await?;
    eventually(&run.ctx, || check_no_open_transaction(run)).await;
    settle(run).await?;
    let mut nodes = run.ctx.running().into_iter().map(|node| node.coordinator);
    let coordinator = nodes.find(|node| node.transactions().is_coordinator())?;
    let mut logs = BTreeMap::new();
    for target in targets(&coordinator.cluster_state()) {
        logs.insert(target.partition, read_replicas(run, &target).await?);
    }
    // At rest, the coordinator has the state of every other node.
    let values = values(run, &coordinator);
    let mut ledger = run.ledger();
    for (key, found) in &values {
        run.require(ledger.check_value(key, *found))?;
    }
    run.require(ledger.check_records(&logs))?;
    run.require(ledger.check_producer_ids())?;
    ledger.confirm(values, &logs);
    run.ctx.history().applied = coordinator.cluster_state().applied().get();
    run.ctx.log("the audit has passed");
    Some(())
}

fn check_no_open_transaction(run: &Run) -> Result<(), Broken> {
    const ENDS: &str = "no transaction stays open";
    for node in run.ctx.running() {
        let (number, node) = (node.number + 1, node.coordinator);
        let transactions = node.transactions().applied_state();
        if node.transactions().is_coordinator()
            && let Some(record) = transactions.active().next()
        {
            return Err((ENDS, format!("{record:?}")));
        }
        let Some(replication) = node.replication() else {
            continue;
        };
        for status in replication.statuses() {
            let stable = replication.last_stable_offset(status.partition);
            if stable != Some(status.high_watermark) {
                return Err((
                    ENDS,
                    format!("stable to {stable:?} on node {number}: {status:?}"),
                ));
            }
        }
    }
    Ok(())
}

/// Reads every replica to its end. All must have the same records.
async fn read_replicas(run: &Run, target: &Target) -> Option<Visible> {
    let mut agreed: Option<Visible> = None;
    for broker in &target.replicas {
        let read = retry(run, RECOVERY_LIMIT, async || {
            let number = run.ctx.cluster().node_of(*broker)?;
            let node = run.ctx.running().into_iter().find(|n| n.number == number)?;
            let status = node.coordinator.replication()?.status(target.partition)?;
            let (visible, end) = read_replica(run, &node, target.partition).await?;
            (end >= status.log_end).then_some(visible)
        });
        let place = format!(
            "{}/{} on broker {broker}",
            target.topic, target.partition.index
        );
        let read = run.require(
            read.await
                .ok_or_else(|| (AGREE, format!("{place} is unreadable"))),
        )?;
        let first = agreed.get_or_insert_with(|| read.clone());
        if *first != read {
            return run.require(Err((
                AGREE,
                format!("{place} has {read:?} instead of {first:?}"),
            )));
        }
    }
    agreed
}

/// The value of each key in the ledger, except the configs and offsets of deleted topics.
fn values(run: &Run, node: &ClusterCoordinator) -> BTreeMap<Key, Option<i64>> {
    let (metadata, groups) = (node.cluster_state(), node.groups().applied_state());
    let offset = |partition: &PartitionId| {
        let group = groups.group(&GroupId::new(GROUP).ok()?)?;
        Some(group.offset(partition)?.offset)
    };
    let keys = run.ledger().keys();
    let values = keys.into_iter().filter_map(|key| {
        let value = match &key {
            Key::Topic(name) => metadata.topic(name).and(EXISTS),
            Key::Retention(name) => {
                let bytes = metadata.topic(name)?.log.retention_bytes;
                bytes.and_then(|bytes| i64::try_from(bytes).ok())
            }
            Key::Offset(partition) => offset(&metadata.partition(partition)?.id),
        };
        Some((key, value))
    });
    values.collect()
}
