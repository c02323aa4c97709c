//! What a leader owes the metadata: it truncates its log after a resync, and reports its cut-over offset
//! after a promotion.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{LogIndex, PartitionId, limits};
use rivven_isr::{ReplicationError, ReplicationManager};
use rivven_metadata::{ClusterState, LinkAction};

use super::shared::{act, leads};
use super::sink::logs::CONCURRENT_CALLS;
use crate::node::ClusterCoordinator;

/// The pause after a look at the metadata. It doubles while something is left to do.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn run(node: ClusterCoordinator) {
    let (mut states, mut pause) = (node.watch_cluster_state(), MIN_PAUSE);
    loop {
        let state = std::sync::Arc::clone(&states.borrow_and_update());
        let mut is_done = true;
        for link in Vec::from_iter(state.mirrors().links().map(|link| link.id)) {
            is_done &= match node.replicas().manager() {
                Some(logs) => follow_up(&node, logs, &state, link).await,
                None => false,
            };
        }
        drop(state);
        pause = if is_done {
            MIN_PAUSE
        } else {
            MAX_PAUSE.min(pause * 2)
        };
        tokio::time::sleep(pause).await;
        if is_done && states.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether nothing is left to do.
async fn follow_up(
    node: &ClusterCoordinator,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
) -> bool {
    let (mirrors, mut rewinds, mut promoted) = (state.mirrors(), Vec::new(), Vec::new());
    for (id, record) in mirrors
        .topics_of(link)
        .flat_map(|(topic, _)| mirrors.partitions_of(topic))
    {
        if record.rewind_to.is_some() && leads(node, state, id) {
            rewinds.push(id);
        } else if record.promoted_in.is_some()
            && record.cut_over.is_none()
            && leads(node, state, id)
        {
            promoted.push(id);
        }
    }
    let mut is_done = true;
    for part in promoted.chunks(limits::MAX_PARTITIONS_PER_REQUEST) {
        let end = |id| async move { Some((id, logs.mirror_log(id).await.ok()?.cut_over?)) };
        let ends: Vec<_> = stream::iter(part.to_vec())
            .map(end)
            .buffer_unordered(CONCURRENT_CALLS)
            .collect()
            .await;
        let ends: Vec<_> = ends.into_iter().flatten().collect();
        is_done &= ends.len() == part.len();
        is_done &= ends.is_empty() || act(node, link, LinkAction::CutOver(ends)).await.is_ok();
    }
    for id in rewinds {
        is_done &= rewind(node, logs, state, link, id).await.is_some();
    }
    is_done
}

async fn rewind(
    node: &ClusterCoordinator,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
    id: PartitionId,
) -> Option<()> {
    let (epoch, topic, partition) = (
        state.partition(&id)?.leader_epoch,
        &state.topic_by_id(&id.topic)?.name,
        id.index.get(),
    );
    match logs.rewind_mirror(id, epoch).await {
        Ok(()) => {}
        // The replica has yet to get this metadata.
        Err(ReplicationError::UnknownLeaderEpoch { .. }) => return None,
        Err(error) => {
            tracing::warn!(%topic, partition, %error, "a mirror cannot set its records aside");
            return None;
        }
    }
    tracing::info!(%topic, partition, "a mirror has set records aside, and follows its source again");
    act(node, link, LinkAction::Rewound(id, epoch)).await.ok()
}
