//! An index of the partitions by the brokers that hold their replicas.

use rivven_core_types::{BrokerId, PartitionId};
use rpds::RedBlackTreeMapSync;

use super::partition_table::PartitionTable;

/// The replicas of one broker.
#[derive(Debug, Clone)]
struct BrokerReplicas {
    partitions: PartitionTable<()>,
    /// The number of these partitions whose preferred leader is the broker.
    preferred: usize,
}

/// Partitions by broker. Cloning is O(1).
#[derive(Debug, Clone)]
pub(crate) struct Assignments(RedBlackTreeMapSync<BrokerId, BrokerReplicas>);

impl Assignments {
    pub(crate) fn new() -> Self {
        Self(RedBlackTreeMapSync::new_sync())
    }

    pub(crate) fn of(&self, broker: BrokerId) -> impl Iterator<Item = PartitionId> {
        let replicas = self.0.get(&broker).into_iter();
        replicas.flat_map(|replicas| replicas.partitions.keys())
    }

    pub(crate) fn replica_count(&self, broker: BrokerId) -> usize {
        self.0
            .get(&broker)
            .map_or(0, |replicas| replicas.partitions.len())
    }

    pub(crate) fn preferred_count(&self, broker: BrokerId) -> usize {
        self.0.get(&broker).map_or(0, |replicas| replicas.preferred)
    }

    /// Records that the replicas of partition `id` change from `before` to `after`.
    pub(crate) fn replace(&mut self, id: PartitionId, before: &[BrokerId], after: &[BrokerId]) {
        for broker in before.iter().filter(|broker| !after.contains(broker)) {
            self.edit(*broker, |replicas| {
                replicas.partitions.remove(&id);
            });
        }
        for broker in after.iter().filter(|broker| !before.contains(broker)) {
            self.edit(*broker, |replicas| replicas.partitions.insert(id, ()));
        }
        if before.first() != after.first() {
            if let Some(broker) = before.first() {
                self.edit(*broker, |replicas| replicas.preferred -= 1);
            }
            if let Some(broker) = after.first() {
                self.edit(*broker, |replicas| replicas.preferred += 1);
            }
        }
    }

    fn edit(&mut self, broker: BrokerId, change: impl FnOnce(&mut BrokerReplicas)) {
        if let Some(replicas) = self.0.get_mut(&broker) {
            change(replicas);
            return;
        }
        let mut replicas = BrokerReplicas {
            partitions: PartitionTable::new(),
            preferred: 0,
        };
        change(&mut replicas);
        self.0.insert_mut(broker, replicas);
    }
}
