//! Keeps what a link must remember in the metadata, under digests that must not change between releases.

use rivven_core_types::{LogIndex, PartitionId, TopicId, wire};
use rivven_metadata::LinkAction;
use rivven_mirror::{Fact, Facts};

use super::NodeSink;
use crate::host::Node;
use crate::shared::{Result, act, is_upgraded};

const FACTS_PER_COMMAND: usize = 10_000;

/// It has the source's partition, so it outlasts a mirror topic that is created anew.
pub(super) fn offset_key(group: &str, source: PartitionId) -> u64 {
    wire::hash(2, &(group, source))
}

/// The value of a [`Fact::Awaited`] for an offset whose output may have been set aside.
pub(super) const REPLACEMENT: u64 = 1;

pub(super) fn awaited_key(group: &str, source: PartitionId) -> u64 {
    wire::hash(10, &(group, source))
}

pub(crate) fn topic_key(source: TopicId) -> u64 {
    wire::hash(1, &source)
}

fn key(fact: &Fact) -> Option<u64> {
    match fact {
        Fact::Right(key) => Some(wire::hash(0, key)),
        Fact::PromotedTopic(id) => Some(topic_key(*id)),
        Fact::WasCompacted(id) => Some(wire::hash(5, id)),

        Fact::Offset(group, id) => Some(offset_key(group, *id)),
        Fact::GroupConfig(group, key) => Some(wire::hash(6, &(group, key))),
        Fact::CutExclusions => Some(wire::hash(7, &())),
        Fact::KeptOffset(id) => Some(wire::hash(8, id)),
        Fact::KeptEpoch(id) => Some(wire::hash(9, id)),
        Fact::Awaited(group, id) => Some(awaited_key(group, *id)),
        Fact::Rewind(id) => Some(wire::hash(11, id)),
        _ => None,
    }
}

pub(super) fn recall(sink: &NodeSink, fact: &Fact) -> Option<u64> {
    let state = sink.node.cluster_state();
    state.mirrors().recall(sink.link, key(fact)?)
}

/// Stores `first`, and then `facts`.
pub(super) async fn remember(
    sink: &NodeSink,
    first: Vec<(u64, Option<u64>)>,
    facts: Facts,
) -> Result<()> {
    let keyed = facts
        .iter()
        .filter_map(|(fact, value)| Some((key(fact)?, *value)));
    store(
        &sink.node,
        sink.link,
        first.into_iter().chain(keyed).collect(),
    )
    .await
}

/// Below metadata level 15, a link remembers nothing.
pub(crate) async fn store(
    node: &Node,
    link: LogIndex,
    facts: Vec<(u64, Option<u64>)>,
) -> Result<()> {
    if is_upgraded(&node.cluster_state()) {
        for part in facts.chunks(FACTS_PER_COMMAND) {
            act(node, link, LinkAction::Remember(part.to_vec())).await?;
        }
    }
    Ok(())
}
