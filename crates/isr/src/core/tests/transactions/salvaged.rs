//! A log whose producer checkpoint lists batches that a salvage has given up since.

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
    let refusal = |expected, found| ReplicationError::OutOfOrderSequence { expected, found };

    let kept = node.produce(&idempotent(1, 0), Acks::All);
    assert_eq!(node.result(kept), Some(Ok(())));
    let lost = node.produce(&idempotent(1, 1), Acks::All);
    assert_eq!(node.result(lost), Some(Err(refusal(2, 1))));
    let lost_in_transaction = node.write(P, 0, 1);
    assert_eq!(node.result(lost_in_transaction), Some(Err(refusal(1, 0))));
    assert_eq!(node.log.log_end(), at(3));
}
