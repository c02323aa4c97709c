//! The replicated state of all transactional ids.

mod apply;
mod transitions;

use rivven_core_types::transaction::TransactionalId;
use rivven_core_types::{LogIndex, ProducerId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::record::ProducerRecord;

/// All transactional ids and their transactions. Cloning it takes constant time.
///
/// [`crate::TransactionsStateMachine`] replicates it alone. To commit other state in the same
/// entries, call [`TransactionsState::apply`] from a state machine that holds both.
#[derive(Debug, Clone, Default)]
pub struct TransactionsState {
    records: RedBlackTreeMapSync<TransactionalId, ProducerRecord>,
    /// The producer ids of each record and of its decided transactions.
    by_producer: RedBlackTreeMapSync<ProducerId, TransactionalId>,
    active: RedBlackTreeSetSync<TransactionalId>,
    /// The last generation that retired all producer ids.
    pub(crate) generation: u64,
    pub(crate) applied: LogIndex,
    hash: u64,
    bytes: usize,
}

impl TransactionsState {
    /// The record of an id.
    pub fn get(&self, id: &str) -> Option<&ProducerRecord> {
        self.records.get(id)
    }

    /// The record that has this producer id, or a decided transaction of it.
    pub fn by_producer_id(&self, producer: ProducerId) -> Option<&ProducerRecord> {
        self.records.get(self.by_producer.get(&producer)?)
    }

    /// All records, ordered by id.
    pub fn records(&self) -> impl ExactSizeIterator<Item = &ProducerRecord> {
        self.records.values()
    }

    /// The records that have an open or a decided transaction, ordered by id.
    pub fn active(&self) -> impl Iterator<Item = &ProducerRecord> {
        self.active.iter().filter_map(|id| self.records.get(id))
    }

    /// The index of the last entry that was applied.
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The generation with which all producer ids were last renewed, or 0.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// A hash of the state. It is 0 for a state that holds nothing.
    pub const fn hash(&self) -> u64 {
        self.hash.wrapping_add(self.generation)
    }

    /// The estimated memory of the state, in bytes.
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record, or replaces the one with its id.
    pub(crate) fn put(&mut self, record: ProducerRecord) {
        self.forget(&record.id);
        self.hash = self.hash.wrapping_add(record.hash());
        self.bytes += record.bytes();
        for producer in producer_ids(&record) {
            self.by_producer.insert_mut(producer, record.id.clone());
        }
        if record.is_active() {
            self.active.insert_mut(record.id.clone());
        }
        self.records.insert_mut(record.id.clone(), record);
    }

    fn remove(&mut self, id: &TransactionalId) {
        self.forget(id);
        self.records.remove_mut(id);
    }

    /// Takes a record out of the indexes and sums.
    fn forget(&mut self, id: &TransactionalId) {
        let Some(record) = self.records.get(id) else {
            return;
        };
        self.hash = self.hash.wrapping_sub(record.hash());
        self.bytes -= record.bytes();
        for producer in producer_ids(record) {
            self.by_producer.remove_mut(&producer);
        }
        self.active.remove_mut(id);
    }
}

fn producer_ids(record: &ProducerRecord) -> impl Iterator<Item = ProducerId> {
    let decided = record.decided.iter().map(|d| d.marker.producer.id);
    decided.chain([record.producer.id])
}
