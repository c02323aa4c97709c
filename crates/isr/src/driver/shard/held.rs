//! Writes held back by flow control until the followers confirm earlier records
//! ([`super::pacing`]).
//!
//! A partition's writes are appended in arrival order. Partitions share the followers by fair
//! queueing over bytes, so that a small write does not wait behind the large writes of other
//! partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use rivven_core_types::{MonoTime, PartitionId};
use tokio::sync::oneshot;

use super::Shard;
use super::write::QueuedWrite;
use crate::core::Acks;
use crate::error::ReplicationError;

/// Held writes may use this multiple of [`crate::ReplicationConfig::shard_queue_bytes`].
const QUEUES_HELD: usize = 4;
/// Memory of a held write besides its batch, in bytes.
const OVERHEAD_BYTES: usize = 256;

struct HeldWrite {
    write: QueuedWrite,
    since: MonoTime,
    /// Earlier than the write's deadline. A write appended later would time out anyway, and its
    /// retry would duplicate it.
    expires: MonoTime,
    /// Notified by being dropped.
    waiters: Vec<oneshot::Sender<()>>,
}

impl HeldWrite {
    fn memory(&self) -> usize {
        self.write.batch.bytes().len() + OVERHEAD_BYTES
    }
}

/// The held writes of one shard.
#[derive(Default)]
pub(super) struct Held {
    /// No queue is empty.
    queues: BTreeMap<PartitionId, VecDeque<HeldWrite>>,
    /// The partition of each queue, by the virtual finish time of its first write.
    turns: BTreeSet<(u64, PartitionId)>,
    /// Virtual time: the bytes that each queue would have appended with equal shares.
    served: u64,
    /// No write expires before this.
    next_expiry: Option<MonoTime>,
}

impl Held {
    pub(super) fn partitions(&self) -> impl Iterator<Item = &PartitionId> {
        self.queues.keys()
    }

    /// Drops `waiter` when the writes that the partition holds now have been appended or refused.
    pub(super) fn wait(&mut self, partition: PartitionId, waiter: oneshot::Sender<()>) {
        if let Some(last) = self.queues.get_mut(&partition).and_then(VecDeque::back_mut) {
            last.waiters.retain(|waiter| !waiter.is_closed());
            last.waiters.push(waiter);
        }
    }

    fn schedule(&mut self, first: &QueuedWrite) {
        let finish = self.served + first.bytes();
        let _new = self.turns.insert((finish, first.partition));
    }
}

impl Shard {
    /// How many of a partition's new writes may be appended now.
    pub(super) fn admissible(&self, partition: PartitionId, writes: &[QueuedWrite]) -> usize {
        if self.held.queues.contains_key(&partition) {
            return 0;
        }
        self.within_credit(partition, writes.iter(), 1)
    }

