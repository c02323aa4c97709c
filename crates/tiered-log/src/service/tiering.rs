//! Finds the tiered partitions that are due for an upload or for retention, and commits the results in batches.

mod work;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use rivven_core_types::Arrange as _;

use self::work::Work;
use super::ports::{LocalLog, Metadata, Policy};
use super::{Bucket, PARTITIONS_PER_CALL, ProblemKind, RETRY_PAUSE, ownership};
use crate::tiering::{Memo, TieredLog};
use crate::{LeaderEpoch, Offset, PartitionId};

const CONCURRENT_PARTITIONS: usize = 16;
/// A round ends after so many failures, so that a bucket that takes nothing causes few reads.
const MAX_FAILURES: usize = 8;

type Memos = BTreeMap<PartitionId, Memo>;

/// Runs until the node stops.
pub(super) async fn run(bucket: Bucket<'_>) {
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

fn plan(bucket: Bucket<'_>, memos: &mut Memos) -> Vec<Work> {
    let state = bucket.node.metadata();
    let now = bucket.node.now();
    let options = &bucket.local.options;
    let damaged = bucket.local.reader.damaged(|_| true);
    let mut before = std::mem::take(memos);
    let mut queue = Vec::new();
    let mut recent = BTreeMap::new();
    let mut held = BTreeSet::new();
    let mut fault = None;
    let mut pending_bytes = 0;
    for topic in state.tiered_topics() {
        let Some(policy) = state.policy(topic) else {
            continue;
        };
        for id in state.partitions(topic) {
            let Some(log) = bucket.logs.local(id) else {
                continue;
            };
            let memo = memos
                .entry(id)
                .or_insert_with(|| before.remove(&id).unwrap_or_default());
            let led = facts(bucket, &*state, &policy, id, &log);
            let committed = log.offsets.start..log.high_watermark;
            let answers = led.is_some() && !log.is_isolated;
            let retriable_from =
                memo.retries
                    .observe(now, committed, answers, options.retry_window);
            recent.insert(id, retriable_from);
            let Some((epoch, facts)) = led else {
                memo.follow();
                continue;
            };
            let turn = memo.plan(facts, &damaged, now, bucket.wall());
            held.extend(turn.suspect.map(|_| id));
            pending_bytes += turn.pending_bytes;
            if let Some(reason) = memo.fault(now, options.interval) {
                fault.get_or_insert_with(|| format!("{}: {reason}", state.named(id)));
            }
            if let Some(tried_at) = memo.queued(&turn, now, options.interval) {
                queue.push((tried_at, Work { id, epoch, turn }));
            }
        }
    }
    bucket.logs.keep(recent, held);
    bucket.note(ProblemKind::Upload, fault);
    let mut notes = bucket.notes();
    notes.pending_bytes = pending_bytes;
    if !state.holds_logs() {
        notes.wanted.clear();
    }
    queue.arrange_by_key(|(tried_at, _)| *tried_at);
    queue.into_iter().map(|(_, work)| work).collect()
}

/// A mirror may yet go back to its link's cut, so later records stay out of the bucket while the disk has room.
fn upload_limit(bucket: Bucket<'_>, state: &dyn Metadata, id: PartitionId) -> Option<Offset> {
    state
        .rewind_limit(id)
        .filter(|_| bucket.logs.takes_records())
}

/// Returns `None` unless this node leads the partition and serves it.
fn facts(
    bucket: Bucket<'_>,
    state: &dyn Metadata,
    policy: &Policy,
    id: PartitionId,
    log: &LocalLog,
) -> Option<(LeaderEpoch, TieredLog)> {
    let record = state.record(id).cloned().unwrap_or_default();
    if bucket.leads(state, id) != Some(log.leader_epoch) || record.download.is_some() {
        return None;
    }
    let mut stable = None;
    if policy.is_uploading {
        let limit = upload_limit(bucket, state, id).unwrap_or(Offset::MAX);
        stable = Some(bucket.logs.last_stable_offset(id)?.min(limit));
    }
    let notes = bucket.notes();
    let facts = TieredLog {
        remote: record.remote,
        superseded: record.superseded,
        local: log.offsets.clone(),
        local_bytes: log.bytes,
        stable,
        config: policy.local,
        retention: (!state.holds_logs()).then_some(policy.retention),
        wanted: notes.wanted.get(&id).copied().unwrap_or_default(),
        is_disk_short: !bucket.logs.takes_records(),
        is_bucket_unknown: notes.lacks_marker,
    };
    Some((log.leader_epoch, facts))
}

/// Returns whether it has changed something and met no failure.
async fn round(bucket: Bucket<'_>, due: Vec<Work>, memos: &mut Memos) -> bool {
    let mut outcomes = stream::iter(due)
        .map(|work| work.run(bucket))
        .buffer_unordered(CONCURRENT_PARTITIONS)
        .ready_chunks(PARTITIONS_PER_CALL);
    let mut failures = 0;
    let mut has_changed = false;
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
            bucket.node.change(changes).await
        };
        has_changed |= !changed.is_empty();
        changed
            .into_iter()
            .for_each(|id| bucket.logs.check_retention(id));
        for outcome in done {
            let error = outcome.result.and_then(|()| committed.clone()).err();
            failures += usize::from(error.is_some());
            let error = error.map(|error| error.to_string());
            let memo = memos.entry(outcome.work.id).or_default();
            memo.ended(
                &outcome.work.turn,
                outcome.retained,
                error,
                bucket.node.now(),
            );
        }
    }
    if failures > 0 {
        bucket.notes().marker_seen_at = None;
    }
    has_changed && failures == 0
}
