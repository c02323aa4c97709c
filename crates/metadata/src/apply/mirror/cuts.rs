//! Stores a link's cut, and fails over to it.

use rivven_core_types::{LeaderEpoch, LogIndex, PartitionId, UnixMillis};

use super::{is_mirror, led_in, refusal, require, rewind};
use crate::command::mirror::{CutLog, CutOffset};
use crate::rejection::Rejection;
use crate::state::ClusterState;
use crate::state::mirror_cuts::{CutRecord, LinkCut};
use crate::state::mirrors::MirrorLink;

/// It keeps each record within the size that a snapshot allows.
const MAX_TEXT_BYTES: usize = 48 << 10;

pub(super) fn save(
    state: &mut ClusterState,
    link: &MirrorLink,
    at: UnixMillis,
    logs: Vec<(PartitionId, LeaderEpoch, CutLog)>,
    offsets: Vec<(PartitionId, String, CutOffset)>,
) -> Result<(), Rejection> {
    // A resync begins a new epoch, so no cut from before it is stored after it.
    for (id, epoch, _) in &logs {
        led_in(state, link, *id, *epoch)?;
        require(
            is_mirror(state, link, id.topic),
            "the topic has been promoted",
        )?;
    }
    let fits =
        |(_, group, it): &(_, String, CutOffset)| group.len() + it.metadata.len() <= MAX_TEXT_BYTES;
    require(
        offsets.iter().all(fits),
        "a group's name or metadata is too long",
    )?;
    state.reset_cut(link.id, Some(LinkCut::Stored(at)));
    for (id, _, log) in logs {
        state.put_cut(CutRecord::Log(id, log));
    }
    for (id, group, offset) in offsets {
        if is_mirror(state, link, id.topic) && state.mirrors().cut_log(id).is_some() {
            state.put_cut(CutRecord::Offset(id, group, offset));
        }
    }
    Ok(())
}

/// Every log is truncated, also one that seems to end at the cut, because an append may be on its way.
pub(super) fn promote(
    state: &mut ClusterState,
    index: LogIndex,
    link: MirrorLink,
    at: UnixMillis,
    cut_at: UnixMillis,
) -> Result<(), Rejection> {
    let mirrors = state.mirrors().clone();
    let is_current = mirrors.cut(link.id) == Some(LinkCut::Stored(cut_at));
    require(is_current, "the link's cut has changed; try again")?;
    let mut rewinds = Vec::new();
    for (topic, _) in mirrors.topics_of(link.id) {
        for (id, _) in mirrors.partitions_of(topic) {
            let Some(log) = mirrors.cut_log(id) else {
                continue;
            };
            let led = state
                .partition(&id)
                .filter(|partition| partition.leader.is_some());
            let partition = led.ok_or_else(|| refusal("a partition has no leader; try again"))?;
            let is_local = !state.bucket().tiers_beyond(id, log.end);
            require(is_local, "records beyond the cut are tiered already")?;
            rewinds.push((partition.id, log.end));
        }
    }
    let link = MirrorLink {
        is_failover: true,
        ..link
    };
    super::promote(state, index, link, at);
    // The promotion has begun the epoch in which the leader truncates. It takes writes only in the next one.
    for (id, end) in rewinds {
        if let Some(partition) = state.partition(&id).cloned() {
            rewind(state, index, partition, end);
        }
    }
    Ok(())
}
