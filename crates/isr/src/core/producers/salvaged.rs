//! What the producer table does about batches that a salvage has given up.

use std::ops::{ControlFlow, Range};

use rivven_core_types::{BatchHeader, Offset, ReplicaLog};

use super::{BATCHES_PER_PRODUCER, ProducerTable, RecentBatch, SequenceCheck};
use crate::core::partition::PartitionReplica;
use crate::error::ReplicationError;

impl PartitionReplica {
    /// Like [`ProducerTable::check`], but refuses the retry of a batch that a salvage has given up.
    pub(crate) fn check_sequence(
        &self,
        header: &BatchHeader,
        knows_all: bool,
        log: &dyn ReplicaLog,
    ) -> Result<SequenceCheck, ReplicationError> {
        let check = self.producers.check(header, knows_all);
        let is_lost = match check {
            // The table comes from a checkpoint that still lists the batch.
            Ok(SequenceCheck::Duplicate { base, .. }) => salvaged_gap(log, base).is_some(),
            // The table was built from a log with a gap.
            Err(ReplicationError::OutOfOrderSequence { .. }) => {
                let has_gap = self.producers.transactions().salvaged_to > log.log_start();
                has_gap && self.producers.has_skipped(header)
            }
            _ => false,
        };
        if is_lost {
            return Err(ReplicationError::SalvagedBatch);
        }
        check
    }
}

impl ProducerTable {
    /// Whether the table lists a later batch of the producer, and would list this one if it were stored.
    fn has_skipped(&self, header: &BatchHeader) -> bool {
        let Some((id, epoch, first)) = header.producer() else {
            return false;
        };
        let producer = self.known().producers.get(&id);
        let Some(producer) = producer.filter(|producer| producer.epoch == epoch) else {
            return false;
        };
        let is_later = |batch: &RecentBatch| {
            // Sequence numbers wrap from `i32::MAX` to 0.
            let ahead = batch.first.wrapping_sub(first) & i32::MAX;
            (1..=i32::MAX / 2).contains(&ahead)
        };
        match producer.batches.iter().position(is_later) {
            // Later batches may have pushed it out of a full list.
            Some(0) => producer.batches.len() < BATCHES_PER_PRODUCER,
            Some(_) => true,
            None => false,
        }
    }

    /// Lets the last stable offset pass each gap inside which an open transaction begins.
    /// That shows no record of the transaction, because a gap has none.
    pub(super) fn skip_salvaged(&mut self, log: &dyn ReplicaLog) {
        let Some(transactions) = self.transactions_mut() else {
            return;
        };
        for open in transactions.all_open_mut() {
            if let Some(gap) = salvaged_gap(log, open.first)
                && gap.start < open.first
            {
                open.unstable_from = gap.end;
            }
        }
    }
}

/// The offsets of the batch that contains `offset`, if a salvage has written that batch.
fn salvaged_gap(log: &dyn ReplicaLog, offset: Offset) -> Option<Range<Offset>> {
    if offset < log.log_start() || offset >= log.log_end() {
        return None;
    }
    let mut found = None;
    // An unreadable batch is not given up yet: another replica may have it.
    let _unreadable = log.scan(offset, &mut |header| {
        found = Some(*header);
        ControlFlow::Break(())
    });
    let gap = found.filter(BatchHeader::is_salvaged)?;
    Some(gap.base()?..gap.end_offset()?)
}
