//! The partitions that have a deadline, so that a tick does not visit the others.

use std::collections::BTreeMap;

use rivven_core_types::{MonoTime, PartitionId};

/// A lower bound on each partition's next deadline.
#[derive(Debug, Default)]
pub(super) struct Deadlines(BTreeMap<PartitionId, MonoTime>);

impl Deadlines {
    pub(super) fn set(&mut self, partition: PartitionId, deadline: MonoTime) {
        let _before = self.0.insert(partition, deadline);
    }

    pub(super) fn remove(&mut self, partition: PartitionId) {
        let _before = self.0.remove(&partition);
    }

    /// Removes and returns the partitions whose deadline has passed.
    pub(super) fn take_due(&mut self, now: MonoTime) -> Vec<PartitionId> {
        let due = self.0.iter().filter(|(_, deadline)| now >= **deadline);
        let due: Vec<_> = due.map(|(partition, _)| *partition).collect();
        for partition in &due {
            self.remove(*partition);
        }
        due
    }
}
