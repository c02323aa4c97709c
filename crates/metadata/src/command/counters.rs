//! Moves producer ids and leader epochs past those that the metadata has lost, as after a restore.
//!
//! Metadata that has gone back in time would issue the same ids and epochs again. A leader would
//! then treat the batches of a reissued producer id as duplicates, and replicas would treat
//! different records of a reissued epoch as equal.

use rivven_core_types::{LeaderEpoch, ProducerId};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::levels::MetadataLevel;

/// The n-th recovery moves the leader epochs to n times this, as it does the Raft terms.
const EPOCHS_PER_RECOVERY: i32 = 1_000_000;
/// The n-th recovery moves the producer ids to at least n times this.
const IDS_PER_RECOVERY: i64 = 1 << 40;
/// How far the counters move beyond what a log has shown. Other logs may have seen a little more.
const EPOCH_MARGIN: i32 = 1_000;
const ID_MARGIN: i64 = 1 << 24;

/// The argument of [`Command::RaiseCounters`]: the lowest values that the counters may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counters {
    pub(crate) next_producer_id: ProducerId,
    /// The lowest leader epoch, for all partitions.
    pub(crate) leader_epoch: LeaderEpoch,
    /// Whether the command is allowed at any metadata level.
    is_after_recovery: bool,
}

impl Counters {
    /// The highest value that a command can raise the next producer id to. A client can write
    /// batches with any id, and must not be able to use up the ids that way.
    pub const MAX_PRODUCER_ID: ProducerId = ProducerId::new(i64::MAX / 2);

    /// The counters after the n-th restore or recovery from a lost quorum. `next_producer_id` is that
    /// of the current state.
    ///
    /// A backup may have any metadata level, so this command is allowed at all of them. Propose it
    /// only if every member of the Raft group supports level 10.
    pub fn after_recovery(next_producer_id: ProducerId, n: u64) -> Self {
        let n = i32::try_from(n).unwrap_or(i32::MAX);
        let skipped = next_producer_id.get().saturating_add(ID_MARGIN);
        Self {
            next_producer_id: ProducerId::new(
                skipped.max(IDS_PER_RECOVERY.saturating_mul(n.into())),
            ),
            leader_epoch: LeaderEpoch::new(EPOCHS_PER_RECOVERY.saturating_mul(n)),
            is_after_recovery: true,
        }
    }

    /// The counters beyond a producer id and a leader epoch that logs may hold.
    pub fn beyond(producer: ProducerId, epoch: Option<LeaderEpoch>) -> Self {
        let epoch = epoch.map_or(0, |epoch| epoch.get().saturating_add(EPOCH_MARGIN));
        Self {
            next_producer_id: ProducerId::new(producer.get().saturating_add(ID_MARGIN)),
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
}

impl From<Counters> for Command {
    fn from(counters: Counters) -> Self {
        Self::RaiseCounters(counters)
    }
}
