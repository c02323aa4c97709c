//! Applies the commands of mirror links.

mod cuts;
mod tiered;

use std::collections::BTreeSet;

use bytes::Bytes;
use rivven_core_types::{
    LeaderEpoch, LogIndex, Offset, PartitionId, PartitionState, TopicId, TopicName, UnixMillis,
};

use super::{configs, placement, security};
use crate::command::mirror::{AdoptedTopic, CutLog, LinkAction, MirrorCommand};
use crate::levels::MetadataLevel;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;
use crate::state::mirror_cuts::{CutRecord, LinkCut};
use crate::state::mirrors::{MirrorLink, MirrorPartition, MirrorRecord, MirrorTopic};

const MAX_LINKS: usize = 64;
const MAX_SETTINGS_BYTES: usize = 32 << 10;
const MAX_CLUSTER_ID_BYTES: usize = 1 << 10;
const MAX_CHECKPOINT_BYTES: usize = 256;

fn refusal(reason: &str) -> Rejection {
    let reason = reason.to_owned();
    Rejection::MirrorRefused { reason }
}

fn require(condition: bool, reason: &str) -> Result<(), Rejection> {
    condition.then_some(()).ok_or_else(|| refusal(reason))
}

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: MirrorCommand,
) -> Result<CommandResult, Rejection> {
    match command {
        MirrorCommand::Add {
            name,
            settings,
            source_cluster,
            adopted,
        } => {
            let link = MirrorLink {
                id: index,
                name,
                settings,
                source_cluster,
                is_paused: false,
                promoted_at: None,
                is_failover: false,
            };
            add(state, link, adopted).map(|()| CommandResult::MirrorChanged)
        }
        MirrorCommand::Link(id, action) => {
            let link = state.mirrors().link(id).cloned();
            act(
                state,
                index,
                link.ok_or_else(|| refusal("the link was removed"))?,
                action,
            )
        }
    }
}

fn check_settings(settings: &Bytes) -> Result<(), Rejection> {
    require(
        settings.len() <= MAX_SETTINGS_BYTES,
        "a link's patterns may take 32 KiB",
    )
}

fn add(
    state: &mut ClusterState,
    link: MirrorLink,
    adopted: Vec<AdoptedTopic>,
) -> Result<(), Rejection> {
    let mirrors = state.mirrors();
    require(
        TopicName::new(&link.name).is_ok(),
        "a link's name has only letters, digits, '.', '_' and '-'",
    )?;
    require(
        mirrors.links().all(|other| other.name != link.name),
        "a link has this name already",
    )?;
    require(
        mirrors.links().count() < MAX_LINKS,
        "a cluster may have 64 links",
    )?;
    require(
        link.source_cluster.len() <= MAX_CLUSTER_ID_BYTES,
        "the source's cluster id is too long",
    )?;
    check_settings(&link.settings)?;
    adopt(state, link.id, link.id, adopted)?;
    state.put_mirror(MirrorRecord::Link(link));
    Ok(())
}

/// Makes writable topics the mirrors of a link.
fn adopt(
    state: &mut ClusterState,
    index: LogIndex,
    link: LogIndex,
    adopted: Vec<AdoptedTopic>,
) -> Result<(), Rejection> {
    let mirrors = state.mirrors();
    let mut seen = BTreeSet::new();
    for AdoptedTopic {
        id,
        source,
        checkpoints,
    } in &adopted
    {
        let fits = state
            .topic_by_id(id)
            .is_some_and(|topic| topic.partitions as usize == checkpoints.len())
            && checkpoints
                .iter()
                .all(|checkpoint| checkpoint.len() <= MAX_CHECKPOINT_BYTES)
            && !mirrors.is_read_only(*id)
            && mirrors
                .partitions_of(*id)
                .all(|(_, p)| p.rewind_to.is_none())
            && seen.insert(*id)
            && seen.insert(*source);
        require(fits, "a topic has changed meanwhile; try again")?;
    }
    for topic in adopted {
        mark_topic(state, link, topic.id, topic.source);
        state.remove_mirror(&MirrorRecord::Claimed(topic.id));
        for (number, checkpoint) in (0..).zip(topic.checkpoints) {
            let id = PartitionId::new(topic.id, number);
            let record = MirrorPartition {
                checkpoint,
                ..MirrorPartition::default()
            };
            state.put_mirror(MirrorRecord::Partition(id, record));
            begin_epoch(state, index, id);
        }
    }
    Ok(())
}

