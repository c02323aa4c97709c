//! Creates, alters and deletes topics.

use rivven_core_types::{
    BrokerId, LeaderEpoch, LogConfig, LogIndex, PartitionEpoch, PartitionId, PartitionState,
    RecoveryState, TopicId, TopicName,
};

use super::placement::min_isr_during;
use super::topic_validation::{replication_factor, validate_log, validate_min_isr};
use super::{clamp, settlement};
use crate::command::{TopicAction, TopicChange, TopicSpec};
use crate::configs::{ConfigResource, TopicConfig};
use crate::election::{bump_epoch_if_durability_relaxed, change_settings};
use crate::levels::MetadataLevel;
use crate::records::TopicRecord;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;
use crate::topic_options::{TopicOption, TopicOptions};

pub(super) fn create(
    state: &mut ClusterState,
    index: LogIndex,
    topic: TopicSpec,
    options: &[TopicOption],
) -> Result<CommandResult, Rejection> {
    topic.validate(state)?;
    let id = topic.id;
    let created = insert(state, index, topic, TopicOptions::default().with(options));
    settlement::after_create(state, index, id);
    Ok(created)
}

/// Adds a validated topic.
pub(super) fn insert(
    state: &mut ClusterState,
    index: LogIndex,
    topic: TopicSpec,
    options: TopicOptions,
) -> CommandResult {
    let id = topic.id;
    let record = TopicRecord {
        id,
        name: topic.name,
        partitions: clamp(topic.replicas.len()),
        replication_factor: replication_factor(&topic.replicas),
        min_isr: topic.min_isr,
        durability: topic.durability,
        log: topic.log,
        placement: topic.placement,
    };
    for (partition, replicas) in record.partition_ids().zip(topic.replicas) {
        let new = first_record(state, &record, partition, replicas);
        state.put_partition(new, index);
    }
    state.put_topic(record);
    state.set_topic_options(id, options);
    CommandResult::TopicCreated { id }
}

/// Applies `action` to the topic with this name and id.
pub(super) fn act(
    state: &mut ClusterState,
    index: LogIndex,
    name: &TopicName,
    id: TopicId,
    action: &TopicAction,
) -> Result<CommandResult, Rejection> {
    if state.topic(name).is_none_or(|topic| topic.id != id) {
        return Err(Rejection::UnknownTopic { name: name.clone() });
    }
    match action {
        TopicAction::Delete => delete(state, index, name),
        TopicAction::Alter(change) => alter(state, index, name, change, &[]),
        TopicAction::Configure(change, options) => alter(state, index, name, change, options),
    }
}

/// Changes the settings of a topic and all its partitions.
pub(super) fn alter(
    state: &mut ClusterState,
    index: LogIndex,
    name: &TopicName,
    change: &TopicChange,
    options: &[TopicOption],
) -> Result<CommandResult, Rejection> {
    let old = state
        .topic(name)
        .cloned()
        .ok_or_else(|| Rejection::UnknownTopic { name: name.clone() })?;
    let new = TopicRecord {
        min_isr: change.min_isr.unwrap_or(old.min_isr),
        durability: change.durability.unwrap_or(old.durability),
        log: change.apply_to(old.log),
        ..old.clone()
    };
    // Only a changed min ISR is validated. The existing value may exceed a replication factor that
    // was lowered later, and is then capped at that factor. Tools that send the whole configuration
    // must be able to repeat that value.
    if let Some(min_isr) = change.min_isr.filter(|min_isr| *min_isr != old.min_isr) {
        validate_min_isr(min_isr, state.replication_factor(&old))?;
    }
    // An override can set `segment.ms` below the minimum of this command.
    let segment_ms = change.segment_ms.unwrap_or(LogConfig::MIN_SEGMENT_MS);
    validate_log(&LogConfig {
        segment_ms,
        ..new.log
    })?;
    let id = new.id;
    let options = state.topic_options(&id).with(options);
    let overrides = state.configs().get(&ConfigResource::Topic(id));
    TopicConfig::new(new.min_isr, new.durability, new.log, options).check(overrides)?;
    if new != old || options != state.topic_options(&id) {
        update(state, index, &old, new, options);
    }
    settlement::after_alter(state, id, change);
    Ok(CommandResult::TopicAltered { id })
}

/// Stores a topic's validated settings. All its partitions change, so that their replicas notice.
pub(super) fn update(
    state: &mut ClusterState,
    index: LogIndex,
    old: &TopicRecord,
    new: TopicRecord,
    options: TopicOptions,
) {
    for partition in new.partition_ids() {
        let Some(before) = state.partition(&partition) else {
            continue;
        };
        let min_isr = min_isr_during(new.min_isr, state.reassignment(&partition));
        let mut after = change_settings(before, min_isr, new.durability);
        if state.level() >= MetadataLevel::SECOND {
            bump_epoch_if_durability_relaxed(before, &mut after);
        }
        // One command increases the partition epoch only once.
        if state.level() >= MetadataLevel::SEVENTH
            && state.partition_changed_at(&partition) == Some(index)
        {
            after.partition_epoch = before.partition_epoch;
        }
        state.put_partition(after, index);
    }
    state.set_topic_options(new.id, options);
    state.replace_topic(old, new);
}

/// Builds a new partition's record. Its log is empty, so all active replicas are in sync.
pub(super) fn first_record(
    state: &ClusterState,
    topic: &TopicRecord,
    id: PartitionId,
    replicas: Vec<BrokerId>,
) -> PartitionState {
    let isr: Vec<BrokerId> = replicas
        .iter()
        .copied()
        .filter(|broker| state.is_active(*broker))
        .collect();
    PartitionState {
        id,
        replicas,
        leader: isr.first().copied(),
        last_known_isr: isr.clone(),
        isr,
        elr: Vec::new(),
        leader_epoch: LeaderEpoch::default(),
        partition_epoch: PartitionEpoch::default(),
        recovery: RecoveryState::Recovered,
        min_isr: topic.min_isr,
        durability: topic.durability,
    }
}

pub(super) fn delete(
    state: &mut ClusterState,
    index: LogIndex,
    name: &TopicName,
) -> Result<CommandResult, Rejection> {
    let record = state
        .topic(name)
        .cloned()
        .ok_or_else(|| Rejection::UnknownTopic { name: name.clone() })?;
    state.remove_topic(&record, index);
    Ok(CommandResult::TopicDeleted { id: record.id })
}
