//! Even shares among members that all want the same topics, with as few moves as possible.
//!
//! Of `P` partitions and `M` members each gets `P / M`, and `P % M` of them one more: those who hold
//! more than the share already come first (KAFKA-18688 is what happens otherwise), so that the
//! partitions moved are exactly those without an owner and those beyond a member's share.

use super::spec::{GroupSpec, NOBODY};

pub(super) fn assign(spec: &GroupSpec, claims: &[u32]) -> Vec<u32> {
    let mut owners = claims.to_vec();
    let wanted = wanted(spec);
    let total: usize = wanted.iter().map(|run| run.len()).sum();
    let mut room = quotas(spec, &owners, total);
    for owner in &mut owners {
        if let Some(left) = room.get_mut(*owner as usize) {
            if *left == 0 {
                *owner = NOBODY;
            } else {
                *left -= 1;
            }
        }
    }
    let free = wanted.into_iter().flatten();
    let free: Vec<usize> = free.filter(|number| owners[*number] == NOBODY).collect();
    let mut takers = (0u32..).zip(room.iter_mut()).filter(|(_, left)| **left > 0);
    let mut taker = takers.next();
    for number in free {
        while let Some((member, left)) = &mut taker {
            if **left > 0 {
                **left -= 1;
                owners[number] = *member;
                break;
            }
            taker = takers.next();
        }
    }
    owners
}

/// The numbers of the partitions that are wanted, as ranges.
fn wanted(spec: &GroupSpec) -> Vec<std::ops::Range<usize>> {
    let Some(member) = spec.members.first() else {
        return Vec::new();
    };
    let ranges = member.topics.iter().filter_map(|topic| {
        let position = *topic as usize;
        let first = *spec.first.get(position)? as usize;
        Some(first..first + spec.topics[position].partitions as usize)
    });
    ranges.collect()
}

/// How many partitions each member gets.
fn quotas(spec: &GroupSpec, owners: &[u32], total: usize) -> Vec<u32> {
    let members = spec.members.len();
    let share = u32::try_from(total / members).unwrap_or(u32::MAX);
    let mut longer = total % members;
    let mut counts = vec![0u32; members];
    for owner in owners {
        if let Some(count) = counts.get_mut(*owner as usize) {
            *count += 1;
        }
    }
    let mut quotas = vec![share; members];
    for holds_more in [true, false] {
        for (quota, count) in quotas.iter_mut().zip(&counts) {
            if longer > 0 && (*count > share) == holds_more {
                *quota += 1;
                longer -= 1;
            }
        }
    }
    quotas
}
