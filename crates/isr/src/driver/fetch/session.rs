//! The leader's side of fetch sessions (KIP-227). A session tracks the follower's positions and the
//! partitions that have new data, so the cost of a fetch depends on what changed rather than on the
//! number of partitions.
//!
//! A follower includes a partition when its position has changed, and the leader reads it at once.
//! If there is nothing to send, the partition waits until its log grows and then enters the ready
//! queue. That queue is first in, first out, so a busy partition cannot starve the others.
//!
//! A partition that was in a response is not read again until the follower includes it. Each fetch
//! identifies the last response that arrived, and the partitions of a lost response become ready
//! again.
//!
//! *Pipelined* polls are served in the order of their sequence numbers, and none is lost. A partition is then read on
//! until the follower confirms one of its responses without including it; see `in_transit`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use rivven_core_types::{
    BrokerId, MonoTime, NodeEpoch, Offset, PartitionId, RpcResponse, Unpoisoned,
};
use rustc_hash::FxHashSet;
use tokio::sync::Notify;

use super::pieces::{Oversized, Piece};
use super::protocol::{FetchEntry, FetchHeader, Premise};
use crate::core::FetchPosition;
pub(crate) use table::Table;

mod in_transit;
mod table;

/// Maximum partitions in one session.
pub(crate) const MAX_SESSION_PARTITIONS: usize = 200_000;
/// The capacity to which the ready queue shrinks after a burst.
const IDLE_CAPACITY: usize = 64;

/// A follower's fetch position for one partition, and the number of the fetch that reported it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportedPosition {
    pub(crate) entry: FetchEntry,
    pub(crate) session_epoch: u64,
    /// The follower's position after the responses in transit, if there are any.
    pub(crate) ahead: Option<FetchPosition>,
}

impl ReportedPosition {
    /// Where the records of the next response begin.
    pub(crate) fn next(&self) -> Premise {
        let position = self.ahead.unwrap_or(self.entry.position);
        let horizon = if position.fetch_offset < self.entry.horizon {
            self.entry.horizon
        } else {
            Offset::ZERO
        };
        Premise { position, horizon }
    }
}

/// A follower's session with this leader. Each of its fetchers has at most one, and a new session
/// replaces the old.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) broker: BrokerId,
    pub(crate) node_epoch: NodeEpoch,
    pub(crate) id: u64,
    /// The sequence number of the newest fetch. Older fetches that are still waiting are
    /// superseded.
    newest: Mutex<Option<u64>>,
    polled_at_nanos: AtomicU64,
    ready: Mutex<Ready>,
    /// Woken when a partition becomes ready, or a newer fetch arrives.
    pub(crate) wake: Notify,
    /// Woken when a pipelined poll has got its response.
    responded: Notify,
    /// Locked by the fetch that is being served.
    pub(crate) table: tokio::sync::Mutex<Table>,
    pub(crate) oversized: Oversized,
}

/// The partitions that have something to send.
#[derive(Debug, Default)]
struct Ready {
    queue: VecDeque<PartitionId>,
    queued: FxHashSet<PartitionId>,
    /// Partitions that are left for a later response, because only their high watermark changed or
    /// the follower accepts no records.
    deferred: FxHashSet<PartitionId>,
    /// Partitions to include in the response even if unchanged, so that the follower sends their
    /// positions again.
    forced: BTreeSet<PartitionId>,
    /// The follower accepts no records because its disk is almost full.
    is_paused: bool,
    /// Partitions with unsent records, which become ready when the follower accepts records again.
    withheld: BTreeSet<PartitionId>,
}

impl Ready {
    fn queue(&mut self, partition: PartitionId) {
        if self.queued.insert(partition) {
            self.queue.push_back(partition);
        }
    }
}

/// Why a fetch in a session is rejected. Nothing changed, and the follower opens a new session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("the fetch session is not known, or has been replaced")]
    Unknown,
    #[error("a newer fetch of the session has arrived")]
    Superseded,
    #[error("the fetch session would have more than {MAX_SESSION_PARTITIONS} partitions")]
    TooLarge,
    #[error("the pipelined fetch is not the next of its session")]
    OutOfTurn,
}

/// The sessions of all followers.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<(BrokerId, u8), Arc<Session>>>);

impl Sessions {
    /// A piece of a response that one of the broker's sessions holds.
    pub(crate) fn piece(&self, broker: BrokerId, wanted: Piece) -> Option<RpcResponse> {
        let sessions = self.0.lock().unpoisoned();
        let mut its_own = sessions.range((broker, 0)..=(broker, u8::MAX));
        its_own.find_map(|(_, session)| session.oversized.piece(wanted))
    }

