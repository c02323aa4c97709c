//! The producer table (KIP-98): each idempotent producer's latest batches, used to detect retries.
//!
//! The table is derived from the log. Followers maintain it too, so deduplication survives a
//! failover. It is rebuilt when the log is opened and after every truncation, from the last
//! checkpoint ([`ReplicaLog::checkpoint`]) and the batches after it.
//!
//! A producer expires after a day without writes, because each client start takes a new producer
//! id. A producer with an open transaction neither expires nor is evicted.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use rivven_core_types::transaction::{self, Marker, TransactionNumber};
use rivven_core_types::{
    BatchHeader, LeaderEpoch, LogError, MonoTime, Offset, ProducerEpoch, ProducerId, RecordBatch,
    ReplicaLog, scan_with_markers,
};

use super::partition::PartitionReplica;
use super::sorted_deque::SortedDeque;
use crate::error::ReplicationError;
use promotion::NEVER_CLEARED;
use transactions::{LastMarker, Transactions};

mod encoding;
pub(super) mod promotion;
mod salvaged;
pub(super) mod transactions;

/// Batches tracked per producer, which is how many a client may have in flight (KIP-98).
const BATCHES_PER_PRODUCER: usize = 5;

/// A producer expires after one to two times this period without writes (Kafka's
/// `producer.id.expiration.ms`).
const SILENCE: Duration = Duration::from_secs(24 * 3_600);
/// Below every producer id.
const NO_PRODUCER: ProducerId = ProducerId::new(-1);

/// The number of producers for which [`PartitionReplica::active_producers`] reads a timestamp.
const MAX_DATED_PRODUCERS: usize = 100;

/// An idempotent producer of a partition, and its last batch (KIP-664).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActiveProducer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The sequence number of its last record, or -1 if a marker has started the epoch and no
    /// record has followed.
    pub last_sequence: i32,
    /// The greatest timestamp of its last batch, in Unix milliseconds. `None` if that batch has been
    /// deleted, or the producer is not among the 100 most recent.
    pub last_timestamp: Option<i64>,
    /// The first offset of its open transaction.
    pub transaction_start: Option<Offset>,
    /// The number in its last marker, which Kafka calls the coordinator epoch.
    pub last_marker: Option<TransactionNumber>,
}

impl PartitionReplica {
    /// The ids of the producers whose batches this replica would check.
    #[cfg(feature = "tokio")]
    pub(crate) fn producer_ids(&self) -> impl Iterator<Item = ProducerId> {
        let ids = self.producers.known().producers.iter().map(|(id, _)| *id);
        ids.filter(|_| !self.has_copied_producers())
    }

    /// The first batch that a new replica needs to recognize the retries of the producers that have written
    /// at `since` or later.
    #[cfg(feature = "tokio")]
    pub(crate) fn first_retriable_batch(&self, since: Offset) -> Option<Offset> {
        let batches = self
            .producers
            .known()
            .producers
            .iter()
            .flat_map(|(_, producer)| producer.batches.iter());
        batches
            .map(|batch| batch.base)
            .filter(|base| *base >= since)
            .min()
    }

    /// The idempotent producers that this replica knows, the most recently active first.
    pub fn active_producers(&self, log: &dyn ReplicaLog) -> Vec<ActiveProducer> {
        let (known, transactions) = (self.producers.known(), self.producers.transactions());
        let mut newest: Vec<_> = (known.producers.iter())
            .filter_map(|(id, producer)| Some((known.end_of(*id)?, *id, producer)))
            .collect();
        newest.sort_unstable_by_key(|(end, ..)| std::cmp::Reverse(*end));
        let timestamp = |end: Offset| {
            let last = Offset::new(end.get() - 1).ok()?;
            let header = BatchHeader::parse(&log.read(last, end, 1).ok()?.bytes).ok()?;
            Some(header.max_timestamp).filter(|at| *at >= 0)
        };
        let describe = |(rank, (end, id, producer)): (usize, (_, _, &Producer))| ActiveProducer {
            id,
            epoch: producer.epoch,
            last_sequence: producer.newest().map_or(-1, |batch| batch.last),
            last_timestamp: (rank < MAX_DATED_PRODUCERS)
                .then(|| timestamp(end))
                .flatten(),
            transaction_start: transactions.open_of(id).map(|open| open.first),
            last_marker: transactions.last_marker(id).map(|marker| marker.rank.1),
        };
        newest.into_iter().enumerate().map(describe).collect()
    }

