//! Uploads that end inside a transaction.

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId, UnixMillis};

use super::*;

/// Longer than a small upload waits.
const PATIENCE_SECS: u64 = 1_000;

#[tokio::test(start_paused = true)]
async fn an_upload_waits_for_a_marker_above_a_lagging_high_watermark() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let node = &cluster.node;
    let topic = node.create("orders", true);
    let producer = Producer::new(ProducerId::new(7), ProducerEpoch::new(0));
    let batch = BatchBuilder::new(0).producer(producer.id, producer.epoch, 0);
    let batch = batch.transactional().record(0, None, None);

    // The leader knows that the transaction has ended, but its high watermark is before the marker.
    node.set_end_unknown(topic, true);
    node.write_batch("orders", &batch.build().unwrap());
    pass(PATIENCE_SECS).await;
    assert_eq!(node.remote_end(topic), 0);
    let written = store.names("/topics/");
    assert!(written.len() <= 1, "{written:?}");
    let problems = format!("{:?}", cluster.status().await.problems);
    assert!(problems.contains("transaction's marker"), "{problems}");

    let marker = Marker::new(producer, TransactionNumber::new(0), Outcome::Commit);
    node.write_batch("orders", &marker.to_batch(UnixMillis(0)).unwrap());
    node.set_end_unknown(topic, false);
    pass(PATIENCE_SECS).await;
    assert_eq!(node.remote_end(topic), 2);
    assert_eq!(node.offsets("orders").await, [0, 1]);
    cluster.until(|status| status.problems.is_empty()).await;
}
