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
    /// A lower bound on the writes' deadlines.
    next_deadline: Option<MonoTime>,
}

impl Purgatory {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |queue| queue.writes.len())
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
        let queue = self.0.get_or_insert_default();
        let at = queue
            .writes
            .partition_point(|other| other.required <= waiting.required);
        queue.writes.insert(at, waiting);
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
        let (expired, kept): (VecDeque<_>, VecDeque<_>) =
            self.drain().into_iter().partition(|w| w.deadline <= now);
        if let Some(next) = kept.iter().map(|w| w.deadline).min() {
            self.0 = Some(Box::new(Queue {
                writes: kept,
                next_deadline: Some(next),
            }));
        }
        expired
    }

    /// Removes all writes.
    pub(crate) fn drain(&mut self) -> VecDeque<Waiting> {
        self.0.take().map(|queue| queue.writes).unwrap_or_default()
    }
}
