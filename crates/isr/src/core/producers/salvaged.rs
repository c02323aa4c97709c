//! Corrects what a checkpoint says about batches that a salvage has given up since.

use std::ops::{ControlFlow, Range};

use rivven_core_types::{BatchHeader, Offset, ReplicaLog};

use super::{ProducerTable, SequenceCheck};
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
        let check = self.producers.check(header, knows_all)?;
        if let SequenceCheck::Duplicate { base, .. } = check
            && let Some((id, _, found)) = header.producer()
            && salvaged_gap(log, base).is_some()
        {
            let expected = self.producers.next_sequence(id);
            return Err(ReplicationError::OutOfOrderSequence { expected, found });
        }
        Ok(check)
    }
}

impl ProducerTable {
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
