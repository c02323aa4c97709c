//! Takes this cluster's cuts for the links of others, and reports those of its own links.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_consumer_groups::GroupsState;
use rivven_core_types::{
    BrokerId, Gather as _, LeaderEpoch, LogIndex, Offset, PartitionId, TopicId, wire,
};
use rivven_isr::ExportRequest;
use rivven_metadata::{ClusterState, CutLog, CutOffset, LinkCut};
use rivven_mirror::{Cut, CutPoint, Group, GroupKind, MirrorError, Offsets};
use rivven_share_groups::ShareState;
use serde::{Deserialize, Serialize};

use crate::host::Node;
use crate::messages::Request;
use crate::peers::ask_each;
use crate::shared::{Result, Shared, catch_up};
use crate::sink::logs::CONCURRENT_CALLS;
use crate::status::CutStatus;
use crate::summary::seconds_since;

const VERSION: u8 = 1;
const MAX_BYTES: usize = 16 << 20;
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// The longest time for which a cut holds back the markers of transactions.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The least time between two cuts, whoever asks for them.
const SPACING: Duration = Duration::from_millis(500);
/// The same after a pause has failed, so that a partition without a leader slows few other transactions.
const SPACING_AFTER_FAILURE: Duration = Duration::from_secs(15);
const NO_PAUSE: &str =
    "the source could not complete its transactions in time; check `rivven-node status` there";

/// The logs whose leaders have answered.
pub(crate) type Ends = BTreeMap<PartitionId, LedEnds>;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LedEnds {
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) start: Offset,
    pub(crate) stable: Offset,
    /// The high watermark.
    pub(crate) end: Offset,
    pub(crate) cleaned_to: Offset,
}

/// A cut as another cluster gets it. Its format is in docs/internals/formats.md.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct OfferedCut {
    /// The start, the last stable offset and the end of each partition, if they are known.
    topics: BTreeMap<TopicId, Vec<Option<[Offset; 3]>>>,
    groups: Vec<OfferedGroup>,
}

#[derive(Debug, Serialize, Deserialize)]
struct OfferedGroup {
    name: String,
    is_share: bool,
    offsets: Vec<(PartitionId, i64, String)>,
}

impl OfferedCut {
    pub(crate) fn hide(
        &mut self,
        state: &ClusterState,
        sees_topic: &dyn Fn(&str) -> bool,
        sees_group: &dyn Fn(&str) -> bool,
    ) {
        let is_visible = |id| {
            state
                .topic_by_id(&id)
                .is_some_and(|it| sees_topic(it.name.as_str()))
        };
        self.topics.retain(|id, _| is_visible(*id));
        self.groups.retain(|group| sees_group(&group.name));
        for group in &mut self.groups {
            group
                .offsets
                .retain(|(id, ..)| self.topics.contains_key(&id.topic));
        }
    }

    pub(crate) fn to_text(&self) -> Result<String> {
        let bytes = wire::encode(VERSION, self, MAX_BYTES).map_err(MirrorError::new)?;
        let mut text = String::with_capacity(2 * bytes.len());
        for byte in bytes {
            write!(text, "{byte:02x}").map_err(MirrorError::new)?;
        }
        Ok(text)
    }
}

/// Reads the text of [`crate::Links::offer_cut`].
pub fn parse_cut(text: &str) -> Result<Cut> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    let bytes: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
    let bytes = bytes.ok_or_else(|| MirrorError::new("the source's cut is not hexadecimal"))?;
    let offered: OfferedCut = wire::decode(VERSION, &bytes, MAX_BYTES).map_err(MirrorError::new)?;
    let mut cut = Cut::default();
    for (topic, logs) in offered.topics {
        for (index, log) in (0..).zip(logs) {
            let id = PartitionId::new(topic, index);
            match log {
                Some([start, stable, end]) => {
                    _ = cut.logs.insert(id, CutPoint::new(start, stable, end))
                }
                None => _ = cut.unknown.insert(id),
            }
        }
    }
    for offered in offered.groups {
        let kind = if offered.is_share {
            GroupKind::Share
        } else {
            GroupKind::Consumer
        };
        let mut group = Group::new(offered.name, kind, Offsets::new());
        for (id, offset, metadata) in offered.offsets {
            if let Ok(offset) = Offset::new(offset) {
                group.offsets.insert(id, offset);
                group
                    .metadata
                    .extend((!metadata.is_empty()).then_some((id, metadata)));
            }
        }
        cut.groups.push(group);
    }
    Ok(cut)
}

