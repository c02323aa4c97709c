//! The leader lease: how recently a quorum promised not to elect another leader (Ongaro's thesis,
//! section 6.4.1).
//!
//! A voter that accepts an AppendEntries request grants no vote for the next
//! `election_timeout_max`. openraft keeps a lease on that basis too, but allows for no drift of the
//! clocks. This module does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{RaftInstant, guard};

/// How long the leader's lease lasts, in per cent of the time for which a voter withholds its vote.
/// The remainder covers clock drift: if the leader's clock is 5 % slow, its lease lasts 94.7 % in
/// real time, and if the voter's is 5 % fast, it can vote again after 95.2 %.
const RELIED_ON_PERCENT: u32 = 90;

/// The promises not to vote for another candidate that voters have given to this leader, by
/// accepting its AppendEntries requests.
#[derive(Debug)]
pub(crate) struct Lease {
    /// For each peer, the term and send time of the last request that it accepted.
    promises: Mutex<BTreeMap<u64, (u64, RaftInstant)>>,
    relied_on: Duration,
}

impl Lease {
    /// `promise` is how long a voter withholds its vote after it accepts a request.
    pub(crate) fn new(promise: Duration) -> Self {
        Self {
            promises: Mutex::default(),
            relied_on: promise * RELIED_ON_PERCENT / 100,
        }
    }

    /// Records that `peer` accepted a request that this leader sent at `sent` in `term`.
    pub(crate) fn promised(&self, peer: u64, term: u64, sent: RaftInstant) {
        let mut promises = guard(&self.promises);
        let held = promises.entry(peer).or_insert((term, sent));
        *held = (*held).max((term, sent));
    }

    /// Whether `peer` has accepted a request that was sent after `sent`.
    pub(crate) fn promised_after(&self, peer: u64, sent: RaftInstant) -> bool {
        let promises = guard(&self.promises);
        promises.get(&peer).is_some_and(|promise| promise.1 > sent)
    }

    /// When the last request that `peer` has accepted in `term` was sent.
    pub(crate) fn last_promise(&self, peer: u64, term: u64) -> Option<RaftInstant> {
        let (promised_in, sent) = *guard(&self.promises).get(&peer)?;
        (promised_in == term).then_some(sent)
    }

    /// Whether no other leader can have been elected yet: a majority of each voter set (there are
    /// two during a joint consensus) has an unexpired promise to this node as the leader of `term`.
    /// `own` is this node's Raft id.
    pub(crate) fn holds(&self, own: u64, term: u64, voters: &[BTreeSet<u64>]) -> bool {
        let promises = guard(&self.promises);
        let has_promised = |voter: &&u64| {
            let promise = promises.get(voter).filter(|promise| promise.0 == term);
            **voter == own || promise.is_some_and(|at| !(at.1 + self.relied_on).left().is_zero())
        };
        let has_majority =
            |set: &BTreeSet<u64>| set.iter().filter(has_promised).count() > set.len() / 2;
        !voters.is_empty() && voters.iter().all(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMISE: Duration = Duration::from_millis(100);

    #[tokio::test(start_paused = true)]
    async fn a_lease_needs_recent_promises_of_this_term_from_every_voter_set() {
        let lease = Lease::new(PROMISE);
        let sets = |sets: &[&[u64]]| -> Vec<BTreeSet<u64>> {
            sets.iter()
                .map(|set| set.iter().copied().collect())
                .collect()
        };
        let (one, three) = (sets(&[&[1]]), sets(&[&[1, 2, 3]]));
        assert!(lease.holds(1, 5, &one), "alone it is the majority");
        assert!(!lease.holds(1, 5, &three));
        assert!(!lease.holds(1, 5, &[]));
        let sent = RaftInstant::after(Duration::ZERO);
        lease.promised(2, 5, sent);
        assert!(lease.holds(1, 5, &three));
        assert!(!lease.holds(1, 6, &three), "the promise was for term 5");
        assert!(!lease.holds(1, 5, &sets(&[&[1, 2, 3], &[1, 4, 5]])));
        lease.promised(4, 5, sent);
        assert!(lease.holds(1, 5, &sets(&[&[1, 2, 3], &[1, 4, 5]])));
        assert!(
            !lease.holds(1, 5, &sets(&[&[2, 3, 5]])),
            "a non-voter does not count"
        );
        tokio::time::advance(PROMISE * 9 / 10).await;
        assert!(!lease.holds(1, 5, &three));
        // An out-of-order response does not shorten the lease.
        lease.promised(2, 5, RaftInstant::after(Duration::ZERO));
        lease.promised(2, 5, sent);
        assert!(lease.holds(1, 5, &three));
    }
}
