//! The changes of one record. They check nothing unless they return a `Result`.

use rivven_core_types::transaction::{
    LogPoint, Marker, Outcome, Participant, Producer, TransactionError, TransactionNumber,
};
use rivven_core_types::{PartitionId, ProducerEpoch, ProducerId, UnixMillis};

use crate::record::{DecidedTransaction, Members, OpenTransaction, ProducerRecord, Starts};

/// The highest epoch that a producer holds. The next one is left for the marker that fences it.
const LAST_EPOCH: i16 = i16::MAX - 1;

/// What the transitions need from the entry that is being applied.
pub(super) struct Step<'a> {
    pub(super) now: UnixMillis,
    pub(super) max_bytes: usize,
    pub(super) participant: &'a mut dyn Participant,
}

impl ProducerRecord {
    /// Checks that the producer holds the id.
    pub(super) fn check(&self, producer: Producer) -> Result<(), TransactionError> {
        if producer == self.producer && producer.epoch.get() <= LAST_EPOCH {
            Ok(())
        } else if producer.id == self.producer.id || self.previous == Some(producer) {
            Err(TransactionError::Fenced)
        } else {
            Err(TransactionError::UnknownProducer)
        }
    }

    /// Returns the number of the producer's open transaction, if that includes the partitions.
    pub(crate) fn verify(
        &self,
        producer: Producer,
        partitions: &[PartitionId],
    ) -> Result<TransactionNumber, TransactionError> {
        self.check(producer)?;
        let open = self.open.as_ref();
        open.filter(|open| partitions.iter().all(|p| open.partitions.contains(p)))
            .map(|_| self.number)
            .ok_or(TransactionError::InvalidState)
    }

    /// Whether the open transaction may have records from these places on.
    pub(crate) fn covers(&self, partitions: &[PartitionId], points: &[LogPoint]) -> bool {
        let mut places = partitions.iter().zip(points);
        (self.open.as_ref()).is_some_and(|open| places.all(|(p, at)| open.starts.covers(*p, *at)))
    }

    /// Returns the open transaction, and begins one if there is none.
    pub(super) fn begin(
        &mut self,
        now: UnixMillis,
    ) -> Result<&mut OpenTransaction, TransactionError> {
        if self.open.is_none() {
            // Refuse a new transaction while two decided ones await their markers. Ending a
            // transaction then never has to wait.
            if self.decided.len() > 1 {
                return Err(TransactionError::Concurrent);
            }
            let next = self.number.get().checked_add(1);
            self.number = TransactionNumber::new(next.ok_or(TransactionError::Fenced)?);
            self.previous = None;
            self.last_outcome = None;
        }
        Ok(self.open.get_or_insert_with(|| OpenTransaction {
            started_at: now,
            partitions: Members::default(),
            groups: Members::default(),
            starts: Starts::recorded(self.aborted_by == Some(self.producer)),
            anchors: Members::default(),
        }))
    }

    /// Ends the open transaction, if any, and continues as `next`, which its markers carry.
    pub(super) fn decide(&mut self, outcome: Outcome, next: Producer, step: &mut Step<'_>) {
        if let Some(open) = self.open.take() {
            for group in open.groups() {
                step.participant
                    .resolve(self.producer.id, group, outcome, step.now);
            }
            if open.partitions().next().is_some() {
                self.decided.push(DecidedTransaction {
                    started_at: open.started_at,
                    marker: Marker::new(next, self.number, outcome),
                    epoch: self.producer.epoch,
                    partitions: open.partitions,
                    starts: open.starts,
                    anchors: open.anchors,
                });
            }
        }
        self.last_outcome = Some(outcome);
        self.producer = next;
    }

    /// Aborts the open transaction, if any, and raises the epoch.
    pub(super) fn fence(&mut self, step: &mut Step<'_>) {
        self.decide(Outcome::Abort, self.producer.next_epoch(), step);
        self.previous = None;
    }

    /// Fences every epoch of the producer id, so that the next producer gets a new one.
    pub(super) fn retire(&mut self, step: &mut Step<'_>) {
        self.fence(step);
        self.producer.epoch = ProducerEpoch::new(i16::MAX);
    }

    /// Whether the epochs or the transaction numbers of the producer id have run out once the epoch
    /// has risen `steps` times.
    pub(super) const fn is_exhausted_after(&self, steps: i16) -> bool {
        self.producer.epoch.get() > LAST_EPOCH - steps || self.number.get() == i32::MAX
    }

    /// Continues with a new producer id.
    pub(super) const fn restart_as(&mut self, id: ProducerId) {
        self.producer = Producer::new(id, ProducerEpoch::new(0));
        self.number = TransactionNumber::new(0);
    }
}
