//! What operators see of transactions, and their aborts.

use rivven_auth::Operation::Describe;

use super::*;
use crate::access::Resource;
use crate::tests::access::{enforced, only};

async fn list(node: &Node, request: ListTransactionsRequest) -> Vec<String> {
    let listed = node.ok(2, request).await.transaction_states.into_iter();
    listed
        .map(|t| format!("{} {}", t.transactional_id.0, t.transaction_state))
        .collect()
}

#[tokio::test]
async fn transactions_are_listed_and_described_by_filters_and_rights() {
    let mut node = Node::start().await;
    let (producer, idle) = (node.init(ID).await, node.init("tx-idle").await);
    node.ok(12, write(producer, 0)).await;
    let all = ListTransactionsRequest::default;
    let matching = |pattern| all().with_transactional_id_pattern(Some(text(pattern)));
    let (open, empty) = ("tx Ongoing", "tx-idle Empty");
    for (request, expected) in [
        (all(), &[open, empty][..]),
        (all().with_state_filters(vec![text("Ongoing")]), &[open]),
        (all().with_state_filters(vec![text("Odd")]), &[]),
        (
            all().with_producer_id_filters(vec![idle.0.into()]),
            &[empty],
        ),
        (all().with_duration_filter(TIMEOUT_MS.into()), &[]),
        (matching("t."), &[open]),
    ] {
        assert_eq!(list(&node, request).await, expected);
    }
    assert_eq!(
        node.errors(2, matching("a)|(b")).await,
        "InvalidRegularExpression"
    );

    let describe = m!(DescribeTransactionsRequest, transactional_ids: vec![id()]);
    let found = node
        .ok(0, describe.clone())
        .await
        .transaction_states
        .remove(0);
    assert_eq!((found.producer_id.0, found.producer_epoch), producer);
    assert_eq!(found.transaction_timeout_ms, TIMEOUT_MS);
    assert!(found.transaction_start_time_ms > 0);
    assert_eq!(found.topics[0].topic, topic());
    assert_eq!(found.topics[0].partitions, [0]);

    for command in only(&[(Describe, Resource::TransactionalId(ID))]) {
        node.context.broker.change_security(command).await.unwrap();
    }
    node.context.access = enforced();
    assert_eq!(list(&node, all()).await, [open]);
    assert_eq!(node.ok(0, describe).await.transaction_states[0].topics, []);
    node.node.shutdown().await;
}

#[tokio::test]
async fn an_operator_can_abort_a_transaction_but_not_commit_it() {
    use write_txn_markers_request::*;
    let node = Node::start().await;
    let producer = node.init(ID).await;
    node.ok(12, write(producer, 0)).await;
    let open_from = async || {
        let asked =
            m!(describe_producers_request::TopicRequest, name: topic(), partition_indexes: vec![0]);
        let found = node
            .ok(0, m!(DescribeProducersRequest, topics: vec![asked]))
            .await;
        found.topics[0].partitions[0].active_producers[0].current_txn_start_offset
    };
    let marker = |epoch, outcome| {
        let asked = m!(WritableTxnMarkerTopic, name: topic(), partition_indexes: vec![0]);
        let marker = m!(WritableTxnMarker, producer_id: producer.0.into(), producer_epoch: epoch,
            transaction_result: outcome, topics: vec![asked]);
        m!(WriteTxnMarkersRequest, markers: vec![marker])
    };
    assert_eq!(
        node.errors(1, marker(producer.1, COMMIT)).await,
        "InvalidRequest"
    );
    assert_eq!(
        node.errors(1, marker(producer.1 + 1, ABORT)).await,
        "InvalidProducerEpoch"
    );
    assert_eq!(open_from().await, 0);
    for _retry in 0..2 {
        node.ok(1, marker(producer.1, ABORT)).await;
    }
    assert_eq!(open_from().await, -1);
    assert_eq!(node.poll(0).await.aborted_transactions.unwrap().len(), 1);
    assert_eq!(
        node.errors(5, end(producer, COMMIT)).await,
        "ProducerFenced"
    );
    node.node.shutdown().await;
}
