//! The identity of `__consumer_offsets`. The topic has no log and is not in the metadata: the Kafka
//! port derives its one partition from the consumer groups.

use std::sync::LazyLock;

use rivven_core_types::{TopicId, TopicName};
use rivven_metadata::{ClusterState, MetadataLevel};

/// The topic's name.
pub static NAME: LazyLock<TopicName> =
    LazyLock::new(|| TopicName::new("__consumer_offsets").expect("the name is valid"));

/// The topic's id, in every cluster.
pub const ID: TopicId = TopicId::from_bytes(*b"consumer_offsets");

/// Whether the cluster serves the topic. Every node must be able to, and no ordinary topic may have
/// its name.
pub fn is_served(state: &ClusterState) -> bool {
    state.level() >= MetadataLevel::NINTH && state.topic(&NAME).is_none()
}
