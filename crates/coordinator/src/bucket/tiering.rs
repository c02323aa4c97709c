//! Finds the tiered partitions that are due for an upload or for retention, and commits the results in batches.

mod repair;
mod work;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{Arrange as _, MonoTime, Offset, PartitionId};
use rivven_isr::PartitionStatus;
use rivven_metadata::{
    BucketCommand, ClusterState, ConfigResource, TieringMode, TopicConfig, TopicRecord,
};
use rivven_tiered_log::{Retained, Retention, planner};

use self::work::Work;
use super::shared::{Attached, PARTITIONS_PER_CALL, RETRY_PAUSE, named};
use super::{ProblemKind, ownership};
use crate::broker::remote_tier::remote_log;
use crate::sync::lock;

const CONCURRENT_PARTITIONS: usize = 16;
/// A round ends after so many failures, so that a bucket that takes nothing causes few reads.
const MAX_FAILURES: usize = 8;
/// Uploads lag if a partition has had a full object to upload for so many intervals.
const LAG_INTERVALS: u32 = 12;
/// The number of log ends that are noted within the retry window.
const MARKS: u32 = 5;

/// What a node remembers of a tiered replica.
#[derive(Default)]
struct Memo {
    /// Earlier log ends, oldest first.
    marks: VecDeque<(MonoTime, Offset)>,
    /// Since when the remote log has had this end, with records to follow.
    waiting: Option<(MonoTime, Offset)>,
    /// Since when the upload of the records below this offset has been due.
    due: Option<(MonoTime, Offset)>,
    retained: Option<Retained>,
    /// Whether the bucket has lacked its marker since the objects of the local records were last checked.
    is_in_doubt: bool,
    tried_at: MonoTime,
    error: Option<String>,
}

type Memos = BTreeMap<PartitionId, Memo>;

pub(super) fn topics(state: &ClusterState) -> impl Iterator<Item = &TopicRecord> {
    state
        .configs()
        .iter()
        .filter_map(|(resource, overrides)| match resource {
            ConfigResource::Topic(id) if TieringMode::of(overrides) != TieringMode::Off => {
                state.topic_by_id(id)
            }
            _ => None,
        })
}

/// Runs until the node stops.
pub(super) async fn run(bucket: Attached<'_>) {
    let mut memos = Memos::new();
    loop {
        let began = bucket.node.now();
        let due = plan(bucket, &mut memos);
        // Planning takes at most a fiftieth of a core.
        let mut pause = RETRY_PAUSE
            .min(bucket.intervals(1))
            .max(bucket.node.now().since(began) * 50);
        if !due.is_empty()
            && ownership::check_marker(bucket).await.is_ok()
            && round(bucket, due, &mut memos).await
        {
            pause /= 25;
        }
        drop(tokio::time::timeout(pause, bucket.local.hurry.notified()).await);
    }
}

fn plan(bucket: Attached<'_>, memos: &mut Memos) -> Vec<Work> {
    let (state, now, mut before) = (
        bucket.node.cluster_state(),
        bucket.node.now(),
        std::mem::take(memos),
    );
    let (mut all, mut recent, mut fault, mut pending_bytes) =
        (Vec::new(), BTreeMap::new(), None, 0);
    let (damaged, mut held, lacks_marker) = (
        bucket.local.reader.damaged(|_| true),
        std::collections::BTreeSet::new(),
        bucket.notes().lacks_marker,
    );
    for topic in topics(&state) {
        let config = state.topic_config(topic);
        for log in topic
            .partition_ids()
            .filter_map(|id| bucket.logs.status(id))
        {
            let id = log.partition;
            let memo = memos
                .entry(id)
                .or_insert_with(|| before.remove(&id).unwrap_or_default());
            recent.insert(
                id,
                memo.mark(now, log.log_end, bucket.local.options.retry_window),
            );
            let Some(mut work) = memo.plan(bucket, &state, &config, &log) else {
                *memo = Memo {
                    marks: std::mem::take(&mut memo.marks),
                    ..Memo::default()
                };
                continue;
            };
            memo.is_in_doubt |= lacks_marker;
            work.suspect = memo
                .is_in_doubt
                .then_some(log.log_start)
                .or_else(|| repair::first_damage(&work.remote, log.log_start, &damaged))
                .filter(|_| work.uploads);
            held.extend(work.suspect.map(|_| id));
            pending_bytes += work.pending_bytes;
            memo.error.take_if(|_| !work.is_due());
            let lags = memo
                .due
                .is_some_and(|(since, _)| now.since(since) > bucket.intervals(LAG_INTERVALS));
            if let Some(reason) = memo
                .error
                .as_deref()
                .or_else(|| lags.then_some("its uploads do not keep up"))
            {
                fault.get_or_insert_with(|| format!("{}: {reason}", named(&state, id)));
            }
            if work.is_due()
                && (memo.error.is_none() || now.since(memo.tried_at) >= bucket.intervals(1) / 2)
            {
                all.push((memo.tried_at, work));
            }
        }
    }
    *lock(&bucket.node.replicas().attachment.recent) = recent;
    let was_held = std::mem::replace(
        &mut *lock(&bucket.node.replicas().attachment.held),
        held.clone(),
    );
    was_held
        .difference(&held)
        .for_each(|id| bucket.logs.check_retention(*id));
    bucket.note(ProblemKind::Upload, fault);
    let mut notes = bucket.notes();
    notes.pending_bytes = pending_bytes;
    notes.wanted.retain(|_, _| state.bucket().holds_logs());
    all.arrange_by_key(|(tried_at, _)| *tried_at);
    all.into_iter().map(|(_, work)| work).collect()
}

