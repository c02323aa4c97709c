//! Checks that every replica in the ISR or the ELR holds the committed records. The same guarantee
//! limits which data a fault may destroy.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rivven_coordinator::RaftState;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    BrokerId, Durability, LogError, Offset, PartitionId, PartitionState, split_stored_batches,
};
use rivven_isr::{PartitionStatus, ReplicaRole};
use rivven_metadata::ClusterState;
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore, dump_bytes_from, inspect};

use super::health::{is_healthy, replicated};
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::Output;
use crate::sim::world::cluster::{LOG_JOURNAL_BYTES, LOGS};

/// The replicas on one running node.
struct NodeReplicas {
    node: Node,
    statuses: Vec<PartitionStatus>,
}

/// A replica that the metadata lists, on a running node.
struct Replica<'a> {
    node: usize,
    record: &'a PartitionState,
    status: &'a PartitionStatus,
    /// Whether it is in the ISR or the ELR, and its log is online.
    is_electable: bool,
    has_all: bool,
}

/// Checks that every replica in the ISR or the ELR holds all records that were ever committed
/// (KIP-497, KIP-966). A replica holds a record if it would count for the high watermark.
pub(crate) fn check_replicas(ctx: &RunContext) {
    let running = gather(ctx);
    let rollback = *ctx.rollback();
    let rolled_back = rollback.and_then(|_| ctx.node_with_lost_data());
    let only = ctx.history().rolled_back;
    let is_rolled_back = |copies: &&NodeReplicas| Some(copies.node.number) == rolled_back;
    if let Some(copies) = running.iter().find(is_rolled_back) {
        end_if_offsets_are_reused(ctx, copies, only);
    }
    let Some(state) = newest_metadata(ctx, &running) else {
        return;
    };
    let incomplete = known(ctx, &state, &running).filter(|copy| !copy.has_all);
    // A rolled-back replica cannot know what it lacks until it meets the other replicas.
    let (behind, others): (Vec<_>, Vec<_>) = incomplete.partition(|copy| {
        rolled_back == Some(copy.node) && only.is_none_or(|id| id == copy.record.id)
    });
    for copy in others.iter().filter(|copy| copy.is_electable) {
        let record = copy.record;
        let detail = format!(
            "{} is committed up to {}, node {} holds it up to {}: {record:?}",
            ctx.label(record.id),
            ctx.history().seen(record.id).committed,
            copy.node + 1,
            counted_end(record, copy.status),
        );
        if has_copied_unnoticed_rollback(ctx, copy, &behind) {
            ctx.leave_fault_model(detail);
        } else {
            ctx.violate("who is in sync or eligible holds what is committed", detail);
        }
    }
    let Some(lost) = ctx.node_with_lost_data() else {
        return;
    };
    if ctx.has_corrupt_logs.load(Ordering::Relaxed) && !is_corrupt(ctx, lost) {
        ctx.has_corrupt_logs.store(false, Ordering::Relaxed);
        ctx.mark(Mark::DamageHealed);
        ctx.log(format!("the logs of node {} are sound again", lost + 1));
    }
    // Corruption that no read has detected yet does not show in the metadata.
    let is_rollback_pending = rollback == Some(ctx.cluster().nodes[lost].instance);
    let is_restored = behind.is_empty() && !is_rollback_pending && !is_corrupt(ctx, lost);
    if is_restored && is_healthy(ctx) && replicated(ctx) {
        ctx.set_node_with_lost_data(None);
        *ctx.rollback() = None;
    }
}

/// Ends the run if the rolled-back node has written new records in the place of committed ones, in the
/// case that the fault model excludes. Its followers then take the old records for an uncommitted tail.
fn end_if_offsets_are_reused(ctx: &RunContext, copies: &NodeReplicas, only: Option<PartitionId>) {
    let Some(mut recent_copy) = ctx.history().recent_copy.take() else {
        return;
    };
    for status in &copies.statuses {
        let partition = status.partition;
        if only.is_none_or(|id| id == partition)
            && recent_copy.has_reused_offsets(status)
            && recent_copy.have_all_crashed(partition)
        {
            ctx.leave_fault_model(format!(
                "node {} has led {} with a rolled-back log, and has reused committed offsets",
                copies.node.number + 1,
                ctx.label(partition),
            ));
        }
    }
    ctx.history().recent_copy = Some(recent_copy);
}

