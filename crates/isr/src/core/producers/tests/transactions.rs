//! Transactions in the producer table, and in its checkpoints.

use proptest::prelude::*;
use rivven_core_types::UnixMillis;

use crate::core::producers::encoding::EVICTED_UP_TO;
use crate::core::producers::*;
use crate::core::test_batches::{abort, commit, data, producer};

fn at(offset: usize) -> Offset {
    Offset::new(i64::try_from(offset).unwrap()).unwrap()
}

fn batch_of(marker: Marker) -> RecordBatch {
    marker.to_batch(UnixMillis(0)).unwrap()
}

fn table_of(max: usize, batches: &[RecordBatch]) -> ProducerTable {
    let mut table = ProducerTable::new(max);
    for (offset, batch) in batches.iter().enumerate() {
        table.record_batch(batch, at(offset));
    }
    table
}

#[test]
fn a_checkpoint_with_transactions_keeps_its_layout() {
    let (open, ended) = (producer(1, 2), producer(3, 4));
    let marker = batch_of(commit(ended.next_epoch(), 6));
    let bytes = table_of(9, &[data(open, 7), data(ended, 0), marker]).encode();
    let golden = "03 0000000000000003
        00000001 0000000000000001 0002 0000000000000000
        00000001 0000000000000003 0005 00000006 0000000000000002
        00000001 0000000000000001 0000000000000002
        00
        0000000000000001 0002 01 00000007 00000007 0000000000000000 0000000000000001
        0000000000000003 0005 00";
    let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex.concat(), golden.replace([' ', '\n'], ""));
    for length in 0..bytes.len() {
        let cut = ProducerTable::decode(9, &bytes[..length]);
        assert!(cut.is_none_or(|table| table.len() < 2), "{length}");
    }
    let cleaned = ProducerTable::decode_with(9, &bytes, true).unwrap();
    assert_eq!((cleaned.len(), cleaned.transactions().open_count()), (2, 0));
}

#[test]
fn a_marker_raises_the_epoch_and_is_no_sequence() {
    let first = producer(1, 0);
    let mut table = table_of(9, &[data(first, 0), batch_of(commit(first, 1))]);
    let check = |table: &ProducerTable, who, first| table.check(data(who, first).header(), true);
    assert_eq!(check(&table, first, 1), Ok(SequenceCheck::Fresh));
    assert!(check(&table, first, 2).is_err());
    let next = first.next_epoch();
    table.record_batch(&batch_of(abort(next, 2)), at(2));
    assert!(matches!(
        check(&table, first, 1),
        Err(ReplicationError::InvalidProducerEpoch { .. })
    ));
    assert!(check(&table, next, 1).is_err());
    assert_eq!(check(&table, next, 0), Ok(SequenceCheck::Fresh));
}

#[test]
fn a_producer_expires_only_after_its_transaction_has_ended() {
    let mut table = table_of(9, &[data(producer(1, 0), 0)]);
    let wait = |table: &mut ProducerTable, from: u32, end| {
        for day in from..from + 3 {
            table.forget_silent(MonoTime::from_origin(SILENCE * day), at(end));
        }
    };
    wait(&mut table, 0, 1);
    assert_eq!((table.len(), table.transactions().open_count()), (1, 1));
    table.record_batch(&batch_of(abort(producer(1, 1), 1)), at(1));
    table.transactions_mut().unwrap().settle(at(2));
    wait(&mut table, 3, 2);
    assert_eq!(table.len(), 0);
    assert_eq!(table.encode()[0], EVICTED_UP_TO);
}

proptest! {
    #[test]
    fn the_last_stable_offset_follows_its_definition(
        steps in proptest::collection::vec((0..5_i64, any::<bool>()), 0..40),
        checkpoint in 0..40_usize,
    ) {
        let mut table = ProducerTable::new(2);
        for (offset, (id, is_marker)) in steps.iter().enumerate() {
            let who = producer(*id, 0);
            let batch = if *is_marker { batch_of(commit(who, 1)) } else { data(who, 0) };
            table.record_batch(&batch, at(offset));
            if offset == checkpoint {
                table = ProducerTable::decode(2, &table.encode()).unwrap();
            }
            prop_assert!(table.len() <= 2 + table.transactions().open_count());
        }
        for end in 0..=steps.len() {
            let is_unstable = |i: &usize| !steps[*i..end].contains(&(steps[*i].0, true));
            let expected = (0..end).find(is_unstable).unwrap_or(end);
            let first = table.transactions().first_unstable(at(end));
            prop_assert_eq!(first.unwrap_or(Offset::MAX).min(at(end)), at(expected));
            table.transactions_mut().into_iter().for_each(|all| all.settle(at(end)));
        }
    }
}
