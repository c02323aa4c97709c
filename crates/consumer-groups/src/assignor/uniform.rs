//! Even shares among members that all want the same topics, with as few moves as possible.
//!
//! Of `P` partitions and `M` members each gets `P / M`, and `P % M` of them one more: those who hold
//! more than the share already come first (KAFKA-18688 is what happens otherwise), so that the
//! partitions moved are exactly those without an owner and those beyond a member's share.

use std::iter::repeat_n;
use std::ops::Range;

use super::claims::Claims;
use super::spec::{GroupSpec, NOBODY};

pub(super) fn assign(spec: &GroupSpec, claims: &Claims) -> Vec<u32> {
    let mut owners = claims.owners.clone();
    let total = wanted(spec).map(|numbers| numbers.len()).sum();
    let quotas = quotas(&claims.counts, total);
    let shares = || claims.counts.iter().zip(&quotas);
    let excess = shares().map(|(has, quota)| has.saturating_sub(*quota));
    release(&mut owners, excess.collect());
    let room = shares().map(|(has, quota)| quota.saturating_sub(*has) as usize);
    let mut takers = (0u32..)
        .zip(room)
        .flat_map(|(member, n)| repeat_n(member, n));
    for numbers in wanted(spec) {
        let owners = &mut owners[numbers];
        // Much faster than the loop, and most topics have nothing free.
        if owners.contains(&NOBODY) {
            for owner in owners.iter_mut().filter(|owner| **owner == NOBODY) {
                *owner = takers.next().unwrap_or(NOBODY);
            }
        }
    }
    owners
}

/// Takes from each member so many of its partitions, the last ones.
fn release(owners: &mut [u32], mut excess: Vec<u32>) {
    let mut left: u32 = excess.iter().sum();
    for owner in owners.iter_mut().rev() {
        if left == 0 {
            break;
        }
        if let Some(excess @ 1..) = excess.get_mut(*owner as usize) {
            *excess -= 1;
            left -= 1;
            *owner = NOBODY;
        }
    }
}

/// The numbers of the partitions that are wanted, topic by topic.
fn wanted(spec: &GroupSpec) -> impl Iterator<Item = Range<usize>> {
    let topics = spec.members.iter().take(1).flat_map(|m| m.topics.iter());
    let known = topics.filter(|topic| (**topic as usize) < spec.topics.len());
    known.map(|topic| spec.numbers(*topic as usize))
}

/// How many of `total` partitions each member gets, by how many it has.
fn quotas(counts: &[u32], total: usize) -> Vec<u32> {
    let members = counts.len();
    let share = u32::try_from(total / members).unwrap_or(u32::MAX);
    let mut longer = total % members;
    let mut quotas = vec![share; members];
    for holds_more in [true, false] {
        for (quota, count) in quotas.iter_mut().zip(counts) {
            if longer > 0 && (*count > share) == holds_more {
                *quota += 1;
                longer -= 1;
            }
        }
    }
    quotas
}