/// Whether `copy` is a new replica whose leader is among the rolled-back ones in `behind`, in the case
/// that the fault model excludes: `logs` went back by less than five seconds, and all replicas crashed.
fn has_copied_unnoticed_rollback(
    ctx: &RunContext,
    copy: &Replica<'_>,
    behind: &[Replica<'_>],
) -> bool {
    let partition = copy.record.id;
    let is_leader =
        |it: &Replica<'_>| it.record.id == partition && it.status.role == ReplicaRole::Leader;
    let recent_copy = ctx.history().recent_copy.clone();
    behind.iter().any(is_leader)
        && recent_copy.is_some_and(|recent| recent.may_have_spread(partition, copy.node))
}

/// Whether node `n` may lose its data. No other node may have lost data since all replicas were
/// last in sync, and for every partition another replica in the ISR or the ELR must hold all
/// committed records. The caller must destroy the data before it yields, or not at all.
pub(crate) fn may_lose_data(ctx: &RunContext, n: usize) -> bool {
    if ctx.node_with_lost_data().is_some_and(|lost| lost != n) {
        return false;
    }
    let running = gather(ctx);
    let Some(state) = newest_metadata(ctx, &running) else {
        return false;
    };
    let kept: BTreeSet<_> = known(ctx, &state, &running)
        .filter(|copy| copy.node != n && copy.is_electable && copy.has_all)
        .map(|copy| copy.record.id)
        .collect();
    let may = state.partitions().all(|record| kept.contains(&record.id));
    if may {
        ctx.set_node_with_lost_data(Some(n));
    }
    may
}

fn is_corrupt(ctx: &RunContext, n: usize) -> bool {
    ctx.cluster().nodes[n].disk.is_damaged(LOGS.as_ref())
}

/// Whether the log of `partition` on node `n` has a flipped bit.
pub(crate) fn is_damaged(ctx: &RunContext, n: usize, partition: PartitionId) -> bool {
    let directory = Path::new(LOGS).join(partition.to_string());
    ctx.cluster().nodes[n].disk.is_damaged(&directory)
}

fn gather(ctx: &RunContext) -> Vec<NodeReplicas> {
    let running = ctx.running().into_iter();
    let running: Vec<_> = running
        .map(|node| {
            let statuses = node.coordinator.replication().map(|r| r.statuses());
            let statuses = statuses.unwrap_or_default();
            NodeReplicas { node, statuses }
        })
        .collect();
    let mut history = ctx.history();
    for NodeReplicas { node, statuses } in &running {
        // A replica that was moved away has deleted its log. If it is moved back, it starts a new one.
        let state = node.coordinator.cluster_state();
        if let Some(local) = node.coordinator.session().local {
            let has_left = |id| {
                state
                    .partition(&id)
                    .is_some_and(|it| !it.is_replica(local.id))
            };
            let promised = &mut history.promised;
            promised.retain(|(n, id), _| *n != node.number || !has_left(*id));
        }
        for (id, seen) in history
            .partitions
            .iter_mut()
            .filter(|(_, seen)| seen.may_be_truncated)
        {
            let last = node.coordinator.cluster_state().last_unclean_election(id);
            if seen.resynced_in < last {
                seen.resynced_in = last;
                seen.committed = Offset::ZERO;
            }
        }
        for status in statuses {
            let seen = history.seen(status.partition);
            let leads_since =
                |epoch| status.role == ReplicaRole::Leader && epoch <= status.leader_epoch;
            if seen.resynced_in.is_none_or(leads_since) {
                seen.committed = seen.committed.max(status.high_watermark);
            }
            // Only such a log never removes a committed record.
            let keeps_all = !seen.sent.is_empty() && seen.compacted.is_none() && !seen.is_tiered;
            if keeps_all && status.role != ReplicaRole::Offline {
                let end = status.durable_end.min(status.high_watermark);
                let key = (node.number, status.partition);
                history.promised.insert(key, (node.instance, end));
            }
        }
    }
    drop(history);
    running
}

/// The controller's metadata, if nothing newer can have been committed: the controller leads in the
/// highest known term and has applied its whole log.
fn newest_metadata(ctx: &RunContext, running: &[NodeReplicas]) -> Option<Arc<ClusterState>> {
    let statuses: Vec<_> = running
        .iter()
        .map(|copies| (&copies.node, copies.node.coordinator.raft_status()))
        .collect();
    let highest = statuses.iter().map(|(_, status)| status.term).max()?;
    let highest = ctx.history().highest_term(highest.get());
    let (leader, _) = statuses.iter().find(|(_, status)| {
        status.state == RaftState::Leader
            && status.term.get() == highest
            && status.applied == status.last_log
    })?;
    Some(leader.coordinator.cluster_state())
}

/// The replicas on those nodes whose current node epoch is in the metadata.
fn known<'a>(
    ctx: &'a RunContext,
    state: &'a ClusterState,
    running: &'a [NodeReplicas],
) -> impl Iterator<Item = Replica<'a>> {
    running.iter().flat_map(move |copies| {
        let local = copies.node.coordinator.session().local;
        let registered = local.filter(|local| {
            let broker = state.broker(local.id);
            broker.is_some_and(|broker| broker.node_epoch == local.node_epoch)
        });
        let registered: Option<BrokerId> = registered.map(|local| local.id);
        copies.statuses.iter().filter_map(move |status| {
            let (broker, record) = (registered?, state.partition(&status.partition)?);
            let promised = record.isr.contains(&broker) || record.elr.contains(&broker);
            let committed = ctx.history().seen(record.id).committed;
            Some(Replica {
                node: copies.node.number,
                record,
                status,
                is_electable: promised && status.role != ReplicaRole::Offline,
                has_all: counted_end(record, status) >= committed,
            })
        })
    })
}

