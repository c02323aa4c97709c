//! The consumer fetches that wait for a high watermark to advance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use rivven_core_types::PartitionId;
use tokio::sync::Notify;

/// The long polls by partition. Their number is bounded by the callers' limits on connections and
/// requests in flight.
#[derive(Debug, Default)]
pub(super) struct WaitingConsumers(BTreeMap<PartitionId, Waiters>);

#[derive(Debug, Default)]
struct Waiters {
    /// In order of arrival.
    polls: Vec<Weak<Notify>>,
    /// The memory addresses of the entries in `polls`. An address is not reused while its `Weak`
    /// exists.
    known: BTreeSet<usize>,
    /// The number of polls after the last removal of those that have ended.
    alive: usize,
}

impl Waiters {
    fn remove_ended(&mut self) {
        self.polls.retain(|poll| {
            let is_alive = poll.strong_count() > 0;
            if !is_alive {
                let _was = self.known.remove(&poll.as_ptr().addr());
            }
            is_alive
        });
        self.alive = self.polls.len();
    }
}

impl WaitingConsumers {
    /// Registers a long poll. Once a partition has `prune_at` polls, the ended ones are removed
    /// each time the number of polls has doubled.
    pub(super) fn add(&mut self, partition: PartitionId, wake: &Arc<Notify>, prune_at: usize) {
        let waiters = self.0.entry(partition).or_default();
        if waiters.polls.len() >= prune_at.max(2 * waiters.alive) {
            waiters.remove_ended();
        }
        if waiters.known.insert(Arc::as_ptr(wake).addr()) {
            waiters.polls.push(Arc::downgrade(wake));
        }
    }

    /// Wakes and removes a partition's polls.
    pub(super) fn wake(&mut self, partition: PartitionId) {
        let polls = self.0.remove(&partition).into_iter().flat_map(|w| w.polls);
        for poll in polls.filter_map(|poll| poll.upgrade()) {
            poll.notify_one();
        }
    }

    /// Removes the polls that have ended.
    pub(super) fn sweep(&mut self) {
        self.0.retain(|_, waiters| {
            waiters.remove_ended();
            !waiters.polls.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicId;

    use super::*;

    #[test]
    fn repeated_and_ended_polls_do_not_accumulate() {
        let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
        let mut consumers = WaitingConsumers::default();
        let alive: Vec<Arc<Notify>> = (0..10).map(|_| Arc::default()).collect();
        for poll in alive.iter().cycle().take(1_000) {
            consumers.add(partition, poll, 4);
            consumers.add(partition, &Arc::default(), 4);
            assert!(consumers.0[&partition].polls.len() <= 2 * alive.len());
        }
        consumers.sweep();
        let waiters = &consumers.0[&partition];
        assert_eq!((waiters.polls.len(), waiters.known.len()), (10, 10));
    }
}
