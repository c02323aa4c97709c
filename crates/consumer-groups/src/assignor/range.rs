//! Kafka's range assignor. For each topic, the subscribers get contiguous ranges in order. If the
//! count does not divide evenly, the first members get one extra partition. Topics with equal
//! partition counts and the same subscribers are therefore co-partitioned.

use super::spec::{GroupSpec, NO_MEMBER};

pub(super) fn assign(spec: &GroupSpec) -> Vec<u32> {
    let mut owners = Vec::with_capacity(spec.total as usize);
    for (topic, members) in spec.topics.iter().zip(spec.subscribers()) {
        let count = topic.partitions;
        // The member count fits, because the group size is limited. A topic without subscribers
        // stays unassigned.
        let members_count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        if members_count == 0 {
            owners.extend(std::iter::repeat_n(NO_MEMBER, count as usize));
            continue;
        }
        let (share, longer) = (count / members_count, count % members_count);
        for (at, member) in (0u32..).zip(members) {
            let length = share + u32::from(at < longer);
            owners.extend(std::iter::repeat_n(member, length as usize));
        }
    }
    owners
}
