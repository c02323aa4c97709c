//! The partitions that have a deadline, so that a tick does not visit the others.

use rivven_core_types::{MonoTime, PartitionId};
use rustc_hash::FxHashMap;

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// A lower bound on each partition's next deadline.
    by_partition: FxHashMap<PartitionId, MonoTime>,
    /// A lower bound on all of them.
    earliest: Option<MonoTime>,
}

impl Deadlines {
    pub(super) fn set(&mut self, partition: PartitionId, deadline: MonoTime) {
        let _before = self.by_partition.insert(partition, deadline);
        self.earliest = Some(self.earliest.map_or(deadline, |at| at.min(deadline)));
    }

    pub(super) fn remove(&mut self, partition: PartitionId) {
        let _before = self.by_partition.remove(&partition);
    }

    pub(super) const fn earliest(&self) -> Option<MonoTime> {
        self.earliest
    }

    /// Removes and returns the partitions whose deadline has passed.
    pub(super) fn take_due(&mut self, now: MonoTime) -> Vec<PartitionId> {
        let mut due = Vec::new();
        if self.earliest.is_some_and(|earliest| now >= earliest) {
            self.by_partition.retain(|partition, deadline| {
                due.extend((now >= *deadline).then_some(*partition));
                now < *deadline
            });
            self.earliest = self.by_partition.values().min().copied();
            self.by_partition.shrink_to_fit();
            due.sort_unstable();
        }
        due
    }
}
