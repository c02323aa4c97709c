//! The log lines that tell an operator how a recovery has ended, or what blocks it.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, PartitionId};
use rivven_metadata::{ClusterState, CommandResult};

use super::Claims;
use crate::broker::partition_events::Topic;

/// The field `unclean_recovery` makes the line a notice of the node.
pub(super) fn log_recovery(partition: PartitionId, result: &CommandResult, state: &ClusterState) {
    let topic = state.topic_by_id(&partition.topic).map(|t| t.name.as_str());
    let leader = if let CommandResult::PartitionElected { partition } = result {
        partition.leader.and_then(|id| state.broker(id))
    } else {
        None
    };
    let leader = leader.map(|broker| broker.info.name.as_str());
    tracing::warn!(
        topic, %partition, leader, unclean_recovery = true,
        "recovered from the longest log left; records that no log has are lost"
    );
}

/// Logs the offline logs that block a recovery, except those already in `reported`. Returns all of
/// them.
pub(super) fn report_offline_logs(
    claims: &Claims,
    reported: &BTreeSet<(PartitionId, BrokerId)>,
    state: &ClusterState,
) -> BTreeSet<(PartitionId, BrokerId)> {
    let offline = claims.iter().filter(|(_, claim)| claim.is_none());
    let is_awaited = |(id, broker): &(PartitionId, BrokerId)| {
        let partition = state.partition(id);
        partition.is_some_and(|p| p.last_known_isr.contains(broker))
    };
    let offline = offline.map(|(replica, _)| *replica).filter(is_awaited);
    let offline: BTreeSet<_> = offline.collect();
    for (partition, broker) in offline.difference(reported) {
        tracing::error!(
            topic = %Topic(state, partition), %partition, %broker,
            "a partition cannot recover: a log of its last in-sync set is offline. Repair or salvage that log, \
             or elect another replica in an unclean election"
        );
    }
    offline
}
