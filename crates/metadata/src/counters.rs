//! Moves producer ids and leader epochs past those that the metadata has forgotten.
//!
//! Metadata that has gone back in time would issue them again. A leader takes the batches of a
//! reissued producer id for duplicates, and replicas take the records of a reissued epoch for equal.

use rivven_core_types::{LeaderEpoch, LogIndex, PartitionState, ProducerId};
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::levels::MetadataLevel;
use crate::state::ClusterState;

/// The n-th recovery moves the leader epochs to n times this, as it does the Raft terms.
const EPOCHS_PER_RECOVERY: i32 = 1_000_000;
/// The n-th recovery moves the producer ids to at least n times this.
const IDS_PER_RECOVERY: i64 = 1 << 40;
/// How far the counters move beyond what a log has shown. Other logs may have seen a little more.
const EPOCH_MARGIN: i32 = 1_000;
const ID_MARGIN: i64 = 1 << 24;
/// No command moves the leader epochs further, so that half of them are left.
const MAX_EPOCH: i32 = i32::MAX / 2;

/// The argument of [`Command::RaiseCounters`]: the lowest values that the counters may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counters {
    next_producer_id: ProducerId,
    /// For all partitions.
    leader_epoch: LeaderEpoch,
    /// Whether the command is allowed at any metadata level.
    is_after_recovery: bool,
}

impl Counters {
    /// No command moves the producer ids further. A client can write batches with any id, and must
    /// not be able to use them up.
    pub const MAX_PRODUCER_ID: ProducerId = ProducerId::new(i64::MAX / 2);

    /// The counters after the n-th restore or recovery from a lost quorum.
    ///
    /// A backup may have any metadata level, so this command is allowed at all of them. Propose it
    /// only if every member of the Raft group supports level 10.
    pub fn after_recovery(state: &ClusterState, n: u64) -> Self {
        let n = i32::try_from(n).unwrap_or(i32::MAX);
        let skipped = state.next_producer_id().get().saturating_add(ID_MARGIN);
        Self {
            next_producer_id: ProducerId::new(
                skipped.max(IDS_PER_RECOVERY.saturating_mul(n.into())),
            ),
            leader_epoch: LeaderEpoch::new(EPOCHS_PER_RECOVERY.saturating_mul(n)),
            is_after_recovery: true,
        }
    }

    /// The counters beyond a producer id and a leader epoch that logs hold, and that `state` has not
    /// issued. An epoch proves that ids were forgotten too.
    pub fn beyond(
        state: &ClusterState,
        producer: Option<ProducerId>,
        epoch: Option<LeaderEpoch>,
    ) -> Self {
        let highest = producer.unwrap_or_else(|| state.next_producer_id()).get();
        let epoch = epoch.map_or(0, |epoch| epoch.get().saturating_add(EPOCH_MARGIN));
        Self {
            next_producer_id: ProducerId::new(highest.saturating_add(ID_MARGIN)),
            leader_epoch: LeaderEpoch::new(epoch),
            is_after_recovery: false,
        }
    }

    /// See [`Command::level`].
    pub(crate) const fn level(&self) -> MetadataLevel {
        if self.is_after_recovery {
            MetadataLevel::FIRST
        } else {
            MetadataLevel::TENTH
        }
    }

    /// Applies the command. Applying it again changes nothing.
    pub(crate) fn raise(self, state: &mut ClusterState, index: LogIndex) {
        let next = self.next_producer_id.min(Self::MAX_PRODUCER_ID);
        state.set_next_producer_id(state.next_producer_id().max(next));
        let leader_epoch = self.leader_epoch.min(LeaderEpoch::new(MAX_EPOCH));
        let behind = state.partitions().filter(|p| p.leader_epoch < leader_epoch);
        let behind: Vec<PartitionState> = behind.cloned().collect();
        for mut partition in behind {
            let epoch = partition.partition_epoch;
            partition.partition_epoch = epoch.next().unwrap_or(epoch);
            partition.leader_epoch = leader_epoch;
            state.put_partition(partition, index);
        }
    }
}

impl From<Counters> for Command {
    fn from(counters: Counters) -> Self {
        Self::RaiseCounters(counters)
    }
}
