//! Writes held back by flow control until the followers confirm earlier records
//! (see `replicas::pacing`), or until the disk has caught up (see `disk::backlog`).
//!
//! A partition's writes are appended in arrival order. Partitions share the followers by fair
//! queueing over bytes, so that a small write does not wait behind the large writes of other
//! partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{MonoTime, PartitionId};
use tokio::sync::oneshot;

use crate::core::Acks;
use crate::driver::shard::replicas::{Replicas, Write};
use crate::error::ReplicationError;

/// Held writes may use this multiple of [`crate::ReplicationConfig::shard_queue_bytes`] of memory
/// per shard.
const MEMORY_FACTOR: usize = 4;
/// Memory of a held write besides its batch, in bytes.
const OVERHEAD_BYTES: usize = 256;

struct HeldWrite {
    write: Write,
    since: MonoTime,
    /// When the write stops being held: after four fifths of its remaining timeout. A write
    /// appended later would time out anyway, and its retry would duplicate it.
    expires: MonoTime,
    /// Callers of `backpressure` that wait for this write to be appended or refused. Dropping a
    /// sender wakes its caller.
    waiters: Vec<oneshot::Sender<()>>,
}

impl HeldWrite {
    fn memory(&self) -> usize {
        self.write.batch.bytes().len() + OVERHEAD_BYTES
    }
}

/// The held writes of one shard.
#[derive(Default)]
pub(crate) struct HeldWrites {
    /// Each partition's held writes in arrival order. No queue is empty.
    queues: BTreeMap<PartitionId, VecDeque<HeldWrite>>,
    /// The partitions with held writes, in the order of fair queueing: by the virtual finish time
    /// of each one's first write.
    turns: BTreeSet<(u64, PartitionId)>,
    /// The virtual time of fair queueing: the bytes that each queue would have appended with equal
    /// shares.
    served: u64,
    /// No write expires before this.
    next_expiry: Option<MonoTime>,
}

impl HeldWrites {
    pub(crate) fn partitions(&self) -> impl Iterator<Item = &PartitionId> {
        self.queues.keys()
    }

    /// Drops `waiter`, which wakes its receiver, when the partition's currently held writes have
    /// been appended or refused.
    pub(crate) fn wait(&mut self, partition: PartitionId, waiter: oneshot::Sender<()>) {
        if let Some(last) = self.queues.get_mut(&partition).and_then(VecDeque::back_mut) {
            last.waiters.retain(|waiter| !waiter.is_closed());
            last.waiters.push(waiter);
        }
    }

    fn schedule(&mut self, first: &Write) {
        let finish = self.served + first.bytes();
        let _new = self.turns.insert((finish, first.partition));
    }

    /// How many of a partition's new writes may be appended now.
    pub(crate) fn admissible(
        &self,
        replicas: &Replicas,
        partition: PartitionId,
        writes: &[Write],
    ) -> usize {
        if self.queues.contains_key(&partition) {
            return 0;
        }
        within_credit(replicas, partition, writes.iter(), 1)
    }

    /// Holds a write back, or refuses it if the shard's held writes would exceed their memory
    /// limit.
    pub(crate) fn hold(&mut self, replicas: &mut Replicas, write: Write) {
        let now = replicas.context().now();
        let held = HeldWrite {
            since: now,
            expires: now + write.deadline.since(now) / 5 * 4,
            write,
            waiters: Vec::new(),
        };
        let held_bytes = &replicas.context().mailbox.held_bytes;
        let limit = MEMORY_FACTOR.saturating_mul(replicas.context().config.shard_queue_bytes);
        // One large batch may exceed the limit, so that it fits whatever the limit is.
        let counted = held.memory().min(MAX_RECORD_BATCH_BYTES + OVERHEAD_BYTES);
        if held_bytes.load(Ordering::Relaxed) + counted > limit {
            let queue = "paced writes";
            let error = ReplicationError::Overloaded { queue };
            replicas.acks().complete(held.write.id, Err(error));
            return;
        }
        let _before = held_bytes.fetch_add(held.memory(), Ordering::Relaxed);
        crate::metrics::PACED_WRITES.get().increment(1);
        let next = self.next_expiry.get_or_insert(held.expires);
        *next = held.expires.min(*next);
        let partition = held.write.partition;
        if !self.queues.contains_key(&partition) {
            self.schedule(&held.write);
        }
        let queue = self.queues.entry(partition).or_default();
        queue.push_back(held);
    }

