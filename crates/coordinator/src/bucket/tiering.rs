//! Finds the tiered partitions that are due for an upload or for retention, and commits the results in batches.

mod work;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{Arrange as _, LeaderEpoch, Offset, PartitionId};
use rivven_isr::PartitionStatus;
use rivven_metadata::{
    BucketCommand, ClusterState, ConfigResource, TieringMode, TopicConfig, TopicRecord,
};
use rivven_tiered_log::Retention;
use rivven_tiered_log::tiering::{Memo, TieredLog};

use self::work::Work;
use super::shared::{Attached, PARTITIONS_PER_CALL, RETRY_PAUSE, commit, named};
use super::{ProblemKind, ownership};
use crate::sync::lock;

const CONCURRENT_PARTITIONS: usize = 16;
/// A round ends after so many failures, so that a bucket that takes nothing causes few reads.
const MAX_FAILURES: usize = 8;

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
    let state = bucket.node.cluster_state();
    let now = bucket.node.now();
    let options = &bucket.local.options;
    let damaged = bucket.local.reader.damaged(|_| true);
    let mut before = std::mem::take(memos);
    let mut queue = Vec::new();
    let mut recent = BTreeMap::new();
    let mut held = BTreeSet::new();
    let mut fault = None;
    let mut pending_bytes = 0;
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
            recent.insert(id, memo.mark(now, log.log_end, options.retry_window));
            let Some((epoch, facts)) = facts(bucket, &state, &config, &log) else {
                memo.follow();
                continue;
            };
            let turn = memo.plan(facts, &damaged, now, bucket.wall());
            held.extend(turn.suspect.map(|_| id));
            pending_bytes += turn.pending_bytes;
            if let Some(reason) = memo.fault(now, options.interval) {
                fault.get_or_insert_with(|| format!("{}: {reason}", named(&state, id)));
            }
            if let Some(tried_at) = memo.queued(&turn, now, options.interval) {
                queue.push((tried_at, Work { id, epoch, turn }));
            }
        }
    }
    let attachment = &bucket.node.replicas().attachment;
    *lock(&attachment.recent) = recent;
    let was_held = std::mem::replace(&mut *lock(&attachment.held), held.clone());
    for id in was_held.difference(&held) {
        bucket.logs.check_retention(*id);
    }
    bucket.note(ProblemKind::Upload, fault);
    let mut notes = bucket.notes();
    notes.pending_bytes = pending_bytes;
    if !state.bucket().holds_logs() {
        notes.wanted.clear();
    }
    queue.arrange_by_key(|(tried_at, _)| *tried_at);
    queue.into_iter().map(|(_, work)| work).collect()
}

/// A mirror may yet go back to its link's cut, so later records stay out of the bucket while the disk has room.
fn upload_limit(bucket: Attached<'_>, state: &ClusterState, id: PartitionId) -> Option<Offset> {
    let cut = state.mirrors().cut_log(id);
    cut.filter(|_| bucket.logs.takes_records())
        .map(|cut| cut.stable)
}

/// Returns `None` unless this node leads the partition and serves it.
fn facts(
    bucket: Attached<'_>,
    state: &ClusterState,
    config: &TopicConfig,
    log: &PartitionStatus,
) -> Option<(LeaderEpoch, TieredLog)> {
    let id = log.partition;
    let record = state.bucket().partition(id).cloned().unwrap_or_default();
    if bucket.leads(state, id) != Some(log.leader_epoch) || record.download.is_some() {
        return None;
    }
    let mut facts = TieredLog::default();
    facts.remote = record.remote;
    facts.superseded = record.superseded;
    facts.local = log.log_start..log.log_end;
    facts.local_bytes = log.size_bytes;
    if state.configs().tiering(id.topic) == TieringMode::On {
        let stable = bucket.logs.last_stable_offset(id)?;
        facts.stable = Some(stable.min(upload_limit(bucket, state, id).unwrap_or(stable)));
    }
    facts.config = config.local_log();
    let mut retention = Retention::default();
    // A mirror deletes what its source has deleted.
    if config.options.cleanup.delete && !state.mirrors().is_read_only(id.topic) {
        retention.ms = config.log.retention_ms;
        retention.bytes = config.log.retention_bytes;
    }
    facts.retention = (!state.bucket().holds_logs()).then_some(retention);
    facts.is_disk_short = !bucket.logs.takes_records();
    let notes = bucket.notes();
    facts.wanted = notes.wanted.get(&id).copied().unwrap_or_default();
    facts.is_bucket_unknown = notes.lacks_marker;
    Some((log.leader_epoch, facts))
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
            commit(bucket.node, BucketCommand::Change(changes)).await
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
