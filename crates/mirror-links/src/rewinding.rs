//! Truncates a leader's log as the metadata orders, after it has set the removed records aside.

use rivven_core_types::{LeaderEpoch, LogIndex, Offset, PartitionId, UnixMillis, Unpoisoned as _};
use rivven_isr::{ReplicationError, ReplicationManager};
use rivven_metadata::{ClusterState, LinkAction};
use rivven_mirror::{MirrorError, is_all_at_source};
use rivven_tiered_log::{Reader, RemoteLog};

use crate::host::Node;
use crate::shared::{Result, Rewinding, Shared, act, leader, name_of};

const STEP_BYTES: usize = 4 << 20;

/// Returns `None` if it must be repeated.
pub(crate) async fn rewind(
    node: &Node,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
    id: PartitionId,
) -> Option<()> {
    let epoch = state.partition(&id)?.leader_epoch;
    let end = state.mirrors().partition(id)?.rewind_to?;
    let partition = name_of(state, id);
    let new = Rewinding {
        began: node.clock().wall(),
        error: None,
    };
    let began = Shared::of(node)
        .rewinds
        .lock()
        .unpoisoned()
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
        && let Some(rewinding) = Shared::of(node).rewinds.lock().unpoisoned().get_mut(&id)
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
    node: &Node,
    logs: &ReplicationManager,
    state: &ClusterState,
    (link, id, epoch): (LogIndex, PartitionId, LeaderEpoch),
    began: UnixMillis,
) -> Result<()> {
    let reader = node.bucket_reader();
    let reader = reader.ok_or_else(|| MirrorError::new("they are tiered, and it has no bucket"))?;
    let record = state.mirrors().partition(id).cloned().unwrap_or_default();
    let end = record.rewind_to.unwrap_or_default();
    let tiered = state.bucket().partition(id);
    let remote = tiered.map(|it| it.remote.clone()).unwrap_or_default();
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
    node: &Node,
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
        node.set_aside(id, began, next, slice.bytes).await?;
        next = slice.next;
    }
    Ok(())
}

/// Says why this leader does not serve a partition, if that is because of a resync.
pub(crate) fn rewind_obstacle(node: &Node, id: PartitionId) -> Option<String> {
    let state = node.cluster_state();
    state.mirrors().partition(id)?.rewind_to?;
    let name = &state.broker(leader(&state, id)?)?.info.name;
    let rewinds = Shared::of(node).rewinds.lock().unpoisoned();
    Some(match rewinds.get(&id).and_then(|it| it.error.as_ref()) {
        Some(error) => format!("{name} cannot set its records aside: {error}"),
        None => format!("{name} is setting its records aside"),
    })
}
