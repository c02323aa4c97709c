//! Checks the transactional workload: each read, the coordinator's state, and the final result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::{GroupId, GroupsState};
use rivven_core_types::{Offset, PartitionId};
use tokio::time::{Instant, sleep, timeout};

use super::convergence::eventually;
use super::final_logs::equal_bytes;
use super::isolation::CommittedRead;
use crate::compacted::Broken;
use crate::sim::state::context::{Node, RECOVERY_LIMIT, RunContext};
use crate::sim::state::transaction_history::{Output, Position, TransactionHistory, table_of};

/// The group that holds the offsets of the input.
pub(crate) const GROUP: &str = "processors";
const POLL: Duration = Duration::from_millis(100);
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds an observation to the history, and reports the invariant that it breaks.
pub(crate) fn note(
    ctx: &RunContext,
    add: impl FnOnce(&mut TransactionHistory) -> Result<(), Broken>,
) {
    let added = add(&mut ctx.history().transactions);
    if let Err((invariant, detail)) = added {
        ctx.violate(invariant, detail);
    }
}

/// The caller says what the partition is, because a fetch may end after the history has dropped its outputs.
pub(crate) fn on_read(
    ctx: &RunContext,
    node: &Node,
    partition: PartitionId,
    output: Output,
    read: &CommittedRead,
) {
    let (from, next) = (read.from.get(), read.next.get());
    let place = |detail| format!("node {}, {from}..{next}: {detail}", node.number + 1);
    note(ctx, |history| {
        let added = history.on_read(partition, output, from..next, &read.records, ctx.millis());
        added.map_err(|(invariant, detail)| (invariant, place(detail)))
    });
}

/// The committed offset of an input partition, or `None` while one is staged (KIP-447).
pub(crate) fn stable_position(state: &GroupsState, input: PartitionId) -> Option<Position> {
    let group = state.group(&GroupId::new(GROUP).ok()?);
    if group.is_some_and(|group| group.has_staged_offset(&input)) {
        return None;
    }
    let Some(committed) = group.and_then(|group| group.offset(&input)) else {
        return Some(Position::default());
    };
    Some(Position {
        offset: Offset::new(committed.offset).ok()?,
        transaction: committed.metadata.parse().ok(),
    })
}

/// Compares the transaction state of all nodes, until the task is aborted.
pub(crate) async fn compare_states(ctx: Arc<RunContext>) {
    let mut hashes = BTreeMap::new();
    loop {
        for node in ctx.running() {
            let state = node.coordinator.transactions().applied_state();
            let index = state.applied().get();
            if *hashes.entry(index).or_insert_with(|| state.hash()) != state.hash() {
                let detail = format!("node {} at index {index}", node.number + 1);
                ctx.violate("equal index, equal transactions", detail);
            }
        }
        sleep(POLL).await;
    }
}

/// Waits until the input is processed, and compares every replica with the final offsets. Every
/// write to the input must be acknowledged by now.
pub(crate) async fn check_at_end(ctx: &RunContext, inputs: &[PartitionId]) {
    eventually(ctx, || {
        let positions = final_positions(ctx, inputs)?;
        check_stable(ctx)?;
        note(ctx, |history| history.settle(&positions));
        Ok(())
    })
    .await;
    let outputs = ctx.history().transactions.outputs.clone();
    for (partition, output) in outputs {
        // A read may meet a leader change, a cleaning or a flipped bit. A wrong record is reported
        // at once.
        let until = Instant::now() + RECOVERY_LIMIT;
        while ctx.violation().is_none()
            && let Err((invariant, detail)) = read_replicas(ctx, partition, output).await
        {
            if Instant::now() >= until {
                ctx.violate(invariant, detail);
            }
            sleep(POLL).await;
        }
    }
}

/// The offsets of the inputs, once they are at the end and every transaction is complete.
fn final_positions(ctx: &RunContext, inputs: &[PartitionId]) -> Result<Vec<Position>, Broken> {
    const ENDS: &str = "every transaction ends";
    let mut nodes = ctx.running().into_iter().map(|node| node.coordinator);
    let node = nodes.find(|node| node.transactions().is_coordinator());
    let node = node.ok_or_else(|| (ENDS, "there is no coordinator".to_owned()))?;
    if let Some(record) = node.transactions().applied_state().active().next() {
        return Err((ENDS, format!("{record:?}")));
    }
    let groups = node.groups().applied_state();
    let at_end = |input: &PartitionId| {
        let (position, end) = (
            stable_position(&groups, *input),
            ctx.history().seen(*input).committed,
        );
        let detail = || format!("{} ends at {end}: {position:?}", ctx.label(*input));
        let reached = position.filter(|position| position.offset == end);
        reached.ok_or_else(|| ("all input is processed", detail()))
    };
    inputs.iter().map(at_end).collect()
}

fn check_stable(ctx: &RunContext) -> Result<(), Broken> {
    for node in ctx.running() {
        let Some(replication) = node.coordinator.replication() else {
            continue;
        };
        for status in replication.statuses() {
            let stable = replication.last_stable_offset(status.partition);
            if stable != Some(status.high_watermark) {
                let detail = format!("{stable:?} on node {}: {status:?}", node.number + 1);
                return Err(("the last stable offset reaches the high watermark", detail));
            }
        }
    }
    Ok(())
}

async fn read_replicas(
    ctx: &RunContext,
    partition: PartitionId,
    output: Output,
) -> Result<(), Broken> {
    const AGREE: &str = "replicas agree on the committed records";
    let end = ctx.history().seen(partition).committed;
    let mut replicas = ctx.running();
    replicas.retain(|node| {
        let (state, local) = (
            node.coordinator.cluster_state(),
            node.coordinator.session().local,
        );
        let assigned = state.partition(&partition).zip(local);
        assigned.is_some_and(|(record, local)| record.is_replica(local.id))
    });
    if replicas.is_empty() {
        return Err((AGREE, format!("{partition} has no replica")));
    }
    for node in replicas {
        let broken = |detail| {
            (
                AGREE,
                format!("{partition} on node {}: {detail}", node.number + 1),
            )
        };
        // Only the leader serves the records in the bucket.
        let leads = node
            .coordinator
            .replication()
            .and_then(|logs| logs.status(partition))
            .is_some_and(|log| log.role == rivven_isr::ReplicaRole::Leader);
        let is_whole = output.starts_at_zero() && (leads || output != Output::Tiered);
        let read = timeout(
            READ_TIMEOUT,
            CommittedRead::from_offset(
                &node.coordinator,
                partition,
                (is_whole && output == Output::Tiered).then_some(Offset::ZERO),
            ),
        )
        .await;
        let read = read.map_err(|e| e.to_string()).flatten().map_err(broken)?;
        on_read(ctx, &node, partition, output, &read);
        note(ctx, |history| history.check_missed(partition));
        if read.next < end || is_whole && read.from > Offset::ZERO {
            return Err(broken(format!(
                "it has {}..{} of {end}",
                read.from, read.next
            )));
        }
        if is_whole {
            let found = table_of(read.records.into_values());
            let expected = ctx.history().transactions.table(partition);
            let mut keys = found.keys().chain(expected.keys());
            if let Some(key) = keys.find(|key| found.get(*key) != expected.get(*key)) {
                let (found, expected) = (found.get(key), expected.get(key));
                return Err(broken(format!(
                    "{key} is {found:?} instead of {expected:?}"
                )));
            }
        }
    }
    if output == Output::Plain {
        equal_bytes(ctx, partition)?;
    }
    Ok(())
}
