//! Detects that this node is partitioned from the cluster and is a partition's leader only
//! according to its own stale metadata.

use std::time::Duration;

use rivven_core_types::{BrokerId, PartitionId};

use super::ClusterCoordinator;

/// How often a waiting caller checks again.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl ClusterCoordinator {
    /// Whether this node leads `partition` according to its own metadata, but has lost the
    /// controller and cannot commit records. It cannot commit if an in-sync follower has stopped
    /// fetching or the ISR is below its minimum, because only the controller can change the ISR.
    /// Another leader has probably been elected, and clients should look for it.
    pub fn is_isolated_leader(&self, partition: PartitionId) -> bool {
        let session = self.session();
        let Some(local) = session.local.filter(|_| session.is_lost) else {
            return false;
        };
        let state = self.cluster_state();
        let Some(record) = state
            .partition(&partition)
            .filter(|p| p.leader == Some(local.id))
        else {
            return false;
        };
        let config = self.config();
        let period = config
            .session
            .timeout
            .max(config.replication.fetch_max_wait * 2);
        let is_silent = |id: &BrokerId| {
            let follower = state.broker(*id).filter(|_| *id != local.id);
            follower.is_some_and(|follower| self.replicas().is_silent(&follower.info.name, period))
        };
        record.is_under_min_isr() || record.isr.iter().any(is_silent)
    }

    /// Waits until [`Self::is_isolated_leader`] is true.
    pub async fn wait_until_isolated_leader(&self, partition: PartitionId) {
        while !self.is_isolated_leader(partition) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
