//! Finds a backup's point in time: the offsets of all groups first, and then the ends of all logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_consumer_groups::GroupsState;
use rivven_core_types::{BoxFuture, BrokerId, Gather as _, LeaderEpoch, PartitionId, Term};
use rivven_isr::{ExportRequest, ReplicationError};
use rivven_metadata::ClusterState;
use rivven_share_groups::ShareState;
use rivven_tiered_log::backup::Cut;

use crate::bucket::messages::Request;
use crate::bucket::shared::{Attached, PARTITIONS_PER_CALL, Result, failed, named};
use crate::errands;

/// The longest time for which one attempt holds back the markers of transactions.
const MAX_PAUSE: Duration = Duration::from_secs(3);
const CONCURRENT_CALLS: usize = 32;

pub(in crate::bucket) type Cuts = BTreeMap<PartitionId, Cut>;

pub(in crate::bucket) struct Moment {
    pub(super) state: Arc<ClusterState>,
    pub(super) groups: Arc<GroupsState>,
    pub(super) shares: Arc<ShareState>,
    pub(super) cuts: Cuts,
}

pub(super) fn of_cluster(bucket: Attached<'_>, term: Term) -> BoxFuture<'_, Result<Moment>> {
    Box::pin(async move {
        // A rehearsal, so that a node that is down holds up no transaction.
        collect(bucket, &bucket.node.cluster_state()).await?;
        let transactions = bucket.node.transactions();
        let paused = async {
            let pause = transactions
                .pause()
                .await
                .ok_or_else(|| failed("a transaction lacks its markers"))?;
            let state = bucket.current().await?;
            let cuts = collect(bucket, &state).await?;
            Result::Ok(Moment {
                state,
                groups: pause.groups,
                shares: pause.shares,
                cuts,
            })
        };
        let moment =
            tokio::time::timeout(bucket.node.config().raft.deadline(MAX_PAUSE), paused).await;
        let moment = moment.map_err(|_| failed("the leaders have not responded in time"))??;
        // Another coordinator would have written markers meanwhile.
        let has_led =
            transactions.read().await.is_ok() && bucket.leading_term().await == Some(term);
        has_led
            .then_some(moment)
            .ok_or_else(|| failed("the group coordinator has changed"))
    })
}

async fn collect(bucket: Attached<'_>, state: &ClusterState) -> Result<Cuts> {
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    for partition in state.partitions() {
        let leader = partition
            .leader
            .ok_or_else(|| failed(format!("{} has no leader", named(state, partition.id))))?;
        by_leader
            .entry(leader)
            .or_default()
            .push((partition.id, partition.leader_epoch));
    }
    let (mut asked, deadline) = (Vec::new(), bucket.node.config().raft.deadline(MAX_PAUSE));
    for (leader, partitions) in by_leader {
        for part in partitions.chunks(PARTITIONS_PER_CALL) {
            let part = part.to_vec();
            let request = |to| Request::Cut(part, to);
            asked.push(async move { errands::send(bucket.node, leader, request, deadline).await? });
        }
    }
    Ok(try_join_all(asked).await?.into_iter().flatten().gather())
}

pub(in crate::bucket) async fn of_leader(
    bucket: Attached<'_>,
    partitions: Vec<(PartitionId, LeaderEpoch)>,
) -> Result<Cuts> {
    if !bucket
        .wait_for(MAX_PAUSE, &|state| state.bucket().holds_logs())
        .await
    {
        return Err(failed("a leader has not heard of the backup"));
    }
    let describe = |(id, epoch)| async move {
        let fault = |error| {
            failed(format!(
                "{}: {error}",
                named(&bucket.node.cluster_state(), id)
            ))
        };
        let (mut request, mut cut) = (ExportRequest::default(), Cut::default());
        request.leader_epoch = epoch;
        let log = bucket.logs.export(id, request).await.map_err(fault)?;
        cut.end = log
            .end
            .ok_or(ReplicationError::OffsetNotAvailable)
            .map_err(fault)?;
        (cut.stable, cut.leader_epoch) = (log.stable, epoch);
        cut.local_bytes = bucket.logs.status(id).map_or(0, |status| status.size_bytes);
        Ok((id, cut))
    };
    stream::iter(partitions)
        .map(describe)
        .buffer_unordered(CONCURRENT_CALLS)
        .try_collect()
        .await
}
