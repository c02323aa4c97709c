//! Kafka's round-robin assignor. It gives one partition to each member in turn, and skips members
//! that do not subscribe to the topic.

use super::spec::{GroupSpec, NO_MEMBER};

pub(super) fn assign(spec: &GroupSpec) -> Vec<u32> {
    let mut owners = Vec::with_capacity(spec.total as usize);
    // The member after the one that got the last partition. The first subscriber from here on is
    // next.
    let mut next = 0u32;
    for (topic, members) in spec.topics.iter().zip(spec.subscribers()) {
        let mut at = members.partition_point(|member| *member < next);
        for _ in 0..topic.partitions {
            let taker = members.get(at).or_else(|| members.first()).copied();
            owners.push(taker.unwrap_or(NO_MEMBER));
            at = if at < members.len() { at + 1 } else { 1 };
            next = taker.map_or(next, |taker| taker + 1);
        }
    }
    owners
}
