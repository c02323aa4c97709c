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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use rivven_core_types::{
    BrokerId, MonoTime, NodeEpoch, Offset, PartitionId, PartitionMap, RpcResponse, Unpoisoned,
};
use rustc_hash::FxHashSet;
use tokio::sync::Notify;

use super::pieces::{Oversized, Piece};
use super::protocol::{FetchEntry, FetchHeader};
use crate::core::FetchPosition;

/// Maximum partitions in one session.
pub(crate) const MAX_SESSION_PARTITIONS: usize = 200_000;
/// The capacity to which the ready queue shrinks after a burst.
const IDLE_CAPACITY: usize = 64;

/// A follower's fetch position for one partition, and the number of the fetch that reported it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReportedPosition {
    pub(crate) entry: FetchEntry,
    pub(crate) session_epoch: u64,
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

/// The position that the follower last reported for each partition of a fetch session.
#[derive(Debug, Default)]
pub(crate) struct Table {
    slots: PartitionMap<Slot>,
    /// The sequence number of the last fetch that got a response. `unconfirmed` lists the
    /// partitions in that response.
    last_responded: u64,
    unconfirmed: Vec<PartitionId>,
    /// The partitions being read. If the fetch is cancelled, they become ready again.
    reading: Vec<PartitionId>,
    /// When the partitions of which only the high watermark changed are next added to a response.
    next_deferred: MonoTime,
}

/// A [`ReportedPosition`] without its partition, which is the slot's key.
#[derive(Debug)]
struct Slot {
    position: FetchPosition,
    high_watermark: Offset,
    horizon: Offset,
    session_epoch: u64,
    state: SlotState,
    /// Whether a response has carried records, and with them a high watermark, since [`Table::deferred_and_quiet`] last met it.
    is_busy: bool,
}

impl Slot {
    const fn reported(&self, partition: PartitionId) -> ReportedPosition {
        let entry = FetchEntry {
            partition,
            position: self.position,
            high_watermark: self.high_watermark,
            horizon: self.horizon,
        };
        ReportedPosition {
            entry,
            session_epoch: self.session_epoch,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotState {
    /// The leader reads the partition once it enters the ready queue.
    Waiting,
    /// Included in a response; the follower will send its position again.
    Sent,
    /// The leader returned an error for the partition. It leaves the session once the follower has
    /// received that response.
    Refused,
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

impl Table {
    /// Records the positions in a fetch. Returns its partitions in request order.
    pub(crate) fn take(
        &mut self,
        session: &Session,
        header: &FetchHeader,
        entries: Vec<FetchEntry>,
    ) -> Result<Vec<PartitionId>, SessionError> {
        for partition in std::mem::take(&mut self.reading) {
            let _ready = session.queue(partition);
        }
        let is_received = header.last_received >= self.last_responded;
        for partition in std::mem::take(&mut self.unconfirmed) {
            let Some(slot) = self.slots.get_mut(&partition) else {
                continue;
            };
            if !is_received {
                slot.state = SlotState::Waiting;
                let _ready = session.queue(partition);
            } else if slot.state == SlotState::Refused {
                let _gone = self.slots.remove(&partition);
            }
        }
        if self.slots.len() + entries.len() > MAX_SESSION_PARTITIONS {
            let new = entries
                .iter()
                .filter(|entry| !self.slots.contains_key(&entry.partition));
            if self.slots.len() + new.count() > MAX_SESSION_PARTITIONS {
                return Err(SessionError::TooLarge);
            }
        }
        let mut named = Vec::with_capacity(entries.len());
        for entry in entries {
            let known = self.slots.get(&entry.partition);
            let slot = Slot {
                is_busy: known.is_some_and(|slot| slot.is_busy),
                position: entry.position,
                high_watermark: entry.high_watermark,
                horizon: entry.horizon,
                session_epoch: header.session_epoch,
                state: SlotState::Waiting,
            };
            named.push(entry.partition);
            let _before = self.slots.insert(entry.partition, slot);
        }
        Ok(named)
    }

    /// The positions of the partitions to read now: first up to `limit` from the ready queue, then
    /// those that the current fetch lists (`named`). It skips a partition that was in a response
    /// and that the follower has not listed since.
    pub(crate) fn take_due(
        &mut self,
        session: &Session,
        named: &mut Vec<PartitionId>,
        limit: usize,
    ) -> Vec<ReportedPosition> {
        let mut order = session.take_ready(limit);
        if !named.is_empty() {
            let first: FxHashSet<PartitionId> = order.iter().copied().collect();
            named.retain(|partition| !first.contains(partition));
            order.append(named);
        }
        self.waiting(order)
    }

    /// The positions of up to `limit` partitions that were left for a later response, usually
    /// because only their high watermark changed.
    pub(crate) fn deferred(&mut self, session: &Session, limit: usize) -> Vec<ReportedPosition> {
        self.waiting(session.take_deferred(limit))
    }

    /// Like [`Self::deferred`], but a partition that had records since the last call waits for the next one. Its next
    /// records will probably carry the high watermark before that.
    pub(crate) fn deferred_and_quiet(
        &mut self,
        session: &Session,
        limit: usize,
    ) -> Vec<ReportedPosition> {
        let mut quiet = session.take_deferred(usize::MAX);
        let mut room = limit;
        quiet.retain(|partition| {
            let slot = self.slots.get_mut(partition);
            let is_busy = slot.is_some_and(|slot| std::mem::take(&mut slot.is_busy));
            if is_busy || room == 0 {
                session.defer(*partition);
                return false;
            }
            room -= 1;
            true
        });
        self.waiting(quiet)
    }

    fn waiting(&mut self, partitions: Vec<PartitionId>) -> Vec<ReportedPosition> {
        let slots = partitions
            .iter()
            .filter_map(|p| Some((*p, self.slots.get(p)?)));
        let waiting = slots.filter(|(_, slot)| slot.state == SlotState::Waiting);
        let positions = waiting.map(|(p, slot)| slot.reported(p)).collect();
        self.reading.extend(partitions);
        positions
    }

    /// Whether it is time to add the partitions of which only the high watermark changed to a
    /// response.
    pub(crate) fn is_deferred_due(&self, now: MonoTime) -> bool {
        now >= self.next_deferred
    }

    /// Sets when the partitions of which only the high watermark changed are next added to a
    /// response.
    pub(crate) const fn deferred_sent(&mut self, next: MonoTime) {
        self.next_deferred = next;
    }

    /// Records that the partitions returned by `take_due` and `deferred` have been read.
    pub(crate) fn has_read(&mut self) {
        self.reading = Vec::new();
    }

    /// Records that a partition is in the upcoming response.
    pub(crate) fn mark_sent(&mut self, partition: PartitionId, refused: bool) {
        if let Some(slot) = self.slots.get_mut(&partition) {
            slot.state = if refused {
                SlotState::Refused
            } else {
                SlotState::Sent
            };
            self.unconfirmed.push(partition);
        }
    }

    /// Records that the upcoming response has records of a partition.
    pub(crate) fn mark_busy(&mut self, partition: PartitionId) {
        if let Some(slot) = self.slots.get_mut(&partition) {
            slot.is_busy = true;
        }
    }

    /// Records that the response to a fetch is complete.
    pub(crate) const fn finish(&mut self, sequence: u64) {
        self.last_responded = sequence;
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
