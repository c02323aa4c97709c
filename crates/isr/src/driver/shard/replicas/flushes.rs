//! The flushes that a shard has yet to hand to the flusher.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rivven_core_types::{MonoTime, PartitionId};
use tokio::sync::mpsc::error::TrySendError;

use super::logs::Logs;
use crate::driver::disk::flusher::{FlushJob, FlushWork};
use crate::driver::shard::context::ShardContext;

#[derive(Debug, Default)]
pub(super) struct FlushQueue {
    /// Partitions that need a flush now.
    due: BTreeSet<PartitionId>,
    /// Partitions that need a flush for which no write is waiting.
    lazy: BTreeSet<PartitionId>,
    next_lazy: MonoTime,
    /// Started flushes that did not fit into the flusher's queue.
    unsent: VecDeque<FlushJob>,
}

impl FlushQueue {
    pub(super) fn request(&mut self, partition: PartitionId) {
        let _new = self.due.insert(partition);
    }

    pub(super) fn request_lazily(&mut self, partition: PartitionId) {
        let _new = self.lazy.insert(partition);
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
            self.due.append(&mut self.lazy);
        }
    }

    /// Starts a flush for each partition that needs one and has none in flight. A flush covers
    /// everything appended so far. A partition is checked again when its flush finishes.
    pub(super) fn start(&mut self, context: &ShardContext, logs: &mut Logs) {
        for partition in std::mem::take(&mut self.due) {
            if let Some(replica) = logs.get_mut(partition)
                && let Some(ticket) = replica.begin_flush()
            {
                let core = &replica.core;
                let is_awaited =
                    core.needs_sync(&*replica.log) && core.record().isr.contains(&context.me);
                self.unsent.push_back(FlushJob {
                    shard: context.index,
                    partition,
                    instance: replica.instance(),
                    ticket,
                    _in_flight: context.flushes.begin(is_awaited),
                });
            }
        }
        while let Some(job) = self.unsent.pop_front() {
            match context.flusher.try_send(FlushWork::Flush(job)) {
                Ok(()) => {}
                Err(TrySendError::Full(FlushWork::Flush(job))) => {
                    // At most one flush per partition waits here. The next call retries.
                    self.unsent.push_front(job);
                    break;
                }
                Err(TrySendError::Full(_) | TrySendError::Closed(_)) => break,
            }
        }
    }
}
