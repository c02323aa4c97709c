//! Checks that the share group reaches the end of each log, and has a reason for each record.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::PartitionId;
use tokio::time::{Instant, sleep, timeout};

use super::convergence::eventually;
use super::isolation::CommittedRead;
use crate::compacted::Broken;
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::state::transaction_history::Output;

pub(crate) const GROUP: &str = "workers";
pub(crate) const DELIVERY_LIMIT: i16 = 3;
const POLL: Duration = Duration::from_millis(200);

/// All transactions must have ended.
pub(crate) async fn check_at_end(ctx: &RunContext, inputs: &[PartitionId]) {
    let mut all = ctx.history().transactions.outputs.clone();
    for input in inputs {
        let is_tiered = ctx.history().seen(*input).is_tiered;
        all.insert(
            *input,
            if is_tiered {
                Output::Tiered
            } else {
                Output::Plain
            },
        );
    }
    eventually(ctx, || check_state(ctx, &all)).await;
    for (partition, kind) in all.into_iter().filter(|(_, kind)| kind.starts_at_zero()) {
        // A read may meet a leader change, and a confirmation may still be on its way.
        let until = Instant::now() + RECOVERY_LIMIT;
        while ctx.violation().is_none()
            && let Err((invariant, detail)) = check_records(ctx, partition, kind).await
        {
            if Instant::now() >= until {
                ctx.violate(invariant, detail);
            }
            sleep(POLL).await;
        }
    }
}

fn check_state(ctx: &RunContext, all: &BTreeMap<PartitionId, Output>) -> Result<(), Broken> {
    const ENDS: &str = "the share group reaches the end";
    let nodes = ctx.running();
    let node = nodes
        .iter()
        .map(|n| &n.coordinator)
        .find(|node| node.groups().is_coordinator());
    let node = node.ok_or_else(|| (ENDS, "there is no coordinator".to_owned()))?;
    let state = node.share_groups().applied_state();
    for other in &nodes {
        let copy = other.coordinator.share_groups().applied_state();
        if copy.applied() == state.applied() && copy.hash() != state.hash() {
            return Err((
                "equal index, equal share groups",
                format!("node {}", other.number + 1),
            ));
        }
    }
    let group = state.group(GROUP).cloned().unwrap_or_default();
    for partition in all.keys() {
        let (end, found) = (
            ctx.history().seen(*partition).committed,
            group.partition(*partition),
        );
        if found.is_none_or(|(progress, _)| progress.start() < end.get()) {
            return Err((
                ENDS,
                format!("{} ends at {end}: {found:?}", ctx.label(*partition)),
            ));
        }
    }
    match group
        .partitions()
        .find(|(id, _)| node.cluster_state().partition(id).is_none())
    {
        Some(left) => Err(("a deleted topic leaves no share state", format!("{left:?}"))),
        None => Ok(()),
    }
}

async fn check_records(
    ctx: &RunContext,
    partition: PartitionId,
    kind: Output,
) -> Result<(), Broken> {
    let (end, mut log) = (ctx.history().seen(partition).committed, None);
    for node in ctx.running() {
        let read = timeout(
            RECOVERY_LIMIT,
            CommittedRead::from_offset(
                &node.coordinator,
                partition,
                (kind == Output::Tiered).then_some(rivven_core_types::Offset::ZERO),
            ),
        )
        .await;
        log = log.or_else(|| read.ok()?.ok().filter(|read| read.next >= end));
    }
    let log = log
        .ok_or_else(|| ("a log can be read", ctx.label(partition)))?
        .records;
    // An earlier leader may have compacted every record but the last of its key.
    let last: BTreeMap<_, _> = log.iter().map(|(offset, (key, _))| (key, offset)).collect();
    let history = &ctx.history().queue;
    for (offset, (key, value)) in &log {
        if let Some(value) = value
            .as_ref()
            .filter(|_| kind != Output::Compacted || last[key] == offset)
        {
            history.check_passed((partition, *offset), value, DELIVERY_LIMIT)?;
        }
    }
    let stray = history
        .offsets(partition)
        .find(|offset| kind != Output::Compacted && !log.contains_key(offset));
    stray.map_or(Ok(()), |offset| {
        Err((
            "only committed records are delivered",
            format!("{partition} at {offset}"),
        ))
    })
}