impl Memo {
    /// Returns where the log ended at least `window` ago.
    fn mark(&mut self, now: MonoTime, end: Offset, window: Duration) -> Offset {
        if self
            .marks
            .back()
            .is_none_or(|(at, _)| now.since(*at) >= window / MARKS)
        {
            self.marks.push_back((now, end));
        }
        let is_old = |(at, _): &&(MonoTime, Offset)| now.since(*at) >= window;
        self.marks.drain(
            ..self
                .marks
                .iter()
                .take_while(is_old)
                .count()
                .saturating_sub(1),
        );
        self.marks
            .front()
            .filter(is_old)
            .map_or(Offset::ZERO, |(_, end)| *end)
    }

    /// Returns `None` unless this node leads the partition and serves it.
    fn plan(
        &mut self,
        bucket: Attached<'_>,
        state: &ClusterState,
        config: &TopicConfig,
        log: &PartitionStatus,
    ) -> Option<Work> {
        let (id, now, local) = (log.partition, bucket.node.now(), config.local_log());
        let epoch = bucket
            .leads(state, id)
            .filter(|epoch| *epoch == log.leader_epoch)?;
        state
            .bucket()
            .partition(id)
            .is_none_or(|record| record.download.is_none())
            .then_some(())?;
        let (remote, uploads) = (
            remote_log(state, id),
            state.configs().tiering(id.topic) == TieringMode::On,
        );
        let from = remote.end().max(log.log_start);
        let to = if uploads {
            bucket.logs.last_stable_offset(id)?
        } else {
            from
        };
        let pending_bytes = planner::estimate(from..to, log.log_start..log.log_end, log.size_bytes);
        self.waiting = (from < to).then(|| {
            self.waiting
                .filter(|(_, end)| *end == from)
                .unwrap_or((now, from))
        });
        let superseded = state
            .bucket()
            .partition(id)
            .map(|record| record.superseded.clone())
            .unwrap_or_default();
        let (object_bytes, has_hole) = (
            planner::object_bytes(&local),
            (!remote.chains.is_empty() || !superseded.is_empty()) && remote.end() < from,
        );
        let is_urgent = self
            .waiting
            .is_some_and(|(since, _)| now.since(since) >= planner::patience(&local))
            || !bucket.logs.takes_records()
            || !superseded.is_empty();
        let wanted = bucket.notes().wanted.get(&id).copied().unwrap_or_default();
        let first = if pending_bytes >= object_bytes as u64 {
            from.checked_add(1)?
        } else {
            from
        };
        let due_to = Some(if is_urgent {
            to
        } else {
            wanted.max(first).min(to)
        })
        .filter(|end| *end > from || has_hole);
        self.due = due_to
            .map(|_| self.due.filter(|(_, end)| *end > from).unwrap_or((now, to)))
            .filter(|_| from < to);

        // A mirror deletes what its source has deleted.
        let mut retention = Retention::default();
        if config.options.cleanup.delete && !state.mirrors().is_read_only(id.topic) {
            (retention.ms, retention.bytes) = (config.log.retention_ms, config.log.retention_bytes);
        }
        let is_settled = remote.chains.is_empty()
            || state.bucket().holds_logs()
            || self
                .retained
                .is_some_and(|known| known.still_holds(&remote, retention, bucket.wall()));
        Some(Work {
            id,
            epoch,
            remote,
            superseded,
            suspect: None,
            uploads,
            pending_bytes,
            object_bytes,
            due_to,
            retention: (!is_settled).then_some(retention),
        })
    }
}

/// Returns whether it has changed something and met no failure.
async fn round(bucket: Attached<'_>, due: Vec<Work>, memos: &mut Memos) -> bool {
    let mut outcomes = stream::iter(due)
        .map(|work| work.run(bucket))
        .buffer_unordered(CONCURRENT_PARTITIONS)
        .ready_chunks(PARTITIONS_PER_CALL);
    let (mut failures, mut has_changed) = (0, false);
    while failures < MAX_FAILURES
        && let Some(mut done) = outcomes.next().await
    {
        let changes = Vec::from_iter(
            done.iter_mut()
                .flat_map(|outcome| std::mem::take(&mut outcome.changes)),
        );
        let changed = Vec::from_iter(changes.iter().map(|(id, ..)| *id));
        let committed = if changes.is_empty() {
            Ok(())
        } else if let Err(error) = ownership::read_marker(bucket).await {
            // The objects may have gone into another bucket.
            Err(error)
        } else {
            bucket.commit(BucketCommand::Change(changes)).await
        };
        has_changed |= !changed.is_empty();
        changed
            .into_iter()
            .for_each(|id| bucket.logs.check_retention(id));
        for outcome in done {
            let memo = memos.entry(outcome.id).or_default();
            memo.error = outcome
                .result
                .and_then(|()| committed.clone())
                .err()
                .map(|error| error.to_string());
            (memo.tried_at, memo.retained) =
                (bucket.node.now(), outcome.retained.or(memo.retained));
            memo.is_in_doubt &= !outcome.has_checked || memo.error.is_some();
            failures += usize::from(memo.error.is_some());
        }
    }
    if failures > 0 {
        bucket.notes().marker_seen_at = None;
    }
    has_changed && failures == 0
}
