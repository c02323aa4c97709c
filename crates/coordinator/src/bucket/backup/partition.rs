//! Gets one partition's records up to its cut into the bucket. Each step may run on another leader.

use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::{BoxFuture, Offset, PartitionId};
use rivven_isr::{ExportRequest, Exported};
use rivven_metadata::{ClusterState, TieringMode};
use rivven_tiered_log::backup::{Draft, LedLog, Next, Step};
use rivven_tiered_log::{Writer, planner};

use crate::broker::remote_tier::remote_log;
use crate::bucket::copying::{self, Copy};
use crate::bucket::messages::Request;
use crate::bucket::shared::{Attached, DEADLINE, Result, failed, refused};
use crate::bucket::{ProblemKind, ownership};
use crate::errands;
use crate::sync::lock;

const STEP_DEADLINE: Duration = Duration::from_secs(300);

/// Has the partition's leaders take steps until it is complete, and records each.
pub(super) fn copy<'a>(
    bucket: Attached<'a>,
    name: String,
    mut step: Step,
    draft: &'a Mutex<Draft>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        while !step.is_done {
            let next = super::patiently(bucket, || ask_leader(bucket, &step)).await;
            step = next.map_err(|error| failed(format!("{name}: {error}")))?;
            let mut draft = lock(draft);
            draft.record(&mut step);
            if let Some(progress) = &mut bucket.notes().backup {
                progress.added_bytes = draft.added_bytes();
                progress.done += usize::from(step.is_done);
            }
        }
        Ok(())
    })
}

async fn ask_leader(bucket: Attached<'_>, step: &Step) -> Result<Step> {
    let leader = |state: &ClusterState| state.partition(&step.id).map(|partition| partition.leader);
    let asked = leader(&bucket.node.cluster_state())
        .ok_or_else(|| refused("its topic was deleted before the backup had its records"))?;
    let to = asked.ok_or_else(|| failed("it has no leader"))?;
    let is_replaced = |state: &ClusterState| leader(state) != Some(asked);
    let request = |gives| Request::Copy(Box::new(step.clone()), gives);
    tokio::select! {
        biased;
        answer = errands::send(bucket.node, to, request, STEP_DEADLINE) => answer?,
        true = bucket.wait_for(STEP_DEADLINE, &is_replaced) => Err(failed("its leader has changed")),
    }
}

fn local_facts(local: &Exported) -> LedLog {
    let mut led = LedLog::default();
    led.local_start = local.local_start;
    led.diverges = local.diverges;
    led.cleaned_to = local.cleaned_to;
    led.horizon = local.horizon;
    led
}

/// Makes progress or fails.
pub(in crate::bucket) async fn on_leader(bucket: Attached<'_>, mut step: Step) -> Result<Step> {
    let id = step.id;
    ownership::check_marker(bucket).await?;
    let mut request = ExportRequest::default();
    request.leader_epoch = bucket
        .leads(&bucket.node.cluster_state(), id)
        .ok_or_else(|| failed("its leader has changed"))?;
    if let Some(copy) = step.log.copy {
        request.from = copy.end;
        request.last_epoch = Some(copy.last_epoch);
    }
    // The local log comes first, so that no record moves out of sight in between.
    let mut led = local_facts(&bucket.logs.export(id, request).await?);
    let state = bucket.node.cluster_state();
    led.remote = remote_log(&state, id);
    led.is_tiering = state.configs().tiering(id.topic) == TieringMode::On;
    let cleanup = state.topic_options(&id.topic).cleanup;
    let limit = state
        .topic_by_id(&id.topic)
        .and_then(|topic| topic.log.retention_bytes);
    led.is_compacted = cleanup.compact;
    led.has_size_limit = cleanup.delete && limit.is_some();
    led.last_unclean = state.last_unclean_election(&id);
    match step.advance(&led, &bucket.local.reader).await? {
        Next::Tier(end) => await_tiering(bucket, id, led.remote.end()..end).await?,
        Next::Upload(from) => {
            upload(bucket, request, from, &mut step).await?;
            ownership::read_marker(bucket).await?;
        }
        _ => {}
    }
    Ok(step)
}

/// Has tiering upload these offsets now, and waits for its next commit.
async fn await_tiering(
    bucket: Attached<'_>,
    id: PartitionId,
    offsets: std::ops::Range<Offset>,
) -> Result<()> {
    bucket.notes().wanted.insert(id, offsets.end);
    bucket.local.hurry.notify_one();
    let has_moved = |state: &ClusterState| remote_log(state, id).end() != offsets.start;
    if bucket
        .wait_for(DEADLINE.min(bucket.intervals(6)), &has_moved)
        .await
    {
        return Ok(());
    }
    let notes = bucket.notes();
    let fault = notes.faults.get(&ProblemKind::Upload);
    Err(failed(
        fault.map_or("its uploads make no progress", |(_, reason)| reason),
    ))
}

/// Continues the step's copy, or begins one at `from`.
async fn upload(
    bucket: Attached<'_>,
    mut request: ExportRequest,
    from: Offset,
    step: &mut Step,
) -> Result<()> {
    let (writer, before) = match copying::resume(bucket, step.log.copy.as_ref()).await? {
        Some(writer) => (writer, step.log.copy.map_or(0, |copy| copy.written_bytes)),
        None => (
            Writer::new(bucket.cluster, step.id, from, bucket.entropy()),
            0,
        ),
    };
    request.to = Some(step.log.cut.end);
    let copy = Copy {
        bucket,
        id: step.id,
        request,
        object_bytes: planner::OBJECT_BYTES,
        is_paced: true,
        due_to: step.log.cut.end,
        check: &|local, end| Ok(step.check(&local_facts(local), end)?),
    };
    let copied = copy.run(writer).await?;
    let (chain, _) =
        copied.ok_or_else(|| failed("its new leader does not know its high watermark yet"))?;
    Ok(step.uploaded(chain, chain.written_bytes - before)?)
}
