//! Kafka's round-robin assignor: one partition after the other to one member after the other, passing
//! over those who do not want the topic.

use super::spec::{GroupSpec, NOBODY};

pub(super) fn assign(spec: &GroupSpec) -> Vec<u32> {
    let mut owners = Vec::with_capacity(spec.total as usize);
    // Whoever comes behind the one that got the last partition, and wants the topic.
    let mut next = 0u32;
    for (topic, members) in spec.topics.iter().zip(spec.subscribers()) {
        let mut at = members.partition_point(|member| *member < next);
        for _ in 0..topic.partitions {
            let taker = members.get(at).or_else(|| members.first()).copied();
            owners.push(taker.unwrap_or(NOBODY));
            at = if at < members.len() { at + 1 } else { 1 };
            next = taker.map_or(next, |taker| taker + 1);
        }
    }
    owners
}
