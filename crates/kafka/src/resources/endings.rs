//! Recognizes an EndTxn that was delayed on a connection which its producer has abandoned.
//!
//! In protocol V1 an EndTxn does not say which transaction it ends. If the producer has repeated it
//! on a new connection and gone on, the original would end the next transaction (KAFKA-17754).
//!
//! An EndTxn is therefore stale if a newer connection has carried one for the same producer, unless
//! the producer has since added to a transaction on the older connection. Other requests do not
//! count, because clients spread them over several connections. This makes the race rarer but
//! cannot prevent it: a proxy may reorder connections, and each broker knows only its own.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use rivven_core_types::Unpoisoned;
use rivven_core_types::transaction::Producer;

/// At least this many recent producers are remembered, and at most twice as many: about 2 MB.
const GENERATION: usize = 16_384;

/// A connection's place in the order in which they were opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Serial(u64);

/// The connections on which recent producers have ended their transactions.
#[derive(Debug, Default)]
pub(crate) struct Endings {
    connections: AtomicU64,
    hasher: RandomState,
    table: Mutex<Table>,
}

/// The key is a hash of the transactional id, the producer id and the epoch.
#[derive(Debug, Default)]
struct Table {
    recent: BTreeMap<u64, Used>,
    older: BTreeMap<u64, Used>,
}

#[derive(Debug, Clone, Copy)]
struct Used {
    /// The newest connection that has carried an EndTxn.
    newest: Serial,
    /// The connection that last added to a transaction or ended one.
    last: Serial,
}

impl Table {
    fn get(&self, key: u64) -> Option<Used> {
        self.recent
            .get(&key)
            .or_else(|| self.older.get(&key))
            .copied()
    }

    fn put(&mut self, key: u64, used: Used) {
        self.recent.insert(key, used);
        if self.recent.len() >= GENERATION {
            self.older = std::mem::take(&mut self.recent);
        }
    }
}

impl Endings {
    /// Numbers a new connection.
    pub(crate) fn next_serial(&self) -> Serial {
        Serial(self.connections.fetch_add(1, Ordering::Relaxed))
    }

    /// Records that the producer has added a partition or a group on the connection `last`.
    pub(crate) fn added(&self, id: &str, producer: Producer, last: Serial) {
        let key = self.hasher.hash_one((id, producer));
        let mut table = self.table.lock().unpoisoned();
        if let Some(used) = table.get(key) {
            table.put(key, Used { last, ..used });
        }
    }

    /// Records an EndTxn on the connection `last`. Returns `false` instead if it is stale.
    pub(crate) fn admit(&self, id: &str, producer: Producer, last: Serial) -> bool {
        let key = self.hasher.hash_one((id, producer));
        let mut table = self.table.lock().unpoisoned();
        let newest = match table.get(key) {
            Some(used) if last < used.newest && last != used.last => return false,
            Some(used) => used.newest.max(last),
            None => last,
        };
        table.put(key, Used { newest, last });
        true
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{ProducerEpoch, ProducerId};

    use super::*;

    fn producer(id: usize) -> Producer {
        Producer::new(
            ProducerId::new(id.try_into().unwrap()),
            ProducerEpoch::new(0),
        )
    }

    #[test]
    fn an_older_connection_is_stale_only_for_the_producer_that_has_left_it() {
        let (endings, first) = (Endings::default(), producer(0));
        let (old, new) = (endings.next_serial(), endings.next_serial());
        endings.added("t", first, new);
        assert!(endings.admit("t", first, old));
        assert!(endings.admit("t", first, new));
        assert!(!endings.admit("t", first, old));
        assert!(endings.admit("other", first, old));
        assert!(endings.admit("t", first.next_epoch(), old));
        endings.added("t", first, old);
        assert!(endings.admit("t", first, old));
    }

    #[test]
    fn only_recent_producers_are_remembered() {
        let endings = Endings::default();
        let (old, new) = (endings.next_serial(), endings.next_serial());
        assert!((0..=2 * GENERATION).all(|id| endings.admit("t", producer(id), new)));
        assert!(!endings.admit("t", producer(GENERATION), old));
        assert!(endings.admit("t", producer(0), old));
    }
}
