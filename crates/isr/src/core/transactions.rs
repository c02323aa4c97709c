//! Transactions in one partition (KIP-98, KIP-890): the last stable offset, and which transactional
//! batches and markers a leader accepts.
//!
//! The markers and transactions of one producer id are ordered by their *rank*: the epoch, and then
//! the transaction's number.
#![cfg_attr(
    not(feature = "tokio"),
    allow(dead_code, reason = "only the driver talks to the coordinator")
)]

use std::time::Duration;

use rivven_core_types::transaction::{
    Inquiry, IsolationLevel, LogPoint, Marker, Producer, Protocol, TransactionError,
    TransactionNumber,
};
use rivven_core_types::{
    BatchHeader, Durability, LeaderEpoch, MonoTime, Offset, ProducerId, RecordBatch, ReplicaLog,
};

use super::leader::ack;
use super::partition::{PartitionReplica, Role};
use super::producers::SequenceCheck;
use super::shortage::Delay;
use super::types::Output;
use crate::error::ReplicationError;

/// How long a transaction is open before the leader first asks the coordinator about it. It is also
/// the shortest time between two such questions.
const MIN_INQUIRY_PAUSE: Duration = Duration::from_secs(2);
/// The pause grows with the transaction's age, up to this.
const MAX_INQUIRY_PAUSE: Duration = Duration::from_secs(15);

/// The error for a write that must wait until an earlier transaction has ended, or that must be
/// enlisted again.
pub(crate) const CONCURRENT: ReplicationError =
    ReplicationError::Transaction(TransactionError::Concurrent);

/// The kind of a write, with the information that its batch does not hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WriteKind {
    #[default]
    Plain,
    /// A producer that this replica does not know may start at any sequence number.
    Resuming,
    /// A producer that this replica does not know must start at sequence number 0, even if its
    /// batches may have been deleted.
    FromZero,
    Transactional {
        protocol: Protocol,
        may_resume: bool,
        enlisted: Option<Enlisted>,
    },
    Marker {
        marker: Marker,
        /// The transaction for which the coordinator has confirmed the marker.
        confirmed: Option<OpenTransaction>,
    },
}

/// The leader's state when it asked the coordinator to enlist the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AskedAt {
    leader_epoch: LeaderEpoch,
    log_end: Offset,
}

impl AskedAt {
    pub(crate) const fn point(self) -> LogPoint {
        LogPoint::new(self.leader_epoch, self.log_end)
    }
}

/// The coordinator's permission to open a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Enlisted {
    pub(crate) number: TransactionNumber,
    pub(crate) asked: AskedAt,
}

/// Identifies an open transaction. The coordinator's response about it applies only while all three
/// fields still match the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenTransaction {
    pub(crate) producer: Producer,
    pub(crate) first_offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
}

/// The transactions that hold the last stable offset below the log end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unstable {
    pub(crate) last_stable_offset: Offset,
    pub(crate) is_leader: bool,
    pub(crate) open: usize,
    /// The producer and first offset of the oldest open transaction, and when it was first seen.
    pub(crate) oldest: Option<(Producer, Offset, MonoTime)>,
}

fn producer_of(header: &BatchHeader) -> Option<Producer> {
    let (id, epoch, _) = header.producer()?;
    Some(Producer::new(id, epoch))
}

impl PartitionReplica {
    /// The last stable offset: the high watermark or, if that is lower, the first offset of the
    /// oldest transaction without a committed marker. It is never below the log start.
    pub fn last_stable_offset(&self, log: &dyn ReplicaLog) -> Offset {
        self.stable_below(self.high_watermark, log)
    }

    /// The last stable offset that goes with `high_watermark`.
    pub(super) fn stable_below(&self, high_watermark: Offset, log: &dyn ReplicaLog) -> Offset {
        let first = match self.delay {
            Delay::Producers | Delay::Remote => Some(Offset::ZERO),
            Delay::None | Delay::Log => {
                let transactions = self.producers.transactions();
                transactions.first_unstable(high_watermark)
            }
        };
        first.map_or(high_watermark, |first| {
            first.max(log.log_start()).min(high_watermark)
        })
    }

    /// The end of what a consumer may read.
    pub(super) fn readable_end(&self, isolation: IsolationLevel, log: &dyn ReplicaLog) -> Offset {
        if isolation == IsolationLevel::ReadUncommitted {
            self.high_watermark
        } else {
            self.last_stable_offset(log)
        }
    }

