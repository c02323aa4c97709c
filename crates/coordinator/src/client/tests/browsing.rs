use std::time::Duration;

use rivven_core_types::split_stored_batches;

use super::cluster::{Cluster, DEADLINE};
use super::{orders, read};
use crate::{ClientError, ClusterCoordinator, NewRecord, NewTopic};

#[tokio::test(start_paused = true)]
async fn any_node_browses_a_topic_and_a_group_and_a_dead_leader_hides_only_its_partitions() {
    let cluster = Cluster::start(4).await;
    let is_learner = |node: &&ClusterCoordinator| {
        let own = &node.config().node.name;
        !node.raft_status().voters.iter().any(|v| v.name == *own)
    };
    let node = cluster.nodes.iter().find(is_learner).unwrap();
    let client = node.client();
    let mut topic = NewTopic::new(orders());
    (topic.partitions, topic.replication_factor) = (Some(4), Some(1));
    let id = client.create_topic_with(&topic).await.unwrap();
    for _ in 0..2 {
        let records = [0, 1, 2, 3].map(|n| NewRecord::new("v").partition(n));
        client.produce_batch("orders", records).await.unwrap();
    }
    let mut consumer = client.consumer("billing", ["orders"]).await.unwrap();
    read(&mut consumer, 8).await;
    for node in &cluster.nodes {
        let members = node.client().group_members("billing").await.unwrap();
        assert_eq!(members.unwrap()[0].partitions.as_ref().unwrap().len(), 4);
        assert_eq!(node.client().group_members("nobody").await, Ok(None));
    }

    let quick = client.with_timeout(Duration::from_secs(1));
    let reader = quick.topic_reader("orders").unwrap();
    for (time, at) in [(None, None), (Some(0), Some(0)), (Some(i64::MAX), None)] {
        for offsets in reader.offsets(0..4, time).await {
            let offsets = offsets.unwrap();
            assert_eq!((offsets.log_start.get(), offsets.end.get()), (0, 2));
            assert_eq!(offsets.at_timestamp.map(|offset| offset.get()), at);
        }
    }
    for (max_bytes, count) in [(1, 1), (1_000, 2)] {
        let reads = [0, 1, 2, 3].map(|partition| (partition, 0, max_bytes));
        for bytes in reader.batches(&reads).await {
            assert_eq!(split_stored_batches(bytes.unwrap()).unwrap().len(), count);
        }
    }

    let dead = cluster.nodes.iter().position(|n| !is_learner(&n)).unwrap();
    let name = cluster.nodes[dead].config().node.name.clone();
    let is_lost = [0, 1, 2, 3].map(|p| node.partition_leader("orders", p) == Some(name.clone()));
    assert!(is_lost.contains(&true));
    cluster.crash(dead).await;
    let offsets = reader.offsets(0..4, None).await;
    let is_unavailable = |r: &Result<_, _>| matches!(r, Err(ClientError::Unavailable { .. }));
    assert!(
        offsets.iter().map(is_unavailable).eq(is_lost),
        "{offsets:?}"
    );

    node.delete_topic(&orders(), id, DEADLINE).await.unwrap();
    let gone = Err(ClientError::UnknownTopic { topic: orders() });
    assert_eq!(reader.batches(&[(0, 0, 1)]).await, [gone]);
}
