//! The topics that a restore creates from a backup.

use std::collections::BTreeSet;

use rivven_core_types::{Gather as _, LeaderEpoch, TopicId};
use rivven_metadata::{
    BucketPartition, ClusterState, ConfigChange, ConfigKey, ConfigResource, Configs, TieringMode,
};
use rivven_tiered_log::Chain;
use rivven_tiered_log::backup::Manifest;
use rivven_tiered_log::service::ports::Restore;

use crate::NewTopic;
use crate::bucket::RestoreOptions;
use crate::bucket::backup::state::SavedState;
use crate::bucket::shared::{Result, failed, refused};

/// A topic to create.
pub(super) struct Planned {
    pub(super) saved_id: TopicId,
    pub(super) saved_factor: u32,
    pub(super) new: NewTopic,
    pub(super) configs: Configs,
    pub(super) last_epoch: LeaderEpoch,
    pub(super) partitions: Vec<BucketPartition>,
}

impl Planned {
    pub(super) fn download_bytes(&self) -> u64 {
        self.partitions
            .iter()
            .flat_map(|partition| &partition.download)
            .flat_map(|download| &download.chains)
            .map(Chain::bytes)
            .sum()
    }
}

/// Narrows `saved` to what the restore takes, and returns the topics.
pub(super) fn select(
    state: &ClusterState,
    manifest: &Manifest,
    saved: &mut SavedState,
    restore: &Restore,
) -> Result<Vec<Planned>> {
    let options = &restore.options;

    let defaults = differing_defaults(state, &saved.defaults, options);
    if options.topic.is_some() {
        saved.rules = Default::default();
        saved.defaults.clear();
    }
    let has_offsets = options.topic.is_none() || options.has_offsets;
    let ids = BTreeSet::from_iter(
        manifest
            .topics
            .iter()
            .filter(|_| has_offsets)
            .map(|topic| topic.id),
    );
    saved
        .groups
        .retain(|_, offsets| offsets.iter().any(|(id, ..)| ids.contains(&id.topic)));
    saved
        .queues
        .retain(|_, all| all.iter().any(|(id, _)| ids.contains(&id.topic)));
    let brokers = u32::try_from(state.brokers().filter(|broker| broker.is_active()).count())
        .unwrap_or(u32::MAX);
    let mut topics = Vec::new();
    for topic in &manifest.topics {
        let (saved_factor, overrides) = saved
            .topics
            .get(&topic.id)
            .cloned()
            .ok_or_else(|| failed("the backup lacks a topic's configs"))?;
        let configs = ConfigChange::setting(
            defaults
                .clone()
                .into_iter()
                .chain(overrides)
                .chain(options.configs.clone())
                .gather(),
        );
        let configs =
            state
                .configs()
                .changed(&ConfigResource::Topic(topic.id), Configs::new(), &configs);
        let configs = configs.map_err(|error| refused(format!("{}: {error}", topic.name)))?;
        let mut new = NewTopic::new(options.new_name.as_ref().unwrap_or(&topic.name).clone());
        new.partitions = u32::try_from(topic.logs.len()).ok();
        new.replication_factor = Some(saved_factor.min(brokers).max(1));
        let is_tiered = TieringMode::of(&configs) != TieringMode::Off;
        let logs = topic.logs.iter();
        let partitions = logs
            .map(|log| log.restored(restore.id, is_tiered))
            .collect();
        let last_epoch = topic
            .logs
            .iter()
            .map(|log| log.cut.leader_epoch)
            .max()
            .unwrap_or_default();
        topics.push(Planned {
            saved_id: topic.id,
            saved_factor,
            new,
            configs,
            last_epoch,
            partitions,
        });
    }
    Ok(topics)
}

/// The topic configs whose defaults will differ from the `saved` ones, with their saved values. As overrides they
/// keep this cluster's defaults from deleting restored records.
fn differing_defaults(state: &ClusterState, saved: &Configs, options: &RestoreOptions) -> Configs {
    let own = state.configs().get(&ConfigResource::Cluster);
    let differing = |key: &ConfigKey| {
        let then = saved.get(key.cluster_name()?);
        let now = own.get(key.cluster_name()?);
        let will_differ = then != now && (options.topic.is_some() || then.is_none());
        let value = then
            .map(String::as_str)
            .or_else(|| key.default_value())
            .filter(|_| will_differ)?;
        Some((key.name().to_owned(), value.to_owned()))
    };
    ConfigKey::TOPIC.iter().filter_map(differing).gather()
}
