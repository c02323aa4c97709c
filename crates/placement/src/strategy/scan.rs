//! The strategies that scan all nodes for every replica.

use super::choice::{Choice, Few, Request};
use super::log2::negative_log2;
use crate::error::PlacementError;
use crate::hash::pair_hash;

/// The inputs from which the round-robin and rack-aware strategies derive a partition's first node
/// or rack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stripe {
    /// The topic's hash, which determines the node or rack of partition 0.
    pub(crate) topic: u64,
    /// The partition's index.
    pub(crate) partition: u32,
}

/// Chooses each replica among the nodes that can take it: the node that violates the rack rules
/// least, and then has the smallest `key`. Ties go to the name that sorts first.
fn select_by<K: Ord>(
    request: &Request<'_>,
    key: impl Fn(&Choice<'_>, usize) -> K,
) -> Result<Few, PlacementError> {
    select_in(request, key).map(|choice| choice.chosen)
}

fn select_in<'a, K: Ord>(
    request: &Request<'a>,
    key: impl Fn(&Choice<'_>, usize) -> K,
) -> Result<Choice<'a>, PlacementError> {
    let mut choice = Choice::new(request)?;
    while !choice.is_complete() {
        let least_used = choice.least_used();
        let nodes = 0..choice.nodes();
        let best = nodes
            .filter(|node| choice.is_open(*node))
            .min_by_key(|node| (choice.rack_breaches(*node, least_used), key(&choice, *node)));
        let Some(node) = best else {
            // Unreachable, because `Choice::new` checked that enough nodes can take a replica.
            return Err(PlacementError::NotEnoughNodes {
                needed: request.replication_factor,
                available: choice.chosen.len(),
            });
        };
        choice.take(node);
    }
    Ok(choice)
}

/// Chooses the least loaded nodes. The one with the fewest leaderships leads.
pub(crate) fn least_loaded(request: &Request<'_>) -> Result<Few, PlacementError> {
    let mut choice = select_in(request, |choice, node| {
        let load = choice.scaled(node, choice.load(node).replicas);
        (load, pair_hash(request.hash, request.topology.hashes[node]))
    })?;
    choice.elect(request);
    Ok(choice.chosen)
}

/// Takes racks in turn, starting at one that depends on the partition, and the least loaded node in
/// each.
pub(crate) fn rack_aware(request: &Request<'_>, stripe: Stripe) -> Result<Few, PlacementError> {
    let topology = request.topology;
    let mut turn = vec![0u64; topology.racks.len()];
    let usable = topology.usable_racks();
    let count = u64::try_from(usable).unwrap_or(u64::MAX).max(1);
    let start = (stripe.topic % count + u64::from(stripe.partition)) % count;
    let racks = topology.eligible.iter().zip(&mut turn);
    for ((_, turn), place) in racks.filter(|(nodes, _)| **nodes > 0).zip(0u64..) {
        *turn = (place + count - start) % count;
    }
    select_by(request, |choice, node| {
        let load = choice.load(node);
        let leads = choice.chosen.is_empty();
        (
            turn[topology.rack_of[node]],
            leads.then(|| choice.scaled(node, load.leaders)),
            choice.scaled(node, load.replicas),
            pair_hash(request.hash, topology.hashes[node]),
        )
    })
}

/// Assigns partitions round-robin over a node order that alternates racks. The offset from the
/// leader to the followers grows by one with each cycle through the nodes, which varies the replica
/// sets.
pub(crate) fn round_robin(request: &Request<'_>, stripe: Stripe) -> Result<Few, PlacementError> {
    let topology = request.topology;
    let nodes: usize = topology.eligible.iter().sum();
    let count = u64::try_from(nodes).unwrap_or(u64::MAX).max(1);
    let partition = u64::from(stripe.partition);
    let leader = (stripe.topic % count + partition) % count;
    let others = (count - 1).max(1);
    let shift = (partition / count) % others;
    select_by(request, |choice, node| {
        let place = topology.stripe[node].unwrap_or(0);
        let place = u64::try_from(place).unwrap_or(u64::MAX);
        let distance = (place + count - leader) % count;
        if choice.chosen.is_empty() {
            distance
        } else {
            // The node whose turn it is to lead ranks last as a follower. It is already chosen,
            // unless the partition kept an existing replica as its leader.
            distance
                .checked_sub(1)
                .map_or(count, |behind| (behind + others - shift) % others)
        }
    })
}

/// Weighted rendezvous hashing. A node's score is `-log(u) / weight`, where `u` is a hash of the
/// partition and the node's name. The lowest scores win, and no score depends on other nodes.
pub(crate) fn rendezvous(request: &Request<'_>) -> Result<Few, PlacementError> {
    let score = |hash: &u64, weight: u32| {
        // The logarithm has 38 bits. The shift preserves precision in the division by the weight.
        (negative_log2(pair_hash(request.hash, *hash)) << 25) / u64::from(weight.max(1))
    };
    let members = request.ledger.members().iter();
    let scores: Vec<u64> = members
        .zip(&request.topology.hashes)
        .map(|(member, hash)| score(hash, member.weight))
        .collect();
    select_by(request, |_, node| scores[node])
}
