//! The offsets and configs of consumer groups and share groups. Only the group coordinator has them.

use futures_util::{StreamExt as _, stream};
use rivven_consumer_groups::OffsetToCommit;
use rivven_core_types::{Gather as _, Offset};
use rivven_metadata::{ConfigChange, ConfigResource};
use rivven_mirror::{Group, GroupKind, MirrorError, Offsets};

use super::NodeSink;
use crate::errands::{OFFSETS_PER_COMMIT, commit_offsets};
use crate::mirroring::shared::{DEADLINE, Result};
use crate::node::ClusterCoordinator;

/// The most groups whose commits are in flight.
const CONCURRENT_GROUPS: usize = 64;
/// The source's leader epochs mean nothing here, and a consumer would wait for a higher one.
const NO_LEADER_EPOCH: i32 = -1;

pub(super) fn check_config(node: &ClusterCoordinator, key: &str, value: &str) -> Result<()> {
    let change = ConfigChange::setting([(key.to_owned(), value.to_owned())].into());
    node.check_configs(&ConfigResource::Group("-".into()), &change)
        .map(drop)
        .map_err(MirrorError::new)
}

pub(super) async fn list(sink: &NodeSink) -> Result<Vec<Group>> {
    let consumers = sink.node.groups().read().await.map_err(MirrorError::new)?;
    let (shares, state) = (
        sink.node.share_groups().applied_state(),
        sink.node.cluster_state(),
    );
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
        for (id, committed) in local.offsets() {
            if let Some((id, offset)) = located(*id, committed.offset) {
                group.offsets.insert(id, offset);
                if !committed.metadata.is_empty() {
                    group.metadata.insert(id, committed.metadata.to_string());
                }
            }
        }
        groups.push(group);
    }
    for (name, local) in shares.groups() {
        let mut group = new(name, GroupKind::Share, local.members().len());
        group.offsets = local
            .partitions()
            .filter_map(|(id, progress)| located(id, progress.start()))
            .gather();
        groups.push(group);
    }
    Ok(groups)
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
    let (node, state) = (&sink.node, sink.node.cluster_state());
    let (resource, change) = (
        ConfigResource::Group(group.name.as_str().into()),
        ConfigChange::setting(group.configs.clone()),
    );
    if !group.configs.is_empty()
        && node
            .check_configs(&resource, &change)
            .map_err(MirrorError::new)?
            != *state.configs().get(&resource)
    {
        node.alter_configs(resource, change, DEADLINE)
            .await
            .map_err(MirrorError::new)?;
    }
    let mut offsets = Vec::new();
    for (id, offset) in &group.offsets {
        offsets.push(OffsetToCommit {
            partition: sink.local_id(&state, *id)?,
            offset: offset.get(),
            leader_epoch: NO_LEADER_EPOCH,
            metadata: group.metadata.get(id).map_or("", String::as_str).into(),
        });
    }
    for part in offsets.chunks(OFFSETS_PER_COMMIT) {
        if group.kind == GroupKind::Share {
            let coordinator = node
                .share_groups()
                .coordinator()
                .await
                .map_err(MirrorError::new)?;
            let starts = part.iter().map(|one| (one.partition, one.offset)).collect();
            coordinator
                .reset_offsets(&group.name, starts)
                .await
                .map_err(MirrorError::new)?;
            continue;
        }
        commit_offsets(node, &group.name, part)
            .await
            .map_err(MirrorError::new)?;
    }
    Ok(())
}
