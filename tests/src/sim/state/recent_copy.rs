//! A rollback of logs that is too short for the node to notice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_coordinator::CoordinatorState;
use rivven_core_types::{LeaderEpoch, Offset, PartitionId};
use rivven_isr::{PartitionStatus, ReplicaRole};
use tokio::time::Instant;

use super::context::RunContext;

/// A node may not notice a copy of its logs that is younger than this.
const NOTICED_AGE: Duration = Duration::from_secs(5);

/// The replicas at the moment when a node's logs went back by less than five seconds.
#[derive(Debug, Clone)]
pub(crate) struct RecentCopy {
    /// The node and the process instance of each replica.
    replicas: BTreeMap<PartitionId, BTreeMap<usize, u64>>,
    copied_at: Instant,
    /// The process instances that crashed less than five seconds after the copy was made.
    crashed: BTreeSet<u64>,
    /// The committed end of each partition at that moment.
    committed: BTreeMap<PartitionId, Offset>,
    /// The leader epoch and the log end with which the node last led without all of those records.
    led_behind: BTreeMap<PartitionId, (LeaderEpoch, Offset)>,
}

impl RecentCopy {
    /// Returns `None` if a node must notice a copy of this age.
    pub(crate) fn made_at(ctx: &RunContext, copied_at: Instant) -> Option<Self> {
        if copied_at.elapsed() >= NOTICED_AGE {
            return None;
        }
        let mut replicas: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for node in ctx.running() {
            let state = node.coordinator.cluster_state();
            let local = node.coordinator.session().local;
            for record in local.iter().flat_map(|local| state.partitions_of(local.id)) {
                let of_partition = replicas.entry(record.id).or_default();
                of_partition.insert(node.number, node.instance);
            }
        }
        let mut committed = BTreeMap::new();
        for partition in replicas.keys() {
            committed.insert(*partition, ctx.history().seen(*partition).committed);
        }
        Some(Self {
            replicas,
            copied_at,
            crashed: BTreeSet::new(),
            committed,
            led_behind: BTreeMap::new(),
        })
    }

    /// Takes the end of a process instance, which was in `state` then. A node that has shut down, or
    /// has run for five seconds since the copy, has saved how far its logs had got.
    pub(crate) fn note_end(&mut self, instance: u64, state: CoordinatorState, now: Instant) {
        let is_crash = state != CoordinatorState::Stopped;
        if is_crash && now < self.copied_at + NOTICED_AGE {
            self.crashed.insert(instance);
        }
    }

    /// Takes a status of the rolled-back node. Returns whether the node has led without the lost
    /// records, and has now given their offsets to new ones.
    pub(crate) fn has_reused_offsets(&mut self, status: &PartitionStatus) -> bool {
        let Some(committed) = self.committed.get(&status.partition) else {
            return false;
        };
        if status.role != ReplicaRole::Leader {
            return false;
        }
        if let Some((epoch, end)) = self.led_behind.get(&status.partition)
            && status.leader_epoch == *epoch
            && status.last_epoch == Some(*epoch)
            && status.log_end > *end
        {
            return true;
        }
        if status.log_end < *committed {
            let position = (status.leader_epoch, status.log_end);
            self.led_behind.insert(status.partition, position);
        }
        false
    }

    /// Whether node `n` got its replica later, and all replicas of that moment have crashed in time.
    /// It may then have copied the older log, and no replica knows of a longer one.
    pub(crate) fn may_have_spread(&self, partition: PartitionId, n: usize) -> bool {
        let replicas = self.replicas.get(&partition);
        let is_new = replicas.is_some_and(|replicas| !replicas.contains_key(&n));
        is_new && self.have_all_crashed(partition)
    }

    /// Whether all replicas of that moment crashed less than five seconds after the copy was made.
    pub(crate) fn have_all_crashed(&self, partition: PartitionId) -> bool {
        let Some(replicas) = self.replicas.get(&partition) else {
            return false;
        };
        let mut instances = replicas.values();
        instances.all(|instance| self.crashed.contains(instance))
    }
}

#[cfg(test)]
mod tests {
    use rivven_coordinator::CoordinatorState::{Follower, Leaving, Stopped};
    use rivven_core_types::TopicId;

    use super::*;

    const PARTITION: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

    /// Nodes 0 and 1 had the replicas, as the instances 10 and 11.
    /// Each of `ends` is an instance, its last state, and the milliseconds since the copy.
    fn after(ends: &[(u64, CoordinatorState, u64)]) -> RecentCopy {
        let copied_at = Instant::now();
        let mut copy = RecentCopy {
            replicas: [(PARTITION, [(0, 10), (1, 11)].into())].into(),
            copied_at,
            crashed: BTreeSet::new(),
            committed: BTreeMap::new(),
            led_behind: BTreeMap::new(),
        };
        for (instance, state, millis) in ends {
            let now = copied_at + Duration::from_millis(*millis);
            copy.note_end(*instance, *state, now);
        }
        copy
    }

    #[test]
    fn a_crash_of_all_replicas_within_five_seconds_is_excused() {
        let copy = after(&[(10, Leaving, 100), (11, Follower, 4_999)]);
        assert!(copy.have_all_crashed(PARTITION));
        assert!(copy.may_have_spread(PARTITION, 2));
        assert!(!copy.may_have_spread(PARTITION, 1));
    }

    #[test]
    fn a_replica_that_runs_on_or_stops_cleanly_or_crashes_later_excuses_nothing() {
        for end in [
            (12, Follower, 200),
            (11, Stopped, 200),
            (11, Follower, 5_000),
        ] {
            let copy = after(&[(10, Follower, 100), end]);
            assert!(!copy.have_all_crashed(PARTITION), "{end:?}");
            assert!(!copy.may_have_spread(PARTITION, 2), "{end:?}");
        }
    }
}
