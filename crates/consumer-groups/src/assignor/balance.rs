//! Sticky, balanced assignment for members with different subscriptions.
//!
//! First, each topic's unassigned partitions go to its least loaded subscribers. Then partitions
//! move from more to less loaded subscribers until no single move improves the balance. Two members
//! with the same subscription thus differ by at most one partition.

use super::spec::{GroupSpec, NO_MEMBER};

/// Maximum number of passes over all topics. Every pass but the last improves the balance, which
/// converges long before this limit.
const MAX_PASSES: usize = 64;

pub(super) fn assign(spec: &GroupSpec, claims: &[u32]) -> Vec<u32> {
    let mut owners = claims.to_vec();
    let subscribers = spec.subscribers();
    let mut loads = loads(spec, &owners);
    let order = order(&subscribers);
    for topic in &order {
        fill_least_loaded(spec, *topic, &subscribers[*topic], &mut owners, &mut loads);
    }
    level_topics(spec, &subscribers, &order, &mut owners, &mut loads);
    owners
}

/// Rebalances a complete assignment. Returns whether any partition moved.
pub(super) fn level_all(spec: &GroupSpec, owners: &mut [u32]) -> bool {
    let subscribers = spec.subscribers();
    let mut loads = loads(spec, owners);
    let order = order(&subscribers);
    level_topics(spec, &subscribers, &order, owners, &mut loads)
}

fn loads(spec: &GroupSpec, owners: &[u32]) -> Vec<u32> {
    let mut loads = vec![0u32; spec.members.len()];
    for owner in owners {
        if let Some(load) = loads.get_mut(*owner as usize) {
            *load += 1;
        }
    }
    loads
}

/// Returns the subscribed topics, those with the fewest subscribers first.
fn order(subscribers: &[Vec<u32>]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..subscribers.len())
        .filter(|topic| !subscribers[*topic].is_empty())
        .collect();
    order.sort_by_key(|topic| subscribers[*topic].len());
    order
}

fn level_topics(
    spec: &GroupSpec,
    subscribers: &[Vec<u32>],
    order: &[usize],
    owners: &mut [u32],
    loads: &mut [u32],
) -> bool {
    let mut any = false;
    for _ in 0..MAX_PASSES {
        let mut moved = false;
        for topic in order {
            moved |= level(spec, *topic, &subscribers[*topic], owners, loads);
        }
        if !moved {
            break;
        }
        any = true;
    }
    any
}

fn partitions(spec: &GroupSpec, topic: usize) -> std::ops::Range<usize> {
    let first = spec.first[topic] as usize;
    first..first + spec.topics[topic].partitions as usize
}

/// Sorts members by load, stably. It uses a counting sort, because loads are small numbers and this
/// runs for every topic.
fn by_load(members: &[u32], loads: &[u32]) -> Vec<u32> {
    let load = |member: &u32| loads[*member as usize];
    let least = members.iter().map(load).min().unwrap_or(0);
    let most = members.iter().map(load).max().unwrap_or(0);
    if (most - least) as usize > members.len().saturating_mul(4) {
        let mut sorted = members.to_vec();
        sorted.sort_by_key(load);
        return sorted;
    }
    let mut starts = vec![0u32; (most - least) as usize + 2];
    for member in members {
        starts[(load(member) - least) as usize + 1] += 1;
    }
    for at in 1..starts.len() {
        starts[at] += starts[at - 1];
    }
    let mut sorted = vec![0u32; members.len()];
    for member in members {
        let at = &mut starts[(load(member) - least) as usize];
        sorted[*at as usize] = *member;
        *at += 1;
    }
    sorted
}

/// Gives the topic's unassigned partitions to its least loaded subscribers.
fn fill_least_loaded(
    spec: &GroupSpec,
    topic: usize,
    members: &[u32],
    owners: &mut [u32],
    loads: &mut [u32],
) {
    let mut free = owners[partitions(spec, topic)]
        .iter_mut()
        .filter(|owner| **owner == NO_MEMBER)
        .peekable();
    if free.peek().is_none() {
        return;
    }
    let sorted = by_load(members, loads);
    // The first `wide` members in `sorted` have the same load. Each gets one partition per
    // iteration, and `wide` grows when their load reaches that of the next member.
    let mut wide = 1;
    while free.peek().is_some() {
        let level = loads[sorted[0] as usize];
        while wide < sorted.len() && loads[sorted[wide] as usize] <= level {
            wide += 1;
        }
        for member in &sorted[..wide] {
            let Some(owner) = free.next() else {
                return;
            };
            *owner = *member;
            loads[*member as usize] += 1;
        }
    }
}

/// Moves the topic's partitions from more to less loaded subscribers. Returns whether any moved.
fn level(
    spec: &GroupSpec,
    topic: usize,
    members: &[u32],
    owners: &mut [u32],
    loads: &mut [u32],
) -> bool {
    let load = |member: &u32, loads: &[u32]| loads[*member as usize];
    let mut least = members.iter().map(|m| load(m, loads)).min().unwrap_or(0);
    let mut takers = members
        .iter()
        .copied()
        .filter(|m| load(m, loads) == least)
        .collect::<Vec<_>>();
    let mut moved = false;
    for owner in &mut owners[partitions(spec, topic)] {
        if *owner == NO_MEMBER || load(owner, loads) < least + 2 {
            continue;
        }
        let Some(taker) = takers.pop() else {
            continue;
        };
        loads[*owner as usize] -= 1;
        loads[taker as usize] += 1;
        *owner = taker;
        moved = true;
        if takers.is_empty() {
            least = members.iter().map(|m| load(m, loads)).min().unwrap_or(0);
            takers.extend(members.iter().copied().filter(|m| load(m, loads) == least));
        }
    }
    moved
}
