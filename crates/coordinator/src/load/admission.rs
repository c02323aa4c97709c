//! Decides which of this node's new replicas fit on its disk, and tells replication.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, MonoTime, MoveReason, PartitionId};
use rivven_isr::{ReplicaThrottle, ReplicationManager};
use rivven_metadata::ClusterState;
use rivven_placement::balancer::Disk;

use super::backoff::Backoff;
use super::messages::{Progress, Usage};
use crate::raft::state_watch::StateWatch;
use crate::sync::lock;

/// The rate of the copies is their mean over at most this time, and is unknown for a tenth of it. A
/// throttled copy gains in steps.
const RATE_WINDOW: Duration = Duration::from_secs(60);

/// A copy that has started goes on until the disk is headed above this, in percent. The node stops
/// taking records at 95 % at the earliest.
const STOP_PERCENT: u64 = 92;

/// The replicas that reassignments add and that are not in sync yet. Each comes with the broker that it
/// replaces, if any, and with its own.
pub(crate) fn additions(
    state: &ClusterState,
) -> impl Iterator<Item = (PartitionId, Option<BrokerId>, BrokerId)> {
    state.reassignments().flat_map(move |(id, change)| {
        let (original, target) = (&change.original, &change.target);
        let leaving = original
            .iter()
            .filter(|b| !target.contains(b))
            .copied()
            .map(Some);
        let adding = target.iter().filter(|b| !original.contains(b)).copied();
        let isr = state
            .partition(id)
            .map_or(&[][..], |partition| &partition.isr);
        let pairs = adding.zip(leaving.chain(std::iter::repeat(None)));
        pairs
            .filter(|(to, _)| !isr.contains(to))
            .map(|(to, from)| (*id, from, to))
    })
}

/// This node's new replicas.
#[derive(Debug, Default)]
pub(crate) struct Copies(pub(crate) Mutex<Decided>);

#[derive(Debug, Default)]
pub(crate) struct Decided {
    /// The copies that may fetch.
    pub(crate) admitted: BTreeSet<PartitionId>,
    progress: Vec<Progress>,
    /// What the leaders have said last.
    pub(crate) usages: BTreeMap<PartitionId, Usage>,
    pub(crate) backoff: Backoff,
    /// When the copies were last checked, and the bytes that each had left.
    left: Option<(MonoTime, BTreeMap<PartitionId, u64>)>,
    /// The bytes by which copies have lately gained on their leaders, and in which time.
    gained: (u64, Duration),
}

impl Copies {
    /// Holds the copies that are not admitted. Call it before replication learns of a new replica.
    pub(crate) fn enforce(&self, state: &StateWatch, replication: &ReplicationManager) {
        let mut decided = lock(&self.0);
        let (state, own) = (state.current(), replication.node_id());
        let mine = additions(&state).filter(|(_, _, to)| *to == own);
        let mut held: BTreeSet<PartitionId> = mine.map(|(id, ..)| id).gather();
        decided.admitted.retain(|id| held.contains(id));
        decided
            .progress
            .retain(|copy| held.contains(&copy.partition));
        decided.usages.retain(|id, _| held.contains(id));
        if held.is_empty() {
            decided.left = None;
            return replication.set_copies(held, None);
        }
        let options = state.balancer_options();
        let is_automatic =
            |id: &PartitionId| state.move_reason(id).is_some_and(MoveReason::is_automatic);
        held.retain(|id| !decided.admitted.contains(id) || options.is_paused && is_automatic(id));
        let automatic = || decided.admitted.iter().filter(|id| is_automatic(id));
        // New records come on top, or a copy of a busy partition would never end.
        let written = automatic()
            .filter_map(|id| decided.usages.get(id))
            .map(|usage| usage.rate_in);
        let rate = written.fold(
            decided.backoff.apply(options.throttled_rate),
            u64::saturating_add,
        );
        let mut throttle = ReplicaThrottle::new(rate);
        automatic().for_each(|id| throttle.add_partition(*id));
        replication.set_copies(held, automatic().next().map(|_| throttle));
    }