    /// Whether a transactional batch or a marker is not on stable storage yet. Its acknowledgement
    /// waits for that in both durability modes: the coordinator syncs the decision and the offsets,
    /// so a power loss must not erase the records.
    fn has_unsynced_transaction(&self, log: &dyn ReplicaLog) -> bool {
        let end = self.producers.transactions().end;
        end > Offset::ZERO && end > log.durable_end()
    }

    /// Whether an acknowledgement may wait for this replica's next flush.
    pub(crate) fn needs_sync(&self, log: &dyn ReplicaLog) -> bool {
        self.state.durability == Durability::Fsync
            || self.has_unsynced_transaction(log)
            || self.resembles_probe(log)
    }

    /// Acknowledges the transactional writes that are committed, and synced on the maximal ISR.
    pub(super) fn complete_synced(&mut self, log: &dyn ReplicaLog, out: &mut Vec<Output>) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if !leader.waiting.committed.awaits_sync() || self.is_under_min_isr() {
            return;
        }
        let durable_end = |broker: &_| {
            let progress = leader.remotes.get(*broker).and_then(|r| r.progress);
            progress.map_or(Offset::ZERO, |p| p.durable_end)
        };
        let own = self.high_watermark.min(log.durable_end());
        let reached = (self.maximal_isr().iter())
            .filter(|broker| **broker != self.me)
            .map(durable_end)
            .fold(own, Offset::min);
        if let Role::Leader(leader) = &mut self.role {
            while let Some(w) = leader.waiting.committed.pop_synced(reached) {
                out.push(ack(&w, log));
            }
        }
    }

    /// Whether a transactional batch needs the coordinator's permission. It needs none if it
    /// is known to continue the open transaction, is a retry, or is refused anyway.
    pub(crate) fn needs_enlistment(
        &self,
        header: &BatchHeader,
        protocol: Protocol,
        log: &dyn ReplicaLog,
    ) -> Option<AskedAt> {
        let producer = producer_of(header)?;
        let open = self.producers.transactions().open_of(producer.id);
        let is_needed = open.is_none_or(|open| !open.is_continued_by(producer, protocol))
            && matches!(self.role, Role::Leader(_))
            && !self.is_under_min_isr()
            && !self.has_copied_producers()
            && matches!(
                self.producers.check(header, false),
                Ok(SequenceCheck::Fresh) | Err(ReplicationError::OutOfOrderSequence { .. })
            );
        is_needed.then(|| AskedAt {
            leader_epoch: self.state.leader_epoch,
            log_end: log.log_end(),
        })
    }

    /// Checks a write against its producer's batches and transactions. `opening` counts the
    /// transactions that accepted writes are about to open.
    pub(super) fn check_write(
        &self,
        header: &BatchHeader,
        kind: WriteKind,
        opening: &mut usize,
        log: &dyn ReplicaLog,
    ) -> Result<SequenceCheck, ReplicationError> {
        if self.has_copied_producers() {
            return self.check_write_to_mirror(kind);
        }
        let (may_resume, transactional) = match kind {
            WriteKind::Marker { marker, confirmed } => {
                return self.check_marker(&marker, confirmed);
            }
            WriteKind::Plain => (false, None),
            WriteKind::Resuming => (true, None),
            WriteKind::FromZero => {
                let check = self.check_write(header, WriteKind::Plain, opening, log)?;
                return self.check_start(header).map(|()| check);
            }
            WriteKind::Transactional {
                protocol,
                may_resume,
                enlisted,
            } => (may_resume, Some((protocol, enlisted))),
        };
        let knows_all = !may_resume && log.log_start() == Offset::ZERO;
        if transactional.is_none() && !self.has_authority {
            return self.check_sequence(header, knows_all, log);
        }
        let invalid = |text| Err(ReplicationError::InvalidRequest(text));
        if header.is_control() {
            return invalid("only the transaction coordinator writes control batches");
        }
        let producer = producer_of(header);
        if header.is_transactional() && (transactional.is_none() || producer.is_none()) {
            return invalid("a transactional batch needs a transactional id and a producer id");
        }
        let check = self.check_sequence(header, knows_all, log)?;
        // After an abort, librdkafka may give new records the sequence numbers of a batch whose
        // acknowledgement was lost. If they were treated as a duplicate, they would be missing from
        // their transaction.
        if let (Some(producer), SequenceCheck::Duplicate { end, .. }) = (producer, check)
            && header.is_transactional()
            && let Some(marker) = self.producers.transactions().last_marker(producer.id)
            && end <= marker.offset
        {
            let (expected, found) = (
                self.producers.next_sequence(producer.id),
                header.base_sequence,
            );
            return Err(ReplicationError::OutOfOrderSequence { expected, found });
        }
        let (Some(producer), SequenceCheck::Fresh) = (producer, check) else {
            return Ok(check);
        };
        let transactions = self.producers.transactions();
        let (protocol, enlisted) = match (transactional, transactions.open_of(producer.id)) {
            (None, None) => return Ok(check),
            (None, Some(_)) => return Err(TransactionError::InvalidState.into()),
            (Some((protocol, enlisted)), Some(open)) => {
                let is_same = open.is_continued_by(producer, protocol)
                    && (open.number.zip(enlisted)).is_none_or(|(own, e)| own == e.number);
                return is_same.then_some(check).ok_or(CONCURRENT);
            }
            (Some(transactional), None) => transactional,
        };
        // The transaction may have ended since the coordinator answered.
        let last = transactions.last_marker(producer.id);
        let is_valid = enlisted.is_some_and(|Enlisted { number, asked }| {
            asked.leader_epoch == self.state.leader_epoch
                && match last {
                    Some(last) => last.rank < (producer.epoch, number),
                    None => transactions.forgotten_to <= asked.log_end,
                }
        });
        if !is_valid {
            return Err(CONCURRENT);
        }
        // An earlier batch may have failed to enlist, and this batch must not overtake its retry.
        // If the log has deleted nothing and has a marker of this epoch but no batch, a batch must
        // have been refused.
        let has_gap = log.log_start() == Offset::ZERO
            && last.is_some_and(|last| last.rank.0 == producer.epoch);
        if protocol == Protocol::V2 || !may_resume || has_gap {
            self.check_start(header)?;
        }
        let max = self.settings.max_producers;
        if transactions.open_count() + *opening >= max {
            return Err(ReplicationError::TooManyOpenTransactions { max });
        }
        *opening += 1;
        Ok(check)
    }

    /// Refuses the first batch of a producer's epoch, unless it starts at sequence number 0.
    fn check_start(&self, header: &BatchHeader) -> Result<(), ReplicationError> {
        let found = header.base_sequence;
        match producer_of(header) {
            Some(producer) if found != 0 && !self.producers.has_sequence(producer) => {
                Err(ReplicationError::OutOfOrderSequence { expected: 0, found })
            }
            _ => Ok(()),
        }
    }

    /// Decides whether to append a marker. A marker that is not needed is reported as a duplicate
    /// of the marker or batch that has superseded it. [`CONCURRENT`] means that the coordinator
    /// must confirm the marker first.
    fn check_marker(
        &self,
        marker: &Marker,
        confirmed: Option<OpenTransaction>,
    ) -> Result<SequenceCheck, ReplicationError> {
        let Producer { id, epoch, .. } = marker.producer;
        let append_if = |holds: bool| holds.then_some(SequenceCheck::Fresh).ok_or(CONCURRENT);
        let superseded = |end| Ok(SequenceCheck::Duplicate { base: end, end });
        let (transactions, rank) = (self.producers.transactions(), (epoch, marker.number));
        let repeated = (transactions.last_marker(id)).filter(|last| rank <= last.rank);
        let open = transactions.open_of(id);
        let open_rank = open.and_then(|open| Some((open.producer.epoch, open.number?)));
        let precedes_open = open_rank.is_some_and(|open_rank| rank < open_rank);
        // A coordinator that was restored may confirm a commit that this log has had already. The
        // open transaction is then a later one.
        let is_old_commit = marker.outcome.is_commit() && (repeated.is_some() || precedes_open);
        if confirmed.is_some() && !is_old_commit {
            return append_if(confirmed == self.open_transaction(id));
        }
        if let Some(last) = repeated {
            return superseded(last.end());
        }
        let Some((current, end)) = self.producers.position_of(id) else {
            return Ok(SequenceCheck::Fresh);
        };
        if epoch < current || precedes_open {
            return superseded(end);
        }
        let Some(open) = open else {
            return Ok(SequenceCheck::Fresh);
        };
        if marker.outcome.is_commit() {
            // A later transaction's marker must not commit an orphan. The epoch cannot tell them
            // apart: a V2 commit has the next epoch, and so has the commit of the next V1 producer.
            let is_near = marker.producer <= open.producer.next_epoch();
            return append_if(is_near && open.number == Some(marker.number));
        }
        // In the same epoch, it may be a delayed copy of an abort that this log no longer has.
        append_if(open.number.is_some() || epoch != open.producer.epoch)
    }

    /// Updates the producer table for a write that the leader has appended at `base`.
    pub(super) fn record_write(&mut self, batch: &RecordBatch, kind: WriteKind, base: Offset) {
        self.producers.record_batch(batch, base);
        if let WriteKind::Transactional {
            enlisted: Some(enlisted),
            ..
        } = kind
            && let Some(producer) = producer_of(batch.header())
        {
            let opened = OpenTransaction {
                producer,
                first_offset: base,
                leader_epoch: self.state.leader_epoch,
            };
            self.learn_number(opened, enlisted.number);
        }
    }

    /// Whether `marker` is its producer's last one, at `base` or later.
    pub(crate) fn has_marker_from(&self, marker: &Marker, base: Offset) -> bool {
        let last = self
            .producers
            .transactions()
            .last_marker(marker.producer.id);
        last.is_some_and(|l| l.offset >= base && l.rank == (marker.producer.epoch, marker.number))
    }

    /// A producer's open transaction.
    pub(crate) fn open_transaction(&self, id: ProducerId) -> Option<OpenTransaction> {
        let open = self.producers.transactions().open_of(id)?;
        Some(OpenTransaction {
            producer: open.producer,
            first_offset: open.first,
            leader_epoch: self.state.leader_epoch,
        })
    }

    /// Adds what the log knows about the start of `transaction` to a question about it.
    pub(crate) fn locate(
        &self,
        mut inquiry: Inquiry,
        transaction: OpenTransaction,
        log: &dyn ReplicaLog,
    ) -> Inquiry {
        inquiry.first_record = Some(self.point_of(transaction.first_offset, log));
        let id = transaction.producer.id;
        let open = self.producers.transactions().open_of(id);
        if open.is_some_and(|open| open.number.is_none()) {
            inquiry.log_end = Some(LogPoint::new(self.state.leader_epoch, log.log_end()));
            inquiry.whole_from = self.whole_from(transaction, log);
        }
        inquiry
    }

    /// The place from which this replica would know each marker of the transaction's producer, or
    /// `None` if it knows the last one. Sequence numbers cannot tell whether one is missing, because
    /// a transaction may have no records here.
    fn whole_from(&self, transaction: OpenTransaction, log: &dyn ReplicaLog) -> Option<LogPoint> {
        let id = transaction.producer.id;
        let (_, end) = self.producers.position_of(id)?;
        let last_record = Offset::new(end.get() - 1).unwrap_or(Offset::ZERO);
        let epoch = self.epoch_of(last_record, log);
        if self.knows_last_marker(id, epoch, log) {
            return None;
        }
        let has_marker = self.producers.transactions().last_marker(id).is_some();
        let offset = if !has_marker && self.producers.may_have_evicted(id) {
            transaction.first_offset
        } else {
            transaction.first_offset.min(self.removed_to(log))
        };
        // Unlike a deletion, a salvage can remove a marker from behind the first record.
        let salvaged_to = self.producers.transactions().salvaged_to;
        Some(LogPoint::new(epoch, offset.max(salvaged_to)))
    }

    /// Whether no marker of the producer can be missing before a record of leader epoch `epoch`.
    fn knows_last_marker(&self, id: ProducerId, epoch: LeaderEpoch, log: &dyn ReplicaLog) -> bool {
        let (offset, marker_epoch) = match self.producers.transactions().last_marker(id) {
            Some(last) => (last.offset, self.epoch_of(last.offset, log)),
            None if self.producers.may_have_evicted(id) => return false,
            None => (Offset::ZERO, LeaderEpoch::new(0)),
        };
        // A log loses its tail only between leader epochs.
        marker_epoch == epoch && offset >= self.removed_to(log)
    }

    /// Below this offset, this log or the one that it has copied may have dropped markers.
    fn removed_to(&self, log: &dyn ReplicaLog) -> Offset {
        let salvaged_to = self.producers.transactions().salvaged_to;
        let removed_to = log.log_start().max(log.tombstone_horizon());
        removed_to.max(salvaged_to)
    }

    /// Whether the coordinator must keep an anchor before the producer opens a transaction. After a
    /// restore, nothing else would tell that transaction from a later one of the same epoch.
    pub(crate) fn needs_anchor(
        &self,
        id: ProducerId,
        protocol: Protocol,
        log: &dyn ReplicaLog,
    ) -> bool {
        protocol == Protocol::V1 && !self.knows_last_marker(id, self.state.leader_epoch, log)
    }

    /// The leader epoch and offset of the record at `offset`.
    pub(crate) fn point_of(&self, offset: Offset, log: &dyn ReplicaLog) -> LogPoint {
        LogPoint::new(self.epoch_of(offset, log), offset)
    }

    /// For a deleted record, the epoch may be a later one than it was written in.
    fn epoch_of(&self, offset: Offset, log: &dyn ReplicaLog) -> LeaderEpoch {
        let mut epoch = log.last_epoch().unwrap_or(self.state.leader_epoch);
        let before = |epoch: LeaderEpoch| log.epoch_end(LeaderEpoch::new(epoch.get() - 1));
        while let Some(earlier) = before(epoch).filter(|earlier| earlier.end > offset) {
            epoch = earlier.epoch;
        }
        epoch
    }

    /// Records the number of a transaction, if it is still open.
    pub(crate) fn learn_number(&mut self, transaction: OpenTransaction, number: TransactionNumber) {
        let id = transaction.producer.id;
        if self.open_transaction(id) == Some(transaction)
            && let Some(transactions) = self.producers.transactions_mut()
            && let Some(open) = transactions.open_mut(id)
        {
            open.number = Some(number);
        }
    }

    /// Makes a new leadership ask about each open transaction, which gives those an anchor in it.
    pub(super) fn forget_transaction_numbers(&mut self) {
        let transactions = self.producers.transactions_mut().into_iter();
        for open in transactions.flat_map(|all| all.all_open_mut()) {
            open.number = None;
        }
    }

    /// Records `now` as the first sighting of each transaction that was opened since the last call,
    /// and frees the transactions that are stable. Returns whether this replica is the leader and
    /// has an open transaction that this cluster coordinates.
    pub(crate) fn review_transactions(&mut self, now: MonoTime) -> bool {
        let Some(transactions) = self.producers.transactions_mut() else {
            return false;
        };
        transactions.settle(self.high_watermark);
        let newest = transactions.all_open_mut().rev();
        for open in newest.take_while(|open| open.seen.is_none()) {
            open.seen = Some(now);
        }
        let has_open = transactions.open_count() > 0;
        has_open && matches!(self.role, Role::Leader(_)) && !self.has_copied_producers()
    }

    /// Calls `ask` for each open transaction about which the coordinator should be asked now. `ask`
    /// returns `false` if it cannot take any more.
    pub(crate) fn inquire(&mut self, now: MonoTime, mut ask: impl FnMut(OpenTransaction) -> bool) {
        let leader_epoch = self.state.leader_epoch;
        let transactions = self.producers.transactions_mut().into_iter();
        for open in transactions.flat_map(|all| all.all_open_mut()) {
            let seen = open.seen.unwrap_or(now);
            let pause = (now.since(seen) / 4).clamp(MIN_INQUIRY_PAUSE, MAX_INQUIRY_PAUSE);
            if now.since(open.asked.unwrap_or(seen)) < pause {
                continue;
            }
            let transaction = OpenTransaction {
                producer: open.producer,
                first_offset: open.first,
                leader_epoch,
            };
            if !ask(transaction) {
                return;
            }
            open.asked = Some(now);
        }
    }

    /// The transactions that hold back the last stable offset, or `None` if every transaction has a
    /// committed marker.
    pub(crate) fn unstable(&self, log: &dyn ReplicaLog) -> Option<Unstable> {
        let transactions = self.producers.transactions();
        let _first = transactions.first_unstable(self.high_watermark)?;
        let oldest = transactions.all_open().next();
        Some(Unstable {
            last_stable_offset: self.last_stable_offset(log),
            is_leader: matches!(self.role, Role::Leader(_)),
            open: transactions.open_count(),
            // An operator can do nothing here about a transaction of a mirror's source.
            oldest: oldest
                .filter(|_| !self.has_copied_producers())
                .and_then(|open| Some((open.producer, open.first, open.seen?))),
        })
    }
}
