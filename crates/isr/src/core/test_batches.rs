//! Transactional batches and markers for tests.

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId, RecordBatch};

pub(crate) const fn producer(id: i64, epoch: i16) -> Producer {
    Producer::new(ProducerId::new(id), ProducerEpoch::new(epoch))
}

/// One record with the timestamp 100.
pub(crate) fn data(producer: Producer, sequence: i32) -> RecordBatch {
    let builder = BatchBuilder::new(100).producer(producer.id, producer.epoch, sequence);
    let builder = builder.transactional().record(100, None, Some(b"v"));
    builder.build().unwrap()
}

pub(crate) const fn commit(producer: Producer, number: i32) -> Marker {
    Marker::new(producer, TransactionNumber::new(number), Outcome::Commit)
}

pub(crate) const fn abort(producer: Producer, number: i32) -> Marker {
    Marker::new(producer, TransactionNumber::new(number), Outcome::Abort)
}
