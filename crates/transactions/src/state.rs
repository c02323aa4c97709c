//! The replicated state of all transactional ids.

mod apply;
mod transitions;

use rivven_core_types::transaction::TransactionalId;
#[cfg(feature = "tokio")]
use rivven_core_types::transaction::{Inquiry, Marker};
use rivven_core_types::{LogIndex, ProducerId, UnixMillis};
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
    pub(crate) tracks_starts: bool,
    /// When the last id that was removed early would have expired. Until then, a producer that
    /// claims an unknown id may be a zombie.
    pub(crate) fenced_until: Option<UnixMillis>,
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

    /// Whether a pending marker may be the answer to `inquiry`.
    ///
    /// A V1 commit from before a renewal may have been completed in the entries that were lost. The
    /// open transaction may then be a later one of the same epoch, which was never committed.
    #[cfg(feature = "tokio")]
    pub(crate) fn may_report(&self, marker: Marker, inquiry: &Inquiry) -> bool {
        let id = inquiry.producer.id;
        let is_retired = |record: &ProducerRecord| {
            let has_no_epoch = record.producer.id != id || record.producer.epoch.get() == i16::MAX;
            // A timeout can use up the last epoch too, but then the producer may return.
            has_no_epoch && record.previous.is_none()
        };
        let precedes_renewal =
            self.generation > 0 && self.by_producer_id(id).is_some_and(is_retired);
        let is_v1_commit = marker.outcome.is_commit() && marker.producer == inquiry.producer;
        let is_anchored = |point| {
            let mut decided = self
                .by_producer_id(id)
                .into_iter()
                .flat_map(|it| &it.decided);
            decided.any(|it| it.marker == marker && it.anchors.reach(inquiry.partition, point))
        };
        !(precedes_renewal && is_v1_commit) || inquiry.whole_from.is_none_or(is_anchored)
    }

    /// Whether [`crate::TransactionCoordinator::track_starts`] has been called.
    pub const fn tracks_starts(&self) -> bool {
        self.tracks_starts
    }

    /// A hash of the state. It is 0 for a state that holds nothing.
    pub const fn hash(&self) -> u64 {
        let settings = self.generation ^ (self.tracks_starts as u64) << 63;
        let fenced_until = match self.fenced_until {
            Some(UnixMillis(time)) => time.cast_unsigned().rotate_left(16),
            None => 0,
        };
        self.hash.wrapping_add(settings ^ fenced_until)
    }

    /// The estimated memory of the state, in bytes.
    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a record, or replaces the one with its id.
    pub(crate) fn put(&mut self, record: ProducerRecord) {
        self.reindex(&record.id, Some(&record));
        self.records.insert_mut(record.id.clone(), record);
    }

    fn remove(&mut self, id: &TransactionalId) {
        self.reindex(id, None);
        self.records.remove_mut(id);
    }

    /// Updates the indexes and sums for the record that is about to replace that of `id`. It leaves
    /// unchanged entries alone, because each change of a shared tree copies a path.
    fn reindex(&mut self, id: &TransactionalId, new: Option<&ProducerRecord>) {
        let old = self.records.get(id);
        let [old_hash, new_hash] = [old, new].map(|r| r.map_or(0, ProducerRecord::hash));
        self.hash = self.hash.wrapping_sub(old_hash).wrapping_add(new_hash);
        let [old_bytes, new_bytes] = [old, new].map(|r| r.map_or(0, ProducerRecord::bytes));
        self.bytes = self.bytes - old_bytes + new_bytes;
        for gone in producer_ids(old).filter(|p| producer_ids(new).all(|other| other != *p)) {
            self.by_producer.remove_mut(&gone);
        }
        for added in producer_ids(new).filter(|p| producer_ids(old).all(|other| other != *p)) {
            self.by_producer.insert_mut(added, id.clone());
        }
        match [old, new].map(|r| r.is_some_and(ProducerRecord::is_active)) {
            [false, true] => self.active.insert_mut(id.clone()),
            [true, false] => drop(self.active.remove_mut(id)),
            [false, false] | [true, true] => {}
        }
    }
}

fn producer_ids(record: Option<&ProducerRecord>) -> impl Iterator<Item = ProducerId> {
    let decided = record.into_iter().flat_map(|record| &record.decided);
    let decided = decided.map(|decided| decided.marker.producer.id);
    decided.chain(record.map(|record| record.producer.id))
}