    fn within_credit<'a>(
        &self,
        partition: PartitionId,
        writes: impl Iterator<Item = &'a QueuedWrite>,
        windows: u64,
    ) -> usize {
        let core = self.partitions.get(&partition).map(|entry| &entry.core);
        let credit = core.map(|core| self.pacer.credit(self.now(), core, windows));
        let mut credit = credit.unwrap_or(u64::MAX);
        // A write that the leader will reject need not wait for credit.
        let is_refused = |write: &QueuedWrite| match write.acks {
            Acks::All => core.is_some_and(|core| core.is_under_min_isr()),
            Acks::Leader | Acks::None => !self.contact(),
        };
        let passes = |write: &&QueuedWrite| {
            let has_credit = credit > 0;
            credit = credit.saturating_sub(write.bytes());
            has_credit || is_refused(write)
        };
        writes.take_while(passes).count()
    }

    /// Holds a write back, or refuses it if too much is held.
    pub(super) fn hold(&mut self, write: QueuedWrite) {
        let now = self.now();
        let held = HeldWrite {
            since: now,
            expires: now + write.deadline.since(now) / 5 * 4,
            write,
            waiters: Vec::new(),
        };
        let held_bytes = &self.parts.mailbox.held_bytes;
        let limit = QUEUES_HELD.saturating_mul(self.parts.config.shard_queue_bytes);
        if held_bytes.load(Ordering::Relaxed) + held.memory() > limit {
            let queue = "paced writes";
            self.refuse(&held.write, ReplicationError::Overloaded { queue });
            return;
        }
        let _before = held_bytes.fetch_add(held.memory(), Ordering::Relaxed);
        metrics::counter!("rivven_isr_paced_writes_total").increment(1);
        let next = self.held.next_expiry.get_or_insert(held.expires);
        *next = held.expires.min(*next);
        let partition = held.write.partition;
        if !self.held.queues.contains_key(&partition) {
            self.held.schedule(&held.write);
        }
        let queue = self.held.queues.entry(partition).or_default();
        queue.push_back(held);
    }

    /// Appends the held writes that fit into the followers' windows.
    pub(super) fn release_held(&mut self) {
        let mut blocked = Vec::new();
        while let Some((finish, partition)) = self.held.turns.pop_first() {
            let Some(queue) = self.held.queues.get(&partition) else {
                continue;
            };
            // The first in line gets a second window. Otherwise a partition with two followers could starve while
            // other partitions keep one or the other full.
            let windows = if blocked.is_empty() { 2 } else { 1 };
            // Its turn lasts until the next partition's first write would have finished.
            let next = self.held.turns.first().map_or(u64::MAX, |(next, _)| *next);
            let mut elapsed = finish;
            let others = queue.iter().skip(1).take_while(|held| {
                elapsed += held.write.bytes();
                elapsed <= next
            });
            let turn = queue.iter().take(1).chain(others).map(|held| &held.write);
            let count = self.within_credit(partition, turn, windows);
            if count == 0 {
                blocked.push((finish, partition));
                continue;
            }
            let sizes = || queue.iter().take(count).map(|held| held.write.bytes());
            let finish = finish + sizes().skip(1).sum::<u64>();
            self.held.served += sizes().sum::<u64>().div_ceil(self.held.queues.len() as u64);
            self.append_held(partition, count);
            if let Some(first) = self.held.queues.get(&partition).and_then(VecDeque::front) {
                let finish = finish.max(self.held.served) + first.write.bytes();
                let _new = self.held.turns.insert((finish, partition));
            }
        }
        self.held.turns.extend(blocked);
    }

    /// Appends the first `count` held writes of a partition.
    fn append_held(&mut self, partition: PartitionId, count: usize) {
        let Some(queue) = self.held.queues.get_mut(&partition) else {
            return;
        };
        let held_bytes = &self.parts.mailbox.held_bytes;
        let release = |held: HeldWrite| {
            let _before = held_bytes.fetch_sub(held.memory(), Ordering::Relaxed);
            held.write
        };
        let writes: Vec<_> = queue.drain(..count.min(queue.len())).map(release).collect();
        if queue.is_empty() {
            let _empty = self.held.queues.remove(&partition);
        }
        self.write_row(&writes);
    }

    /// Rejects the writes that have been held too long; they are not in the log. A write with
    /// acks=0 is appended instead, together with all writes before it, because its producer would
    /// not learn of the rejection.
    pub(super) fn expire_held(&mut self, now: MonoTime) {
        if self.held.next_expiry.is_none_or(|next| now < next) {
            return;
        }
        for (partition, queue) in std::mem::take(&mut self.held.queues) {
            let mut kept = VecDeque::<HeldWrite>::with_capacity(queue.len());
            for mut held in queue {
                if now < held.expires || held.write.acks == Acks::None {
                    kept.push_back(held);
                    continue;
                }
                if let Some(earlier) = kept.back_mut() {
                    earlier.waiters.append(&mut held.waiters);
                }
                let held_bytes = &self.parts.mailbox.held_bytes;
                let _before = held_bytes.fetch_sub(held.memory(), Ordering::Relaxed);
                let waited = now.since(held.since);
                self.refuse(&held.write, ReplicationError::RequestTimedOut { waited });
            }
            let overdue = kept.iter().rposition(|held| now >= held.expires);
            let _none = self.held.queues.insert(partition, kept);
            self.append_held(partition, overdue.map_or(0, |last| last + 1));
        }
        let held = &mut self.held;
        held.turns.retain(|(_, p)| held.queues.contains_key(p));
        held.next_expiry = held.queues.values().flatten().map(|w| w.expires).min();
    }

    /// Appends every held write, before the shard stops.
    pub(super) fn release_all_held(&mut self) {
        while let Some((_, partition)) = self.held.turns.pop_first() {
            self.append_held(partition, usize::MAX);
        }
    }
}
