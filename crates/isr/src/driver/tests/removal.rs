//! Deleting many partitions.

use rivven_core_types::{Durability, PartitionId, PartitionState};

use super::support::*;
use crate::core::Acks;

#[tokio::test(start_paused = true)]
async fn other_partitions_are_served_while_a_thousand_are_removed() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let node = cluster.node(1);
    let record = |index| PartitionState {
        id: PartitionId::new(alone().id.topic, index),
        ..alone()
    };
    let records: Vec<_> = (0..1_000).map(record).collect();
    let mut deletion = update(broker(1), Vec::new());
    deletion.removed = records.iter().map(|record| record.id).collect();
    node.apply(update(broker(1), records)).await.unwrap();
    let write = async {
        let _done = cluster.produce(1, batch("x"), Acks::None).await.unwrap();
        node.statuses().len()
    };
    let (applied, left_at_the_write) = tokio::join!(node.apply(deletion), write);
    applied.unwrap();
    assert!(left_at_the_write > 900, "{left_at_the_write}");
    assert_eq!(node.statuses().len(), 1);
}
