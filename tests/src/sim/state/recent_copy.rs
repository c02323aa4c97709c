//! A rollback of logs that is too short for the node to notice.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::PartitionId;

use super::context::RunContext;

/// A node may not notice a copy of its logs that is younger than this.
const NOTICED_AGE: Duration = Duration::from_secs(5);

/// The replicas at the moment when a node's logs went back by less than five seconds.
#[derive(Debug, Clone)]
pub(crate) struct RecentCopy {
    /// The node and the process instance of each replica.
    replicas: BTreeMap<PartitionId, BTreeMap<usize, u64>>,
}

impl RecentCopy {
    /// Returns `None` if a node must notice a copy of this age.
    pub(crate) fn of_age(ctx: &RunContext, age: Duration) -> Option<Self> {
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
        Some(Self { replicas })
    }

    /// Whether node `n` got its replica later, and all replicas of that moment have crashed since.
    /// It may then have copied the older log, and no running replica knows of a longer one.
    pub(crate) fn may_have_spread(
        &self,
        ctx: &RunContext,
        partition: PartitionId,
        n: usize,
    ) -> bool {
        let Some(replicas) = self.replicas.get(&partition) else {
            return false;
        };
        let cluster = ctx.cluster();
        let mut earlier = replicas.iter();
        earlier.all(|(node, instance)| *node != n && cluster.nodes[*node].instance != *instance)
    }
}
