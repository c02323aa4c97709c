//! The consumer fetches that wait for a high watermark to advance.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use rivven_core_types::PartitionId;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct WaitingConsumers(BTreeMap<PartitionId, Vec<Weak<Notify>>>);

impl WaitingConsumers {
    /// Registers a long poll. Beyond `max` polls per partition it is not woken, and responds when
    /// its wait expires.
    pub(super) fn add(&mut self, partition: PartitionId, wake: &Arc<Notify>, max: usize) {
        let waiters = self.0.entry(partition).or_default();
        if waiters.len() >= max {
            waiters.retain(|w| w.strong_count() > 0);
        }
        let this = Arc::downgrade(wake);
        if waiters.len() < max && !waiters.iter().any(|w| w.ptr_eq(&this)) {
            waiters.push(this);
        }
    }

    /// Wakes and removes a partition's polls.
    pub(super) fn wake(&mut self, partition: PartitionId) {
        let waiters = self.0.remove(&partition).into_iter().flatten();
        for waiter in waiters.filter_map(|waiter| waiter.upgrade()) {
            waiter.notify_one();
        }
    }

    /// Removes the polls that have ended.
    pub(super) fn sweep(&mut self) {
        self.0.retain(|_, waiters| {
            waiters.retain(|w| w.strong_count() > 0);
            !waiters.is_empty()
        });
    }
}