fn counted_end(record: &PartitionState, status: &PartitionStatus) -> Offset {
    match record.durability {
        Durability::Fsync => status.durable_end,
        Durability::Replicated => status.log_end,
    }
}

/// How far each log of a node that is about to lose power must survive. An offline log, or one whose
/// disk failed during a write, may be in the middle of a truncation. It must still keep the committed
/// records that it has reported as durable.
pub(crate) fn durable_ends(ctx: &RunContext, n: usize) -> Vec<(PartitionId, Offset)> {
    let Some(node) = ctx.running().into_iter().find(|node| node.number == n) else {
        return Vec::new();
    };
    let is_blown = ctx.cluster().nodes[n].disk.is_blown();
    let (state, local) = (
        node.coordinator.cluster_state(),
        node.coordinator.session().local,
    );
    let end_of = |status: &PartitionStatus| {
        let partition = status.partition;
        // The log of a deleted or moved replica may be gone already.
        let is_own = state.partition(&partition)?.is_replica(local?.id);
        let is_spoilt = status.corrupt && ctx.node_with_lost_data() == Some(n);
        if !is_own || is_spoilt || is_damaged(ctx, n, partition) {
            return None;
        }
        let end = if is_blown || status.role == ReplicaRole::Offline {
            let (instance, end) = *ctx.history().promised.get(&(n, partition))?;
            (instance == node.instance).then_some(end)?
        } else {
            status.durable_end
        };
        // Retention may have deleted all that was durable.
        (end > status.log_start).then_some((partition, end))
    };
    let statuses = node.coordinator.replication().map(|r| r.statuses());
    statuses.iter().flatten().filter_map(end_of).collect()
}

/// Checks that the records that a node reported as durable are on its disk after a power loss.
pub(crate) fn check_durable(
    ctx: &RunContext,
    n: usize,
    disk: &MemVfs,
    durable: &[(PartitionId, Offset)],
) {
    // Some records may be only in the journal. Opening the store replays them into the logs.
    let disk = disk.copy();
    disk.heal();
    let config = SegmentLogConfig {
        journal_bytes: LOG_JOURNAL_BYTES,
        ..SegmentLogConfig::default()
    };
    if let Err(error) = SegmentLogStore::open(LOGS, Arc::new(disk.clone()), config) {
        let detail = format!("node {}: {error}", n + 1);
        ctx.violate("the logs open after a loss of power", detail);
    }
    for (partition, end) in durable {
        let bytes = match dump_bytes_from(&disk, LOGS.as_ref(), *partition, *end) {
            Ok(bytes) => bytes,
            Err(LogError::Io(error)) if error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                let detail = format!("{} on node {}: {error}", ctx.label(*partition), n + 1);
                return ctx.violate("what is durable survives a loss of power", detail);
            }
        };
        let batches = split_stored_batches(bytes.into()).ok();
        let last = batches.and_then(|batches| batches.last()?.header().end_offset());
        if last.unwrap_or_default() < *end && !is_trimmed_to(ctx, &disk, *partition, *end) {
            let detail = format!(
                "{} was durable up to {end} on node {}, which has it up to {last:?} without power",
                ctx.label(*partition),
                n + 1
            );
            ctx.violate("what is durable survives a loss of power", detail);
        }
    }
}

/// Whether the stored log of a topic that deletes records starts at the committed offset `end`. A new log
/// start is on disk before the replica reports it.
fn is_trimmed_to(ctx: &RunContext, disk: &MemVfs, partition: PartitionId, end: Offset) -> bool {
    let logs = inspect(disk, LOGS.as_ref(), false).unwrap_or_default();
    let log = logs.iter().find(|log| log.partition == partition);
    let mut history = ctx.history();
    let output = history.transactions.outputs.get(&partition).copied();
    let seen = history.seen(partition);
    let keeps_start = matches!(output, Some(Output::Plain | Output::Compacted))
        || !seen.sent.is_empty() && !seen.is_tiered;
    !keeps_start && end <= seen.committed && log.is_some_and(|log| log.log_start == end)
}
