//! Polls the running nodes and checks invariants on their state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::RaftState;
use rivven_core_types::{BrokerId, Offset, PartitionId};
use rivven_isr::ReplicaRole;
use tokio::task::JoinSet;

use super::durability::check_replicas;
use super::groups::check_groups;
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::world::trace::Event;

/// The polling interval.
pub(crate) const OBSERVE_INTERVAL: Duration = Duration::from_millis(20);

/// Checks the state that each node reports against what all nodes have reported before.
pub(crate) async fn observe(ctx: Arc<RunContext>) {
    let mut last = BTreeMap::new();
    let mut positions = BTreeMap::new();
    let mut controller = None;
    loop {
        for node in ctx.running() {
            check_metadata(&ctx, &node, &mut last);
            check_raft(&ctx, &node);
            check_groups(&ctx, &node);
            check_statuses(&ctx, &node, &mut positions);
        }
        check_replicas(&ctx);
        {
            let cluster = ctx.cluster();
            let disks = cluster.nodes.iter().map(|node| node.disk.digest());
            ctx.trace().note(Event::Disk, &disks.collect::<Vec<_>>());
        }
        ctx.trace().mark();
        let now = ctx.cluster().controller();
        if now != controller && now.is_some() {
            let name = now.map_or(0, |n| n + 1);
            ctx.log(format!("node {name} is the controller"));
            if controller.is_some() {
                ctx.mark(Mark::ControllerReplaced);
            }
            controller = now;
        }
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
}

/// Checks the replicas as soon as a node learns that an ISR has grown. Polling could miss a member
/// that lacks records, because it may catch up a moment later.
pub(crate) async fn watch_in_sync_sets(ctx: Arc<RunContext>) {
    let mut watched = BTreeMap::new();
    let mut watchers = JoinSet::new();
    loop {
        for node in ctx.running() {
            if watched.insert(node.number, node.instance) != Some(node.instance) {
                watchers.spawn(watch_one(Arc::clone(&ctx), node));
            }
        }
        while watchers.try_join_next().is_some() {}
        tokio::time::sleep(OBSERVE_INTERVAL).await;
    }
}

async fn watch_one(ctx: Arc<RunContext>, node: Node) {
    let mut states = node.coordinator.watch_cluster_state();
    let mut before = node.coordinator.cluster_state();
    drop(node.coordinator);
    while states.changed().await.is_ok() {
        let now = Arc::clone(&states.borrow_and_update());
        let grows = |id| {
            let (old, new) = (before.partition(&id), now.partition(&id));
            old.zip(new)
                .is_some_and(|(old, new)| new.isr.len() > old.isr.len())
        };
        if now.changed_since(&before).into_iter().any(grows) {
            check_replicas(&ctx);
        }
        before = now;
    }
}

/// The last observed process instance and applied index of each node.
type LastApplied = BTreeMap<usize, (u64, u64)>;

fn check_metadata(ctx: &RunContext, node: &Node, last: &mut LastApplied) {
    let state = node.coordinator.cluster_state();
    let applied = state.applied().get();
    let before = last.insert(node.number, (node.instance, applied));
    if before == Some((node.instance, applied)) {
        return;
    }
    if before.is_some_and(|(instance, before)| instance == node.instance && applied < before) {
        let detail = format!("node {} at {applied}, after {before:?}", node.number + 1);
        ctx.violate("what is applied stays applied", detail);
    }
    let words = [node.instance, applied, state.hash()];
    ctx.trace().note(Event::State, &words);
    let checked = ctx.history().on_hash(applied, state.hash());
    if let Err(detail) = checked {
        ctx.violate("equal index, equal metadata", detail);
    }
    for record in state.partitions() {
        let checked = ctx.history().on_record(record);
        match checked {
            Ok(Some(marks)) => {
                marks.into_iter().for_each(|mark| ctx.mark(mark));
                ctx.log(format!(
                    "{} epoch {}.{} leader {:?} isr {:?} elr {:?}",
                    ctx.label(record.id),
                    record.leader_epoch,
                    record.partition_epoch,
                    record.leader.map(BrokerId::get),
                    numbers(&record.isr),
                    numbers(&record.elr),
                ));
            }
            Ok(None) => {}
            Err(detail) => ctx.violate("one record per partition epoch", detail),
        }
    }
}

fn check_raft(ctx: &RunContext, node: &Node) {
    let status = node.coordinator.raft_status();
    if status.state == RaftState::Leader {
        let checked = ctx.history().on_raft_leader(status.term.get(), node.number);
        if let Err(detail) = checked {
            ctx.violate("one Raft leader per term", detail);
        }
    }
}

/// What a replica has reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    instance: u64,
    log_start: Offset,
    high_watermark: Offset,
    log_end: Offset,
}

type LastPositions = BTreeMap<(usize, PartitionId), Position>;

fn check_statuses(ctx: &RunContext, node: &Node, positions: &mut LastPositions) {
    let (Some(replication), Some(local)) = (
        node.coordinator.replication(),
        node.coordinator.session().local,
    ) else {
        return;
    };
    for status in replication.statuses() {
        let checked = ctx.history().on_status(local.id, &status);
        if let Err((invariant, detail)) = checked {
            ctx.violate(invariant, detail);
        }
        if status.role == ReplicaRole::Offline {
            ctx.mark(Mark::LogOffline);
        }
        let leads_on_full_disk = status.role == ReplicaRole::Leader && !replication.takes_records();
        if leads_on_full_disk && ctx.history().transactions.allow_expiry(status.partition) {
            let (number, partition) = (node.number + 1, ctx.label(status.partition));
            ctx.log(format!("node {number} leads {partition} on a full disk"));
        }
        let now = Position {
            instance: node.instance,
            log_start: status.log_start,
            high_watermark: status.high_watermark,
            log_end: status.log_end,
        };
        let before = positions.insert((node.number, status.partition), now);
        if before != Some(now) {
            let partition = status.partition;
            tracing::debug!(target: "sim", millis = ctx.millis(), node = node.number + 1, %partition, "{now:?}");
        }
        if before
            .is_some_and(|before| before.instance == now.instance && now.log_end < before.log_end)
        {
            ctx.mark(Mark::LogCut);
        }
    }
}

fn numbers(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}
