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

#[test]
fn a_consumer_waits_for_a_transaction_that_begins_inside_a_gap() {
    let mut original = alone();
    original.produce(&plain("kept"), Acks::All);
    original.produce(&plain("lost"), Acks::All);
    original.write(P, 0, 1);
    let mut node = salvaged(original);
    assert_eq!(node.stable(), 2);

    let read = node.read_committed(1).unwrap();
    assert_eq!((read.record_bytes(), read.has_more), (0, false));

    node.confirm(abort(P, 1));
    node.flush();
    assert_eq!(node.stable(), 4);
    assert!(node.read_committed(1).unwrap().record_bytes() > 0);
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
