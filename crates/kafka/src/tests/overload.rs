//! No client blocks or exhausts the port, and an isolated broker does not keep its clients.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages as kp;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::protocol::StrBytes;
use tokio::time::{self, timeout};

use super::fake::{FakeBroker, TOPIC, TOPIC_ID, call, cluster, context, encode, open, topic};
use super::handlers::{fetch, produce};
use super::server::{Client, serve};
use crate::handlers::{self, Context, Pending};
use crate::{BrokerError, KafkaConfig, TopicInfo};

async fn start<M: kafka_protocol::protocol::Request>(
    context: &Context,
    version: i16,
    message: &M,
) -> Pending {
    let (call, rest) = open(&encode(version, 1, message));
    handlers::start(context, call, &mut call.open(rest).unwrap())
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn large_responses_wait_for_memory_and_small_ones_do_not() {
    let broker = FakeBroker::new();
    let small = topic(TOPIC, TOPIC_ID, Some(1));
    let wide = TopicInfo {
        partitions: vec![Arc::clone(&small.partitions[0]); 2_000],
        ..TopicInfo::clone(&topic("wide", [8; 16], Some(1)))
    };
    let context = context(&broker);
    let pool = &context.admission.responses;
    let unread = context.client.responses.charge(pool.capacity());
    let all_topics = kp::MetadataRequest::default().with_topics(None);
    start(&context, 9, &all_topics).await.await.unwrap();
    start(&context, 9, &produce("v", 1)).await.await.unwrap();

    broker.set_cluster(cluster(vec![small, Arc::new(wide)]));
    let mut large = [
        start(&context, 9, &all_topics).await,
        start(&context, 12, &fetch(12, 0, 0)).await,
    ];
    for response in &mut large {
        assert!(timeout(Duration::from_secs(60), response).await.is_err());
    }
    drop(unread);
    for response in large {
        response.await.unwrap();
    }
    assert_eq!(pool.free(), pool.capacity());
}

#[tokio::test]
async fn clients_that_never_read_are_evicted_when_another_needs_their_memory() {
    let config = KafkaConfig {
        max_frame_bytes: 2 << 20,
        request_memory_bytes: 2 << 20,
        ..KafkaConfig::default()
    };
    let (_broker, server) = serve(config).await;
    let mut client = Client::connect(&server).await;
    let record = produce(&"x".repeat(1_000_000), 1);
    for _ in 0..9 {
        client.send(9, 1, &record).await;
        client.receive::<kp::ProduceRequest>(9, 1).await;
    }
    // The fake broker returns the whole log, which is more than the 8 MiB for responses.
    let mut stuck = Client::connect(&server).await;
    for _ in 0..8 {
        stuck.send(12, 1, &fetch(12, 0, 0)).await;
    }
    stuck.wait_for_response().await;
    client.send(12, 2, &fetch(12, 8, 0)).await;
    let response = client.receive::<kp::FetchRequest>(12, 2).await;
    assert!(
        response.responses[0].partitions[0]
            .records
            .as_ref()
            .unwrap()
            .len()
            > 1_000_000
    );
    let received = stuck.read_to_close().await;
    assert!(
        received < 9_000_000,
        "its first response is complete: {received} bytes"
    );
}

#[tokio::test]
async fn an_isolated_leader_answers_and_then_closes_the_connections_that_it_cannot_serve() {
    let (broker, server) = serve(KafkaConfig::default()).await;
    let (mut producer, mut consumer) = (
        Client::connect(&server).await,
        Client::connect(&server).await,
    );
    producer.send(9, 1, &produce("committed", -1)).await;
    producer.receive::<kp::ProduceRequest>(9, 1).await;
    consumer.send(12, 1, &fetch(12, 0, 0)).await;
    consumer.receive::<kp::FetchRequest>(12, 1).await;
    // Both connections become old enough to be redirected.
    time::pause();
    time::advance(Duration::from_secs(1)).await;
    time::resume();
    broker.isolate();
    // It still serves the records that it has.
    for offset in [0, 0, 1] {
        consumer.send(12, 1, &fetch(12, offset, 0)).await;
        consumer.receive::<kp::FetchRequest>(12, 1).await;
    }
    assert!(consumer.is_closed().await);

    broker.fail(Some(BrokerError::NotLeader { leader: None }));
    producer.send(9, 2, &produce("refused", -1)).await;
    let response = producer.receive::<kp::ProduceRequest>(9, 2).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, 6);
    assert!(producer.is_closed().await);
}

#[tokio::test]
async fn errors_quote_at_most_200_bytes_of_input() {
    let long = || StrBytes::from_string("\u{e9}".repeat(10_000));
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let configured = |name: &str, key, value| {
        let config = CreatableTopicConfig::default()
            .with_name(key)
            .with_value(Some(value));
        let topic = CreatableTopic::default().with_name(text(name).into());
        topic
            .with_num_partitions(1)
            .with_replication_factor(1)
            .with_configs(vec![config])
    };
    let request = kp::CreateTopicsRequest::default().with_topics(vec![
        configured("a", long(), text("1")),
        configured("b", text("retention.ms"), long()),
        configured("c", text("durability"), long()),
        configured("d", text("min.insync.replicas"), long()),
        configured(&"\u{e9}".repeat(120), text("retention.ms"), text("1")),
    ]);
    let broker = FakeBroker::new();
    let created = call(&broker, 7, &request).await.topics;
    let request = kp::DeleteTopicsRequest::default().with_topic_names(vec![long().into()]);
    let deleted = call(&broker, 5, &request).await.responses;
    let messages = created.into_iter().map(|topic| topic.error_message);
    for message in messages.chain(deleted.into_iter().map(|topic| topic.error_message)) {
        let message = message.unwrap();
        assert!(message.contains(&"\u{e9}".repeat(100)), "{message}");
        assert!(!message.contains(&"\u{e9}".repeat(101)), "{message}");
    }
}
