//! The logs of mirror topics, and their checkpoints in the metadata.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{
    BrokerId, Bytes, Gather as _, LeaderEpoch, Offset, PartitionId, Unpoisoned as _,
};
use rivven_isr::{FetchPartition, ReadRequest, ReplicationManager};
use rivven_metadata::{ClusterState, LinkAction, LinkCut};
use rivven_mirror::{Answers, Append, Fetched, LocalLog, MirrorError};

use super::{NodeSink, User, gaps};
use crate::host::Node;
use crate::messages::{LedLog, LedLogs, Request};
use crate::peers::ask_each;
use crate::rewinding::rewind_obstacle;
use crate::shared::{DEADLINE, Result, act, leader, wait_for};

/// The most partitions in one request or command.
const PARTITIONS_PER_CALL: usize = 10_000;
/// The most calls to the replication manager that are in flight.
pub(crate) const CONCURRENT_CALLS: usize = 32;
pub(super) const ASK_DEADLINE: Duration = Duration::from_secs(3);
/// An append may have to wait until a silent follower has left the ISR.
const APPEND_DEADLINE: Duration = Duration::from_secs(30);

fn manager(node: &Node) -> Result<&ReplicationManager> {
    node.logs()
        .ok_or_else(|| MirrorError::new("the node is starting"))
}

/// Describes logs that this node leads.
pub(crate) async fn of_leader(node: &Node, partitions: Vec<PartitionId>) -> LedLogs {
    let describe = |id| async move {
        let log = manager(node)?.mirror_log(id).await.map_err(|error| {
            MirrorError::new(rewind_obstacle(node, id).unwrap_or_else(|| error.to_string()))
        })?;
        // The checkpoint is read second, because it is stored before its records.
        let state = node.cluster_state();
        if state
            .partition(&id)
            .is_none_or(|p| p.leader_epoch != log.leader_epoch)
        {
            return Err(MirrorError::new("its leader is changing"));
        }
        let checkpoint = state
            .mirrors()
            .partition(id)
            .map(|p| p.checkpoint.clone())
            .unwrap_or_default();
        Ok(LedLog {
            leader_epoch: log.leader_epoch,
            start: manager(node)?.log_start_with_remote(id, log.start),
            stable: log.stable,
            end: log.end,
            checkpoint,
        })
    };
    let one = |id| async move { (id, describe(id).await.map_err(|error| error.to_string())) };
    stream::iter(partitions)
        .map(one)
        .buffer_unordered(CONCURRENT_CALLS)
        .collect()
        .await
}

/// Describes logs, whichever nodes lead them.
pub(crate) async fn of_cluster(node: &Node, partitions: Vec<PartitionId>) -> LedLogs {
    let (state, mut logs) = (node.cluster_state(), LedLogs::new());
    for part in partitions.chunks(PARTITIONS_PER_CALL) {
        let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
        for id in part {
            match leader(&state, *id) {
                Some(broker) => by_leader.entry(broker).or_default().push(*id),
                None => drop(logs.insert(*id, Err("it has no leader in this cluster".to_owned()))),
            }
        }
        let answers = ask_each(node, Request::Logs, by_leader.clone(), ASK_DEADLINE).await;
        for (ids, answer) in by_leader.into_values().zip(answers.into_values()) {
            logs.extend(answer.unwrap_or_else(|error| {
                ids.iter().map(|id| (*id, Err(error.to_string()))).gather()
            }));
        }
    }
    logs
}

