//! What a broker without a replica tells a consumer that has stayed with it.

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use rivven_tests::Failure;
use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{ClusterOptions, ProcessCluster};

use super::{LIMIT, pass};

const NOT_LEADER_OR_FOLLOWER: i16 = 6;

fn fetch(rack: &'static str, epoch: i32) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_current_leader_epoch(epoch)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("moved")))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_topics(vec![topic])
        .with_rack_id(StrBytes::from_static_str(rack))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_a_rack_that_knows_the_leader_is_redirected_and_not_refused() {
    let cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = cluster.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    let topic = pass(&cluster, client.create_topic("moved", 1, 1, 1, LIMIT).await);
    let former = topic.partitions[0].replicas[0];
    let leader = former % 3 + 1;
    let node = cluster.node_of_broker(former).await.unwrap();
    let at = cluster.node(node).ports.client;
    client.reassign("moved", 0, Some(&[leader])).await.unwrap();

    let by_id = |mut request: FetchRequest| {
        request.topics[0].topic_id = topic.id.to_string().parse().unwrap();
        request
    };
    let redirected = cluster.until("the former leader redirects", LIMIT, async |_| {
        let refused = KafkaClient::call(at, &by_id(fetch("", -1)), 16).await?;
        let hint = &refused.responses[0].partitions[0].current_leader;
        let response = KafkaClient::call(at, &fetch("b", hint.leader_epoch), 12).await?;
        let partition = &response.responses[0].partitions[0];
        if partition.error_code == 0 && partition.preferred_read_replica.0 == leader {
            Ok(hint.leader_epoch)
        } else {
            Err(Failure::new(format!("{partition:?}")))
        }
    });
    let epoch = redirected.await.unwrap();
    for (rack, epoch) in [("", epoch), ("b", epoch - 1), ("b", -1)] {
        // Only a response that has the leader's address names the leader.
        for (version, hint) in [(12, -1), (16, leader)] {
            let response = KafkaClient::call(at, &by_id(fetch(rack, epoch)), version).await;
            let partition = &response.unwrap().responses[0].partitions[0];
            assert_eq!(partition.error_code, NOT_LEADER_OR_FOLLOWER);
            assert_eq!(partition.current_leader.leader_id.0, hint);
        }
    }
    cluster.check_no_panic().unwrap();
}
