//! Writes that wait for an offset, ordered by that offset.

use std::collections::VecDeque;

use rivven_core_types::{MonoTime, Offset, planted};

/// A caller's handle of a waiting write.
pub type AckId = u64;

/// A write that waits until an end reaches `required`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// The caller's handle.
    pub(crate) id: AckId,
    /// The offset after its last record.
    pub(crate) required: Offset,
    /// The offset of its first record.
    pub(crate) base: Offset,
    /// When it began to wait.
    pub(crate) since: MonoTime,
    /// When it stops waiting.
    pub(crate) deadline: MonoTime,
}

/// Writes ordered by required offset, so that completing costs only what completes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Purgatory(Option<Box<Queue>>);

/// A partition that rests has none.
#[derive(Debug, Clone, Default)]
struct Queue {
    writes: VecDeque<Waiting>,
    /// Not later than the earliest of their deadlines.
    next_deadline: Option<MonoTime>,
}

impl Purgatory {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |queue| queue.writes.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Before when no write expires; `None` if none waits.
    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        self.0.as_ref()?.next_deadline.filter(|_| !self.is_empty())
    }

    /// Adds a write. Appends arrive in order; only a duplicate goes further to the front.
    pub(crate) fn insert(&mut self, waiting: Waiting) {
        let queue = self.0.get_or_insert_default();
        let at = queue
            .writes
            .partition_point(|other| other.required <= waiting.required);
        queue.writes.insert(at, waiting);
        let next = queue.next_deadline.get_or_insert(waiting.deadline);
        *next = waiting.deadline.min(*next);
    }

    /// Takes out the next write that needs no more than `reached` (an exclusive end).
    pub(crate) fn pop_reached(&mut self, reached: Offset) -> Option<Waiting> {
        let writes = &mut self.0.as_mut()?.writes;
        let reached = if planted("isr.acks-one-record-early") {
            reached.checked_add(1).unwrap_or(reached)
        } else {
            reached
        };
        (writes.front()?.required <= reached).then(|| writes.pop_front())?
    }

    /// Takes out the writes whose deadline has passed.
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

    /// Takes out everything.
    pub(crate) fn drain(&mut self) -> VecDeque<Waiting> {
        self.0.take().map(|queue| queue.writes).unwrap_or_default()
    }
}
