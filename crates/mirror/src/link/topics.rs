//! Decides which mirror topics to create or change.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, TopicName};

use super::config::LinkConfig;
use crate::notice::Notice;
use crate::ports::sink::{Mirrors, Sink};
use crate::ports::source::Catalog;
use crate::ports::values::Topic;

/// The configs whose names begin like this describe a cluster's brokers and disks, and are not copied.
const LOCAL_CONFIGS: [&str; 9] = [
    "balancer.",
    "durability",
    "flush.",
    "follower.replication.",
    "leader.replication.",
    "local.retention.",
    "min.insync.replicas",
    "remote.",
    "unclean.leader.election.",
];

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The topics whose records are to be copied, with the source's configs.
    pub(super) copied: Vec<Topic>,
    pub(super) puts: Vec<Topic>,
}

/// Leaves only the topics that the link selects. Returns the names of those that it leaves to their vendor.
pub(super) fn select(
    config: &LinkConfig,
    catalog: &mut Catalog,
    mirrors: &Mirrors,
) -> Vec<TopicName> {
    let known = mirrors.topics.iter().chain(&mirrors.promoted);
    let known: BTreeSet<_> = known.map(|topic| topic.id).gather();
    let mut left_out = Vec::new();
    catalog
        .topics
        .retain(|topic| config.selects(topic.name.as_str()));
    catalog.topics.retain(|topic| {
        let is_vendors = config.is_vendors(topic.name.as_str()) && !known.contains(&topic.id);
        left_out.extend(is_vendors.then(|| topic.name.clone()));
        !is_vendors
    });
    left_out
}

/// The configs that the sink gets for a topic.
fn configs_for(
    sink: &dyn Sink,
    topic: &Topic,
    notices: &mut Vec<Notice>,
) -> BTreeMap<String, String> {
    let mut configs = topic.configs.clone();
    configs.retain(|key, value| {
        if LOCAL_CONFIGS.iter().any(|local| key.starts_with(local)) {
            return false;
        }
        let Err(error) = sink.check_config(key, value) else {
            return true;
        };
        let topic = topic.name.clone();
        let key = key.clone();
        let Some(nearest) = sink.nearest_config(&key, value) else {
            notices.push(Notice::ConfigRefused { topic, key, error });
            return false;
        };
        value.clone_from(&nearest);
        notices.push(Notice::ConfigChanged {
            topic,
            key,
            value: nearest,
            error,
        });
        true
    });
    configs
}

/// Compares the selected topics of both sides. It never deletes a topic, and never adopts one. It asks
/// the sink only which configs it takes.
pub(super) fn plan(
    catalog: &Catalog,
    mirrors: &Mirrors,
    sink: &dyn Sink,
    notices: &mut Vec<Notice>,
) -> Plan {
    let mut source = catalog.topics.clone();
    source.retain(|topic| mirrors.promoted.iter().all(|gone| gone.name != topic.name));
    let ids: BTreeSet<_> = source.iter().map(|topic| topic.id).gather();
    for gone in mirrors.topics.iter().filter(|t| !ids.contains(&t.id)) {
        notices.push(Notice::TopicGone {
            topic: gone.name.clone(),
        });
    }
    let by_name: BTreeMap<_, _> = mirrors.topics.iter().map(|t| (&t.name, t)).gather();
    let mut plan = Plan::default();
    for mut topic in source {
        let mirror = by_name.get(&topic.name).copied();
        if mirrors.other_topics.contains(&topic.name)
            || mirror.is_some_and(|mirror| mirror.id != topic.id)
        {
            notices.push(Notice::NameTaken { topic: topic.name });
            continue;
        }
        // A broker with old metadata may list fewer partitions.
        topic.partitions = topic.partitions.max(mirror.map_or(0, |m| m.partitions));
        if catalog.undescribed.contains_key(&topic.name) {
            // Its records go on with the configs that it has. A new topic must wait for its own.
            plan.copied.extend(mirror.cloned());
            continue;
        }
        let wanted = Topic {
            configs: configs_for(sink, &topic, notices),
            ..topic.clone()
        };
        if mirror != Some(&wanted) {
            plan.puts.push(wanted);
        }
        plan.copied.push(topic);
    }
    plan
}
