//! The purgatory: writes that wait for an offset, ordered by that offset.

use std::collections::VecDeque;

use rivven_core_types::{MonoTime, Offset};

/// The id with which a caller identifies a waiting write.
pub type AckId = u64;

/// A write that waits until the high watermark, the durable end or, for a deletion, the log start
/// reaches `required`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// The caller's id for the write.
    pub(crate) id: AckId,
    /// The offset after its last record.
    pub(crate) required: Offset,
    /// The offset of its first record.
    pub(crate) base: Offset,
    /// When it started waiting.
    pub(crate) since: MonoTime,
    /// When it times out.
    pub(crate) deadline: MonoTime,
}

/// Writes ordered by required offset, so that completion touches only the writes that complete.
#[derive(Debug, Clone, Default)]
pub(crate) struct Purgatory(Option<Box<Queue>>);

/// The contents of a purgatory. Not allocated for an idle partition.
#[derive(Debug, Clone, Default)]
struct Queue {
    writes: VecDeque<Waiting>,
    /// Transactional writes, which also wait until the in-sync replicas have synced them.
    unsynced: VecDeque<Waiting>,
    /// A lower bound on the writes' deadlines.
    next_deadline: Option<MonoTime>,
}

impl Purgatory {
    pub(crate) fn len(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |queue| queue.writes.len() + queue.unsynced.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A time before which no write expires; `None` if none is waiting.
    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        self.0.as_ref()?.next_deadline.filter(|_| !self.is_empty())
    }

    /// Adds a write. New writes arrive in offset order; only a duplicate is inserted further ahead.
    pub(crate) fn insert(&mut self, waiting: Waiting) {
        self.insert_into(waiting, |queue| &mut queue.writes);
    }

    /// Adds a write that only [`Self::pop_synced`] completes.
    pub(crate) fn insert_unsynced(&mut self, waiting: Waiting) {
        self.insert_into(waiting, |queue| &mut queue.unsynced);
    }

    pub(crate) fn awaits_sync(&self) -> bool {
        self.0.as_ref().is_some_and(|q| !q.unsynced.is_empty())
    }

    pub(crate) fn pop_synced(&mut self, synced: Offset) -> Option<Waiting> {
        let unsynced = &mut self.0.as_mut()?.unsynced;
        (unsynced.front()?.required <= synced).then(|| unsynced.pop_front())?
    }

    fn insert_into(&mut self, waiting: Waiting, of: impl Fn(&mut Queue) -> &mut VecDeque<Waiting>) {
        let queue = self.0.get_or_insert_default();
        let writes = of(queue);
        let at = writes.partition_point(|other| other.required <= waiting.required);
        writes.insert(at, waiting);
        let next = queue.next_deadline.get_or_insert(waiting.deadline);
        *next = waiting.deadline.min(*next);
    }

    /// Removes the next write whose required offset is at most `reached` (an exclusive end).
    pub(crate) fn pop_reached(&mut self, reached: Offset) -> Option<Waiting> {
        let writes = &mut self.0.as_mut()?.writes;
        (writes.front()?.required <= reached).then(|| writes.pop_front())?
    }

    /// Removes the writes whose deadline has passed.
    pub(crate) fn expire(&mut self, now: MonoTime) -> VecDeque<Waiting> {
        if self.next_deadline().is_some_and(|next| next > now) {
            return VecDeque::new();
        }
        let Some(mut queue) = self.0.take() else {
            return VecDeque::new();
        };
        let mut expired = VecDeque::new();
        for writes in [&mut queue.writes, &mut queue.unsynced] {
            expired.extend(writes.iter().filter(|w| w.deadline <= now));
            writes.retain(|w| w.deadline > now);
            writes.shrink_to_fit();
        }
        let kept = queue.writes.iter().chain(&queue.unsynced);
        queue.next_deadline = kept.map(|w| w.deadline).min();
        self.0 = queue.next_deadline.map(|_| queue);
        expired
    }

    /// Removes all writes.
    pub(crate) fn drain(&mut self) -> VecDeque<Waiting> {
        let all = |mut queue: Box<Queue>| {
            queue.writes.append(&mut queue.unsynced);
            queue.writes
        };
        self.0.take().map(all).unwrap_or_default()
    }
}
