//! Counts what Kafka clients write and read, by topic.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rivven_core_types::TopicId;
use rpds::HashTrieMapSync;

/// The traffic of a topic, or of all topics, on one broker. Bytes are those of record batches as
/// stored, so after the producer's compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicTraffic {
    /// Bytes of successful produces.
    pub bytes_in: u64,
    /// Records of successful produces.
    pub records_in: u64,
    /// Bytes that fetches returned to consumers. Replication is not included.
    pub bytes_out: u64,
}

/// The traffic counters of a [`crate::CoordinatorBroker`]. Clones share the counters.
///
/// The broker counts once per batch. It takes no lock, and allocates only for a topic's first batch.
#[derive(Debug, Clone, Default)]
pub struct Traffic(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    total: Counters,
    /// Only a successful produce or a fetch with records adds a topic, so each topic has existed.
    topics: ArcSwap<HashTrieMapSync<TopicId, Arc<Counters>>>,
}

#[derive(Debug, Default)]
struct Counters {
    bytes_in: AtomicU64,
    records_in: AtomicU64,
    bytes_out: AtomicU64,
}

impl Counters {
    fn read(&self) -> TopicTraffic {
        TopicTraffic {
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            records_in: self.records_in.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
        }
    }
}

impl Traffic {
    /// The traffic of all topics, including deleted ones. It never decreases.
    pub fn total(&self) -> TopicTraffic {
        self.0.total.read()
    }

    /// The topics that have had traffic, in no particular order.
    pub fn topics(&self) -> Vec<(TopicId, TopicTraffic)> {
        let topics = self.0.topics.load();
        let topics = topics.iter();
        topics.map(|(id, topic)| (*id, topic.read())).collect()
    }

    /// Forgets the topics that no longer exist. Call it periodically, or their counters stay in
    /// memory.
    pub fn retain(&self, exists: impl Fn(&TopicId) -> bool) {
        for id in self.0.topics.load_full().keys().filter(|id| !exists(id)) {
            self.0.topics.rcu(|topics| topics.remove(id));
        }
    }

    pub(super) fn produced(&self, topic: TopicId, bytes: usize, records: u64) {
        self.count(topic, |counters| {
            counters.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
            counters.records_in.fetch_add(records, Ordering::Relaxed);
        });
    }

    pub(super) fn fetched(&self, topic: TopicId, bytes: usize) {
        if bytes > 0 {
            self.count(topic, |counters| {
                counters
                    .bytes_out
                    .fetch_add(bytes as u64, Ordering::Relaxed);
            });
        }
    }

    fn count(&self, topic: TopicId, add: impl Fn(&Counters)) {
        add(&self.0.total);
        if let Some(counters) = self.0.topics.load().get(&topic) {
            return add(counters);
        }
        let mut counters = Arc::default();
        self.0.topics.rcu(|topics| {
            counters = topics.get(&topic).cloned().unwrap_or_default();
            topics.insert(topic, Arc::clone(&counters))
        });
        add(&counters);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_first_batches_are_all_counted_and_the_total_outlives_a_topic() {
        let traffic = Traffic::default();
        let topic = |n| TopicId::from_bytes([n; 16]);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (1..=100).for_each(|n| traffic.produced(topic(n), 10, 3)));
            }
        });
        traffic.fetched(topic(1), 7);
        traffic.fetched(topic(200), 0);
        assert_eq!(traffic.topics().len(), 100);
        assert!(traffic.topics().iter().all(|(_, t)| t.records_in == 12));
        traffic.retain(|id| *id == topic(1));
        let counted = |bytes_in, records_in| TopicTraffic {
            bytes_in,
            records_in,
            bytes_out: 7,
        };
        assert_eq!(traffic.topics(), [(topic(1), counted(40, 12))]);
        assert_eq!(traffic.total(), counted(4000, 1200));
    }
}
