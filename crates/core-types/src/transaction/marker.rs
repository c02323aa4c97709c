//! Transactions in a partition's log.

use serde::{Deserialize, Serialize};

use super::ids::{Producer, TransactionNumber};
use crate::batch::{BatchBuilder, BatchError, RecordBatch};
use crate::cluster::epochs::Offset;
use crate::cluster::ids::ProducerId;
use crate::environment::clock::UnixMillis;

/// How a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// Consumers with `read_committed` skip its records, and its offsets are discarded.
    Abort,
    /// Its records and offsets become visible.
    Commit,
}

impl Outcome {
    /// Whether this is [`Outcome::Commit`].
    pub const fn is_commit(self) -> bool {
        matches!(self, Self::Commit)
    }
}

/// Which records a consumer reads: Kafka's `isolation.level`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum IsolationLevel {
    /// All records below the high watermark.
    #[default]
    ReadUncommitted,
    /// The records below the last stable offset, without those of aborted transactions.
    ReadCommitted,
}

/// The control batch that ends a transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Marker {
    /// The producer. The epoch is that of the transaction's records, or the next one if ending the
    /// transaction has raised it.
    pub producer: Producer,
    /// The transaction's number. The markers of one producer id are ordered by epoch, and then by
    /// number.
    pub number: TransactionNumber,
    /// The decision.
    pub outcome: Outcome,
}

impl Marker {
    /// Creates a marker.
    pub const fn new(producer: Producer, number: TransactionNumber, outcome: Outcome) -> Self {
        Self {
            producer,
            number,
            outcome,
        }
    }

    /// Encodes the marker as Kafka does: one record, whose key is a version and the outcome, and
    /// whose value is a version and the number.
    ///
    /// # Errors
    /// None in practice: it passes on the checks of [`BatchBuilder::build`].
    pub fn to_batch(&self, now: UnixMillis) -> Result<RecordBatch, BatchError> {
        let key = [0, 0, 0, u8::from(self.outcome.is_commit())];
        let [a, b, c, d] = self.number.get().to_be_bytes();
        BatchBuilder::new(now.0)
            .producer(self.producer.id, self.producer.epoch, -1)
            .control()
            .record(now.0, Some(&key), Some(&[0, 0, a, b, c, d]))
            .build()
    }

    /// Decodes the marker in a batch. Returns `None` for a batch that is no control batch, and for
    /// a control batch whose record compaction has removed.
    ///
    /// # Errors
    /// The control batch holds something other than a marker.
    pub fn from_batch(batch: &RecordBatch) -> Result<Option<Self>, BatchError> {
        const MALFORMED: BatchError = BatchError::Inconsistent("a control batch holds no marker");
        if !batch.header().is_control() {
            return Ok(None);
        }
        let Some(record) = batch.records().next().transpose()? else {
            return Ok(None);
        };
        let (id, epoch, _) = batch.header().producer().ok_or(MALFORMED)?;
        let outcome = match record.key {
            Some([0, 0, 0, 0]) => Outcome::Abort,
            Some([0, 0, 0, 1]) => Outcome::Commit,
            _ => return Err(MALFORMED),
        };
        let Some(&[0, 0, a, b, c, d]) = record.value else {
            return Err(MALFORMED);
        };
        let number = TransactionNumber::new(i32::from_be_bytes([a, b, c, d]));
        Ok(Some(Self::new(Producer::new(id, epoch), number, outcome)))
    }
}

/// The offsets that an aborted transaction spans in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AbortedTransaction {
    /// Its producer.
    pub producer_id: ProducerId,
    /// The offset of its first record.
    pub first_offset: Offset,
    /// The offset of its marker.
    pub last_offset: Offset,
}

impl AbortedTransaction {
    /// Creates an entry.
    pub const fn new(producer_id: ProducerId, first_offset: Offset, last_offset: Offset) -> Self {
        Self {
            producer_id,
            first_offset,
            last_offset,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::ids::ProducerEpoch;

    const PRODUCER: Producer = Producer::new(ProducerId::new(7), ProducerEpoch::new(3));

    #[test]
    fn a_marker_has_the_layout_of_kafka() {
        for (outcome, kind) in [(Outcome::Abort, 0), (Outcome::Commit, 1)] {
            let marker = Marker::new(PRODUCER, TransactionNumber::new(258), outcome);
            let batch = marker.to_batch(UnixMillis(5)).unwrap();
            assert_eq!(batch.header().attributes, 0x30);
            assert_eq!(batch.header().base_sequence, -1);
            let record = batch.records().next().unwrap().unwrap();
            assert_eq!(record.key, Some(&[0, 0, 0, kind][..]));
            assert_eq!(record.value, Some(&[0, 0, 0, 0, 1, 2][..]));
            assert_eq!(Marker::from_batch(&batch), Ok(Some(marker)));
        }
    }

    #[test]
    fn only_a_control_batch_is_a_marker() {
        let builder = BatchBuilder::new(0)
            .producer(PRODUCER.id, PRODUCER.epoch, 0)
            .transactional();
        let lookalike = builder
            .clone()
            .record(0, Some(&[0, 0, 0, 1]), Some(&[0; 6]));
        assert_eq!(Marker::from_batch(&lookalike.build().unwrap()), Ok(None));
        let other = builder
            .control()
            .record(0, Some(&[0, 0, 0, 2]), Some(&[0; 6]));
        assert!(Marker::from_batch(&other.build().unwrap()).is_err());
    }
}
