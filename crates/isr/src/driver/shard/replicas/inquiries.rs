//! The sweep for orphans: a leader asks the coordinator about transactions that stay open.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{MonoTime, PartitionId};
use tokio::sync::Semaphore;

use super::logs::Logs;
use crate::driver::command::Question;
use crate::driver::shard::context::ShardContext;
use crate::metrics::{OLDEST_TRANSACTION_SECONDS, OPEN_TRANSACTION_PARTITIONS};

/// The time between two checks of the open transactions.
const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum questions in flight per shard. The other transactions stay due.
const MAX_IN_FLIGHT: usize = 1024;

#[derive(Debug)]
pub(super) struct Inquiries {
    /// The partitions that this node has led with an open transaction since the last check.
    watched: BTreeSet<PartitionId>,
    /// `None` while no partition is watched.
    next_look: Option<MonoTime>,
    in_flight: Arc<Semaphore>,
}

impl Default for Inquiries {
    fn default() -> Self {
        Self {
            watched: BTreeSet::new(),
            next_look: None,
            in_flight: Arc::new(Semaphore::new(MAX_IN_FLIGHT)),
        }
    }
}

impl Inquiries {
    pub(super) fn watch(&mut self, partition: PartitionId, now: MonoTime) {
        let _new = self.watched.insert(partition);
        self.next_look.get_or_insert(now + INTERVAL);
    }

    pub(super) const fn next_due(&self) -> Option<MonoTime> {
        self.next_look
    }

    /// Sends the questions that are due, and updates the metrics.
    pub(super) fn run(&mut self, context: &ShardContext, logs: &mut Logs, now: MonoTime) {
        if self.next_look.is_none_or(|at| now < at) {
            return;
        }
        let mut oldest = now;
        self.watched.retain(|partition| {
            let Some(replica) = logs.get_mut(*partition) else {
                return false;
            };
            if !replica.core.review_transactions(now) {
                return false;
            }
            let first = replica.core.unstable(&*replica.log).and_then(|u| u.oldest);
            oldest = first.map_or(oldest, |(.., seen)| seen.min(oldest));
            replica.core.inquire(now, |transaction| {
                let permit = Arc::clone(&self.in_flight).try_acquire_owned();
                permit.is_ok_and(|permit| {
                    let question = Question::Resolve(*partition, transaction, permit);
                    context.questions.try_send(question).is_ok()
                })
            });
            true
        });
        self.next_look = (!self.watched.is_empty()).then_some(now + INTERVAL);
        let count = u32::try_from(self.watched.len()).unwrap_or(u32::MAX);
        let shard = || [context.index.to_string()];
        OPEN_TRANSACTION_PARTITIONS
            .with(shard())
            .set(f64::from(count));
        OLDEST_TRANSACTION_SECONDS
            .with(shard())
            .set(now.since(oldest).as_secs_f64());
    }
}
