//! What one segment's batches say about transactions: its part of the aborted index.
//!
//! It depends on no other segment, so it is stored in the segment's index file, and rebuilt with
//! that. [`crate::log`] joins the parts of a transaction that spans segments.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::transaction::{AbortedTransaction, Marker, Outcome};
use rivven_core_types::{BatchHeader, Offset, ProducerId, RecordBatch};
use serde::{Deserialize, Serialize};

use crate::disk::frame::Fields;

/// A segment is closed once its summary has this many entries, which take about 2 MiB.
const MAX_ENTRIES: usize = 1 << 16;

/// The outcome of the marker in a batch. `None` if the batch holds no marker.
pub(crate) fn outcome_of(batch: &RecordBatch) -> Option<Outcome> {
    Some(Marker::from_batch(batch).ok()??.outcome)
}

/// Whether a batch can change a [`Summary`].
pub(crate) const fn is_relevant(header: &BatchHeader) -> bool {
    header.is_transactional() || header.is_control()
}

/// A marker's offset and outcome.
pub(crate) type Ending = (Offset, Outcome);

/// The transactions of one segment. First offsets are those within the segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The aborted transactions with both records and their marker here, in the order of the markers.
    pub(crate) aborted: Vec<AbortedTransaction>,
    /// The first offset of each transaction that is open at the segment's end.
    pub(crate) open: BTreeMap<ProducerId, Offset>,
    /// Each producer's first marker, which ends the transaction that earlier segments left open.
    pub(crate) first_markers: BTreeMap<ProducerId, Ending>,
}

impl Summary {
    /// Accounts for the next batch. `outcome` is that of its marker.
    pub(crate) fn record(&mut self, header: &BatchHeader, outcome: Option<Outcome>) {
        let (Some((id, ..)), Some(base)) = (header.producer(), header.base()) else {
            return;
        };
        if let Some(outcome) = outcome {
            let _first = self.first_markers.entry(id).or_insert((base, outcome));
            let first = self.open.remove(&id).filter(|_| !outcome.is_commit());
            let aborted = first.map(|first| AbortedTransaction::new(id, first, base));
            self.aborted.extend(aborted);
        } else if header.is_transactional() && !header.is_control() {
            let _first = self.open.entry(id).or_insert(base);
        }
    }

    fn len(&self) -> usize {
        self.aborted.len() + self.open.len() + self.first_markers.len()
    }

    /// Whether every transactional record of the segment has a commit marker in it.
    fn is_committed(&self) -> bool {
        self.aborted.is_empty() && self.open.is_empty()
    }

    /// The format is in docs/internals/formats.md.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for count in [
            self.aborted.len(),
            self.open.len(),
            self.first_markers.len(),
        ] {
            out.extend_from_slice(&(count as u64).to_be_bytes());
        }
        for aborted in &self.aborted {
            out.extend_from_slice(&aborted.producer_id.get().to_be_bytes());
            out.extend_from_slice(&aborted.first_offset.get().to_be_bytes());
            out.extend_from_slice(&aborted.last_offset.get().to_be_bytes());
        }
        for (id, first) in &self.open {
            out.extend_from_slice(&id.get().to_be_bytes());
            out.extend_from_slice(&first.get().to_be_bytes());
        }
        for (id, (offset, outcome)) in &self.first_markers {
            out.extend_from_slice(&id.get().to_be_bytes());
            out.extend_from_slice(&offset.get().to_be_bytes());
            out.push(outcome.is_commit().into());
        }
    }

    pub(crate) fn decode(fields: &mut Fields<'_>) -> Option<Self> {
        let mut count = || fields.array().map(u64::from_be_bytes);
        let (aborted, open, first_markers) = (count()?, count()?, count()?);
        let id = |f: &mut Fields<'_>| Some(ProducerId::new(i64::from_be_bytes(f.array()?)));
        let mut summary = Self::default();
        for _ in 0..aborted {
            let entry = AbortedTransaction::new(id(fields)?, fields.offset()?, fields.offset()?);
            summary.aborted.push(entry);
        }
        for _ in 0..open {
            summary.open.insert(id(fields)?, fields.offset()?);
        }
        for _ in 0..first_markers {
            let (id, offset) = (id(fields)?, fields.offset()?);
            let outcome = match fields.array()? {
                [0] => Outcome::Abort,
                [1] => Outcome::Commit,
                _ => return None,
            };
            summary.first_markers.insert(id, (offset, outcome));
        }
        Some(summary)
    }
}

/// Where a segment's [`Summary`] is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Transactions {
    /// The segment has neither transactional batches nor markers.
    None,
    /// Only in the index file. No batch after the part that the file covers changes it.
    Offloaded { is_committed: bool },
    /// In memory. A log with such a segment is not packed.
    #[serde(skip)]
    Loaded(Arc<Summary>),
}

impl Transactions {
    pub(crate) fn of(summary: Option<Arc<Summary>>) -> Self {
        let summary = summary.filter(|summary| summary.len() > 0);
        summary.map_or(Self::None, Self::Loaded)
    }

    pub(crate) const fn loaded(&self) -> Option<&Arc<Summary>> {
        match self {
            Self::Loaded(summary) => Some(summary),
            Self::None | Self::Offloaded { .. } => None,
        }
    }

    pub(crate) const fn is_offloaded(&self) -> bool {
        matches!(self, Self::Offloaded { .. })
    }

    /// Whether no record of the segment is aborted, or depends on a marker in a later segment.
    pub(crate) fn is_committed(&self) -> bool {
        match self {
            Self::None => true,
            Self::Offloaded { is_committed } => *is_committed,
            Self::Loaded(summary) => summary.is_committed(),
        }
    }

    /// Whether the segment should take no more batches.
    pub(crate) fn is_full(&self) -> bool {
        self.loaded().is_some_and(|s| s.len() >= MAX_ENTRIES)
    }

    /// Accounts for the next batch. The summary must not be offloaded.
    pub(crate) fn record(&mut self, header: &BatchHeader, outcome: Option<Outcome>) {
        debug_assert!(!self.is_offloaded());
        if matches!(self, Self::None) {
            *self = Self::Loaded(Arc::default());
        }
        if let Self::Loaded(summary) = self {
            Arc::make_mut(summary).record(header, outcome);
        }
    }

    /// Drops the summary from memory. The index file must cover the whole segment.
    pub(crate) fn offload(&mut self) {
        if let Self::Loaded(summary) = self {
            let is_committed = summary.is_committed();
            *self = Self::Offloaded { is_committed };
        }
    }
}
