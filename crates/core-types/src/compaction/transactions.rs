//! The aborted transactions of the records that a cleaning covers.

use crate::batch::BatchHeader;
use crate::transaction::AbortedTransaction;

/// Ordered by producer id, and then by the offset of the marker.
#[derive(Default)]
pub(super) struct Aborted(Vec<AbortedTransaction>);

impl Aborted {
    pub(super) fn new(mut all: Vec<AbortedTransaction>) -> Self {
        all.sort_unstable_by_key(|t| (t.producer_id, t.last_offset, t.first_offset));
        Self(all)
    }

    /// Whether the batch holds records of an aborted transaction.
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let (Some((id, ..)), Some(base)) = (header.producer(), header.base()) else {
            return false;
        };
        if !header.is_transactional() || header.is_control() {
            return false;
        }
        let is_earlier = |t: &AbortedTransaction| (t.producer_id, t.last_offset) < (id, base);
        let next = self.0.get(self.0.partition_point(is_earlier));
        next.is_some_and(|t| t.producer_id == id && t.first_offset <= base)
    }
}
