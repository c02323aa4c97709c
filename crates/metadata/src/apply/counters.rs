//! Raises the next producer id and the leader epochs.

use rivven_core_types::{LeaderEpoch, LogIndex, PartitionState};

use crate::command::counters::Counters;
use crate::result::CommandResult;
use crate::state::ClusterState;

/// The highest leader epoch that a command can raise the epochs to. It leaves half of the range for
/// elections.
pub(super) const MAX_EPOCH: LeaderEpoch = LeaderEpoch::new(i32::MAX / 2);

/// Idempotent.
pub(super) fn raise(state: &mut ClusterState, index: LogIndex, to: Counters) -> CommandResult {
    let next = to.next_producer_id.min(Counters::MAX_PRODUCER_ID);
    state.set_next_producer_id(state.next_producer_id().max(next));
    let leader_epoch = to.leader_epoch.min(MAX_EPOCH);
    let behind = state.partitions().filter(|p| p.leader_epoch < leader_epoch);
    let behind: Vec<PartitionState> = behind.cloned().collect();
    for mut partition in behind {
        let epoch = partition.partition_epoch;
        partition.partition_epoch = epoch.next().unwrap_or(epoch);
        partition.leader_epoch = leader_epoch;
        state.put_partition(partition, index);
    }
    CommandResult::CountersRaised
}
