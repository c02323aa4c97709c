//! Truncates a leader's log as the metadata orders, after it has set the removed records aside.

use rivven_core_types::{LeaderEpoch, LogIndex, Offset, PartitionId, UnixMillis};
use rivven_isr::{ReplicationError, ReplicationManager};
use rivven_metadata::{ClusterState, LinkAction};
use rivven_mirror::{MirrorError, is_all_at_source};
use rivven_tiered_log::{Reader, RemoteLog};

use super::shared::{Result, Rewinding, Shared, act, leader, name_of};
use crate::broker::remote_tier::remote_log;
use crate::environment::blocking;
use crate::node::ClusterCoordinator;
use crate::sync::lock;

const STEP_BYTES: usize = 4 << 20;

/// Returns `None` if it must be repeated.
pub(super) async fn rewind(
    node: &ClusterCoordinator,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
    id: PartitionId,
) -> Option<()> {
    let epoch = state.partition(&id)?.leader_epoch;
    let end = state.mirrors().partition(id)?.rewind_to?;
    let partition = name_of(state, id);
    let new = Rewinding {
        began: node.ports().clock.wall(),
        error: None,
    };
    let began = lock(&Shared::of(node).rewinds)
        .entry(id)
        .or_insert(new)
        .began;
    let outcome = if state.bucket().tiers_beyond(id, end) {
        // The metadata then has a lower end, which the next attempt reads.
        untier(node, logs, state, (link, id, epoch), began)
            .await
            .map(|()| false)
    } else {
        match logs.rewind_mirror(id, epoch).await {
            Ok(()) => Ok(true),
            // The replica has yet to get this metadata.
            Err(ReplicationError::UnknownLeaderEpoch { .. }) => Ok(false),
            Err(ReplicationError::LogUnavailable { reason }) => Err(MirrorError::new(reason)),
            Err(other) => Err(MirrorError::new(other)),
        }
    };
    if let Err(error) = &outcome
        && let Some(rewinding) = lock(&Shared::of(node).rewinds).get_mut(&id)
        && rewinding.error.replace(error.to_string()).is_none()
    {
        tracing::warn!(partition, %error, "a mirror cannot set its records aside");
    }
    outcome.ok().filter(|is_done| *is_done)?;
    tracing::info!(
        partition,
        "a mirror has truncated its log, and set the removed records aside"
    );
    act(node, link, LinkAction::Rewound(id, epoch)).await.ok()
}

/// Sets aside the records to remove that are only in the bucket, and shortens the remote log.
async fn untier(
    node: &ClusterCoordinator,
    logs: &ReplicationManager,
    state: &ClusterState,
    (link, id, epoch): (LogIndex, PartitionId, LeaderEpoch),
    began: UnixMillis,
) -> Result<()> {
    let reader = node.replicas().attachment.reader.get();
    let reader = reader.ok_or_else(|| MirrorError::new("they are tiered, and it has no bucket"))?;
    let record = state.mirrors().partition(id).cloned().unwrap_or_default();
    let end = record.rewind_to.unwrap_or_default();
    let remote = remote_log(state, id);
    if !is_all_at_source(&record.checkpoint) {
        let local = logs
            .status(id)
            .ok_or_else(|| MirrorError::new("its log is not open yet"))?;
        let only_remote = end.max(remote.start)..local.log_start.min(remote.end());
        keep(node, reader, &remote, id, only_remote, began).await?;
    }
    let kept = reader
        .truncated(&remote, state.bucket().late_markers(id), end)
        .await;
    act(
        node,
        link,
        LinkAction::Untier(id, epoch, kept.map_err(MirrorError::new)?),
    )
    .await
}

async fn keep(
    node: &ClusterCoordinator,
    reader: &Reader,
    remote: &RemoteLog,
    id: PartitionId,
    offsets: std::ops::Range<Offset>,
    began: UnixMillis,
) -> Result<()> {
    let mut next = offsets.start;
    while next < offsets.end {
        let slice = reader
            .read(&remote.chains, next, STEP_BYTES)
            .await
            .map_err(MirrorError::new)?;
        let store = node
            .replicas()
            .store()
            .ok_or_else(|| MirrorError::new("the node is stopping"))?;
        let base = std::mem::replace(&mut next, slice.next);
        let write = move || store.keep_truncated(id, began, base, &slice.bytes);
        let written = blocking::run(&node.ports().io, "rivven-set-aside", write).await;
        written
            .map_err(MirrorError::new)?
            .map_err(MirrorError::new)?;
    }
    Ok(())
}

/// Says why this leader does not serve a partition, if that is because of a resync.
pub(super) fn rewind_obstacle(node: &ClusterCoordinator, id: PartitionId) -> Option<String> {
    let state = node.cluster_state();
    state.mirrors().partition(id)?.rewind_to?;
    let name = &state.broker(leader(&state, id)?)?.info.name;
    let rewinds = lock(&Shared::of(node).rewinds);
    Some(match rewinds.get(&id).and_then(|it| it.error.as_ref()) {
        Some(error) => format!("{name} cannot set its records aside: {error}"),
        None => format!("{name} is setting its records aside"),
    })
}
