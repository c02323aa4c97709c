//! Tells an operator how a recovery has ended, or what blocks it.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, Gather as _, PartitionId};
use rivven_metadata::{ClusterState, CommandResult};

use super::Claims;
use crate::broker::partition_events::Topic;
use crate::incidents::{Incident, IncidentLog};

pub(super) fn report_recovery(
    result: &CommandResult,
    state: &ClusterState,
    incidents: &IncidentLog,
) {
    crate::metrics::PARTITION_RECOVERIES.get().increment(1);
    let CommandResult::PartitionElected { partition } = result else {
        return;
    };
    let Some(leader) = partition.leader.and_then(|id| state.broker(id)) else {
        return;
    };
    let (partition, leader) = (partition.id, leader.info.name.clone());
    tracing::warn!(
        topic = %Topic(state, &partition), %partition, %leader,
        "recovered from the longest log left; records that no log has are lost"
    );
    incidents.raise(Incident::UncleanRecovery { partition, leader });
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
    let offline: BTreeSet<_> = offline.gather();
    for (partition, broker) in offline.difference(reported) {
        tracing::error!(
            topic = %Topic(state, partition), %partition, %broker,
            "a partition cannot recover: a log of its last in-sync set is offline. Repair or salvage that log, \
             or elect another replica in an unclean election"
        );
    }
    offline
}
