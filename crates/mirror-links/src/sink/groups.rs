//! The offsets of consumer groups and share groups. Only the group coordinator has them.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};
use rivven_consumer_groups::{
    CommittedOffset, GroupId, GroupsState, MAX_OFFSET_METADATA_BYTES, OffsetToCommit, Op,
};
use rivven_core_types::{Gather as _, Offset, PartitionId, TopicId};
use rivven_metadata::{ClusterState, ConfigChange, ConfigResource};
use rivven_mirror::{Fact, Facts, Group, GroupKind, MirrorError, Offsets};

use super::{NodeSink, User, facts, group_configs};
use crate::host::Node;
use crate::moves;
use crate::shared::{DEADLINE, Result, is_upgraded};

/// The most groups whose commits are in flight.
const CONCURRENT_GROUPS: usize = 64;
/// The most share partitions in one reset.
const PARTITIONS_PER_RESET: usize = 512;
/// The source's leader epochs mean nothing here, and a consumer would wait for a higher one.
const NO_LEADER_EPOCH: i32 = -1;

pub(super) fn check(group: &Group) -> Result<()> {
    GroupId::new(&group.name).map_err(MirrorError::new)?;
    if group
        .metadata
        .values()
        .any(|text| text.len() > MAX_OFFSET_METADATA_BYTES)
    {
        return Err(MirrorError::new(format!(
            "an offset has more than {MAX_OFFSET_METADATA_BYTES} bytes of metadata; commit it with less, or use --exclude-groups"
        )));
    }
    Ok(())
}

pub(super) async fn list(sink: &NodeSink) -> Result<Vec<Group>> {
    let consumers = sink.node.read_groups().await?;
    Ok(describe(sink, &consumers, is_reverse(sink)))
}

fn is_reverse(sink: &NodeSink) -> bool {
    matches!(&sink.user, User::Coordinator(_, settings) if settings.is_reverse)
}

/// The groups as this node has them, with their offsets in the topics that are still mirrors.
pub(super) fn readers(sink: &NodeSink, is_reverse: bool) -> Vec<Group> {
    let mut groups = describe(sink, &sink.node.applied_groups(), is_reverse);
    let promoted = sink.cut_over(&sink.node.cluster_state());
    for group in &mut groups {
        group.offsets.retain(|id, _| !promoted.contains_key(id));
    }
    groups
}

fn describe(sink: &NodeSink, consumers: &GroupsState, is_reverse: bool) -> Vec<Group> {
    let shares = sink.node.applied_shares();
    let state = sink.node.cluster_state();
    let new = |name: &str, kind, members: usize| {
        let mut group = Group::new(name, kind, Offsets::new());
        group.has_members = members > 0;
        group.configs = state
            .configs()
            .get(&ConfigResource::Group(name.into()))
            .clone();
        group
    };
    let located = |id, offset| sink.source_id(&state, id).zip(Offset::new(offset).ok());
    let mut groups = Vec::new();
    for local in consumers.groups() {
        let mut group = new(
            local.id().as_str(),
            GroupKind::Consumer,
            local.member_count(),
        );
        let mut has_run_here = false;
        for (id, committed) in local.offsets() {
            let mirrors = state.mirrors();
            let is_promoted = mirrors
                .topic(id.topic)
                .is_some_and(|it| it.promoted_at.is_some());
            let is_own = (is_promoted || mirrors.is_claimed(id.topic)) && !committed.is_marked();
            has_run_here |= is_own;
            let awaits_mark =
                is_reverse && is_upgraded(&state) && !is_own && !committed.is_marked();
            if let Some((id, offset)) = located(*id, committed.offset) {
                group.committed_here.extend(is_own.then_some(id));
                if committed.leader_epoch == CommittedOffset::LEFT_OVER || awaits_mark {
                    group.left_over.insert(id);
                }
                group.offsets.insert(id, offset);
                if !committed.metadata.is_empty() {
                    group.metadata.insert(id, committed.metadata.to_string());
                }
            }
        }
        group.has_moved_elsewhere = has_run_here;
        // What it has done in the topics of another link does not protect this link's copies.
        group.has_moved =
            !group.committed_here.is_empty() || has_run_here && group.offsets.is_empty();
        groups.push(group);
    }
    for (name, local) in shares.groups() {
        let mut group = new(name, GroupKind::Share, local.members().len());
        let has_run = moves::has_run(&state, sink.link, name, local);
        // On a former source, its members may be from before the failover.
        group.has_moved = has_run && !is_reverse;
        group.offsets = local
            .partitions()
            .filter_map(|(id, progress)| located(id, progress.start()))
            .gather();
        group.finished_to = local
            .partitions()
            .filter_map(|(id, progress)| located(id, progress.finished_to()?))
            .gather();
        if local.epoch() > 0 {
            group.emptied = emptied(sink, &state, &group);
        }
        if is_reverse && is_upgraded(&state) {
            for (id, _) in local.partitions() {
                let Some(source) = sink
                    .source_id(&state, id)
                    .filter(|_| state.mirrors().is_read_only(id.topic))
                else {
                    continue;
                };
                let awaited = state
                    .mirrors()
                    .recall(sink.link, facts::awaited_key(name, source));
                let is_old =
                    !state.mirrors().is_claimed(id.topic) || awaited == Some(facts::REPLACEMENT);
                // A worker that cannot write its output yet uses up deliveries.
                if is_old || has_run {
                    group.left_over.insert(source);
                }
            }
        }
        groups.push(group);
    }
    groups
}

