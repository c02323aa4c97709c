//! Converts between the policy's times out of sync and the dates that the metadata stores.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{BrokerId, PartitionId, UnixMillis, limits};
use rivven_metadata::{BalancerCommand, ClusterState, MetadataLevel};
use rivven_placement::balancer::Absence;

pub(super) fn stored(state: &ClusterState, wall: UnixMillis) -> Vec<Absence> {
    let absence = |(partition, broker, since): (PartitionId, BrokerId, UnixMillis)| {
        // An earlier controller's clock may be ahead of this one.
        let millis = u64::try_from(wall.0.saturating_sub(since.0)).unwrap_or(0);
        Absence::new(partition, broker, Duration::from_millis(millis))
    };
    state.absences().map(absence).collect()
}

/// The commands that store `absences`. The replicas that a broker has lost together share one.
pub(super) fn commands(
    state: &ClusterState,
    absences: &[Absence],
    wall: UnixMillis,
) -> Vec<BalancerCommand> {
    if state.level() < MetadataLevel::SIXTEENTH {
        return Vec::new();
    }
    let mut groups: BTreeMap<(BrokerId, Duration), Vec<PartitionId>> = BTreeMap::new();
    for absence in absences {
        groups
            .entry((absence.node, absence.time))
            .or_default()
            .push(absence.partition);
    }
    let mut commands = Vec::new();
    for ((broker, time), partitions) in groups {
        let millis = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        for chunk in partitions.chunks(limits::MAX_PARTITIONS_PER_REQUEST) {
            commands.push(BalancerCommand::NoteAbsent {
                broker,
                since: UnixMillis(wall.0.saturating_sub(millis)),
                partitions: chunk.to_vec(),
            });
        }
    }
    commands
}
