//! Compares the mirrors with what the source has held.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_isr::ReplicaRole;
use tokio::time::{Instant, sleep, timeout};

use super::operator::Ending;
use super::upstream::{JOB, Log, LogHistory, Records, Upstream};
use crate::compacted::Broken;
use crate::sim::checks::isolation::CommittedRead;
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::state::marks::Mark;

const POLL: Duration = Duration::from_millis(250);
const OFFSETS_WAIT: &str = "a copied offset has its records";

/// The key and the value at each offset.
type Read = BTreeMap<i64, (String, Option<String>)>;

fn require(
    holds: bool,
    invariant: &'static str,
    detail: impl FnOnce() -> String,
) -> Result<(), Broken> {
    holds.then_some(()).ok_or_else(|| (invariant, detail()))
}

/// The job's offset in this cluster, if it has one and a coordinator answers.
async fn job_offset(ctx: &RunContext) -> Option<i64> {
    let node = ctx
        .running()
        .into_iter()
        .find(|node| node.coordinator.groups().is_coordinator())?;
    let groups = timeout(POLL * 8, node.scope.hold(node.coordinator.groups().read()))
        .await
        .ok()?
        .ok()?;
    let job = groups.groups().find(|group| group.id().as_str() == JOB)?;
    job.offsets().map(|(_, committed)| committed.offset).max()
}

/// Checks an offset of the job against the ends of its input and its output.
fn check_offset(upstream: &Upstream, offset: i64, input: i64, output: i64) -> Result<(), Broken> {
    let needed = upstream.ledger().commits.get(&offset).copied();
    let holds = offset <= input && needed.is_some_and(|needed| needed <= output);
    require(holds, OFFSETS_WAIT, || {
        format!("{offset} of {input} needs the output up to {needed:?}, which ends at {output}")
    })
}

/// The end of a mirror's longest log, if three replicas serve it.
fn longest(ctx: &RunContext, log: Log) -> Option<i64> {
    let running = ctx.running().into_iter().map(|node| node.coordinator);
    let statuses = running.filter_map(|node| {
        node.replication()?
            .status(log.local(&node.cluster_state())?)
    });
    let serving = statuses
        .filter(|status| matches!(status.role, ReplicaRole::Leader | ReplicaRole::Follower));
    let ends: Vec<_> = serving.map(|status| status.log_end.get()).collect();
    ends.iter().copied().max().filter(|_| ends.len() >= 3)
}

pub(super) async fn watch_offsets((ctx, upstream): (Arc<RunContext>, Arc<Upstream>)) {
    loop {
        sleep(POLL).await;
        if let Some(offset) = job_offset(&ctx).await
            && let Some((input, output)) = longest(&ctx, Log::Input).zip(longest(&ctx, Log::Output))
            && let Err((invariant, detail)) = check_offset(&upstream, offset, input, output)
        {
            return ctx.violate(invariant, detail);
        }
    }
}

pub(super) async fn check_at_end(ctx: &RunContext, upstream: &Upstream, ending: &Ending) {
    // The followers learn of the last high watermark a little later.
    let until = Instant::now() + RECOVERY_LIMIT;
    while let Err((invariant, detail)) = check(ctx, upstream, ending).await {
        if until <= Instant::now() {
            return ctx.violate(invariant, detail);
        }
        sleep(POLL).await;
    }
}

