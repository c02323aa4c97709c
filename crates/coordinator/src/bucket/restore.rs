//! Stores all of a backup but its records, on the group coordinator. Each step may be repeated.

pub(super) mod planning;
mod selection;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_consumer_groups::OffsetToCommit;
use rivven_core_types::remote::restored_topic_id;
use rivven_core_types::{LeaderEpoch, PartitionId, TopicId};
use rivven_metadata::security::SecurityCommand;
use rivven_metadata::{
    BucketCommand, Command, ConfigChange, ConfigResource, Counters, TopicRecord,
};
use rivven_tiered_log::backup::Manifest;
use rivven_tiered_log::service::ports::Restore;

use self::selection::Planned;
use super::BackupSchedule;
use super::backup::state::SavedState;
use super::shared::{DEADLINE, Result, failed};
use crate::ClusterCoordinator;
use crate::errands::{OFFSETS_PER_COMMIT, commit_offsets};

const CONCURRENT_TOPICS: usize = 8;
const CONCURRENT_GROUPS: usize = 64;
const RULES_PER_COMMAND: usize = 500;
/// Clients of the lost cluster may have seen later leader epochs than its backup has.
const EPOCH_MARGIN: i32 = 1_000;

/// Returns the backup's schedule.
pub(super) async fn store(
    node: &ClusterCoordinator,
    restore: &Restore,
    manifest: &Manifest,
) -> Result<Option<BackupSchedule>> {
    let mut saved = SavedState::decode(&manifest.state)?;
    let topics = selection::select(&node.cluster_state(), manifest, &mut saved, restore)?;
    store_rules(node, &saved).await?;
    let created = stream::iter(topics)
        .map(|topic| create(node, restore, topic))
        .buffer_unordered(CONCURRENT_TOPICS);
    let ids = created.try_collect().await?;
    let schedule = saved.rules.schedule;
    store_positions(node, saved, &ids).await?;
    Ok(schedule)
}

async fn store_rules(node: &ClusterCoordinator, saved: &SavedState) -> Result<()> {
    let rules = &saved.rules;
    if node.cluster_state().next_producer_id() < saved.next_producer_id {
        node.proposer()
            .commit(
                &Counters::beyond(saved.next_producer_id, None).into(),
                DEADLINE,
            )
            .await?;
    }
    let mut configs = vec![(ConfigResource::Cluster, saved.defaults.clone())];
    configs.extend(
        rules
            .group_configs
            .iter()
            .map(|(name, configs)| (ConfigResource::Group(name.clone()), configs.clone())),
    );
    for (resource, configs) in configs {
        if !configs.is_empty() {
            node.alter_configs(resource, ConfigChange::setting(configs), DEADLINE)
                .await?;
        }
    }
    let users = rules
        .users(node)
        .await?
        .into_iter()
        .filter(|(name, _)| node.security().user(name).is_none());
    let mut commands = Vec::from_iter(users.map(|(name, set)| SecurityCommand::AlterUser {
        name,
        set,
        delete: Vec::new(),
    }));
    commands.extend(
        rules
            .acls
            .chunks(RULES_PER_COMMAND)
            .map(|acls| SecurityCommand::CreateAcls(acls.to_vec())),
    );
    commands.extend(
        rules
            .quotas
            .chunks(RULES_PER_COMMAND)
            .map(|quotas| SecurityCommand::AlterQuotas(quotas.to_vec())),
    );
    for command in commands {
        node.change_security(command).await?;
    }
    Ok(())
}

/// Returns the topic's id in the backup, and its new one.
async fn create(
    node: &ClusterCoordinator,
    restore: &Restore,
    topic: Planned,
) -> Result<(TopicId, TopicId)> {
    let state = node.cluster_state();
    let is_own = |found: &TopicRecord| {
        let first = state.bucket().partition(PartitionId::new(found.id, 0));
        first
            .and_then(|it| it.download.as_ref())
            .is_some_and(|download| download.restore == restore.id)
    };
    match state.topic(&topic.new.name) {
        Some(found) if is_own(found) => return Ok((topic.saved_id, found.id)),
        Some(found) => {
            return Err(failed(format!(
                "a client has created the topic {} meanwhile; delete it",
                found.name
            )));
        }
        None => {}
    }
    let leader_epoch = LeaderEpoch::new(topic.last_epoch.get().saturating_add(EPOCH_MARGIN));
    let command = |spec| {
        Command::Bucket(BucketCommand::CreateTopic {
            topic: spec,
            configs: topic.configs.clone(),
            leader_epoch,
            partitions: topic.partitions.clone(),
        })
    };
    // The dead letters of a running cluster may name offsets that a single restored topic reuses.
    let id = match restore.options.topic {
        Some(_) => TopicId::random(&*node.ports().entropy),
        None => restored_topic_id(topic.saved_id, &*node.ports().entropy),
    };
    node.create_as(id, &topic.new, DEADLINE, &command).await?;
    Ok((topic.saved_id, id))
}

async fn store_positions(
    node: &ClusterCoordinator,
    saved: SavedState,
    ids: &BTreeMap<TopicId, TopicId>,
) -> Result<()> {
    let moved = |id: PartitionId| Some(PartitionId::new(*ids.get(&id.topic)?, id.index.get()));
    let fault = |name: &str, error: String| {
        failed(format!(
            "the group {name} must have no members until its offsets are stored ({error})"
        ))
    };
    let group = |(name, offsets): (String, Vec<(PartitionId, i64, String)>)| async move {
        // The downloaded records have other leader epochs.
        let offsets = Vec::from_iter(offsets.into_iter().filter_map(|(id, offset, metadata)| {
            Some(OffsetToCommit {
                partition: moved(id)?,
                offset,
                leader_epoch: -1,
                metadata: metadata.into(),
            })
        }));
        for part in offsets.chunks(OFFSETS_PER_COMMIT) {
            commit_offsets(node, &name, part)
                .await
                .map_err(|error| fault(&name, error))?;
        }
        Result::Ok(())
    };
    stream::iter(saved.groups)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_GROUPS, group)
        .await?;
    for (name, all) in saved.queues {
        let all = all
            .into_iter()
            .filter_map(|(id, progress)| Some((moved(id)?, progress)))
            .collect();
        let coordinator = node.share_groups().coordinator().await.map_err(failed)?;
        coordinator
            .restore_progress(&name, all)
            .await
            .map_err(|error| fault(&name, error.to_string()))?;
    }
    Ok(())
}
