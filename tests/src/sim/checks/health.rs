//! Whether the cluster is healthy, and a description of what is wrong if it is not.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::{Durability, Offset, PartitionId};
use rivven_isr::ReplicaRole;

use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};

/// Whether all nodes are active in one cluster and agree on its metadata.
pub(crate) fn is_healthy(ctx: &RunContext) -> bool {
    let nodes = ctx.cluster().nodes.iter().filter(|n| n.in_service).count();
    let running = ctx.running();
    let all = running.len() == nodes;
    let active = running.iter().all(|node| {
        let health = node.coordinator.health();
        health.is_active && health.healthy_nodes == nodes
    });
    let mut states = running.iter().map(|node| {
        let state = node.coordinator.cluster_state();
        (state.applied(), state.hash())
    });
    let first = states.next();
    all && active && states.all(|state| Some(state) == first)
}

/// How long a node stays demoted after it has been slow for the fifth time in a row.
const LONGEST_DEMOTION: Duration = Duration::from_secs(15 << 4);
/// How long after a fault its measurements may still get a node demoted.
const DEMOTION_DELAY: Duration = Duration::from_secs(10);

/// Waits, once the faults have ended, until all nodes are healthy and all replicas are in sync.
/// A node that those faults get demoted first has time to return.
pub(crate) async fn becomes_whole(ctx: &RunContext) -> bool {
    let is_whole = |ctx: &RunContext| is_healthy(ctx) && replicated(ctx);
    let limit = await_demoted(ctx, is_whole).await;
    ctx.wait(limit, is_whole).await
}

/// Lets a node return that the faults get demoted before `is_done` holds. Returns what is left of the recovery limit.
pub(crate) async fn await_demoted(
    ctx: &RunContext,
    is_done: impl Fn(&RunContext) -> bool,
) -> Duration {
    let is_decided = |ctx: &RunContext| !has_no_slow_node(ctx) || is_done(ctx);
    ctx.wait(DEMOTION_DELAY, is_decided).await;
    if has_no_slow_node(ctx) {
        return RECOVERY_LIMIT.saturating_sub(DEMOTION_DELAY);
    }
    let state = ctx
        .running()
        .pop()
        .map(|node| node.coordinator.cluster_state());
    let slow = Vec::from_iter(state.iter().flat_map(|state| state.slow_brokers()));
    ctx.log(format!("demoted nodes have yet to return: {slow:?}"));
    ctx.wait(LONGEST_DEMOTION, has_no_slow_node).await;
    RECOVERY_LIMIT
}

/// Whether no node knows of a demoted one.
fn has_no_slow_node(ctx: &RunContext) -> bool {
    let mut running = ctx.running().into_iter();
    running.all(|node| {
        node.coordinator
            .cluster_state()
            .slow_brokers()
            .next()
            .is_none()
    })
}

/// Whether every partition has a leader and all of its replicas in the ISR.
pub(crate) fn replicated(ctx: &RunContext) -> bool {
    ctx.running().first().is_some_and(|node| {
        let state = node.coordinator.cluster_state();
        state
            .partitions()
            .all(|p| p.leader.is_some() && p.isr.len() == p.replicas.len())
    })
}

/// Whether all replicas have the same log end, and all records are committed and, with fsync
/// durability, synced.
pub(crate) fn are_logs_equal(ctx: &RunContext) -> bool {
    let mut ends: BTreeMap<PartitionId, Offset> = BTreeMap::new();
    ctx.running().iter().all(|node| {
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        let state = node.coordinator.cluster_state();
        statuses.iter().flatten().all(|status| {
            // The replica of a deleted partition must be removed first.
            let Some(record) = state.partition(&status.partition) else {
                return false;
            };
            let synced = record.durability == Durability::Fsync;
            let end = *ends.entry(status.partition).or_insert(status.log_end);
            let is_durable = status.durable_end == end || !synced;
            status.log_end == end && is_durable && status.high_watermark == end
        })
    })
}

/// Describes what is unhealthy.
pub(crate) fn diagnose(ctx: &RunContext) -> String {
    let mut text = format!("{} unacknowledged; ", ctx.unacked.load(Ordering::Relaxed));
    for node in ctx.running() {
        let health = node.coordinator.health();
        let raft = node.coordinator.raft_status();
        let session = node.coordinator.session();
        // Writing to a string does not fail.
        let _ok = write!(
            text,
            "node {}: raft {:?} term {} leader {:?} applied {:?}, active {}, fenced {}, {} of {} healthy; ",
            node.number + 1,
            raft.state,
            raft.term,
            raft.leader.as_ref().map(ToString::to_string),
            raft.applied,
            health.is_active,
            session.fenced,
            health.healthy_nodes,
            health.node_count,
        );
        if health.is_leader {
            let members = node.coordinator.nodes().unwrap_or_default();
            for member in members {
                let (name, role) = (&member.name, member.role);
                let (broker, behind) = (member.broker, member.behind);
                let _ok = write!(text, "{name} {role:?} {broker:?} behind {behind:?}; ");
            }
        }
        let state = node.coordinator.cluster_state();
        let lacking = state
            .partitions()
            .filter(|p| p.leader.is_none() || p.isr.len() < p.replicas.len());
        for p in lacking.take(4) {
            let _ok = write!(text, "{p:?}; ");
        }
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        for s in statuses.into_iter().flatten() {
            let behind = s.log_end != s.high_watermark || s.durable_end != s.log_end;
            if behind || matches!(s.role, ReplicaRole::Idle | ReplicaRole::Offline) {
                let _ok = write!(
                    text,
                    "{} {:?} epoch {}.{} hw {} end {} durable {} followers {:?} {:?}; ",
                    ctx.label(s.partition),
                    s.role,
                    s.leader_epoch,
                    s.partition_epoch,
                    s.high_watermark,
                    s.log_end,
                    s.durable_end,
                    s.followers,
                    s.offline_reason,
                );
            }
        }
    }
    text
}
