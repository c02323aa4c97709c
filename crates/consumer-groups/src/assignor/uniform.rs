//! Balanced assignment with the fewest moves, for members that all have the same subscription.
//!
//! With `P` partitions and `M` members, each member gets `P / M`, and `P % M` members get one more.
//! The extra partitions go first to members that already hold more than `P / M`; KAFKA-18688 shows
//! what happens otherwise. So only unowned partitions and those above a member's quota move.

use std::iter::repeat_n;
use std::ops::Range;

use super::claims::Claims;
use super::spec::{GroupSpec, NO_MEMBER};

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
        // This check is much faster than the loop, and most topics have no unassigned partition.
        if owners.contains(&NO_MEMBER) {
            for owner in owners.iter_mut().filter(|owner| **owner == NO_MEMBER) {
                *owner = takers.next().unwrap_or(NO_MEMBER);
            }
        }
    }
    owners
}

/// Unassigns the last `excess[member]` partitions of each member.
fn release(owners: &mut [u32], mut excess: Vec<u32>) {
    let mut left: u32 = excess.iter().sum();
    for owner in owners.iter_mut().rev() {
        if left == 0 {
            break;
        }
        if let Some(excess @ 1..) = excess.get_mut(*owner as usize) {
            *excess -= 1;
            left -= 1;
            *owner = NO_MEMBER;
        }
    }
}

/// Returns for each subscribed topic the range of its partitions in the array of all topics'
/// partitions.
fn wanted(spec: &GroupSpec) -> impl Iterator<Item = Range<usize>> {
    let topics = spec.members.iter().take(1).flat_map(|m| m.topics.iter());
    let known = topics.filter(|topic| (**topic as usize) < spec.topics.len());
    known.map(|topic| spec.numbers(*topic as usize))
}

/// Returns how many of `total` partitions each member gets, given how many it has now.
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
