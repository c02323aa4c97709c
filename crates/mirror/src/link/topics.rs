//! Decides which mirror topics to create or change.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::Gather as _;

use crate::notice::Notice;
use crate::ports::MirrorError;
use crate::ports::sink::Mirrors;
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

/// Compares the selected topics of both sides. It never deletes a topic, and never adopts one.
pub(super) fn plan(
    source: Vec<Topic>,
    mirrors: &Mirrors,
    check_config: impl Fn(&str, &str) -> Result<(), MirrorError>,
    notices: &mut Vec<Notice>,
) -> Plan {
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
        let mut wanted = topic.clone();
        wanted.configs.retain(|key, value| {
            let refused = |error| {
                notices.push(Notice::ConfigRefused {
                    topic: topic.name.clone(),
                    key: key.clone(),
                    error,
                })
            };
            !LOCAL_CONFIGS.iter().any(|local| key.starts_with(local))
                && check_config(key, value).map_err(refused).is_ok()
        });
        if mirror != Some(&wanted) {
            plan.puts.push(wanted);
        }
        plan.copied.push(topic);
    }
    plan
}