fn act(
    state: &mut ClusterState,
    index: LogIndex,
    link: MirrorLink,
    action: LinkAction,
) -> Result<CommandResult, Rejection> {
    match action {
        LinkAction::Remove { deletes_topics } => remove(state, index, link, deletes_topics)?,
        LinkAction::Rewound(id, epoch) => {
            led_in(state, &link, id, epoch)?;
            change(state, id, |record| record.rewind_to = None);
            begin_epoch(state, index, id);
        }
        LinkAction::CutOver(ends) => {
            let mut topics = state.mirrors().topics_of(link.id);
            let has_promoted =
                link.promoted_at.is_some() || topics.any(|(_, it)| it.promoted_at.is_some());
            drop(topics);
            require(has_promoted, "the link has not been promoted")?;
            for (id, end) in ends {
                if has_topic(state, &link, id.topic) && !state.mirrors().is_read_only(id.topic) {
                    change(state, id, |record| {
                        record.cut_over = record.cut_over.max(Some(end))
                    });
                }
            }
        }
        LinkAction::Untier(id, epoch, chains) => {
            led_in(state, &link, id, epoch)?;
            tiered::untier(state, id, chains)?;
            begin_epoch(state, index, id);
        }
        LinkAction::Reopen(adopted) => {
            let is_own = |topic: &AdoptedTopic| has_topic(state, &link, topic.id);
            require(
                adopted.iter().all(is_own),
                "a topic has changed meanwhile; try again",
            )?;
            let topics = Vec::from_iter(adopted.iter().map(|topic| topic.id));
            adopt(state, index, link.id, adopted)?;
            // The operator says which groups have gone back. The others keep what they have committed here.
            for id in topics {
                state.put_mirror(MirrorRecord::Claimed(id));
            }
            state.void_cut(link.id);
            state.put_mirror(MirrorRecord::Link(MirrorLink {
                promoted_at: None,
                is_failover: false,
                ..link
            }));
        }
        LinkAction::Remember(facts) => {
            for (key, value) in facts {
                match value {
                    Some(value) => state.put_mirror(MirrorRecord::Fact(link.id, key, value)),
                    None => state.remove_mirror(&MirrorRecord::Fact(link.id, key, 0)),
                }
            }
        }
        LinkAction::Promote { .. } | LinkAction::PromoteAtCut { .. }
            if link.promoted_at.is_some() => {}
        _ if link.promoted_at.is_some() => return Err(refusal("the link has been promoted")),
        LinkAction::Promote { at, is_failover } => promote(
            state,
            index,
            MirrorLink {
                is_failover,
                ..link
            },
            at,
        ),
        LinkAction::PromoteAtCut { at, cut_at } => cuts::promote(state, index, link, at, cut_at)?,
        LinkAction::PromoteTopics(at, topics) => {
            let is_own = |id: &TopicId| has_topic(state, &link, *id);
            require(
                topics.iter().all(is_own),
                "a topic has changed meanwhile; try again",
            )?;
            for topic in topics {
                promote_topic(state, index, topic, at);
            }
        }
        LinkAction::Claim(topics) => {
            for id in topics {
                if is_mirror(state, &link, id) {
                    state.put_mirror(MirrorRecord::Claimed(id));
                }
            }
        }
        LinkAction::DropCut { awaits_another } => {
            state.reset_cut(link.id, awaits_another.then_some(LinkCut::Awaited));
        }
        LinkAction::SaveCut { at, logs, offsets } => cuts::save(state, &link, at, logs, offsets)?,
        LinkAction::Configure(settings) => {
            check_settings(&settings)?;
            state.put_mirror(MirrorRecord::Link(MirrorLink { settings, ..link }));
        }
        LinkAction::Pause(is_paused) => {
            state.put_mirror(MirrorRecord::Link(MirrorLink { is_paused, ..link }))
        }
        LinkAction::CreateTopic {
            source,
            topic,
            configs,
        } => {
            let (id, is_new) = (
                topic.id,
                state.mirrors().local_id(link.id, source).is_none(),
            );
            require(is_new, "the topic has a mirror already")?;
            let created = configs::create_topic(state, index, topic, &configs)?;
            mark_topic(state, link.id, id, source);
            if state.level() >= MetadataLevel::FIFTEENTH {
                state.put_mirror(MirrorRecord::Claimed(id));
            }
            // The topic may have had records at the cut, if the link has only now come to select or see it.
            state.void_cut(link.id);
            mark_partitions(state, link.id, id, 0);
            return Ok(created);
        }
        LinkAction::AddPartitions {
            topic: id,
            partitions_now,
            replicas,
        } => {
            let topic = state
                .topic_by_id(&id)
                .filter(|_| is_mirror(state, &link, id));
            let name = topic.ok_or(Rejection::UnknownTopicId { id })?.name.clone();
            placement::add_partitions(state, index, &name, partitions_now, replicas)?;
            mark_partitions(state, link.id, id, partitions_now);
        }
        LinkAction::Save { as_of, checkpoints } => {
            for (id, epoch, checkpoint) in checkpoints {
                let is_next =
                    (state.mirrors().partition(id)).is_some_and(|old| old.saved_at <= as_of);
                if is_next
                    && is_mirror(state, &link, id.topic)
                    && checkpoint.len() <= MAX_CHECKPOINT_BYTES
                    && led_in(state, &link, id, epoch).is_ok()
                {
                    change(state, id, |record| {
                        (record.checkpoint, record.saved_at) = (checkpoint, index)
                    });
                }
            }
        }
        LinkAction::Rewind(id, epoch, end) => {
            let partition = in_next_epoch(led_in(state, &link, id, epoch)?);
            require(
                is_mirror(state, &link, id.topic),
                "the topic has been promoted",
            )?;
            let is_local = state.bucket().partition(id).is_none_or(|record| {
                record.remote == Default::default() || record.remote.end() < end
            });
            require(
                is_local || state.level() >= MetadataLevel::FIFTEENTH,
                "the records to set aside are tiered, and that needs metadata level 15; upgrade all nodes",
            )?;
            state.void_cut(link.id);
            // The log may come to end below the start that clients have seen.
            state.set_pending_deletion(id, None);
            rewind(state, index, partition, end);
        }
        LinkAction::Rule {
            digest,
            is_owned,
            request,
        } => {
            security::apply(state, index, request)?;
            match (MirrorRecord::Rule(link.id, digest), is_owned) {
                (rule, true) => state.put_mirror(rule),
                (rule, false) => state.remove_mirror(&rule),
            }
        }
    }
    Ok(CommandResult::MirrorChanged)
}