async fn check(ctx: &RunContext, upstream: &Upstream, ending: &Ending) -> Result<(), Broken> {
    let (offset, mut cut_overs) = (job_offset(ctx).await, BTreeMap::new());
    for node in ctx.running() {
        let (state, own) = (
            node.coordinator.cluster_state(),
            node.coordinator.session().local,
        );
        for (log, acked) in &ending.acked {
            let place = |(invariant, detail)| {
                (
                    invariant,
                    format!("{log:?} on node {}: {detail}", node.number + 1),
                )
            };
            let found = log.local(&state).and_then(|id| {
                state
                    .partition(&id)
                    .zip(state.mirrors().partition(id)?.cut_over)
            });
            let (record, cut_over) =
                found.ok_or_else(|| place(("a cut-over is recorded", "it is not".to_owned())))?;
            cut_overs.insert(*log, cut_over.get());
            if own.is_some_and(|own| !record.is_replica(own.id)) {
                continue;
            }
            let read = CommittedRead::of_replica(&node.coordinator, record.id).await;
            let mut read =
                read.map_err(|detail| place(("no reader of a promoted topic blocks", detail)))?;
            check_new(&read.records.split_off(&cut_over.get()), acked).map_err(place)?;
            check_copy(
                *log,
                upstream.ledger().of(*log),
                &read,
                cut_over.get(),
                ending,
            )
            .map_err(place)?;
            if acked.first() > Some(&cut_over.get()) {
                ctx.mark(Mark::AbortedAtFailover);
            }
        }
    }
    let last = upstream.ledger().commits.keys().next_back().copied();
    require(
        ending.is_failover || offset == last,
        "a promotion loses nothing",
        || format!("the job is at {offset:?} instead of {last:?}"),
    )?;
    let end = |log| cut_overs.get(&log).copied().unwrap_or_default();
    if ending.is_at_cut {
        let whole = upstream
            .ledger()
            .transactions
            .range(..=end(Log::Output))
            .next_back()
            .map(|(_, it)| *it);
        require(
            offset == whole,
            "a cut has each transaction with its offset",
            || format!("the job is at {offset:?}, and its last output is that of {whole:?}"),
        )?;
    }
    offset.map_or(Ok(()), |offset| {
        check_offset(upstream, offset, end(Log::Input), end(Log::Output))
    })
}

fn check_new(read: &Read, acked: &[i64]) -> Result<(), Broken> {
    let expected = acked
        .iter()
        .enumerate()
        .map(|(n, offset)| (*offset, format!("local-{n}")));
    let holds = read
        .iter()
        .map(|(offset, (key, _))| (*offset, key.clone()))
        .eq(expected);
    require(holds, "a write after the cut-over is stored once", || {
        format!("{read:?}, acknowledged at {acked:?}")
    })
}

fn check_copy(
    log: Log,
    source: &LogHistory,
    read: &CommittedRead,
    cut_over: i64,
    ending: &Ending,
) -> Result<(), Broken> {
    let (start, is_failover) = (read.from.get(), ending.is_failover);
    let is_whole = start <= source.start && (is_failover || cut_over == source.end);
    require(is_whole, "a promotion loses nothing", || {
        format!("{start}..{cut_over} of {}..{}", source.start, source.end)
    })?;
    let visible = |records: &Records| -> Read {
        let kept = records
            .range(start..)
            .filter(|(_, record)| record.visible_from <= cut_over);
        kept.map(|(offset, record)| (*offset, (record.key.clone(), record.value.clone())))
            .collect()
    };
    // The copy may lack the records that the source has removed.
    let agrees = |expected: Read| {
        read.records
            .iter()
            .all(|(offset, record)| expected.get(offset) == Some(record))
            && match log {
                Log::Table => is_failover || values(&expected) == values(&read.records),
                _ => expected
                    .range(source.start..)
                    .eq(read.records.range(source.start..)),
            }
    };
    let former = source.former.iter().filter(|_| is_failover);
    let holds = former.chain([&source.records]).map(visible).any(agrees);
    require(holds, "a mirror has one history of its source", || {
        format!(
            "{:?} instead of {:?}",
            read.records,
            visible(&source.records)
        )
    })
}

/// The latest value of each key that has one.
fn values(read: &Read) -> BTreeMap<String, Option<String>> {
    let mut latest: BTreeMap<_, _> = read.values().cloned().collect();
    latest.retain(|_, value| value.is_some());
    latest
}
