//! Producers and transactions whose batches a salvage has given up.

use super::*;

/// A leader with the checkpoint of `original`, whose first batch is intact. The others are one gap.
fn salvaged(mut original: Node) -> Node {
    original.flush();
    original.core.checkpoint(0, &mut original.log);
    let (end, table) = original.log.producers().unwrap();
    let mut first = original.log.read(at(0), at(1), 1).unwrap().bytes;
    let first = RecordBatch::split_from(&mut first).unwrap();
    let gap = RecordBatch::salvaged(at(1), end).unwrap();

    let mut node = alone();
    let epoch = node.core.record().leader_epoch;
    for batch in [first, gap] {
        node.log.append_as_leader(epoch, &batch).unwrap();
    }
    node.log.checkpoint(end, &table);
    let mut node = node.crash(Offset::MAX);
    node.lead_standalone();
    node.flush();
    node
}

/// Offsets 1 and 2 are one gap, and a transaction has begun at offset 2.
fn with_transaction_in_gap() -> Node {
    let mut original = alone();
    original.produce(&plain("kept"), Acks::All);
    original.produce(&plain("lost"), Acks::All);
    original.write(P, 0, 1);
    salvaged(original)
}

#[test]
fn the_last_stable_offset_is_never_inside_a_gap() {
    let mut node = with_transaction_in_gap();
    node.produce(&plain("behind the transaction"), Acks::All);
    node.flush();
    assert_eq!(node.stable(), 3);
    let read = node.read_committed(1).unwrap();
    assert_eq!(read.record_bytes(), rivven_core_types::HEADER_BYTES);
    assert!(!read.has_more);

    node.confirm(abort(P, 1));
    assert_eq!(node.stable(), 3);
    node.flush();
    assert_eq!(node.stable(), 5);
}

#[test]
fn a_consumer_waits_while_the_high_watermark_is_inside_a_gap() {
    let mut node = with_transaction_in_gap();
    node.core.high_watermark = at(2);
    node.core.committed = at(2);
    let read = node.read_committed(1).unwrap();
    assert_eq!((read.record_bytes(), read.has_more), (0, false));
}

#[test]
fn only_the_retry_of_a_batch_that_is_still_there_succeeds() {
    let mut original = alone();
    original.produce(&idempotent(1, 0), Acks::All);
    original.produce(&idempotent(1, 1), Acks::All);
    original.write(P, 0, 1);
    let mut node = salvaged(original);
    let refusal = Some(Err(ReplicationError::SalvagedBatch));

    let kept = node.produce(&idempotent(1, 0), Acks::All);
    assert_eq!(node.result(kept), Some(Ok(())));
    let lost = node.produce(&idempotent(1, 1), Acks::All);
    assert_eq!(node.result(lost), refusal);
    let lost_in_transaction = node.write(P, 0, 1);
    assert_eq!(node.result(lost_in_transaction), refusal);
    assert_eq!(node.log.log_end(), at(3));
}

#[test]
fn without_a_checkpoint_only_a_batch_that_the_gap_explains_counts_as_salvaged() {
    let gap = RecordBatch::salvaged(at(0), at(1)).unwrap();
    let out_of_order = |expected, found| ReplicationError::OutOfOrderSequence { expected, found };
    for (has_gap, stored, retried, error) in [
        (true, &[1, 2][..], 0, ReplicationError::SalvagedBatch),
        (true, &[0, 2, 3, 4, 5], 1, ReplicationError::SalvagedBatch),
        (true, &[0, 1, 2, 3, 4, 5], 0, out_of_order(6, 0)),
        (true, &[0, 1], 3, out_of_order(2, 3)),
        (false, &[1, 2], 0, out_of_order(3, 0)),
    ] {
        let mut node = alone();
        let epoch = node.core.record().leader_epoch;
        if has_gap {
            node.log.append_as_leader(epoch, &gap).unwrap();
        }
        for sequence in stored {
            let batch = idempotent(1, *sequence);
            node.log.append_as_leader(epoch, &batch).unwrap();
        }
        let mut node = node.crash(Offset::MAX);
        node.lead_standalone();
        let retry = node.produce(&idempotent(1, retried), Acks::All);
        assert_eq!(node.result(retry), Some(Err(error)), "{stored:?}");
    }
}
