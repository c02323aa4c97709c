//! Replica events that an operator should know about. This module counts truncations and offline
//! replicas in metrics. The manager's owner logs those, because it knows the topic names.

use std::sync::{Mutex, MutexGuard};

use rivven_core_types::transaction::Producer;
use rivven_core_types::{Offset, PartitionId, Unpoisoned};

/// Maximum events queued per shard.
const MAX_EVENTS: usize = 65_536;

/// Why a replica removed records from its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TruncationReason {
    /// The leader's log has different records at these offsets, or none.
    Diverged,
    /// The leader has deleted the records that follow this log's end.
    BehindLogStart,
    /// The leader has dropped tombstones that this log lacks, so it is copied again.
    MissedTombstones,
}

impl TruncationReason {
    const ALL: [Self; 3] = [Self::Diverged, Self::BehindLogStart, Self::MissedTombstones];

    /// The reason as a metric label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::BehindLogStart => "behind_log_start",
            Self::MissedTombstones => "missed_tombstones",
        }
    }
}

/// An event of a local replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaEvent {
    /// Records were removed from the log, other than by retention or a client's request.
    #[non_exhaustive]
    Truncated {
        /// The partition.
        partition: PartitionId,
        /// The cause.
        reason: TruncationReason,
        /// The log end offset before the truncation.
        old_end: Offset,
        /// The log end offset after the truncation.
        new_end: Offset,
        /// How many of the removed records this replica knew to be committed, although the leader
        /// lacks them. It is above 0 only after an unclean election, or after every in-sync replica
        /// has lost its data.
        committed_records: u64,
        /// Whether the log store has a copy of the removed records
        /// ([`LogStore::keep_truncated`](rivven_core_types::LogStore::keep_truncated)).
        is_kept: bool,
    },
    /// The log failed or could not be opened.
    #[non_exhaustive]
    Offline {
        /// The partition.
        partition: PartitionId,
        /// Whether corruption is the cause. Otherwise the disk has failed.
        is_corrupt: bool,
        /// The error.
        error: String,
    },
    /// The leader has aborted a transaction that the coordinator does not know.
    #[non_exhaustive]
    OrphanAborted {
        /// The partition.
        partition: PartitionId,
        /// The transaction's producer.
        producer: Producer,
        /// The offset of its first record in the partition.
        first_offset: Offset,
    },
    /// A corrupt log was removed, to be fetched again from the leader.
    #[non_exhaustive]
    CorruptionRepaired {
        /// The partition.
        partition: PartitionId,
    },
}

/// The result of [`crate::ReplicationManager::take_events`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaEvents {
    /// The events, oldest first.
    pub events: Vec<ReplicaEvent>,
    /// How many later events were dropped because the queue was full.
    pub dropped: u64,
}

/// The events of one shard.
#[derive(Debug, Default)]
pub(crate) struct EventQueue(Mutex<ReplicaEvents>);

impl EventQueue {
    fn lock(&self) -> MutexGuard<'_, ReplicaEvents> {
        self.0.lock().unpoisoned()
    }

    pub(crate) fn push(&self, event: ReplicaEvent) {
        match &event {
            ReplicaEvent::Truncated {
                reason,
                committed_records,
                ..
            } => {
                crate::metrics::TRUNCATIONS
                    .with([reason.as_str()])
                    .increment(1);
                crate::metrics::COMMITTED_TRUNCATIONS
                    .get()
                    .increment(u64::from(*committed_records > 0));
            }
            ReplicaEvent::Offline { is_corrupt, .. } => offline_counter(*is_corrupt).increment(1),
            ReplicaEvent::OrphanAborted { .. } | ReplicaEvent::CorruptionRepaired { .. } => {}
        }
        let mut waiting = self.lock();
        if waiting.events.len() < MAX_EVENTS {
            waiting.events.push(event);
        } else {
            waiting.dropped += 1;
        }
    }

    /// Moves the queued events to `all`.
    pub(crate) fn drain_into(&self, all: &mut ReplicaEvents) {
        let waiting = std::mem::take(&mut *self.lock());
        all.events.extend(waiting.events);
        all.dropped += waiting.dropped;
    }
}

fn offline_counter(is_corrupt: bool) -> rivven_core_types::metrics::Counter {
    let reason = if is_corrupt { "corrupt" } else { "io_error" };
    crate::metrics::OFFLINE_REPLICAS.with([reason])
}

/// Creates the counters at 0, so that an alert on their increase sees the first event.
pub(crate) fn register_counters() {
    for reason in TruncationReason::ALL {
        crate::metrics::TRUNCATIONS
            .with([reason.as_str()])
            .increment(0);
    }
    crate::metrics::COMMITTED_TRUNCATIONS.get().increment(0);
    offline_counter(true).increment(0);
    offline_counter(false).increment(0);
}
