//! The flushes that a shard has yet to hand to the flusher, and what its logs have not synced.

use std::time::Duration;

use rivven_core_types::{MonoTime, PartitionId, PartitionMap};
use rustc_hash::FxHashMap;
use tokio::sync::mpsc::error::TrySendError;

use super::logs::Logs;
use crate::driver::disk::backlog::Backlog;
use crate::driver::disk::flusher::{FlushJob, FlushWork};
use crate::driver::shard::context::ShardContext;

/// A log with more unsynced bytes than this is flushed at once, and the excess counts for the
/// [`Backlog`]. Other logs are never paced.
const ALLOWED_BYTES: u64 = 1 << 20;

/// The appends to one log that are not durable yet.
#[derive(Debug, Default)]
struct Unsynced {
    bytes: u64,
    /// How many of the unsynced bytes the flush in flight covers.
    flushing: u64,
    /// The log's next turn to append.
    not_before: MonoTime,
}

impl Unsynced {
    const fn excess(&self) -> u64 {
        self.bytes.saturating_sub(ALLOWED_BYTES)
    }

    fn set(&mut self, backlog: &Backlog, bytes: u64) {
        let before = self.excess();
        self.bytes = bytes;
        backlog.replace(before, self.excess());
    }
}

#[derive(Debug, Default)]
pub(super) struct FlushQueue {
    unsynced: FxHashMap<PartitionId, Unsynced>,
    /// Partitions that need a flush now. They may repeat.
    due: Vec<PartitionId>,
    /// Partitions that need a flush for which no write is waiting.
    lazy: PartitionMap<()>,
    next_lazy: MonoTime,
    /// Started flushes that did not fit into the flusher's queue.
    unsent: Vec<FlushJob>,
}

impl FlushQueue {
    pub(super) fn request(&mut self, partition: PartitionId) {
        self.due.push(partition);
    }

    pub(super) fn request_lazily(&mut self, partition: PartitionId) {
        self.lazy.insert(partition, ());
    }

    pub(super) fn appended(&mut self, context: &ShardContext, partition: PartitionId, bytes: u64) {
        let log = self.unsynced.entry(partition).or_default();
        log.set(&context.flushes.backlog, log.bytes + bytes);
        if log.excess() > 0 {
            log.not_before = context.flushes.backlog.charge(context.now(), bytes);
            self.request(partition);
        }
    }

    /// Records the end of a flush, whatever its result.
    pub(super) fn ended(&mut self, context: &ShardContext, partition: PartitionId) {
        if let Some(log) = self.unsynced.get_mut(&partition) {
            let flushed = std::mem::take(&mut log.flushing);
            log.set(&context.flushes.backlog, log.bytes - flushed);
            if log.excess() > 0 {
                self.request(partition);
            } else if log.bytes == 0 {
                self.unsynced.remove(&partition);
            }
        }
    }

    /// Forgets a log that has nothing left to flush.
    pub(super) fn forget(&mut self, context: &ShardContext, partition: PartitionId) {
        if let Some(mut log) = self.unsynced.remove(&partition) {
            log.set(&context.flushes.backlog, 0);
        }
    }

    /// Whether the partition's next append has to wait for the disk. A flush of its log is then
    /// due or in flight.
    pub(super) fn is_paced(&self, context: &ShardContext, partition: PartitionId) -> bool {
        let waits = |log: &Unsynced| log.excess() > 0 && context.now() < log.not_before;
        context.flushes.backlog.is_high() && self.unsynced.get(&partition).is_some_and(waits)
    }

    pub(super) fn shrink(&mut self) {
        self.unsynced.shrink_to_fit();
    }

    /// When a tick is needed to start a flush.
    pub(super) fn next_due(&self) -> Option<MonoTime> {
        if self.unsent.is_empty() {
            (!self.lazy.is_empty()).then_some(self.next_lazy)
        } else {
            Some(MonoTime::default())
        }
    }

    /// Once per `interval`, schedules the flushes for which no write is waiting.
    pub(super) fn schedule_lazy(&mut self, now: MonoTime, interval: Duration) {
        if now >= self.next_lazy {
            self.next_lazy = now + interval;
            self.due.extend(std::mem::take(&mut self.lazy).keys());
        }
    }

    /// Starts a flush for each partition that needs one and has none in flight. A flush covers
    /// everything appended so far. A partition is checked again when its flush finishes.
    pub(super) fn start(&mut self, context: &ShardContext, logs: &mut Logs) {
        for partition in std::mem::take(&mut self.due) {
            let Some(replica) = logs.get_mut(partition).filter(|r| !r.is_flushing()) else {
                continue;
            };
            let Some(ticket) = replica.begin_flush() else {
                self.forget(context, partition);
                continue;
            };
            if let Some(log) = self.unsynced.get_mut(&partition) {
                log.flushing = log.bytes;
            }
            let core = &replica.core;
            let is_required = core.needs_sync(&*replica.log);
            let is_awaited = is_required && core.record().isr.contains(&context.me);
            let time = || context.mailbox.meter.time_sync(&context.clock);
            self.unsent.push(FlushJob {
                shard: context.index,
                partition,
                instance: replica.instance(),
                ticket,
                is_awaited,
                is_catch_up: std::mem::take(&mut replica.has_unsynced_catch_up),
                _in_flight: context.flushes.begin(is_awaited),
                _timer: is_required.then(time).flatten(),
            });
        }
        if self.unsent.is_empty() {
            return;
        }
        // One message, so that the flusher does not wake up and sync for the first job alone.
        let work = FlushWork::Flush(std::mem::take(&mut self.unsent));
        if let Err(TrySendError::Full(FlushWork::Flush(jobs))) = context.flusher.try_send(work) {
            // At most one flush per partition waits here. The next call retries.
            self.unsent = jobs;
        }
    }
}
