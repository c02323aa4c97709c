//! What consumers see of transactions.

use super::*;

#[tokio::test]
async fn read_committed_stops_at_an_open_transaction_and_its_abort_wakes_a_long_poll() {
    const MAX_TIMESTAMP: i64 = -3;
    let node = Node::start().await;
    let producer = node.init(ID).await;
    node.ok(12, write(producer, 0)).await;
    for (isolation, end, first) in [(READ_COMMITTED, 0, -1), (READ_UNCOMMITTED, 1, 0)] {
        assert_eq!(node.offset(isolation, LATEST).await, end);
        assert_eq!(node.offset(isolation, 0).await, first);
        assert_eq!(node.offset(isolation, MAX_TIMESTAMP).await, first);
        let response = node
            .ok(4, fetch(4, 0, 0).with_isolation_level(isolation))
            .await;
        let read = &response.responses[0].partitions[0];
        assert_eq!((read.last_stable_offset, read.high_watermark), (0, 1));
        assert_eq!(read.records.as_ref().unwrap().is_empty(), end == 0);
    }
    let (read, _) = tokio::join!(node.poll(0), node.ok(5, end(producer, ABORT)));
    assert_eq!(read.last_stable_offset, 2);
    let aborted = read.aborted_transactions.unwrap().into_iter();
    let aborted: Vec<_> = aborted.map(|a| (a.producer_id.0, a.first_offset)).collect();
    assert_eq!(aborted, [(producer.0, 0)]);
    node.node.shutdown().await;
}

/// The error code and the group's offset. Both formats of the response must agree.
async fn committed(node: &Node, require_stable: bool) -> (i16, i64) {
    let request =
        |v| crate::tests::access::rules::offset_fetch(v).with_require_stable(require_stable);
    let (old, new) = (
        node.call(7, request(7)).await,
        node.call(9, request(9)).await,
    );
    let (old, new) = (
        &old.topics[0].partitions[0],
        &new.groups[0].topics[0].partitions[0],
    );
    let found = (old.error_code, old.committed_offset);
    assert_eq!((new.error_code, new.committed_offset), found);
    found
}

#[tokio::test]
async fn a_staged_offset_is_unstable_until_its_transaction_ends() {
    let unstable = kafka_protocol::ResponseError::UnstableOffsetCommit.code();
    let node = Node::start().await;
    for (before, offset, outcome) in [(-1, 7, COMMIT), (7, 9, ABORT)] {
        let producer = node.init(ID).await;
        node.ok(5, stage(producer, offset)).await;
        assert_eq!(committed(&node, true).await, (unstable, -1));
        assert_eq!(committed(&node, false).await, (0, before));
        node.ok(5, end(producer, outcome)).await;
        assert_eq!(committed(&node, true).await, (0, 7));
    }
    node.node.shutdown().await;
}
