//! Replica events that an operator should know about. This module counts truncations and offline
//! replicas in metrics. The manager's owner logs those, because it knows the topic names.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use rivven_core_types::transaction::Producer;
use rivven_core_types::{Offset, PartitionId, Unpoisoned, watch};

/// Maximum events queued per shard, and per stream.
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

/// The result of [`crate::ReplicationManager::take_events`], and an item of a
/// [`ReplicaEventStream`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaEvents {
    /// The events, oldest first.
    pub events: Vec<ReplicaEvent>,
    /// How many later events were dropped because the queue was full.
    pub dropped: u64,
}

impl ReplicaEvents {
    fn push(&mut self, event: ReplicaEvent) {
        if self.events.len() < MAX_EVENTS {
            self.events.push(event);
        } else {
            self.dropped += 1;
        }
    }
}

/// A stream of replica events, from [`crate::ReplicationManager::replica_events`].
///
/// Each item holds the events since the previous one, and at least one. A slow reader never blocks
/// replication: beyond 65,536 unread events, further ones are only counted.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReplicaEventStream {
    unread: Arc<Mutex<ReplicaEvents>>,
    signal: watch::Receiver<()>,
}

impl ReplicaEventStream {
    pub(crate) fn new<'a>(queues: impl Iterator<Item = &'a EventQueue>) -> Self {
        let (unread, sender) = (Arc::default(), watch::Sender::new(()));
        let signal = sender.subscribe();
        for queue in queues {
            let mut queue = queue.lock();
            queue
                .streams
                .retain(|(unread, _)| unread.strong_count() > 0);
            if !queue.is_closed {
                queue
                    .streams
                    .push((Arc::downgrade(&unread), sender.clone()));
            }
        }
        Self { unread, signal }
    }

    /// Waits for the next events. Returns `None` once the manager has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<ReplicaEvents> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for ReplicaEventStream {
    type Item = ReplicaEvents;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ReplicaEvents>> {
        while ready!(Pin::new(&mut self.signal).poll_next(cx)).is_some() {
            let unread = std::mem::take(&mut *self.unread.lock().unpoisoned());
            if !unread.events.is_empty() {
                return Poll::Ready(Some(unread));
            }
        }
        Poll::Ready(None)
    }
}

/// The events of one shard.
#[derive(Debug, Default)]
pub(crate) struct EventQueue(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    untaken: ReplicaEvents,
    /// The unread events of each stream, and the signal that wakes it.
    streams: Vec<(Weak<Mutex<ReplicaEvents>>, watch::Sender<()>)>,
    is_closed: bool,
}

impl EventQueue {
    fn lock(&self) -> MutexGuard<'_, Queue> {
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
        let mut queue = self.lock();
        for (unread, signal) in &queue.streams {
            if let Some(unread) = unread.upgrade() {
                unread.lock().unpoisoned().push(event.clone());
                signal.send_replace(());
            }
        }
        queue.untaken.push(event);
    }

    /// Ends the streams.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.is_closed = true;
        queue.streams.clear();
    }

    /// Moves the queued events to `all`.
    pub(crate) fn drain_into(&self, all: &mut ReplicaEvents) {
        let waiting = std::mem::take(&mut self.lock().untaken);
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
