//! Tells the log store how far a replica has caught up, before the leader hears of it.
//!
//! The periodic checkpoint is enough for a replica in the ISR, because it misses only recent
//! records. A replica that catches up gains old records between two checkpoints, and the checkpoint
//! would not reveal a rollback that loses them.
//!
//! The first record that is committed after a truncation is recorded at once too. Its leader epoch
//! reveals a copy of the log that still has the truncated records.

use rivven_core_types::{BrokerId, LogStore, Offset, ReplicaLog};

use super::replica::Replica;
use crate::core::PartitionReplica;

/// A replica's offsets before or after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Offsets {
    high_watermark: Offset,
    log_end: Offset,
}

impl Offsets {
    pub(super) fn of(core: &PartitionReplica, log: &dyn ReplicaLog) -> Self {
        Self {
            high_watermark: core.high_watermark(),
            log_end: log.log_end(),
        }
    }

    pub(super) fn commits_beyond(self, offset: Offset) -> bool {
        self.high_watermark > offset
    }
}

pub(super) fn record(store: &dyn LogStore, me: BrokerId, replica: &mut Replica, before: Offsets) {
    let after = Offsets::of(&replica.core, &*replica.log);
    if after == before {
        return;
    }
    let state = replica.core.record();
    // The metadata may be stale, but a member of the ISR never lacks committed records.
    let is_catching_up = replica.core.follows().is_some()
        && (after.high_watermark > before.log_end || !state.isr.contains(&me));
    if after.log_end < before.log_end {
        replica.old_records_end = after.log_end.checked_add(1).unwrap_or(Offset::MAX);
    } else if is_catching_up {
        replica.old_records_end = replica.old_records_end.max(after.log_end);
    }
    let commits_old = before.high_watermark < after.high_watermark.min(replica.old_records_end);
    if commits_old || after.log_end < before.log_end {
        store.record_catch_up(state.id, after.high_watermark, after.log_end);
        replica.has_unsynced_catch_up |= is_catching_up;
    }
}