    /// How far the copies are, and by how many bytes per second they gain; 0 if that is unknown.
    pub(crate) fn progress(&self) -> (Vec<Progress>, u64) {
        let decided = lock(&self.0);
        let (bytes, time) = decided.gained;
        let rate = u128::from(bytes) * 1_000 / time.as_millis().max(1);
        let rate = u64::try_from(rate)
            .ok()
            .filter(|_| time >= RATE_WINDOW / 10);
        (decided.progress.clone(), rate.unwrap_or(0))
    }
}

/// A new replica, and what is on the disk of it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) id: PartitionId,
    pub(crate) percent: u64,
    pub(crate) copied: u64,
}

impl Decided {
    /// Admits the `candidates` in order, as far as the rest of their bytes fits.
    pub(crate) fn admit(&mut self, now: MonoTime, candidates: &[Candidate], disk: Option<Disk>) {
        let (before, mut promised) = (std::mem::take(&mut self.admitted), 0u64);
        let mut left = BTreeMap::new();
        self.progress.clear();
        for Candidate {
            id,
            percent,
            copied,
        } in candidates.iter().copied()
        {
            let rest = match (self.usages.get(&id), disk) {
                (Some(usage), _) => usage.bytes.saturating_sub(copied),
                (None, None) => 0,
                (None, Some(_)) => continue,
            };
            let percent = if before.contains(&id) {
                STOP_PERCENT
            } else {
                percent
            };
            let missing = disk.map_or(0, |disk| {
                disk.excess(promised.saturating_add(rest), percent)
            });
            if missing == 0 {
                promised = promised.saturating_add(rest);
                self.admitted.insert(id);
                left.insert(id, rest);
            }
            self.progress.push(Progress {
                partition: id,
                copied,
                missing,
            });
        }
        self.measure(now, left);
    }

    fn measure(&mut self, now: MonoTime, left: BTreeMap<PartitionId, u64>) {
        if let Some((at, before)) = self.left.as_ref().filter(|(_, before)| !before.is_empty()) {
            let gain = |(id, was): (&PartitionId, &u64)| {
                was.saturating_sub(left.get(id).copied().unwrap_or(0))
            };
            let gained = before.iter().map(gain).fold(0, u64::saturating_add);
            self.gained = (
                self.gained.0.saturating_add(gained),
                self.gained.1 + now.since(*at),
            );
            if self.gained.1 > RATE_WINDOW {
                self.gained = (self.gained.0 / 2, self.gained.1 / 2);
            }
        }
        self.left = Some((now, left));
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicId;

    use super::*;

    fn id(index: u32) -> PartitionId {
        PartitionId::new(TopicId::from_bytes([1; 16]), index)
    }

    /// The missing bytes of partitions 0 and up, of which `copied` is on a disk of 1,000 bytes.
    fn missing(decided: &mut Decided, used: u64, copied: &[u64]) -> Vec<u64> {
        let candidate = |(index, copied): (u32, &u64)| Candidate {
            id: id(index),
            percent: 80,
            copied: *copied,
        };
        let candidates: Vec<_> = (0..).zip(copied).map(candidate).collect();
        decided.admit(
            MonoTime::default(),
            &candidates,
            Some(Disk::new(used, 1_000)),
        );
        decided.progress.iter().map(|copy| copy.missing).collect()
    }

    #[test]
    fn copies_start_as_far_as_they_fit_together_and_stop_before_the_reserve() {
        let mut decided = Decided::default();
        let usage = |bytes| Usage {
            bytes,
            ..Usage::default()
        };
        decided.usages = (0..).map(id).zip([200, 200, 50].map(usage)).collect();
        // The size of the fourth is unknown.
        assert_eq!(missing(&mut decided, 500, &[0; 4]), [0, 100, 0]);
        assert_eq!(decided.admitted, [id(0), id(2)].into());
        assert_eq!(
            missing(&mut decided, 800, &[100]),
            [0],
            "other logs have grown"
        );
        assert_eq!(missing(&mut decided, 850, &[100]), [30]);
        assert!(decided.admitted.is_empty());
    }
}
