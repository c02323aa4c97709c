//! Gets one partition's records up to its cut into the bucket. Each step may run on another leader.

use std::time::Duration;

use rivven_core_types::{BoxFuture, Offset, PartitionId};
use rivven_isr::{ExportRequest, Exported};
use rivven_metadata::{ClusterState, TieringMode};
use rivven_tiered_log::backup::SavedLog;
use rivven_tiered_log::{Writer, planner};
use serde::{Deserialize, Serialize};

use crate::broker::remote_tier::remote_log;
use crate::bucket::copying::{self, Copy};
use crate::bucket::messages::Request;
use crate::bucket::shared::{Attached, DEADLINE, Result, failed, named, refused};
use crate::bucket::{ProblemKind, ownership};
use crate::errands;

const STEP_DEADLINE: Duration = Duration::from_secs(300);

/// A request to a leader, and its response.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::bucket) struct Step {
    id: PartitionId,
    log: SavedLog,
    /// Whether the log's copy is still that of the last backup.
    is_inherited: bool,
    added_bytes: u64,
    is_done: bool,
}

/// Completes `log`, which has the new cut and the last backup's copy. Returns `None` if the topic was deleted.
pub(super) fn copy(
    bucket: Attached<'_>,
    id: PartitionId,
    log: SavedLog,
) -> BoxFuture<'_, Result<(PartitionId, Option<SavedLog>)>> {
    Box::pin(async move {
        let mut step = Step {
            id,
            log,
            is_inherited: true,
            added_bytes: 0,
            is_done: false,
        };
        while !step.is_done {
            let next = super::patiently(bucket, || ask_leader(bucket, &step)).await;
            let Some(next) = next.map_err(|error| {
                failed(format!(
                    "{}: {error}",
                    named(&bucket.node.cluster_state(), id)
                ))
            })?
            else {
                return Ok((id, None));
            };
            step = next;
            if let Some(progress) = &mut bucket.notes().backup {
                progress.added_bytes += std::mem::take(&mut step.added_bytes);
                progress.done += usize::from(step.is_done);
            }
        }
        Ok((id, Some(step.log)))
    })
}

async fn ask_leader(bucket: Attached<'_>, step: &Step) -> Result<Option<Step>> {
    let leader = |state: &ClusterState| state.partition(&step.id).map(|partition| partition.leader);
    let Some(asked) = leader(&bucket.node.cluster_state()) else {
        return Ok(None);
    };
    let (to, is_replaced) = (
        asked.ok_or_else(|| failed("it has no leader"))?,
        |state: &ClusterState| leader(state) != Some(asked),
    );
    let request = |gives| Request::Copy(Box::new(step.clone()), gives);
    tokio::select! {
        biased;
        answer = errands::send(bucket.node, to, request, STEP_DEADLINE) => answer?.map(Some),
        true = bucket.wait_for(STEP_DEADLINE, &is_replaced) => Err(failed("its leader has changed")),
    }
}

/// Makes progress or fails.
pub(in crate::bucket) async fn on_leader(bucket: Attached<'_>, mut step: Step) -> Result<Step> {
    let (id, reader, mut request) = (step.id, &bucket.local.reader, ExportRequest::default());
    ownership::check_marker(bucket).await?;
    request.leader_epoch = bucket
        .leads(&bucket.node.cluster_state(), id)
        .ok_or_else(|| failed("its leader has changed"))?;
    if let Some(copy) = step.log.copy {
        (request.from, request.last_epoch) = (copy.end, Some(copy.last_epoch));
    }
    let local = bucket.logs.export(id, request).await?;
    let (state, log) = (bucket.node.cluster_state(), &mut step.log);
    if state.last_unclean_election(&id) > Some(log.cut.leader_epoch) {
        return Err(refused("it has had an unclean election meanwhile"));
    }
    // Only DeleteRecords and a full disk move the start during a backup.
    let remote = remote_log(&state, id);
    log.cut.start = if remote.chains.is_empty() {
        remote.start.max(local.local_start)
    } else {
        remote.start
    }
    .min(log.cut.end);
    let (cut, stable) = (log.cut, log.cut.stable.max(log.cut.start));
    let from = remote.end().clamp(cut.start, cut.end);
    if from < stable && state.configs().tiering(id.topic) == TieringMode::On {
        return await_upload(bucket, id, remote.end()..stable)
            .await
            .map(|()| step);
    }
    log.history = reader.part(&remote.chains, cut.start..stable).await?;
    log.unstable = reader.part(&remote.chains, stable..cut.end).await?;

    let may_shrink =
        std::mem::take(&mut step.is_inherited) && state.topic_options(&id.topic).cleanup.compact;
    let copy = planner::reusable_copy(log, &cut, from, may_shrink);
    let copy = copy.filter(|copy| {
        !local.diverges && !planner::misses_tombstones(copy.end, log.horizon, local.horizon)
    });
    (log.copy, log.horizon) = (
        reader.part(copy.as_slice(), from..cut.end).await?.pop(),
        local.horizon,
    );
    if log.copy.map_or(from, |copy| copy.end) < cut.end {
        request.to = Some(cut.end);
        step.added_bytes = upload(bucket, id, request, from, log).await?;
        ownership::read_marker(bucket).await?;
    }
    step.is_done = log.copy.map_or(from, |copy| copy.end) == cut.end;
    Ok(step)
}

/// Has tiering upload these offsets now, and waits for its next commit.
async fn await_upload(
    bucket: Attached<'_>,
    id: PartitionId,
    offsets: std::ops::Range<Offset>,
) -> Result<()> {
    bucket.notes().wanted.insert(id, offsets.end);
    bucket.local.hurry.notify_one();
    let has_moved = bucket
        .wait_for(DEADLINE.min(bucket.intervals(6)), &|state| {
            remote_log(state, id).end() != offsets.start
        })
        .await;
    has_moved.then_some(()).ok_or_else(|| {
        failed(
            bucket
                .notes()
                .faults
                .get(&ProblemKind::Upload)
                .map_or("its uploads make no progress", |(_, reason)| reason),
        )
    })
}

/// Continues the log's copy, or begins one at `from`. Returns the bytes that it has added.
async fn upload(
    bucket: Attached<'_>,
    id: PartitionId,
    request: ExportRequest,
    from: Offset,
    log: &mut SavedLog,
) -> Result<u64> {
    let resumed = match &log.copy {
        Some(copy) => copying::resume(bucket, copy)
            .await?
            .map(|writer| (writer, copy.written_bytes)),
        None => None,
    };
    let (writer, before) = resumed.unwrap_or_else(|| {
        (
            Writer::new(bucket.cluster, id, from, &*bucket.node.ports().entropy),
            0,
        )
    });
    let (cut, horizon) = (log.cut, log.horizon);
    let check = &|local: &Exported, end: Offset| {
        if local.cleaned_to > cut.stable {
            return Err(refused(
                "it was compacted meanwhile, because a disk is almost full",
            ));
        }
        (local.horizon == horizon && local.local_start <= end)
            .then_some(())
            .ok_or_else(|| failed("its records were deleted meanwhile"))
    };
    let copy = Copy {
        bucket,
        id,
        request,
        object_bytes: planner::OBJECT_BYTES,
        is_paced: true,
        due_to: cut.end,
        check,
    }
    .run(writer)
    .await?;
    let copy = copy.ok_or_else(|| failed("its new leader does not know its high watermark yet"))?;
    log.copy = Some(copy);
    Ok(copy.written_bytes - before)
}