/// On a reversed link, the facts that go with the confirmation of share groups' offsets. Such a group counts as
/// untouched until it has a member again, so its other offsets need marks of their own.
pub(super) fn returns(sink: &NodeSink, confirmed: &Facts) -> Vec<(u64, Option<u64>)> {
    let mut names = BTreeSet::new();
    for fact in confirmed {
        if let (Fact::Awaited(name, _), None) = fact {
            names.insert(name);
        }
    }
    if names.is_empty() || !is_reverse(sink) {
        return Vec::new();
    }
    let shares = sink.node.applied_shares();
    let mut keyed = Vec::new();
    for group in readers(sink, true)
        .iter()
        .filter(|it| names.contains(&it.name))
    {
        if let Some(local) = shares
            .group(&group.name)
            .filter(|it| it.members().len() == 0)
        {
            keyed.extend(group.left_over.iter().map(|id| {
                (
                    facts::awaited_key(&group.name, *id),
                    Some(facts::REPLACEMENT),
                )
            }));
            keyed.push((moves::return_key(&group.name), Some(moves::epoch_of(local))));
        }
    }
    keyed
}

/// The mirrored partitions in which `reopen` has deleted a share group's offsets, and in which it still has none.
fn emptied(sink: &NodeSink, state: &ClusterState, group: &Group) -> BTreeSet<PartitionId> {
    let mirrors = state.mirrors();
    let is_emptied = |id: &PartitionId| {
        !group.offsets.contains_key(id)
            && mirrors.recall(sink.link, facts::awaited_key(&group.name, *id))
                == Some(facts::REPLACEMENT)
    };
    mirrors
        .topics_of(sink.link)
        .filter(|(topic, _)| mirrors.is_read_only(*topic))
        .flat_map(|(topic, _)| state.partitions_of_topic(topic))
        .filter_map(|partition| sink.source_id(state, partition.id))
        .filter(is_emptied)
        .gather()
}

/// A group that fails does not keep the others from being stored.
pub(super) async fn commit(sink: &NodeSink, groups: Vec<Group>) -> Result<()> {
    sink.confirm().await?;
    let one = |group: Group| async move {
        let stored = tokio::time::timeout(DEADLINE, store(sink, &group)).await;
        let stored = stored.unwrap_or_else(|late| Err(MirrorError::new(late)));
        stored.map_err(|error| MirrorError::new(format!("the group {}: {error}", group.name)))
    };
    let results: Vec<_> = stream::iter(groups)
        .map(one)
        .buffer_unordered(CONCURRENT_GROUPS)
        .collect()
        .await;
    results.into_iter().collect()
}

async fn store(sink: &NodeSink, group: &Group) -> Result<()> {
    let node = &sink.node;
    let state = node.cluster_state();
    if !group.configs.is_empty() {
        group_configs::alter(
            node,
            &group.name,
            ConfigChange::setting(group.configs.clone()),
        )
        .await?;
    }
    let leader_epoch = if is_upgraded(&state) {
        CommittedOffset::COPIED
    } else {
        NO_LEADER_EPOCH
    };
    let mut offsets = Vec::new();
    for (id, offset) in &group.offsets {
        offsets.push(OffsetToCommit {
            partition: sink.local_id(&state, *id)?,
            offset: offset.get(),
            leader_epoch: if group.committed_here.contains(id) {
                NO_LEADER_EPOCH
            } else if group.left_over.contains(id) {
                CommittedOffset::LEFT_OVER
            } else {
                leader_epoch
            },
            metadata: group.metadata.get(id).map_or("", String::as_str).into(),
        });
    }
    if group.kind != GroupKind::Share {
        return node.commit_offsets(&group.name, &offsets).await;
    }
    let is_resyncing = |id| {
        state
            .mirrors()
            .partition(id)
            .is_some_and(|it| rivven_mirror::is_resyncing(&it.checkpoint))
    };
    for part in offsets.chunks(PARTITIONS_PER_RESET) {
        let starts = part.iter().map(|one| (one.partition, one.offset)).collect();
        node.share_coordinator()
            .await?
            .copy_offsets(&group.name, starts, is_resyncing)
            .await
            .map_err(MirrorError::new)?;
    }
    Ok(())
}

pub(super) async fn delete_offsets(sink: &NodeSink, groups: Vec<Group>) -> Result<()> {
    sink.confirm().await?;
    let node = &sink.node;
    let state = node.cluster_state();
    let consumers = node.read_groups().await?;
    for group in groups {
        let local = group.offsets.keys().map(|id| sink.local_id(&state, *id));
        let partitions: Vec<PartitionId> = local.collect::<Result<_>>()?;
        if group.kind == GroupKind::Share {
            let partitions: BTreeSet<_> = partitions.into_iter().gather();
            node.share_coordinator()
                .await?
                .delete_partition_offsets(&group.name, &partitions)
                .await
                .map_err(MirrorError::new)?;
            continue;
        }
        let Some(here) = consumers
            .groups()
            .find(|here| here.id().as_str() == group.name)
        else {
            continue;
        };
        let removal = Op::RemoveOffsets {
            group: here.id().clone(),
            epoch: here.epoch(),
            partitions,
        };
        node.propose_to_groups(removal).await?;
    }
    Ok(())
}

pub(super) async fn forget_queues(node: &Node, name: &str, topics: Vec<TopicId>) -> Result<()> {
    let coordinator = node.share_coordinator().await?;
    let deleted = coordinator.delete_offsets(name, topics).await;
    deleted.map_err(MirrorError::new)
}
