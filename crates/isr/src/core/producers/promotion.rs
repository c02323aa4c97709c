//! How a producer table forgets the producers of a mirror's source. Both clusters issue the same ids.
//!
//! The leader epoch of the promotion divides the log. A leader begins it with an abort marker for each
//! open transaction of the source. The table is cleared in front of the first other batch.

use rivven_core_types::transaction::{Marker, TransactionNumber};
use rivven_core_types::{BatchHeader, LeaderEpoch, Offset};

use super::{EMPTY, Entries, ProducerTable};

/// The number in the markers of a promotion. No coordinator gives it to a transaction.
pub(crate) const AT_PROMOTION: TransactionNumber = TransactionNumber::new(-2);
/// Below the epoch of every promotion.
pub(super) const NEVER_CLEARED: LeaderEpoch = LeaderEpoch::new(0);

impl ProducerTable {
    /// Whether the table has only producers that wrote after this promotion.
    pub(crate) fn is_cleared_for(&self, promoted_in: LeaderEpoch) -> bool {
        self.cleared_for >= promoted_in
    }

    /// Forgets all producers. Markers that may be uncommitted still hold the last stable offset.
    pub(crate) fn clear_for(&mut self, promoted_in: LeaderEpoch) {
        self.cleared_for = promoted_in;
        let mut transactions = self.known.take().and_then(|known| known.transactions);
        if let Some(transactions) = &mut transactions {
            transactions.forget_all();
        }
        self.known = Some(Box::new(Entries {
            transactions,
            ..EMPTY.clone()
        }));
    }

    /// Records a batch as the log has it, with its offset and its leader epoch.
    pub(crate) fn record_stored(
        &mut self,
        header: &BatchHeader,
        marker: Option<Marker>,
        promoted_in: Option<LeaderEpoch>,
    ) {
        // This replica may have led without a write, and the next leader had more copied records.
        if header.epoch() < Some(self.cleared_for) {
            self.cleared_for = NEVER_CLEARED;
        }
        if let Some(epoch) = promoted_in.filter(|epoch| header.epoch() >= Some(*epoch)) {
            let is_of_source = marker.is_some_and(|marker| marker.number == AT_PROMOTION);
            match (is_of_source, self.is_cleared_for(epoch)) {
                (true, true) => return,
                (false, false) => self.clear_for(epoch),
                (true, false) | (false, true) => {}
            }
        }
        match (header.base(), marker) {
            (Some(base), Some(marker)) => self.record_marker(&marker, base),
            (Some(base), None) => self.record(header, base),
            (None, _) => {}
        }
    }

    /// Forgets the open transactions whose records are all below `log_start`. The source may have
    /// deleted their markers before they were copied.
    pub(crate) fn close_deleted(&mut self, log_start: Offset) {
        let Some(known) = &mut self.known else {
            return;
        };
        let begun = known
            .transactions()
            .all_open()
            .take_while(|open| open.first < log_start);
        let ids: Vec<_> = begun.map(|open| open.producer.id).collect();
        for id in ids {
            if let Some(end) = known.end_of(id).filter(|end| *end <= log_start) {
                known.transactions_mut().close(id);
                known.by_age.insert(end, id);
            }
        }
    }
}