    /// Returns the fetch's session, and opens it if the sequence number is 0. Fails for a session
    /// that is unknown or older than the current one; the follower must then start a new session.
    pub(crate) fn of(
        &self,
        broker: BrokerId,
        header: &FetchHeader,
    ) -> Result<Arc<Session>, SessionError> {
        let mut sessions = self.0.lock().unpoisoned();
        let key = (header.node_epoch, header.session_id);
        if let Some(session) = sessions.get(&(broker, header.fetcher)) {
            let known = (session.node_epoch, session.id);
            if known == key {
                return Ok(Arc::clone(session));
            }
            if known > key {
                return Err(SessionError::Unknown);
            }
        }
        if header.sequence != 0 {
            return Err(SessionError::Unknown);
        }
        let session = Arc::new(Session {
            broker,
            node_epoch: header.node_epoch,
            id: header.session_id,
            newest: Mutex::default(),
            polled_at_nanos: AtomicU64::new(0),
            ready: Mutex::default(),
            wake: Notify::new(),
            responded: Notify::new(),
            table: tokio::sync::Mutex::default(),
            oversized: Oversized::default(),
        });
        // Drop the broker's sessions from earlier node epochs. A restarted broker reuses the
        // `session_epoch` numbers that identify the pieces of a response.
        sessions.retain(|(of, fetcher), other| {
            *of != broker || *fetcher == header.fetcher || other.node_epoch >= header.node_epoch
        });
        if let Some(before) = sessions.insert((broker, header.fetcher), Arc::clone(&session)) {
            // Supersede any fetch that is still waiting in the old session.
            *before.newest() = Some(u64::MAX);
            before.wake.notify_one();
        }
        Ok(session)
    }
}

