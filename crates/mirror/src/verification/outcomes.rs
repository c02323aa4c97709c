//! Finds out whether a copy has ended a transaction with the wrong marker.
//!
//! If the source drops a marker before it is copied, the producer's next marker ends that transaction in the copy.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::Offset;
use rivven_core_types::transaction::Outcome;

use crate::partition::batches::Located;
use crate::partition::checkpoint::Doubt;

/// Follows the transactions that are open in the copy, by producer id.
pub(super) struct Outcomes {
    doubt: Doubt,
    /// The end of the copy's last batch.
    copied_to: Offset,
    /// Those with batches since the copy's last hole, and whether the source still has one of these batches.
    recent: BTreeMap<i64, bool>,
    /// Those that the source's cleaner has settled, which means that they have committed.
    committed: BTreeSet<i64>,
    /// Those that may have aborted in a hole.
    perhaps_aborted: BTreeSet<i64>,
    pub(super) may_differ: bool,
}

impl Outcomes {
    pub(super) const fn new(doubt: Doubt) -> Self {
        Self {
            doubt,
            copied_to: Offset::ZERO,
            recent: BTreeMap::new(),
            committed: BTreeSet::new(),
            perhaps_aborted: BTreeSet::new(),
            may_differ: false,
        }
    }

    /// Whether no later marker can show a difference.
    pub(super) fn is_decided(&self) -> bool {
        self.committed.is_empty() && self.perhaps_aborted.is_empty()
    }

    /// Takes the copy's next batch, its outcome if it is a marker, and the source's batch at that offset.
    pub(super) fn take(
        &mut self,
        ours: &Located,
        outcome: Option<Outcome>,
        theirs: Option<&Located>,
    ) {
        if self.copied_to < ours.base {
            self.cross_hole();
        }
        self.copied_to = ours.end;
        let header = ours.batch.header();
        let producer = header.producer_id;
        if let Some(outcome) = outcome {
            self.recent.remove(&producer);
            let has_committed = self.committed.remove(&producer);
            let may_have_aborted = self.perhaps_aborted.remove(&producer);
            self.may_differ |= if outcome.is_commit() {
                may_have_aborted
            } else {
                has_committed
            };
        } else if header.is_transactional() && ours.base < self.doubt.until {
            *self.recent.entry(producer).or_default() |= theirs.is_some();
            if theirs.is_some_and(|it| !it.batch.header().is_transactional()) {
                self.committed.insert(producer);
            }
        }
    }

    /// A cleaner removes all batches of an aborted transaction before its marker. It also removes those of a committed
    /// one that later records have replaced, and nothing tells the two apart. So this counts only if the copy has been
    /// behind for longer than the source keeps a marker.
    fn cross_hole(&mut self) {
        for (producer, has_survivor) in std::mem::take(&mut self.recent) {
            if self.doubt.was_late && !has_survivor {
                self.perhaps_aborted.insert(producer);
            }
        }
    }
}
