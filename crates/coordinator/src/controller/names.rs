//! The words for brokers, partitions and reasons in the audit log and in the status.

use rivven_core_types::{BrokerId, MoveReason, PartitionId};
use rivven_metadata::ClusterState;

/// Gives brokers and partitions their names.
#[derive(Clone, Copy)]
pub(crate) struct Names<'a>(pub(crate) &'a ClusterState);

impl Names<'_> {
    pub(crate) fn node(self, id: BrokerId) -> String {
        (self.0.broker(id)).map_or_else(
            || format!("broker {id}"),
            |broker| broker.info.name.to_string(),
        )
    }

    pub(crate) fn partition(self, id: &PartitionId) -> String {
        (self.0.topic_by_id(&id.topic)).map_or_else(
            || id.to_string(),
            |topic| format!("{}-{}", topic.name, id.index),
        )
    }
}

pub(crate) const fn purpose(reason: MoveReason) -> &'static str {
    match reason {
        MoveReason::Repair => "to repair a lost replica",
        MoveReason::Relieve => "to relieve a full disk",
        MoveReason::Rack => "to spread the replicas over racks",
        MoveReason::Fill => "to fill a node",
        MoveReason::Traffic => "to even out the traffic",
        MoveReason::Drain => "for a drain",
        _ => "for a rebalance",
    }
}