impl Session {
    fn newest(&self) -> MutexGuard<'_, Option<u64>> {
        self.newest.lock().unpoisoned()
    }

    fn ready(&self) -> MutexGuard<'_, Ready> {
        self.ready.lock().unpoisoned()
    }

    /// Records a fetch's arrival and supersedes older fetches. Fails if this fetch is itself
    /// superseded.
    pub(crate) fn arrive(&self, sequence: u64, now: MonoTime) -> Result<(), SessionError> {
        let mut newest = self.newest();
        if newest.is_some_and(|newest| sequence <= newest) {
            return Err(SessionError::Superseded);
        }
        *newest = Some(sequence);
        drop(newest);
        self.note_poll(now);
        self.wake.notify_one();
        Ok(())
    }

    /// Records a pipelined poll's arrival, and waits until the poll before it has got its response.
    pub(crate) async fn await_turn(
        &self,
        sequence: u64,
        now: MonoTime,
    ) -> Result<(), SessionError> {
        // A later poll may have arrived first. Either ends the wait of the polls before it.
        let _overtaken = self.arrive(sequence, now);
        loop {
            let responded = self.responded.notified();
            if self.table.lock().await.take_turn(sequence)? {
                return Ok(());
            }
            responded.await;
        }
    }

    /// Whether a newer fetch has arrived.
    pub(crate) fn is_superseded(&self, sequence: u64) -> bool {
        self.newest().is_some_and(|newest| sequence < newest)
    }

    fn note_poll(&self, now: MonoTime) {
        let nanos = u64::try_from(now.since_origin().as_nanos()).unwrap_or(u64::MAX);
        let _before = self.polled_at_nanos.fetch_max(nanos, Ordering::Relaxed);
    }

    /// When the follower last fetched. All its reported positions were current at that time.
    pub(crate) fn polled_at(&self) -> MonoTime {
        let nanos = self.polled_at_nanos.load(Ordering::Relaxed);
        MonoTime::from_origin(std::time::Duration::from_nanos(nanos))
    }

    /// Sets whether the follower has stopped accepting records because its disk is almost full.
    /// When it resumes, the partitions with unsent records become ready.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut ready = self.ready();
        ready.is_paused = is_paused;
        if !is_paused {
            for partition in std::mem::take(&mut ready.withheld) {
                ready.queue(partition);
            }
        }
    }

    /// Whether the follower accepts no records.
    pub(crate) fn is_paused(&self) -> bool {
        self.ready().is_paused
    }

    /// Marks a partition as ready because its log grew or its role changed, and wakes the fetch.
    pub(crate) fn push(&self, partition: PartitionId) {
        if self.queue(partition) {
            self.wake.notify_one();
        }
    }

    /// Queues a partition for the next fetch, and returns whether it is ready. If the follower
    /// accepts no records, the partition is left for a later response instead, because each append
    /// would otherwise cause all waiting partitions to be read again.
    pub(crate) fn queue(&self, partition: PartitionId) -> bool {
        let mut ready = self.ready();
        let is_ready = !ready.is_paused || ready.forced.contains(&partition);
        if is_ready {
            ready.queue(partition);
        } else {
            let _new = ready.deferred.insert(partition);
        }
        is_ready
    }

    /// Queues a partition whose records did not all fit into the response, for the next fetch that
    /// accepts records.
    pub(crate) fn queue_remainder(&self, partition: PartitionId) {
        let mut ready = self.ready();
        if ready.is_paused {
            let _new = ready.withheld.insert(partition);
        } else {
            ready.queue(partition);
        }
    }

    /// Puts partitions at the front of the ready queue, in this order.
    pub(crate) fn queue_first(&self, partitions: &[PartitionId]) {
        if partitions.is_empty() {
            return;
        }
        let mut ready = self.ready();
        let others = std::mem::take(&mut ready.queue);
        ready.queued.clear();
        for partition in partitions.iter().copied().chain(others) {
            ready.queue(partition);
        }
    }

    /// Makes the follower send its position again.
    pub(crate) fn request_position(&self, partition: PartitionId) {
        self.include_next(partition);
        self.push(partition);
    }

    /// Includes the partition in the next response, even if nothing has changed.
    pub(crate) fn include_next(&self, partition: PartitionId) {
        let _new = self.ready().forced.insert(partition);
    }

    /// Returns and clears the mark that `include_next` set.
    pub(crate) fn take_forced(&self, partition: PartitionId) -> bool {
        self.ready().forced.remove(&partition)
    }

    /// Leaves a partition of which only the high watermark has changed for a later response.
    pub(crate) fn defer(&self, partition: PartitionId) {
        let _new = self.ready().deferred.insert(partition);
    }

    /// The number of ready partitions.
    pub(crate) fn ready_count(&self) -> usize {
        self.ready().queue.len()
    }

    /// Removes up to `limit` ready partitions, oldest first.
    fn take_ready(&self, limit: usize) -> Vec<PartitionId> {
        let mut ready = self.ready();
        let count = ready.queue.len().min(limit);
        let taken: Vec<_> = ready.queue.drain(..count).collect();
        for partition in &taken {
            let _was = ready.queued.remove(partition);
        }
        if count == 0 {
            ready.queue.shrink_to(IDLE_CAPACITY);
            ready.queued.shrink_to_fit();
        }
        taken
    }

    fn take_deferred(&self, limit: usize) -> Vec<PartitionId> {
        let mut ready = self.ready();
        let mut taken = Vec::from_iter(std::mem::take(&mut ready.deferred));
        taken.sort_unstable();
        ready.deferred.extend(taken.drain(limit.min(taken.len())..));
        taken
    }
}

/// The sessions that watch a log. This is a boxed slice, which is smaller than a `Vec`, because
/// every idle replica has one.
pub(crate) type Watchers = Box<[Weak<Session>]>;

/// Notifies every session that watches a log, and removes closed sessions.
pub(crate) fn notify(watchers: &mut Watchers, action: impl Fn(&Session)) {
    for session in watchers.iter().filter_map(Weak::upgrade) {
        action(&session);
    }
    forget_closed(watchers);
}

pub(crate) fn forget_closed(watchers: &mut Watchers) {
    let is_open = |watcher: &Weak<Session>| watcher.strong_count() > 0;
    if !watchers.iter().all(is_open) {
        let all = std::mem::take(watchers).into_iter();
        *watchers = all.filter(is_open).collect();
    }
}

/// Adds a session to those that are notified when a log changes, replacing an older session of the
/// same broker. A late fetch of the older session changes nothing.
pub(crate) fn watch(watchers: &mut Watchers, session: &Arc<Session>) {
    let this = Arc::downgrade(session);
    let key = (session.node_epoch, session.id);
    let stays = |watcher: &Weak<Session>| {
        watcher.ptr_eq(&this)
            || watcher.upgrade().is_some_and(|other| {
                other.broker == session.broker && (other.node_epoch, other.id) > key
            })
    };
    if watchers.iter().any(stays) {
        return;
    }
    let others = std::mem::take(watchers).into_iter().filter(|watcher| {
        watcher
            .upgrade()
            .is_some_and(|other| other.broker != session.broker)
    });
    *watchers = others.chain([this]).collect();
}

#[cfg(test)]
mod tests;
