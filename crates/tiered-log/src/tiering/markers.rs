//! Finds the markers of the transactions that span the end of an upload.

use std::collections::BTreeSet;

use rivven_core_types::ProducerId;
use rivven_core_types::remote::Exported;
use rivven_core_types::transaction::Marker;

use crate::obstacle::passing;
use crate::{LateMarker, Obstacle, Offset, object, split_stored_batches};

/// Why an upload waits while its leader cannot read a marker.
pub(crate) const AWAITS_MARKER: &str =
    "its new leader cannot confirm a transaction's marker until enough replicas are in sync";

/// Reads a log from the end of an upload on, until it has a marker for each open transaction. They all exist,
/// because an upload ends at or below the last stable offset.
#[derive(Debug)]
pub(crate) struct MarkerSearch {
    wanted: BTreeSet<ProducerId>,
    found: Vec<LateMarker>,
    next: Offset,
}

impl MarkerSearch {
    /// For an upload that ends at `end` with these `open` producers. `known` is the result for the upload before it.
    pub(crate) fn new(known: &[LateMarker], mut open: BTreeSet<ProducerId>, end: Offset) -> Self {
        let found = Vec::from_iter(known.iter().copied().filter(|late| late.offset >= end));
        for late in &found {
            open.remove(&late.marker.producer.id);
        }
        Self {
            wanted: open,
            found,
            next: end,
        }
    }

    /// The offset at which to read next, up to the high watermark.
    pub(crate) fn wanted(&self) -> Option<Offset> {
        (!self.wanted.is_empty()).then_some(self.next)
    }

    /// Takes those batches. A read without any ends the search, if the leader knows its end.
    pub(crate) fn take(&mut self, read: &Exported) -> Result<(), Obstacle> {
        let bytes = &read.bytes;
        let asked = self.next;
        for (at, header) in object::batches(bytes) {
            self.next = header.end_offset().unwrap_or(self.next);
            if !header.is_control() {
                continue;
            }
            let batches = split_stored_batches(bytes.slice(at..at + header.total_bytes));
            if let Ok([batch]) = batches.as_deref()
                && let Ok(Some(marker)) = Marker::from_batch(batch)
                && let Some((offset, epoch)) = header.base().zip(header.epoch())
                && self.wanted.remove(&marker.producer.id)
            {
                self.found.push(LateMarker::new(marker, offset, epoch));
            }
        }
        if self.next > asked {
            return Ok(());
        }
        // A new leader's high watermark can lag behind a marker that was committed earlier (KIP-207).
        // Without that marker, the upload would not keep the outcome through an unclean election.
        if read.end.is_none() {
            return Err(passing(AWAITS_MARKER));
        }
        self.wanted.clear();
        Ok(())
    }

    /// The markers, with the aborts first.
    pub(crate) fn finish(mut self) -> Vec<LateMarker> {
        self.found
            .sort_unstable_by_key(|late| (late.marker.outcome.is_commit(), late.offset));
        self.found
    }
}
