//! A rollback of logs that is too short for the node to notice.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{LeaderEpoch, Offset, PartitionId};
use rivven_isr::{PartitionStatus, ReplicaRole};

use super::context::RunContext;

/// A node may not notice a copy of its logs that is younger than this.
const NOTICED_AGE: Duration = Duration::from_secs(5);

/// The replicas at the moment when a node's logs went back by less than five seconds.
#[derive(Debug, Clone)]
pub(crate) struct RecentCopy {
    /// The node and the process instance of each replica.
    replicas: BTreeMap<PartitionId, BTreeMap<usize, u64>>,
    /// The committed end of each partition at that moment. It is empty after a clean stop.
    committed: BTreeMap<PartitionId, Offset>,
    /// The leader epoch and the log end with which the node last led without all of those records.
    led_behind: BTreeMap<PartitionId, (LeaderEpoch, Offset)>,
}

impl RecentCopy {
    /// Returns `None` if a node must notice a copy of this age.
    pub(crate) fn of_age(ctx: &RunContext, age: Duration, stops_cleanly: bool) -> Option<Self> {
        if age >= NOTICED_AGE {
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
        if !stops_cleanly {
            for partition in replicas.keys() {
                committed.insert(*partition, ctx.history().seen(*partition).committed);
            }
        }
        Some(Self {
            replicas,
            committed,
            led_behind: BTreeMap::new(),
        })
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

    /// Whether node `n` got its replica later, and all replicas of that moment have crashed since.
    /// It may then have copied the older log, and no running replica knows of a longer one.
    pub(crate) fn may_have_spread(
        &self,
        ctx: &RunContext,
        partition: PartitionId,
        n: usize,
    ) -> bool {
        let replicas = self.replicas.get(&partition);
        let is_new = replicas.is_some_and(|replicas| !replicas.contains_key(&n));
        is_new && self.have_all_crashed(ctx, partition)
    }

    /// Whether all replicas of that moment have crashed since.
    pub(crate) fn have_all_crashed(&self, ctx: &RunContext, partition: PartitionId) -> bool {
        let Some(replicas) = self.replicas.get(&partition) else {
            return false;
        };
        let cluster = ctx.cluster();
        let mut earlier = replicas.iter();
        earlier.all(|(node, instance)| cluster.nodes[*node].instance != *instance)
    }
}
