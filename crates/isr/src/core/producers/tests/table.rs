//! Sequence checks, eviction and checkpoints of the producer table.

use crate::core::producers::encoding::EVICTED_UNKNOWN;
use crate::core::producers::*;
use rivven_core_types::{BatchBuilder, RecordBatch};

fn batch(id: i64, epoch: i16, first: i32, records: usize) -> RecordBatch {
    let builder =
        BatchBuilder::new(0).producer(ProducerId::new(id), ProducerEpoch::new(epoch), first);
    (0..records)
        .fold(builder, |b, _| b.record(0, None, Some(b"v")))
        .build()
        .unwrap()
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn write(table: &mut ProducerTable, b: &RecordBatch, base: i64) {
    table.record(b.header(), at(base));
}

#[test]
fn kip_98_the_last_five_batches_are_recognised_and_a_sixth_is_not() {
    let mut table = ProducerTable::new(10);
    for i in 0..6 {
        let b = batch(1, 0, i * 2, 2);
        assert_eq!(table.check(b.header(), true), Ok(SequenceCheck::Fresh));
        write(&mut table, &b, i64::from(i) * 2);
    }
    assert_eq!(
        table.check(batch(1, 0, 2, 2).header(), true),
        Ok(SequenceCheck::Duplicate {
            base: at(2),
            end: at(4)
        })
    );
    assert!(matches!(
        table.check(batch(1, 0, 0, 2).header(), true),
        Err(ReplicationError::OutOfOrderSequence { expected: 12, .. })
    ));
    // The same first sequence with another length is no retry.
    assert!(table.check(batch(1, 0, 2, 1).header(), true).is_err());
}

#[test]
fn sequences_wrap_to_zero() {
    let mut table = ProducerTable::new(10);
    write(&mut table, &batch(1, 0, i32::MAX - 1, 2), 0);
    assert_eq!(
        table.check(batch(1, 0, 0, 1).header(), true),
        Ok(SequenceCheck::Fresh)
    );
    let mut table = ProducerTable::new(10);
    write(&mut table, &batch(1, 0, i32::MAX, 3), 0);
    assert_eq!(
        table.check(batch(1, 0, 2, 1).header(), true),
        Ok(SequenceCheck::Fresh)
    );
}

#[test]
fn an_older_epoch_is_fenced_and_a_newer_one_starts_at_zero() {
    let mut table = ProducerTable::new(10);
    write(&mut table, &batch(1, 3, 0, 1), 0);
    assert!(matches!(
        table.check(batch(1, 2, 1, 1).header(), true),
        Err(ReplicationError::InvalidProducerEpoch { .. })
    ));
    assert!(matches!(
        table.check(batch(1, 4, 1, 1).header(), true),
        Err(ReplicationError::OutOfOrderSequence { expected: 0, .. })
    ));
    assert_eq!(
        table.check(batch(1, 4, 0, 1).header(), true),
        Ok(SequenceCheck::Fresh)
    );
}

#[test]
fn an_unknown_producer_begins_at_zero_unless_its_records_may_be_gone() {
    let table = ProducerTable::new(10);
    assert!(table.check(batch(1, 0, 5, 1).header(), true).is_err());
    assert!(table.check(batch(1, 0, 5, 1).header(), false).is_ok());
}

#[test]
fn a_checkpoint_keeps_the_table() {
    let mut table = ProducerTable::new(2);
    for id in 1..=3 {
        for i in 0..i32::try_from(id).unwrap() {
            write(&mut table, &batch(id, 4, i, 1), id * 10 + i64::from(i));
        }
    }
    let bytes = table.encode();
    let again = ProducerTable::decode(2, &bytes).unwrap();
    assert_eq!(format!("{again:?}"), format!("{table:?}"));
    // With a smaller bound the one that was silent for longest is forgotten.
    assert_eq!(ProducerTable::decode(1, &bytes).unwrap().len(), 1);
    assert!(ProducerTable::decode(2, &bytes[..bytes.len() - 1]).is_none());
}

#[test]
fn only_producers_idle_for_a_day_expire() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let mut table = ProducerTable::new(10);
    let check = |table: &mut ProducerTable, hour: u32, end| {
        table.forget_silent(MonoTime::from_origin(HOUR * hour), at(end));
    };
    write(&mut table, &batch(1, 0, 0, 1), 0);
    write(&mut table, &batch(2, 0, 0, 1), 1);
    check(&mut table, 1_000, 2);
    write(&mut table, &batch(2, 0, 1, 1), 2);
    write(&mut table, &batch(3, 0, 0, 1), 3);
    check(&mut table, 1_023, 4);
    assert_eq!(table.len(), 3);
    check(&mut table, 1_024, 4);
    assert_eq!(table.len(), 2);
    // An evicted producer may continue. A producer with a higher id must start at 0.
    assert!(table.check(batch(1, 0, 1, 1).header(), true).is_ok());
    assert!(table.check(batch(4, 0, 1, 1).header(), true).is_err());
    let kept = ProducerTable::decode(10, &table.encode()).unwrap();
    assert_eq!(kept.known().forgot, ProducerId::new(1));
    assert_eq!(kept.len(), 2);
    // As it was written before.
    let mut old = table.encode();
    old.splice(..9, [EVICTED_UNKNOWN]);
    let old = ProducerTable::decode(10, &old).unwrap();
    assert!(old.len() == 2 && old.check(batch(4, 0, 1, 1).header(), true).is_ok());
    check(&mut table, 1_048, 4);
    assert_eq!(table.len(), 0);
}

#[test]
fn the_table_is_bounded_and_forgets_the_longest_silent() {
    let mut table = ProducerTable::new(2);
    for id in 1..=3 {
        write(&mut table, &batch(id, 0, 0, 1), id);
    }
    assert_eq!(table.len(), 2);
    assert!(matches!(
        table.check(batch(2, 0, 0, 1).header(), true),
        Ok(SequenceCheck::Duplicate { .. })
    ));
    assert_eq!(
        table.check(batch(1, 0, 7, 1).header(), true),
        Ok(SequenceCheck::Fresh)
    );
}

#[test]
fn a_checkpoint_records_that_no_producer_was_evicted() {
    let again = ProducerTable::decode(2, &ProducerTable::new(2).encode()).unwrap();
    assert!(again.check(batch(1, 0, 5, 1).header(), true).is_err());
}

#[test]
fn a_producer_needs_both_an_epoch_and_a_sequence() {
    for (epoch, first) in [(-1, 0), (0, -1)] {
        let checked = ProducerTable::new(2).check(batch(1, epoch, first, 1).header(), false);
        assert!(matches!(checked, Err(ReplicationError::InvalidRequest(_))));
    }
}