fn remove(
    state: &mut ClusterState,
    index: LogIndex,
    link: MirrorLink,
    deletes_topics: bool,
) -> Result<(), Rejection> {
    let before = state.mirrors().clone();
    let topics = || before.topics_of(link.id).map(|(id, _)| id);
    let promoted = topics().filter(|id| !before.is_read_only(*id));
    let mut partitions = promoted.flat_map(|id| before.partitions_of(id));
    require(
        partitions.all(|(_, p)| p.rewind_to.is_none()),
        "a resync of the link has not ended; try again",
    )?;
    let mirrors = || topics().filter(|id| before.is_read_only(*id));
    require(
        deletes_topics || mirrors().next().is_none(),
        "the link has mirror topics; promote it first, or have them deleted",
    )?;
    state.reset_cut(link.id, None);
    for id in mirrors() {
        if let Some(topic) = state.topic_by_id(&id).cloned() {
            state.remove_topic(&topic, index);
        }
    }
    for record in before.rules_of(link.id).chain(before.facts_of(link.id)) {
        state.remove_mirror(&record);
    }
    state.remove_mirror(&MirrorRecord::Link(link));
    Ok(())
}

fn promote(state: &mut ClusterState, index: LogIndex, link: MirrorLink, at: UnixMillis) {
    let before = state.mirrors().clone();
    for (topic, _) in before.topics_of(link.id) {
        promote_topic(state, index, topic, at);
    }
    state.reset_cut(link.id, None);
    state.put_mirror(MirrorRecord::Link(MirrorLink {
        promoted_at: Some(at),
        is_paused: false,
        ..link
    }));
}