    /// The `LogAppendTime` of the stored batch with the producer and sequence numbers of `header`.
    #[cfg(feature = "tokio")]
    pub(crate) fn stored_append_time(
        &self,
        header: &BatchHeader,
        log: &dyn ReplicaLog,
    ) -> Option<i64> {
        let Ok(SequenceCheck::Duplicate { base, end }) = self.producers.check(header, false) else {
            return None;
        };
        let stored = log.read(base, end, 1).ok()?;
        BatchHeader::parse(&stored.bytes).ok()?.append_time()
    }
}

/// How a batch relates to its producer's earlier batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SequenceCheck {
    /// It is next in sequence, or not idempotent: append it.
    Fresh,
    /// It is already in the log.
    Duplicate {
        /// Offset of its first record.
        base: Offset,
        /// Offset after its last record.
        end: Offset,
    },
}

#[derive(Debug, Clone, Copy)]
struct RecentBatch {
    first: i32,
    last: i32,
    base: Offset,
}

impl RecentBatch {
    /// The offset after the batch's last record. Offsets and sequence numbers advance together.
    fn end(&self) -> Offset {
        let delta = (self.last.wrapping_sub(self.first) & i32::MAX).unsigned_abs();
        self.base
            .checked_add(u64::from(delta) + 1)
            .unwrap_or(Offset::MAX)
    }
}

#[derive(Debug, Clone)]
struct Producer {
    epoch: ProducerEpoch,
    /// Newest last. Empty if the epoch has only markers.
    batches: Box<[RecentBatch]>,
}

impl Producer {
    fn newest(&self) -> Option<&RecentBatch> {
        self.batches.last()
    }
}

/// The producers of one partition.
#[derive(Debug, Clone)]
pub(crate) struct ProducerTable {
    max: u32,
    /// The leader epoch of the promotion for which the table was cleared.
    cleared_for: LeaderEpoch,
    /// `None` until the first idempotent write, since many partitions never get one.
    known: Option<Box<Entries>>,
}

#[derive(Debug, Clone)]
struct Entries {
    producers: SortedDeque<ProducerId, Producer>,
    /// The end offset of each producer's newest batch or marker, to find the least recently active
    /// producer. It lacks those with an open transaction.
    by_age: SortedDeque<Offset, ProducerId>,
    /// The greatest evicted producer id. Ids are allocated in ascending blocks, so a new producer
    /// usually has a greater one and is known not to have been evicted. It is [`NO_PRODUCER`] if
    /// none was, because an `Option` would cost every idle partition 8 bytes.
    forgot: ProducerId,
    /// The time of the last expiry check, and the log end at that time.
    looked: Option<(MonoTime, Offset)>,
    /// `None` until the first transactional batch or marker.
    transactions: Option<Box<Transactions>>,
}

static EMPTY: Entries = Entries {
    producers: SortedDeque::new(),
    by_age: SortedDeque::new(),
    forgot: NO_PRODUCER,
    looked: None,
    transactions: None,
};

impl Entries {
    fn transactions(&self) -> &Transactions {
        self.transactions.as_deref().unwrap_or(&transactions::NONE)
    }

    fn transactions_mut(&mut self) -> &mut Transactions {
        self.transactions
            .get_or_insert_with(|| Box::new(transactions::NONE.clone()))
    }

    /// The offset after a producer's newest batch or marker.
    fn end_of(&self, id: ProducerId) -> Option<Offset> {
        let batch = self.producers.get(&id)?.newest().map(RecentBatch::end);
        batch.max(self.transactions().last_marker(id).map(LastMarker::end))
    }

    /// Takes a producer out of `by_age`, and starts `epoch` if that is not its current one.
    fn update(&mut self, id: ProducerId, epoch: ProducerEpoch) -> &mut Producer {
        if let Some(end) = self.end_of(id) {
            let _previous = self.by_age.remove(&end);
        }
        let batches = Box::default;
        let producer = self.producers.get_or_insert_with(id, || Producer {
            epoch,
            batches: batches(),
        });
        if producer.epoch != epoch {
            (producer.epoch, producer.batches) = (epoch, batches());
        }
        producer
    }

