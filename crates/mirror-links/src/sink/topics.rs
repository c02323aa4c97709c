//! Creates mirror topics, and keeps their partitions and configs equal to the source's.

use rivven_core_types::{TopicId, limits};
use rivven_metadata::{
    ClusterState, Command, ConfigChange, ConfigResource, Configs, LinkAction, MirrorCommand,
};
use rivven_mirror::{MirrorError, Topic};

use super::NodeSink;
use crate::cuts::ends_of_cluster;
use crate::shared::{DEADLINE, Result, act, effective, is_upgraded};

/// These become overrides even if they equal the default, so that no later default deletes records.
const PINNED: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// Checks configs, and spells their values as the metadata does.
pub(super) fn normalized(state: &ClusterState, configs: Configs) -> Result<Configs> {
    let any = ConfigResource::Topic(TopicId::from_bytes([0; 16]));
    let changed = state
        .configs()
        .changed(&any, Configs::new(), &ConfigChange::setting(configs));
    changed.map_err(MirrorError::new)
}

/// A limit on the size above the highest one here becomes that one, and not the much lower default.
pub(super) fn nearest(key: &str, value: &str) -> Option<String> {
    let highest = limits::MAX_LARGE_BATCH_BYTES;
    let is_above = value.parse::<usize>().is_ok_and(|bytes| bytes > highest);
    (key == "max.message.bytes" && is_above).then(|| highest.to_string())
}

/// Proposes nothing if the topic is as it should be.
pub(super) async fn put(sink: &NodeSink, topic: Topic) -> Result<()> {
    let (node, state) = (&sink.node, sink.node.cluster_state());
    let local = state
        .mirrors()
        .local_id(sink.link, topic.id)
        .and_then(|id| state.topic_by_id(&id));
    let mut configs = normalized(&state, topic.configs)?;
    configs.retain(|key, value| {
        effective(&state, local, key) != Some(value)
            || local.is_none() && PINNED.contains(&key.as_str())
    });
    let Some(local) = local else {
        let command = |spec| {
            let action = LinkAction::CreateTopic {
                source: topic.id,
                topic: spec,
                configs: configs.clone(),
            };
            Command::Mirror(MirrorCommand::Link(sink.link, action))
        };
        return node
            .create_topic(topic.name, topic.partitions, DEADLINE, &command)
            .await;
    };
    if !configs.is_empty() {
        sink.confirm().await?;
        let altered = node.alter_configs(
            ConfigResource::Topic(local.id),
            ConfigChange::setting(configs),
            DEADLINE,
        );
        altered.await?;
    }
    if local.partitions < topic.partitions {
        let replicas = node.place_partitions(topic.name, topic.partitions).await?;
        let action = LinkAction::AddPartitions {
            topic: local.id,
            partitions_now: local.partitions,
            replicas,
        };
        act(node, sink.link, action).await?;
    }
    Ok(())
}

/// Below metadata level 15, the leaders cannot be asked.
pub(super) async fn has_cleaned(sink: &NodeSink, source: TopicId) -> Result<bool> {
    let state = sink.node.cluster_state();
    let local = state.mirrors().local_id(sink.link, source);
    let Some(local) = local.filter(|_| is_upgraded(&state)) else {
        return Ok(false);
    };
    let ids = Vec::from_iter(state.partitions_of_topic(local).map(|it| it.id));
    let count = ids.len();
    let logs = ends_of_cluster(&sink.node, &state, ids.into_iter()).await;
    if logs.len() < count {
        return Err(MirrorError::new("one of its leaders does not answer"));
    }
    Ok(logs.values().any(|log| log.cleaned_to > log.start))
}