pub(super) async fn describe(sink: &NodeSink, partitions: Vec<PartitionId>) -> Answers<LocalLog> {
    let state = sink.node.cluster_state();
    let local = partitions
        .iter()
        .filter_map(|id| sink.local_id(&state, *id).ok())
        .collect();
    let mut logs = match sink.user {
        User::Leader => of_leader(&sink.node, local).await,
        User::Coordinator(..) | User::Failover => of_cluster(&sink.node, local).await,
    };
    // A copier goes on in spite of a gap.
    let mut gaps = Answers::new();
    if !matches!(sink.user, User::Leader) {
        let answered = logs.iter().filter(|(_, log)| log.is_ok());
        gaps = gaps::of_cluster(&sink.node, answered.map(|(id, _)| *id).collect()).await;
    }
    let mut epochs = sink.epochs.lock().unpoisoned();
    let mut answer = |id| {
        let local = sink.local_id(&state, id)?;
        let log = logs
            .remove(&local)
            .ok_or_else(|| MirrorError::new("its leader has not described it"))?;
        let log = log.map_err(MirrorError::new)?;
        epochs.insert(id, log.leader_epoch);
        let mut described = LocalLog::new(log.start, log.stable, log.end, log.checkpoint);
        described.gap = gaps.remove(&local).transpose()?.flatten();
        Ok(described)
    };
    partitions.into_iter().map(|id| (id, answer(id))).gather()
}

/// The local id of a log, and the leader epoch in which it was described.
fn described(
    sink: &NodeSink,
    state: &ClusterState,
    id: PartitionId,
) -> Result<(PartitionId, LeaderEpoch)> {
    let epoch = sink.epochs.lock().unpoisoned().get(&id).copied();
    Ok((
        sink.local_id(state, id)?,
        epoch.ok_or_else(|| MirrorError::new("its leader is unknown"))?,
    ))
}

pub(super) async fn save(
    sink: &NodeSink,
    checkpoints: BTreeMap<PartitionId, Bytes>,
) -> Answers<()> {
    let mut answers = Answers::new();
    for part in Vec::from_iter(checkpoints).chunks(PARTITIONS_PER_CALL) {
        let before = sink.node.cluster_state();
        let entry = |(id, bytes): &(PartitionId, Bytes)| {
            described(sink, &before, *id)
                .ok()
                .map(|(local, epoch)| (local, epoch, bytes.clone()))
        };
        let action = LinkAction::Save {
            as_of: before.applied(),
            checkpoints: part.iter().filter_map(entry).collect(),
        };
        let (saved, after) = (
            act(&sink.node, sink.link, action).await,
            sink.node.cluster_state(),
        );
        let check = |id, bytes: &Bytes| {
            saved.clone()?;
            let stored = after.mirrors().partition(sink.local_id(&before, id)?);
            stored
                .filter(|stored| stored.checkpoint == bytes)
                .map(drop)
                .ok_or_else(|| MirrorError::new("its leader has changed"))
        };
        answers.extend(part.iter().map(|(id, bytes)| (*id, check(*id, bytes))));
    }
    answers
}

pub(super) async fn append(sink: &NodeSink, appends: BTreeMap<PartitionId, Append>) -> Answers<()> {
    let (state, mut answers) = (sink.node.cluster_state(), Answers::new());
    let Ok(manager) = manager(&sink.node) else {
        return answers;
    };
    let (mut copies, mut starts) = (BTreeMap::new(), BTreeMap::new());
    for (id, append) in appends {
        match prepare(sink, manager, &state, id, append.start).await {
            Ok((local, epoch, start)) => {
                copies.insert(local, (epoch, append.batches));
                starts.insert(local, (id, epoch, start));
            }
            Err(error) => drop(answers.insert(id, Err(error))),
        }
    }
    let appended = manager.append_mirrored(copies, APPEND_DEADLINE).await;
    let mut trims = Vec::new();
    for ((local, appended), (id, epoch, start)) in appended.into_iter().zip(starts.into_values()) {
        // A full disk refuses records, and only the source's deletions can make room for them.
        let (log_start, start) = match &appended {
            Ok(appended) => (appended.log_start, start),
            Err(_) => manager.status(local).map_or((start, start), |log| {
                (log.log_start, start.min(log.high_watermark))
            }),
        };
        if manager.log_start_with_remote(local, log_start) < start {
            trims.push(
                async move { (id, manager.trim_mirror(local, epoch, start, DEADLINE).await) },
            );
        }
        answers.insert(id, appended.map(drop).map_err(MirrorError::new));
    }
    let mut trims = stream::iter(trims).buffer_unordered(CONCURRENT_CALLS);
    while let Some((id, trimmed)) = trims.next().await {
        if let Some(answer @ Ok(())) = answers.get_mut(&id) {
            *answer = trimmed.map_err(MirrorError::new);
        }
    }
    answers
}

