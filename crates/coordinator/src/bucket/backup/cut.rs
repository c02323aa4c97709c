//! Finds a backup's point in time: the starts of all logs first, then the offsets of all groups, and then the ends
//! of all logs. So no record that a group has yet to process is missing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_consumer_groups::GroupsState;
use rivven_core_types::{BoxFuture, BrokerId, LeaderEpoch, Offset, PartitionId, Term};
use rivven_isr::{ExportRequest, ReplicationError};
use rivven_metadata::{ClusterState, MirrorState};
use rivven_share_groups::ShareState;
use rivven_tiered_log::backup::{Base, Cut, Draft, SavedLog};

use super::state::SavedState;
use crate::ClusterCoordinator;
use crate::bucket::calls;
use crate::bucket::messages::Request;
use crate::bucket::ports::leading_term;
use crate::bucket::shared::{Result, current, failed, named, wait_until};

/// The longest time for which one attempt holds back the markers of transactions.
const MAX_PAUSE: Duration = Duration::from_secs(3);
const PARTITIONS_PER_CALL: usize = 5_000;
const CONCURRENT_CALLS: usize = 32;

pub(in crate::bucket) type Cuts = BTreeMap<PartitionId, Cut>;

pub(in crate::bucket) struct Moment {
    pub(super) state: Arc<ClusterState>,
    pub(super) groups: Arc<GroupsState>,
    pub(super) shares: Arc<ShareState>,
    /// These may be later than `state`.
    pub(super) mirrors: MirrorState,
    pub(super) cuts: Cuts,
}

/// Begins a backup at this moment.
pub(in crate::bucket) async fn draft(
    node: &ClusterCoordinator,
    term: Term,
    mut base: Base,
) -> Result<Draft> {
    let moment = of_cluster(node, term).await?;
    let mut draft = Draft::new(
        node.ports().clock.wall(),
        SavedState::of(node, &moment).await?.encode()?,
    );
    for topic in moment.state.topics() {
        for id in topic.partition_ids() {
            let cut = moment
                .cuts
                .get(&id)
                .ok_or_else(|| failed("a leader has left out a partition"))?;
            match being_restored(&moment.state, id) {
                Some(log) => draft.add_stored(&topic.name, id, log),
                None => draft.add(&topic.name, id, *cut, &mut base),
            }
        }
    }
    Ok(draft)
}

/// What a partition that a restore has not opened yet will have.
fn being_restored(state: &ClusterState, id: PartitionId) -> Option<SavedLog> {
    let record = state.bucket().partition(id)?;
    SavedLog::being_restored(record, state.partition(&id)?.leader_epoch)
}

fn of_cluster(node: &ClusterCoordinator, term: Term) -> BoxFuture<'_, Result<Moment>> {
    Box::pin(async move {
        // This is also a rehearsal, so that a node that is down holds up no transaction.
        let starts = collect(node, &node.cluster_state()).await?;
        let queues = node.share_groups();
        queues.read_checked(|_| true).await.map_err(failed)?;
        let transactions = node.transactions();
        let paused = async {
            let pause = transactions
                .pause()
                .await
                .ok_or_else(|| failed("a transaction lacks its markers"))?;
            let state = current(node).await?;
            let mut cuts = collect(node, &state).await?;
            for (id, cut) in &mut cuts {
                // The logs keep what clients have deleted since.
                let start = starts.get(id).map_or(Offset::ZERO, |earlier| earlier.start);
                cut.start = start.min(cut.end);
            }
            let (groups, shares) = pause.end();
            Result::Ok(Moment {
                mirrors: state.mirrors().clone(),
                state,
                groups,
                shares,
                cuts,
            })
        };
        let moment = tokio::time::timeout(node.config().raft.deadline(MAX_PAUSE), paused).await;
        let mut moment = moment.map_err(|_| failed("the leaders have not responded in time"))??;
        // A restored log has other leader epochs, so its queues could no longer notice a lost tail.
        let checks = queues.request_checks(&moment.shares, &moment.state, &|_| true);
        if checks.await {
            return Err(failed(
                "a leader has not yet compared a share group with its log",
            ));
        }
        super::mirrors::go_to_cuts(node, &mut moment).await?;
        // Another coordinator would have written markers meanwhile.
        let has_led = transactions.read().await.is_ok() && leading_term(node).await == Some(term);
        has_led
            .then_some(moment)
            .ok_or_else(|| failed("the group coordinator has changed"))
    })
}

pub(super) async fn collect(node: &ClusterCoordinator, state: &ClusterState) -> Result<Cuts> {
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    let mut cuts = Cuts::new();
    for partition in state.partitions() {
        if let Some(log) = being_restored(state, partition.id) {
            cuts.insert(partition.id, log.cut);
            continue;
        }
        let leader = partition
            .leader
            .ok_or_else(|| failed(format!("{} has no leader", named(state, partition.id))))?;
        by_leader
            .entry(leader)
            .or_default()
            .push((partition.id, partition.leader_epoch));
    }
    let mut asked = Vec::new();
    let deadline = node.config().raft.deadline(MAX_PAUSE);
    for (leader, partitions) in by_leader {
        for part in partitions.chunks(PARTITIONS_PER_CALL) {
            let part = part.to_vec();
            let request = |to| Request::Cut(part, to);
            asked.push(async move { calls::send(node, leader, request, deadline).await? });
        }
    }
    cuts.extend(try_join_all(asked).await?.into_iter().flatten());
    Ok(cuts)
}

pub(in crate::bucket) async fn of_leader(
    node: &ClusterCoordinator,
    partitions: Vec<(PartitionId, LeaderEpoch)>,
) -> Result<Cuts> {
    let logs = node
        .replicas()
        .manager()
        .ok_or_else(|| failed("a leader is starting"))?;
    let held = wait_until(node, |state| state.bucket().holds_logs());
    if tokio::time::timeout(MAX_PAUSE, held).await.is_err() {
        return Err(failed("a leader has not heard of the backup"));
    }
    let describe = |(id, epoch)| async move {
        let fault = |error| failed(format!("{}: {error}", named(&node.cluster_state(), id)));
        let mut request = ExportRequest::default();
        let mut cut = Cut::default();
        request.leader_epoch = epoch;
        let log = logs.export(id, request).await.map_err(fault)?;
        cut.end = log
            .end
            .ok_or(ReplicationError::OffsetNotAvailable)
            .map_err(fault)?;
        cut.start = logs.log_start_with_remote(id, log.local_start);
        cut.stable = log.stable;
        cut.leader_epoch = epoch;
        cut.local_bytes = logs.status(id).map_or(0, |status| status.size_bytes);
        Ok((id, cut))
    };
    stream::iter(partitions)
        .map(describe)
        .buffer_unordered(CONCURRENT_CALLS)
        .try_collect()
        .await
}
