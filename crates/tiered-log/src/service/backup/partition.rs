//! Gets one partition's records up to its cut into the bucket. Each step may run on another leader.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{Either, select};
use rivven_core_types::Unpoisoned as _;

use crate::backup::{Draft, LedLog, Next, Step};
use crate::obstacle::{lasting, passing};
use crate::service::copying::{self, Copy};
use crate::service::ports::{ExportRequest, Exported, Metadata};
use crate::service::{Bucket, DEADLINE, ProblemKind, Result, ownership};
use crate::{BoxFuture, Offset, PartitionId, Writer, planner};

/// How long a step may take, in intervals. A lost response shows only then.
const STEP_INTERVALS: u32 = 60;
/// A step uploads for some seconds, however short the interval is.
const MIN_STEP_DEADLINE: Duration = Duration::from_secs(30);

/// Has the partition's leaders take steps until it is complete, and records each.
pub(super) fn copy<'a>(
    bucket: Bucket<'a>,
    name: String,
    mut step: Step,
    draft: &'a Mutex<Draft>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        while !step.is_done {
            let next = super::patiently(bucket, || ask_leader(bucket, &step)).await;
            step = next.map_err(|error| passing(format!("{name}: {error}")))?;
            let mut draft = draft.lock().unpoisoned();
            draft.record(&mut step);
            if let Some(progress) = &mut bucket.notes().backup {
                progress.added_bytes = draft.added_bytes();
                progress.done += usize::from(step.is_done);
            }
        }
        Ok(())
    })
}

async fn ask_leader(bucket: Bucket<'_>, step: &Step) -> Result<Step> {
    let leader = |state: &dyn Metadata| state.leadership(step.id).map(|(leader, _)| leader);
    let asked = leader(&*bucket.node.metadata())
        .ok_or_else(|| lasting("its topic was deleted before the backup had its records"))?;
    let to = asked.ok_or_else(|| passing("it has no leader"))?;
    let is_replaced = |state: &dyn Metadata| leader(state) != Some(asked);
    let deadline = bucket.intervals(STEP_INTERVALS).max(MIN_STEP_DEADLINE);
    let answer = bucket.node.copy_on(to, step.clone(), deadline);
    match select(answer, bucket.node.wait_until(&is_replaced)).await {
        Either::Left((answer, _)) => answer,
        Either::Right(_) => Err(passing("its leader has changed")),
    }
}

fn local_facts(local: &Exported) -> LedLog {
    LedLog {
        local_start: local.local_start,
        diverges: local.diverges,
        cleaned_to: local.cleaned_to,
        horizon: local.horizon,
        ..LedLog::default()
    }
}

impl Bucket<'_> {
    /// Takes a backup's next step on the partition's leader. It makes progress or fails.
    pub async fn copy(self, mut step: Step) -> Result<Step> {
        let id = step.id;
        ownership::check_marker(self).await?;
        let mut request = ExportRequest::default();
        request.leader_epoch = self
            .leads(&*self.node.metadata(), id)
            .ok_or_else(|| passing("its leader has changed"))?;
        if let Some(copy) = step.log.copy {
            request.from = copy.end;
            request.last_epoch = Some(copy.last_epoch);
        }
        // The local log comes first, so that no record moves out of sight in between.
        let mut led = local_facts(&self.export(id, request).await?);
        let state = self.node.metadata();
        led.remote = state.remote(id);
        let policy = state
            .policy(id.topic)
            .ok_or_else(|| passing("its topic was deleted"))?;
        led.is_tiering = policy.is_uploading;
        led.is_compacted = policy.is_compacted;
        led.has_size_limit = policy.has_size_limit;
        led.last_unclean = state.last_unclean_election(id);
        match step.advance(&led, &self.local.reader).await? {
            Next::Tier(end) => await_tiering(self, id, led.remote.end()..end).await?,
            Next::Upload(from) => {
                upload(self, request, from, &mut step).await?;
                ownership::read_marker(self).await?;
            }
            Next::Done => {}
        }
        Ok(step)
    }
}

/// Has tiering upload these offsets now, and waits for its next commit.
async fn await_tiering(
    bucket: Bucket<'_>,
    id: PartitionId,
    offsets: std::ops::Range<Offset>,
) -> Result<()> {
    bucket.notes().wanted.insert(id, offsets.end);
    bucket.local.hurry.notify_one();
    let has_moved = |state: &dyn Metadata| state.remote(id).end() != offsets.start;
    if bucket
        .wait_for(DEADLINE.min(bucket.intervals(6)), &has_moved)
        .await
    {
        return Ok(());
    }
    let notes = bucket.notes();
    let fault = notes.faults.get(&ProblemKind::Upload);
    Err(passing(
        fault.map_or("its uploads make no progress", |(_, reason)| reason),
    ))
}

/// Continues the step's copy, or begins one at `from`.
async fn upload(
    bucket: Bucket<'_>,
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
        check: &|local, end| step.check(&local_facts(local), end),
    };
    let copied = copy.run(writer).await?;
    let (chain, _) =
        copied.ok_or_else(|| passing("its new leader does not know its high watermark yet"))?;
    step.uploaded(chain, chain.written_bytes - before)
}