pub(crate) async fn ends_of_leader(node: &Node, led: Vec<(PartitionId, LeaderEpoch)>) -> Ends {
    let describe = |(id, leader_epoch)| async move {
        let logs = node.logs()?;
        let mut request = ExportRequest::default();
        request.leader_epoch = leader_epoch;
        let log = logs.export(id, request).await.ok()?;
        let ends = LedEnds {
            leader_epoch,
            start: logs.log_start_with_remote(id, log.local_start),
            stable: log.stable,
            end: log.end?,
            cleaned_to: log.cleaned_to,
        };
        Some((id, ends))
    };
    let described = stream::iter(led)
        .map(describe)
        .buffer_unordered(CONCURRENT_CALLS);
    described
        .collect::<Vec<_>>()
        .await
        .into_iter()
        .flatten()
        .gather()
}

pub(crate) async fn ends_of_cluster(
    node: &Node,
    state: &ClusterState,
    partitions: impl Iterator<Item = PartitionId>,
) -> Ends {
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    for partition in partitions.filter_map(|id| state.partition(&id)) {
        if let Some(leader) = partition.leader {
            by_leader
                .entry(leader)
                .or_default()
                .push((partition.id, partition.leader_epoch));
        }
    }
    let answers = ask_each(node, Request::Ends, by_leader, ASK_DEADLINE).await;
    answers.into_values().flatten().flatten().gather()
}

/// Takes a cut, on the group coordinator.
pub(crate) async fn take(node: &Node) -> Result<OfferedCut> {
    // Cuts take turns. The wait for a turn ends with the request's deadline, and the sleep lasts at most `SPACING`.
    let mut next = Shared::of(node).next_cut.lock().await;
    let wait = next.since(node.clock().now());
    if wait > SPACING {
        return Err(MirrorError::new(NO_PAUSE));
    }
    tokio::time::sleep(wait).await;
    *next = node.clock().now() + SPACING;
    let term = node.leading_term().await;
    // The starts come first. This is also a rehearsal, so that a node that is down holds up no transaction.
    let before = node.cluster_state();
    let starts = ends_of_cluster(node, &before, before.partitions().map(|it| it.id)).await;
    let paused = tokio::time::timeout(node.deadline(MAX_PAUSE), async {
        let pause = node.pause_transactions().await?;
        catch_up(node).await.ok()?;
        let state = node.cluster_state();
        let is_asked = |id: &PartitionId| starts.contains_key(id) || before.partition(id).is_none();
        let ends = ends_of_cluster(
            node,
            &state,
            state.partitions().map(|it| it.id).filter(is_asked),
        )
        .await;
        Some((pause, state, ends))
    });
    let Ok(Some((pause, state, mut ends))) = paused.await else {
        *next = node.clock().now() + SPACING_AFTER_FAILURE;
        return Err(MirrorError::new(NO_PAUSE));
    };
    let (consumers, shares) = pause();
    // A queue that awaits its check may be beyond a lost tail. A later cut has that log.
    for (_, group) in shares.groups() {
        for (id, _) in group.partitions() {
            let awaits_check = |log: &LedEnds| group.awaits_check(id, log.leader_epoch);
            if ends.get(&id).is_some_and(awaits_check) {
                ends.remove(&id);
            }
        }
    }
    let mut cut = OfferedCut {
        topics: BTreeMap::new(),
        groups: groups_of(&state, &consumers, &shares),
    };
    // Another coordinator would have written markers meanwhile.
    let has_led = node.confirm_transactions().await.is_ok() && node.leading_term().await == term;
    if !has_led || term.is_none() {
        return Err(MirrorError::new(
            "the source's group coordinator has changed",
        ));
    }
    for topic in state.topics() {
        // The markers of a mirror come from another cluster, and no pause holds them back.
        let is_own = !state.mirrors().is_read_only(topic.id);
        let log = |id| {
            let log = ends.get(&id).filter(|_| is_own)?;
            let start = starts
                .get(&id)
                .map_or(Offset::ZERO, |earlier| earlier.start);
            Some([start.min(log.end), log.stable, log.end])
        };
        cut.topics
            .insert(topic.id, topic.partition_ids().map(log).collect());
    }
    Ok(cut)
}