    /// Evicts the least recently active producers until at most `max` remain, besides those with an
    /// open transaction.
    fn keep_within(&mut self, max: usize) {
        while self.by_age.len() > max {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some((_, silent)) = self.by_age.pop_first() {
            let _gone = self.producers.remove(&silent);
            self.forgot = self.forgot.max(silent);
            if let Some(transactions) = &mut self.transactions {
                transactions.forget(silent);
            }
        }
    }
}

/// The sequence number `records` after `first`; numbers wrap from `i32::MAX` to 0.
fn advance(first: i32, records: i32) -> i32 {
    let sum = i64::from(first) + i64::from(records);
    i32::try_from(sum % (i64::from(i32::MAX) + 1)).unwrap_or(0)
}

impl ProducerTable {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max: u32::try_from(max).unwrap_or(u32::MAX),
            cleared_for: NEVER_CLEARED,
            known: None,
        }
    }

    fn known(&self) -> &Entries {
        self.known.as_deref().unwrap_or(&EMPTY)
    }

    pub(crate) fn transactions(&self) -> &Transactions {
        self.known().transactions()
    }

    /// `None` if the table has seen no transaction.
    pub(crate) fn transactions_mut(&mut self) -> Option<&mut Transactions> {
        self.known.as_mut()?.transactions.as_deref_mut()
    }

    /// A producer's epoch, and the offset after its newest batch or marker.
    pub(crate) fn position_of(&self, id: ProducerId) -> Option<(ProducerEpoch, Offset)> {
        let known = self.known();
        Some((known.producers.get(&id)?.epoch, known.end_of(id)?))
    }

    /// The offset of each producer's last marker, which compaction must keep.
    pub(crate) fn last_markers(&self) -> impl Iterator<Item = (ProducerId, Offset)> {
        let ids = self.known().producers.iter().map(|(id, _)| *id);
        ids.filter_map(|id| Some((id, self.transactions().last_marker(id)?.offset)))
    }

    /// The number of markers that directly precede `log_end`, up to 255. The table knows only each
    /// producer's last marker, so the count stops at any earlier one.
    pub(crate) fn markers_before(&self, log_end: Offset) -> u8 {
        let (known, mut end, mut count) = (self.known(), log_end, 0);
        while count < u8::MAX
            && let Some(id) = known.by_age.get(&end)
            && let Some(marker) = known.transactions().last_marker(*id)
            && marker.end() == end
        {
            (end, count) = (marker.offset, count + 1);
        }
        count
    }

    /// Builds the table from the log's checkpoint and the batches after it.
    pub(crate) fn rebuild(
        max: usize,
        promoted_in: Option<LeaderEpoch>,
        log: &dyn ReplicaLog,
    ) -> Result<Self, LogError> {
        let kept = log.producers().and_then(|(end, table)| {
            // Compaction stays below the last stable offset. So if compaction has passed the
            // checkpoint, the transactions that were open at the checkpoint have ended, and their
            // markers may be gone.
            let have_ended = end < log.cleaned_to();
            Some((end, Self::decode_with(max, &table, have_ended)?))
        });
        let (from, mut table) = kept.unwrap_or_else(|| (log.log_start(), Self::new(max)));
        table.skip_salvaged(log);
        let log_start = log.log_start();
        scan_with_markers(log, from, &mut |header, marker| {
            // A salvage may give up the marker of a transaction whose records are all deleted. The
            // checkpoint still has that one open, and the producer's next one must not join it.
            if header.is_salvaged() {
                table.close_deleted(log_start);
            }
            table.record_stored(header, marker, promoted_in);
            ControlFlow::Continue(())
        })?;
        Ok(table)
    }

    /// The number of tracked producers.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.known().producers.len()
    }

    /// Checks a client's batch against its producer's earlier batches.
    ///
    /// `knows_all` is whether every earlier batch of the producer would be in this log: no records
    /// were deleted, and the write does not resume from another log. A sequence number above 0 from
    /// an unknown producer then means that an earlier batch is still in flight, and accepting this
    /// one would reorder the two.
    pub(crate) fn check(
        &self,
        header: &BatchHeader,
        knows_all: bool,
    ) -> Result<SequenceCheck, ReplicationError> {
        let Some((id, epoch, first)) = header.producer() else {
            return Ok(SequenceCheck::Fresh);
        };
        if first < 0 || epoch.get() < 0 {
            return Err(ReplicationError::InvalidRequest(
                "an idempotent batch needs a producer epoch and a sequence",
            ));
        }
        let fresh_if = |expected: i32| {
            if first == expected {
                Ok(SequenceCheck::Fresh)
            } else {
                Err(ReplicationError::OutOfOrderSequence {
                    expected,
                    found: first,
                })
            }
        };
        let known = self.known();
        let without_state = || {
            if knows_all && !self.may_have_evicted(id) {
                return fresh_if(0);
            }
            Ok(SequenceCheck::Fresh)
        };
        let Some(producer) = known.producers.get(&id) else {
            return without_state();
        };
        if epoch < producer.epoch {
            return Err(ReplicationError::InvalidProducerEpoch {
                current: producer.epoch,
                found: epoch,
            });
        }
        if epoch > producer.epoch {
            return fresh_if(0);
        }
        let last = advance(first, header.last_offset_delta);
        let recent = producer
            .batches
            .iter()
            .find(|recent| (recent.first, recent.last) == (first, last));
        if let Some(recent) = recent {
            return Ok(SequenceCheck::Duplicate {
                base: recent.base,
                end: recent.end(),
            });
        }
        // A marker says nothing about sequence numbers.
        match producer.newest() {
            Some(newest) => fresh_if(advance(newest.last, 1)),
            None => without_state(),
        }
    }

    /// Whether the producer may have been evicted or have expired at some time.
    pub(crate) fn may_have_evicted(&self, id: ProducerId) -> bool {
        id <= self.known().forgot
    }

    /// The sequence number that follows the producer's last batch.
    pub(crate) fn next_sequence(&self, id: ProducerId) -> i32 {
        let newest = self.known().producers.get(&id).and_then(|p| p.newest());
        newest.map_or(0, |newest| advance(newest.last, 1))
    }

    /// Whether the table has a batch of this producer and epoch.
    pub(crate) fn has_sequence(&self, producer: transaction::Producer) -> bool {
        let known = self.known().producers.get(&producer.id);
        known.is_some_and(|known| known.epoch == producer.epoch && !known.batches.is_empty())
    }

    /// Records a batch or a marker that was appended at offset `base`.
    pub(crate) fn record_batch(&mut self, batch: &RecordBatch, base: Offset) {
        match Marker::from_batch(batch) {
            Ok(Some(marker)) => self.record_marker(&marker, base),
            Ok(None) | Err(_) => self.record(batch.header(), base),
        }
    }

    /// A marker ends the open transaction and may raise the epoch. It has no sequence number.
    fn record_marker(&mut self, marker: &Marker, offset: Offset) {
        let id = marker.producer.id;
        let known = self.known.get_or_insert_with(|| Box::new(EMPTY.clone()));
        let current = known.producers.get(&id).map(|producer| producer.epoch);
        let epoch = marker.producer.epoch;
        known.update(id, current.map_or(epoch, |current| current.max(epoch)));
        known.transactions_mut().finish(marker, offset);
        known.by_age.insert(known.transactions().end, id);
        known.keep_within(self.max as usize);
    }

    fn record(&mut self, header: &BatchHeader, base: Offset) {
        if header.is_salvaged() {
            let known = self.known.get_or_insert_with(|| Box::new(EMPTY.clone()));
            known.transactions_mut().salvaged_to = header.end_offset().unwrap_or(Offset::MAX);
        }
        let Some((id, epoch, first)) = header.producer().filter(|_| !header.is_control()) else {
            return;
        };
        let known = self.known.get_or_insert_with(|| Box::new(EMPTY.clone()));
        let producer = known.update(id, epoch);
        let mut batches = std::mem::take(&mut producer.batches).into_vec();
        if batches.len() == BATCHES_PER_PRODUCER {
            let _oldest = batches.remove(0);
        }
        batches.reserve_exact(1);
        let last = advance(first, header.last_offset_delta);
        let recent = RecentBatch { first, last, base };
        batches.push(recent);
        producer.batches = batches.into();
        if header.is_transactional() {
            let transactions = known.transactions_mut();
            transactions.begin(transaction::Producer::new(id, epoch), base);
            transactions.end = recent.end();
        } else if known.transactions().open_of(id).is_none() {
            known.by_age.insert(recent.end(), id);
            known.keep_within(self.max as usize);
        }
    }

    /// For each producer, the offset from which compaction must keep the headers of its batches.
    /// It is `None` if all tracked batches may still be truncated, so that an earlier one matters.
    pub(crate) fn needed_headers(&self, committed: Offset) -> BTreeMap<ProducerId, Option<Offset>> {
        let oldest = |producer: &Producer| {
            let batch = producer.batches.first()?;
            (batch.end() <= committed).then_some(batch.base)
        };
        let producers = self.known().producers.iter();
        producers.map(|(id, p)| (*id, oldest(p))).collect()
    }

    /// Evicts expired producers. Called periodically.
    pub(crate) fn forget_silent(&mut self, now: MonoTime, log_end: Offset) {
        let Some(known) = &mut self.known else {
            return;
        };
        let (since, end) = *known.looked.get_or_insert((now, log_end));
        if now.since(since) < SILENCE {
            return;
        }
        while known.by_age.iter().next().is_some_and(|(at, _)| *at <= end) {
            known.forget_oldest();
        }
        known.looked = Some((now, log_end));
        known
            .transactions
            .take_if(|all| all.is_empty() && all.end <= end);
    }
}

#[cfg(test)]
mod tests;
