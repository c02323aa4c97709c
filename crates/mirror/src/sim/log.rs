//! A partition's log in memory.

use std::collections::BTreeMap;

use rivven_core_types::transaction::Producer;
use rivven_core_types::{Offset, ProducerId, RecordBatch};

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) batches: Vec<RecordBatch>,
}

pub(super) fn base_of(batch: &RecordBatch) -> Offset {
    batch.header().base().unwrap_or_default()
}

pub(super) fn end_of(batch: &RecordBatch) -> Offset {
    batch.header().end_offset().unwrap_or_default()
}

impl Log {
    pub(super) fn push(&mut self, batch: RecordBatch) {
        self.end = end_of(&batch);
        self.batches.push(batch);
    }

    pub(super) fn trim(&mut self, start: Offset) {
        (self.start, self.end) = (self.start.max(start), self.end.max(start));
        self.batches.retain(|batch| end_of(batch) > start);
    }

    /// Removes and returns the batches that end above `end`.
    pub(super) fn truncate(&mut self, end: Offset) -> Vec<RecordBatch> {
        let kept = self.batches.partition_point(|batch| end_of(batch) <= end);
        let removed = self.batches.split_off(kept);
        self.end = removed.first().map_or(self.end, base_of).min(end);
        self.start = self.start.min(self.end);
        removed
    }

    /// The producer and the first offset of each open transaction.
    pub(super) fn open_transactions(&self) -> BTreeMap<ProducerId, (Producer, Offset)> {
        let mut open = BTreeMap::new();
        for batch in &self.batches {
            match batch.header().producer() {
                Some((id, ..)) if batch.header().is_control() => _ = open.remove(&id),
                Some((id, epoch, _)) if batch.header().is_transactional() => {
                    open.entry(id)
                        .or_insert_with(|| (Producer::new(id, epoch), base_of(batch)));
                }
                _ => {}
            }
        }
        open
    }

    pub(super) fn stable(&self) -> Offset {
        let firsts = self.open_transactions().into_values().map(|open| open.1);
        firsts.min().unwrap_or(self.end).max(self.start)
    }
}