/// Returns the local id of a log, its leader epoch, and the start that it may have after an append.
async fn prepare(
    sink: &NodeSink,
    manager: &ReplicationManager,
    state: &ClusterState,
    id: PartitionId,
    source_start: Offset,
) -> Result<(PartitionId, LeaderEpoch, Offset)> {
    let (local, epoch) = described(sink, state, id)?;
    let end = manager.status(local).map(|log| log.high_watermark);
    // The deleted offsets may have ended a transaction that is open here. The producer's next marker would decide
    // its records, so they go before the append.
    if let Some((end, stable)) = end.zip(manager.last_stable_offset(local))
        && stable < end
        && end < source_start
    {
        let trimmed = manager.trim_mirror(local, epoch, end, DEADLINE).await;
        trimmed.map_err(MirrorError::new)?;
        return Ok((local, epoch, source_start));
    }
    let start = allowed_start(sink, manager, state, local, source_start);
    Ok((local, epoch, start))
}

/// How far a log follows the source's deletions, given what it has before an append.
fn allowed_start(
    sink: &NodeSink,
    manager: &ReplicationManager,
    state: &ClusterState,
    local: PartitionId,
    source_start: Offset,
) -> Offset {
    // A full disk reaches no later cut until the deletions have made room. A failover or a backup then refuses the
    // stored one, because it lacks records.
    if !manager.takes_records() {
        return source_start;
    }
    // The groups of the link's cut may still need records that the source has deleted since.
    if let Some(cut) = state.mirrors().cut_log(local) {
        return source_start.min(cut.start);
    }
    // The cuts that wait for their records are not in the metadata, so any record may belong to one.
    let awaits_cut = state.mirrors().cut(sink.link) == Some(LinkCut::Awaited);
    let log = manager.status(local);
    let is_empty =
        log.is_some_and(|log| manager.log_start_with_remote(local, log.log_start) == log.log_end);
    if awaits_cut && !is_empty {
        return Offset::ZERO;
    }
    source_start
}

pub(super) async fn read(
    sink: &NodeSink,
    id: PartitionId,
    offset: Offset,
    max_bytes: usize,
) -> Result<Fetched> {
    let (partition, epoch) = described(sink, &sink.node.cluster_state(), id)?;
    let wanted = FetchPartition {
        partition,
        offset,
        current_leader_epoch: Some(epoch),
        max_bytes,
    };
    let read = manager(&sink.node)?
        .read_batches(&ReadRequest::new(vec![wanted], max_bytes), None)
        .await
        .pop();
    let read = read
        .ok_or_else(|| MirrorError::new("the node is stopping"))?
        .map_err(MirrorError::new)?;
    Ok(Fetched::new(
        read.log_start,
        read.high_watermark,
        read.bytes,
    ))
}

/// Orders the truncation, and waits until the leader has done it.
pub(super) async fn truncate(sink: &NodeSink, id: PartitionId, end: Offset) -> Result<()> {
    let node = &sink.node;
    let (local, epoch) = described(sink, &node.cluster_state(), id)?;
    act(node, sink.link, LinkAction::Rewind(local, epoch, end)).await?;
    let is_done = |state: &ClusterState| {
        state
            .mirrors()
            .partition(local)
            .is_none_or(|p| p.rewind_to.is_none())
    };
    if !wait_for(node, DEADLINE, &is_done).await {
        return Err(MirrorError::new(
            "its leader is still setting the records aside; repeat this later",
        ));
    }
    if let Some(partition) = node.cluster_state().partition(&local) {
        sink.epochs
            .lock()
            .unpoisoned()
            .insert(id, partition.leader_epoch);
    }
    Ok(())
}