    /// Appends the held writes that fit into the followers' flow-control windows.
    pub(crate) fn append_allowed(&mut self, replicas: &mut Replicas) {
        let mut blocked = Vec::new();
        while let Some((finish, partition)) = self.turns.pop_first() {
            let Some(queue) = self.queues.get(&partition) else {
                continue;
            };
            // The partition that is first in line may fill twice each follower's window. Otherwise
            // a partition with two followers could starve while other partitions keep one or the
            // other window full.
            let windows = if blocked.is_empty() { 2 } else { 1 };
            // This partition's turn lasts until the virtual finish time of the next partition's
            // first write.
            let next = self.turns.first().map_or(u64::MAX, |(next, _)| *next);
            let mut elapsed = finish;
            let others = queue.iter().skip(1).take_while(|held| {
                elapsed += held.write.bytes();
                elapsed <= next
            });
            let turn = queue.iter().take(1).chain(others).map(|held| &held.write);
            let count = within_credit(replicas, partition, turn, windows);
            if count == 0 {
                blocked.push((finish, partition));
                continue;
            }
            let sizes = || queue.iter().take(count).map(|held| held.write.bytes());
            let finish = finish + sizes().skip(1).sum::<u64>();
            self.served += sizes().sum::<u64>().div_ceil(self.queues.len() as u64);
            self.append_first(replicas, partition, count);
            if let Some(first) = self.queues.get(&partition).and_then(VecDeque::front) {
                let finish = finish.max(self.served) + first.write.bytes();
                let _new = self.turns.insert((finish, partition));
            }
        }
        self.turns.extend(blocked);
    }

    /// Appends the first `count` held writes of a partition.
    fn append_first(&mut self, replicas: &mut Replicas, partition: PartitionId, count: usize) {
        let Some(queue) = self.queues.get_mut(&partition) else {
            return;
        };
        let held_bytes = &replicas.context().mailbox.held_bytes;
        let release = |held: HeldWrite| {
            let _before = held_bytes.fetch_sub(held.memory(), Ordering::Relaxed);
            held.write
        };
        let writes: Vec<_> = queue.drain(..count.min(queue.len())).map(release).collect();
        if queue.is_empty() {
            let _empty = self.queues.remove(&partition);
        }
        replicas.append(&writes);
    }

    /// Rejects the writes that have been held too long; they are not in the log. A write with
    /// acks=0 is appended instead, together with all writes before it, because its producer would
    /// not learn of the rejection.
    pub(crate) fn expire(&mut self, replicas: &mut Replicas, now: MonoTime) {
        if self.next_expiry.is_none_or(|next| now < next) {
            return;
        }
        for (partition, queue) in std::mem::take(&mut self.queues) {
            let mut kept = VecDeque::<HeldWrite>::with_capacity(queue.len());
            for mut held in queue {
                if now < held.expires || held.write.acks == Acks::None {
                    kept.push_back(held);
                    continue;
                }
                if let Some(earlier) = kept.back_mut() {
                    earlier.waiters.append(&mut held.waiters);
                }
                let held_bytes = &replicas.context().mailbox.held_bytes;
                let _before = held_bytes.fetch_sub(held.memory(), Ordering::Relaxed);
                if let Some(turn) = &held.write.options.turn {
                    turn.refuse();
                }
                let waited = now.since(held.since);
                let error = ReplicationError::RequestTimedOut { waited };
                replicas.acks().complete(held.write.id, Err(error));
            }
            let overdue = kept.iter().rposition(|held| now >= held.expires);
            let _none = self.queues.insert(partition, kept);
            self.append_first(replicas, partition, overdue.map_or(0, |last| last + 1));
        }
        self.turns.retain(|(_, p)| self.queues.contains_key(p));
        self.next_expiry = self.queues.values().flatten().map(|w| w.expires).min();
    }

    /// Appends every held write, before the shard stops.
    pub(crate) fn append_all(&mut self, replicas: &mut Replicas) {
        while let Some((_, partition)) = self.turns.pop_first() {
            self.append_first(replicas, partition, usize::MAX);
        }
    }
}

/// How many of the writes may be appended if each in-sync follower may have `windows` times its
/// flow-control window of unconfirmed bytes.
fn within_credit<'a>(
    replicas: &Replicas,
    partition: PartitionId,
    writes: impl Iterator<Item = &'a Write>,
    windows: u64,
) -> usize {
    let context = replicas.context();
    let core = replicas.logs().get(partition).map(|replica| &replica.core);
    let credit = core.map(|core| replicas.credit(core, windows));
    let mut credit = credit.unwrap_or(u64::MAX);
    // A write that the leader will reject need not wait for the followers.
    let is_refused = |write: &Write| match write.acks {
        Acks::All => core.is_some_and(|core| core.is_under_min_isr()),
        Acks::Leader | Acks::None => !context.has_contact(),
    };
    let passes = |write: &&Write| {
        let has_credit = credit > 0;
        credit = credit.saturating_sub(write.bytes());
        has_credit || is_refused(write) || write.overtakes()
    };
    writes.take_while(passes).count()
}
