//! The brokers that a controller has demoted as slow.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, PartitionId};

/// The slow brokers, each with the partitions whose ISRs need it even above their minimum size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Demotions(Vec<(BrokerId, BTreeSet<PartitionId>)>);

impl Demotions {
    /// Adds a slow broker. The partitions in `needed_by` treat it like any other broker.
    pub fn add(&mut self, broker: BrokerId, needed_by: BTreeSet<PartitionId>) {
        self.0.push((broker, needed_by));
    }

    pub(crate) fn is_slow(&self, partition: PartitionId, broker: BrokerId) -> bool {
        let mut all = self.0.iter();
        all.any(|(slow, needed_by)| *slow == broker && !needed_by.contains(&partition))
    }
}