fn groups_of(
    state: &ClusterState,
    consumers: &GroupsState,
    shares: &ShareState,
) -> Vec<OfferedGroup> {
    let consumers = consumers.groups().map(|group| OfferedGroup {
        name: group.id().as_str().to_owned(),
        is_share: false,
        offsets: Vec::from_iter(
            group
                .offsets()
                .map(|(id, it)| (*id, it.offset, it.metadata.to_string())),
        ),
    });
    let count = |topic| state.topic_by_id(&topic).map_or(0, |it| it.partitions);
    let shares = shares.groups().map(|(name, group)| {
        let positions = group.positions(count).into_iter();
        OfferedGroup {
            name: name.to_owned(),
            is_share: true,
            offsets: Vec::from_iter(positions.map(|(id, it)| (id, it.start(), String::new()))),
        }
    });
    consumers.chain(shares).collect()
}

/// The logs of a link's cut.
pub(crate) fn logs_of(
    state: &ClusterState,
    link: LogIndex,
) -> impl Iterator<Item = (PartitionId, CutLog)> {
    let mirrors = state.mirrors();
    let partitions = mirrors
        .topics_of(link)
        .flat_map(|(topic, _)| mirrors.partitions_of(topic));
    partitions.filter_map(|(id, _)| Some((id, mirrors.cut_log(id)?)))
}

/// The groups' offsets in a mirror topic at its link's cut, by partition and group.
///
/// A queue that read the topic then starts at 0 in each partition that was empty, or did not exist yet.
pub fn offsets_at_cut(
    state: &ClusterState,
    topic: TopicId,
) -> BTreeMap<(PartitionId, &str), CutOffset> {
    let mirrors = state.mirrors();
    let mut offsets = BTreeMap::new();
    let mut queues = BTreeSet::new();
    let mut empty = Vec::new();
    for (id, _) in mirrors.partitions_of(topic) {
        for (name, stored) in mirrors.cut_offsets(id) {
            offsets.insert((id, name), stored.clone());
            if stored.is_share {
                queues.insert(name);
            }
        }
        if mirrors.cut_log(id).is_some_and(|it| it.end == Offset::ZERO) {
            empty.push(id);
        }
    }
    let mut beginning = CutOffset::default();
    beginning.is_share = true;
    for id in empty {
        for name in &queues {
            offsets.insert((id, *name), beginning.clone());
        }
    }
    offsets
}

fn link_named(state: &ClusterState, name: &str) -> Option<LogIndex> {
    state
        .mirrors()
        .links()
        .find(|link| link.name == name)
        .map(|link| link.id)
}

pub(crate) fn status(node: &Node, name: &str) -> Option<CutStatus> {
    let state = node.cluster_state();
    let mut status = CutStatus::default();
    let link = link_named(&state, name)?;
    // Tiering goes on until a cut is stored, because a first copy may not fit on the disks. It may pass that cut.
    let is_tiered_beyond = |(id, log): (_, CutLog)| state.bucket().tiers_beyond(id, log.end);
    if let LinkCut::Stored(at) = state.mirrors().cut(link)?
        && !logs_of(&state, link).any(is_tiered_beyond)
    {
        status.age_seconds = Some(seconds_since(node, at));
    }
    Some(status)
}

pub(crate) async fn status_with_records(node: &Node, name: &str) -> Option<CutStatus> {
    let state = node.cluster_state();
    let mut status = status(node, name)?;
    if status.age_seconds.is_some() {
        let logs = Vec::from_iter(logs_of(&state, link_named(&state, name)?));
        let ends = ends_of_cluster(node, &state, logs.iter().map(|(id, _)| *id)).await;
        let after = logs
            .iter()
            .map(|(id, log)| Some(ends.get(id)?.end.since(log.end)));
        status.records_after = after.sum();
    }
    Some(status)
}
