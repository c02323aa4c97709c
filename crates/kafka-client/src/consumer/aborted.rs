//! Tells which fetched batches belong to aborted transactions (KIP-98).

use std::collections::BTreeSet;

use rivven_core_types::{BatchHeader, Gather as _};

/// The aborted transactions that a response lists for one partition. Each lasts from its first offset
/// to its producer's next marker.
#[derive(Debug)]
pub(super) struct Aborted {
    /// The first offsets and producer ids of those that have not begun.
    ahead: BTreeSet<(i64, i64)>,
    /// The producer ids of those that have begun and not ended.
    open: BTreeSet<i64>,
}

impl Aborted {
    /// `listed` has the first offset and the producer id of each transaction.
    pub(super) fn new(listed: impl IntoIterator<Item = (i64, i64)>) -> Self {
        Self {
            ahead: listed.into_iter().gather(),
            open: BTreeSet::new(),
        }
    }

    /// Whether the batch has aborted records. Call it for every batch, in order.
    pub(super) fn includes(&mut self, batch: &BatchHeader) -> bool {
        let last = batch
            .base_offset
            .saturating_add(batch.last_offset_delta.into());
        while self.ahead.first().is_some_and(|(first, _)| *first <= last) {
            self.open
                .extend(self.ahead.pop_first().map(|(_, producer)| producer));
        }
        if batch.is_control() {
            self.open.remove(&batch.producer_id);
        }
        batch.is_transactional() && self.open.contains(&batch.producer_id)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
    use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId, UnixMillis};

    use super::*;

    #[test]
    fn only_the_batches_between_a_listed_start_and_the_next_marker_are_aborted() {
        let [a, b] = [1, 2].map(|id| Producer::new(ProducerId::new(id), ProducerEpoch::new(0)));
        let data = |of: Producer| {
            let builder = BatchBuilder::new(0).producer(of.id, of.epoch, 0);
            builder.transactional().record(0, None, None).build()
        };
        let end = |of, outcome| {
            Marker::new(of, TransactionNumber::new(1), outcome).to_batch(UnixMillis(0))
        };
        let log = [
            (10, data(a)),
            (11, data(b)),
            (12, end(b, Outcome::Commit)),
            (13, data(a)),
            (14, end(a, Outcome::Abort)),
            (15, data(a)),
            (16, end(a, Outcome::Commit)),
            (17, data(a)),
        ];
        // The first transaction began before the fetched offsets.
        let mut aborted = Aborted::new([17, 4].map(|first| (first, a.id.get())));
        let hidden = log.into_iter().filter_map(|(offset, batch)| {
            let mut header = *batch.unwrap().header();
            header.base_offset = offset;
            aborted.includes(&header).then_some(offset)
        });
        assert_eq!(hidden.collect::<Vec<_>>(), [10, 13, 17]);
    }
}