/// A topic that is promoted already stays as it is.
fn promote_topic(state: &mut ClusterState, index: LogIndex, topic: TopicId, at: UnixMillis) {
    let before = state.mirrors().clone();
    let Some(record) = before.topic(topic).filter(|it| it.promoted_at.is_none()) else {
        return;
    };
    state.remove_from_cut(topic);
    let promoted = MirrorTopic {
        promoted_at: Some(at),
        ..*record
    };
    state.put_mirror(MirrorRecord::Topic(topic, promoted));
    for (id, _) in before.partitions_of(topic) {
        let epoch = begin_epoch(state, index, id);
        change(state, id, |record| record.promoted_in = epoch);
    }
}

/// From now on, the leader's log alone defines what is committed.
fn rewind(state: &mut ClusterState, index: LogIndex, mut partition: PartitionState, end: Offset) {
    change(state, partition.id, |record| record.rewind_to = Some(end));
    partition.isr = Vec::from_iter(partition.leader);
    (partition.elr, partition.last_known_isr) = (Vec::new(), partition.isr.clone());
    state.record_unclean_election(&partition);
    state.put_partition(partition, index);
}

fn has_topic(state: &ClusterState, link: &MirrorLink, id: TopicId) -> bool {
    state
        .mirrors()
        .topic(id)
        .is_some_and(|topic| topic.link == link.id)
}

fn is_mirror(state: &ClusterState, link: &MirrorLink, id: TopicId) -> bool {
    has_topic(state, link, id) && state.mirrors().is_read_only(id)
}

/// Returns a partition of the link if it has a leader in this epoch.
fn led_in<'a>(
    state: &'a ClusterState,
    link: &MirrorLink,
    id: PartitionId,
    epoch: LeaderEpoch,
) -> Result<&'a PartitionState, Rejection> {
    let partition = state
        .partition(&id)
        .filter(|_| has_topic(state, link, id.topic));
    let partition = partition.ok_or(Rejection::UnknownPartition { partition: id })?;
    let is_current = partition.leader.is_some() && partition.leader_epoch == epoch;
    require(is_current, "the partition's leader has changed; try again").map(|()| partition)
}

fn mark_topic(state: &mut ClusterState, link: LogIndex, id: TopicId, source: TopicId) {
    let topic = MirrorTopic {
        link,
        source,
        promoted_at: None,
    };
    state.put_mirror(MirrorRecord::Topic(id, topic));
}

fn mark_partitions(state: &mut ClusterState, link: LogIndex, topic: TopicId, first: u32) {
    for index in first
        ..state
            .topic_by_id(&topic)
            .map_or(0, |topic| topic.partitions)
    {
        let id = PartitionId::new(topic, index);
        state.put_mirror(MirrorRecord::Partition(id, MirrorPartition::default()));
        // It did not exist at the cut.
        if matches!(state.mirrors().cut(link), Some(LinkCut::Stored(_))) {
            state.put_cut(CutRecord::Log(id, CutLog::default()));
        }
    }
}

fn change(state: &mut ClusterState, id: PartitionId, edit: impl FnOnce(&mut MirrorPartition)) {
    if let Some(mut record) = state.mirrors().partition(id).cloned() {
        edit(&mut record);
        state.put_mirror(MirrorRecord::Partition(id, record));
    }
}

fn in_next_epoch(old: &PartitionState) -> PartitionState {
    PartitionState {
        leader_epoch: old.leader_epoch.next().unwrap_or(old.leader_epoch),
        partition_epoch: old.partition_epoch.next().unwrap_or(old.partition_epoch),
        ..old.clone()
    }
}

/// A replica learns of a change to its mirror record together with a new leader epoch.
pub(super) fn begin_epoch(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
) -> Option<LeaderEpoch> {
    let new = in_next_epoch(state.partition(&id)?);
    let epoch = new.leader_epoch;
    state.put_partition(new, index);
    Some(epoch)
}
