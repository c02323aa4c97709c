//! One open replica in a shard.

use rivven_core_types::{FlushTicket, Offset, PartitionId, ReplicaLog};

use super::positions::SentPositions;
use crate::core::PartitionReplica;
use crate::driver::api::events::ReplicaEvent;
use crate::driver::fetch::session::Watchers;
use crate::driver::shard::committed_tail::TailCopy;

/// A replica's state machine and its log.
pub(crate) struct Replica {
    pub(crate) core: PartitionReplica,
    pub(crate) log: Box<dyn ReplicaLog>,
    /// The follower sessions to notify when this log changes.
    pub(crate) watchers: Watchers,
    pub(crate) sent: SentPositions,
    /// The copy of committed records that are about to be truncated.
    pub(crate) tail_copy: Option<Box<TailCopy>>,
    /// Whether the topic has `retention.bytes`.
    pub(crate) has_size_limit: bool,
    /// The end of the records that were found on disk or fetched outside the ISR. They may have been
    /// committed long ago. After a truncation it includes the first offset that is written again.
    pub(super) old_records_end: Offset,
    /// Whether the next flush must also call `LogStore::sync_catch_ups`.
    pub(super) has_unsynced_catch_up: bool,
    /// Distinguishes this opening of the log from earlier ones, whose flushes may finish late.
    instance: u32,
    is_flushing: bool,
    is_offline_reported: bool,
}

impl Replica {
    pub(super) fn new(core: PartitionReplica, log: Box<dyn ReplicaLog>, instance: u32) -> Self {
        Self {
            old_records_end: log.log_end(),
            has_unsynced_catch_up: false,
            core,
            log,
            watchers: Watchers::default(),
            sent: SentPositions::default(),
            tail_copy: None,
            has_size_limit: false,
            instance,
            is_flushing: false,
            is_offline_reported: false,
        }
    }

    pub(crate) const fn instance(&self) -> u32 {
        self.instance
    }

    pub(super) const fn is_flushing(&self) -> bool {
        self.is_flushing
    }

    /// Starts a flush, unless the log needs none. No other may be in flight.
    pub(super) fn begin_flush(&mut self) -> Option<FlushTicket> {
        self.log.begin_flush().inspect(|_| self.is_flushing = true)
    }

    /// Ends the flush in flight. Returns `false` for a flush of an earlier opening of the log.
    pub(super) const fn end_flush(&mut self, instance: u32) -> bool {
        let is_current = self.instance == instance;
        self.is_flushing &= !is_current;
        is_current
    }

    /// Returns an `Offline` event on the first call after the replica went offline.
    pub(super) fn take_offline_event(&mut self, partition: PartitionId) -> Option<ReplicaEvent> {
        if !self.core.is_offline() || std::mem::replace(&mut self.is_offline_reported, true) {
            return None;
        }
        let status = self.core.status(&*self.log);
        Some(ReplicaEvent::Offline {
            partition,
            is_corrupt: status.corrupt,
            error: status.offline_reason.unwrap_or_default(),
        })
    }
}
