//! Released calls that the workspace no longer uses.

use rivven_cluster::types::PartitionId;

use crate::incidents::{Incidents, Repairs};

impl Incidents {
    /// Says that this node has aborted a transaction that the coordinator does not know. `detail`
    /// names its producer and its first offset.
    #[deprecated(note = "`Monitor` reads the node's `IncidentLog`")]
    pub fn orphan_aborted(&self, partition: PartitionId, detail: &str) {
        self.repaired(Repairs::orphan_aborted(partition, detail));
    }

    /// Says that this node has removed a corrupt replica, to fetch it again.
    #[deprecated(note = "`Monitor` reads the node's `IncidentLog`")]
    pub fn corruption_repaired(&self, partition: PartitionId) {
        self.repaired(Repairs::corruption_repaired(partition));
    }

    /// Says that this node, as the controller, has elected the longest of a partition's shortened
    /// logs, which is on the node `leader`.
    #[deprecated(note = "`Monitor` reads the node's `IncidentLog`")]
    pub fn unclean_recovery(&self, partition: PartitionId, leader: &str) {
        self.repaired(Repairs::unclean_recovery(partition, leader));
    }

    /// Says that this node has started with logs that were deleted or replaced by an older copy, of
    /// which `first` is one.
    #[deprecated(note = "`Monitor` reads the node's `IncidentLog`")]
    pub fn logs_rolled_back(&self, first: PartitionId) {
        self.repaired(Repairs::logs_rolled_back(first));
    }
}
