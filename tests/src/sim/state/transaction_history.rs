//! What clients have learned about each transaction. All evidence must agree on its outcome.
//!
//! A producer commits only once all its records are acknowledged, so every visible record has a
//! known offset. Each committed offset names its transaction, and each transaction names the one
//! whose offset it started from. That chain gives the outcomes that no response has told.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rivven_core_types::transaction::{Outcome, TransactionalId};
use rivven_core_types::{Offset, PartitionId, UnixMillis};

use crate::compacted::Broken;

/// How an output topic removes records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Plain,
    Compacted,
    /// Only from the disks.
    Tiered,
    /// By DeleteRecords.
    Trimmed,
    /// By retention, and by being deleted and recreated.
    Expiring,
}

impl Output {
    pub(crate) const fn starts_at_zero(self) -> bool {
        matches!(self, Self::Plain | Self::Compacted | Self::Tiered)
    }
}

/// A record's key, and its value unless it is a tombstone.
pub(crate) type Content = (String, Option<String>);

/// An offset of an input partition, and the transaction that commits it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: Offset,
    pub(crate) transaction: Option<usize>,
}

/// How a client has learned an outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Response,
    /// A newer producer had its id before it asked to commit.
    Fencing,
    Offsets,
    /// A consumer received or skipped the record at this offset.
    Record(PartitionId, i64),
    /// Retention deleted one of its records before it asked to commit.
    Retention,
}

#[derive(Debug)]
struct Transaction {
    id: TransactionalId,
    parent: Option<usize>,
    input_end: Offset,
    commit_requested_at: Option<u64>,
    outcome: Option<(Outcome, Evidence)>,
}

impl Transaction {
    fn is_committed(&self) -> bool {
        self.outcome.is_some_and(|(outcome, _)| outcome.is_commit())
    }

    fn learn(&mut self, number: usize, outcome: Outcome, new: Evidence) -> Result<(), Broken> {
        let is_unasked = outcome.is_commit() && self.commit_requested_at.is_none();
        let invariant = match self.outcome {
            _ if is_unasked && new == Evidence::Offsets => "offsets agree with the output",
            _ if is_unasked => "no aborted or open record is read",
            Some((known, old)) if known != outcome => match (old, new) {
                (Evidence::Fencing, _) => "a fenced producer commits nothing",
                (Evidence::Retention, _) => "retention stops at the last stable offset",
                (Evidence::Offsets, _) | (_, Evidence::Offsets) => "offsets agree with the output",
                (Evidence::Response, _) | (_, Evidence::Response) => {
                    "an acknowledged outcome holds"
                }
                _ => "a transaction is all or nothing",
            },
            _ => {
                self.outcome.get_or_insert((outcome, new));
                return Ok(());
            }
        };
        let detail = format!("{new:?} shows {outcome:?} for transaction {number}: {self:?}");
        Err((invariant, detail))
    }
}

/// An acknowledged record.
#[derive(Debug)]
struct Written {
    transaction: usize,
    content: Content,
    /// When a consumer of a compacted partition first did not get it.
    missed_at: Option<u64>,
}

/// The transactions of a run, numbered from 0. Times are simulated milliseconds.
#[derive(Debug, Default)]
pub(crate) struct TransactionHistory {
    /// The output partitions that exist.
    pub(crate) outputs: BTreeMap<PartitionId, Output>,
    /// When each DeleteRecords was sent, by the wall clock, and the start that it asked for.
    pub(crate) deletions: Vec<(UnixMillis, Offset)>,
    transactions: Vec<Transaction>,
    logs: BTreeMap<PartitionId, BTreeMap<i64, Written>>,
    /// How many transactions had begun when each partition was last led below its min ISR, or
    /// on a full disk.
    unprotected: BTreeMap<PartitionId, usize>,
}

impl TransactionHistory {
    /// Adds a transaction that consumes its input from `from` to `input_end`. Returns its number.
    pub(crate) fn begin(
        &mut self,
        id: &TransactionalId,
        from: Position,
        input_end: Offset,
    ) -> usize {
        self.transactions.push(Transaction {
            id: id.clone(),
            parent: from.transaction,
            input_end,
            commit_requested_at: None,
            outcome: None,
        });
        self.transactions.len() - 1
    }

    pub(crate) fn on_ack(
        &mut self,
        transaction: usize,
        partition: PartitionId,
        base: Offset,
        records: &[Content],
    ) -> Result<(), Broken> {
        let log = self.logs.entry(partition).or_default();
        for (offset, content) in (base.get()..).zip(records) {
            let written = Written {
                transaction,
                content: content.clone(),
                missed_at: None,
            };
            if let Some(other) = log.insert(offset, written) {
                let detail = format!("{partition} at {offset}: {other:?}, and then {content:?}");
                return Err(("an offset is acknowledged once", detail));
            }
        }
        Ok(())
    }

    pub(crate) fn on_commit_request(&mut self, transaction: usize, now: u64) {
        self.transactions[transaction].commit_requested_at = Some(now);
    }

    pub(crate) fn on_response(&mut self, number: usize, outcome: Outcome) -> Result<(), Broken> {
        self.transactions[number].learn(number, outcome, Evidence::Response)
    }

    /// The id has a new epoch, so those of its transactions that have not asked to commit never can.
    pub(crate) fn on_init(&mut self, id: &TransactionalId) {
        for earlier in &mut self.transactions {
            if earlier.id == *id && earlier.commit_requested_at.is_none() {
                earlier
                    .outcome
                    .get_or_insert((Outcome::Abort, Evidence::Fencing));
            }
        }
    }

    /// A client has fetched a committed offset.
    pub(crate) fn on_position(&mut self, position: Position) -> Result<(), Broken> {
        match position.transaction {
            None if position.offset == Offset::ZERO => Ok(()),
            Some(number) if self.transactions[number].input_end == position.offset => {
                self.transactions[number].learn(number, Outcome::Commit, Evidence::Offsets)
            }
            _ => Err((
                "offsets agree with the output",
                format!("nobody sent {position:?}"),
            )),
        }
    }

    /// Retention may now pass the partition's open transactions, as `docs/use/topics.md` says.
    /// Returns whether a transaction has begun since the last call.
    pub(crate) fn allow_expiry(&mut self, partition: PartitionId) -> bool {
        let begun = self.transactions.len();
        self.unprotected.insert(partition, begun).unwrap_or(0) < begun
    }

    /// Retention has deleted the records below `log_start`, so their transactions have ended.
    pub(crate) fn on_expiry(&mut self, partition: PartitionId, log_start: Offset) {
        let log = self.logs.entry(partition).or_default();
        for (_, written) in log.range(..log_start.get()) {
            let ended = &mut self.transactions[written.transaction];
            let is_protected = self.unprotected.get(&partition) <= Some(&written.transaction);
            if is_protected && ended.commit_requested_at.is_none() {
                ended
                    .outcome
                    .get_or_insert((Outcome::Abort, Evidence::Retention));
            }
        }
    }

    /// A `read_committed` consumer has passed `offsets`, and received exactly `records`.
    pub(crate) fn on_read(
        &mut self,
        partition: PartitionId,
        output: Output,
        offsets: Range<i64>,
        records: &BTreeMap<i64, Content>,
        now: u64,
    ) -> Result<(), Broken> {
        let is_compacted = output == Output::Compacted;
        let log = self.logs.entry(partition).or_default();
        for (offset, content) in records {
            let acked = log.get(offset);
            if acked.is_none_or(|acked| acked.content != *content) {
                let detail = format!("{partition} at {offset}: {content:?} instead of {acked:?}");
                return Err(("no aborted or open record is read", detail));
            }
        }
        for (offset, written) in log.range_mut(offsets) {
            let (number, evidence) = (written.transaction, Evidence::Record(partition, *offset));
            if records.contains_key(offset) {
                self.transactions[number].learn(number, Outcome::Commit, evidence)?;
            } else if is_compacted {
                written.missed_at.get_or_insert(now);
            } else {
                self.transactions[number].learn(number, Outcome::Abort, evidence)?;
            }
        }
        Ok(())
    }

    /// Derives every outcome from the final offsets. The transactions that lead to them consume
    /// each input record once, so no other may have committed.
    pub(crate) fn settle(&mut self, positions: &[Position]) -> Result<(), Broken> {
        let mut chain = BTreeSet::new();
        for last in positions {
            self.on_position(*last)?;
            let parent = |number: &usize| self.transactions[*number].parent;
            chain.extend(std::iter::successors(last.transaction, parent));
        }
        for (number, transaction) in self.transactions.iter_mut().enumerate() {
            let outcome = if chain.contains(&number) {
                Outcome::Commit
            } else {
                Outcome::Abort
            };
            transaction.learn(number, outcome, Evidence::Offsets)?;
        }
        Ok(())
    }

    /// The records of exactly those transactions that lead to these offsets.
    pub(crate) fn records_up_to(
        &self,
        positions: &[Position],
        partition: PartitionId,
    ) -> BTreeMap<i64, Content> {
        let ancestors = |last: &Position| {
            std::iter::successors(last.transaction, |number| self.transactions[*number].parent)
        };
        let chain = BTreeSet::from_iter(positions.iter().flat_map(ancestors));
        let log = self.logs.get(&partition).into_iter().flatten();
        log.filter(|(_, written)| chain.contains(&written.transaction))
            .map(|(offset, written)| (*offset, written.content.clone()))
            .collect()
    }

    fn committed(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &Written> {
        let log = self
            .logs
            .get(&partition)
            .into_iter()
            .flat_map(BTreeMap::values);
        log.filter(|written| self.transactions[written.transaction].is_committed())
    }

    /// The latest committed value of each key that is not deleted. Call [`Self::settle`] first.
    pub(crate) fn table(&self, partition: PartitionId) -> BTreeMap<String, String> {
        table_of(
            self.committed(partition)
                .map(|written| written.content.clone()),
        )
    }

    /// Checks that a committed value was missed only once a later record with its key could be
    /// committed. Call [`Self::settle`] first.
    pub(crate) fn check_missed(&self, partition: PartitionId) -> Result<(), Broken> {
        let mut superseded_at = BTreeMap::new();
        for written in self.committed(partition).rev() {
            let (key, value) = &written.content;
            let earliest = superseded_at.entry(key).or_insert(u64::MAX);
            if value.is_some() && written.missed_at.is_some_and(|at| at < *earliest) {
                let detail = format!("{partition}: {written:?}");
                return Err(("only a committed record erases a committed value", detail));
            }
            let requested = self.transactions[written.transaction].commit_requested_at;
            *earliest = requested.unwrap_or(u64::MAX).min(*earliest);
        }
        Ok(())
    }
}

/// The table that a consumer builds from these records.
pub(crate) fn table_of(records: impl Iterator<Item = Content>) -> BTreeMap<String, String> {
    let mut table = BTreeMap::new();
    for (key, value) in records {
        match value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
    table
}
