//! `__consumer_offsets` on a real node.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::*;
use rivven_coordinator::metadata::Configs;
use rivven_coordinator::offsets_topic::{NAME, is_served};

use super::embedded::node;
use super::fake::{FakeBroker, TOPIC, call_in, context};
use super::handlers::{fetch, produce, text};
use super::topic_creation::create;
use crate::handlers::Context;
use crate::{CoordinatorBroker, NewTopic};

const DEADLINE: Duration = Duration::from_secs(60);

fn name() -> TopicName {
    text(NAME.as_str()).into()
}

/// Whether the topic is internal, and the error codes of writing to it and of deleting it.
async fn write_and_delete(client: &Context) -> (bool, i16, i16) {
    let asked = metadata_request::MetadataRequestTopic::default().with_name(Some(name()));
    let described = call_in(
        client,
        9,
        &MetadataRequest::default().with_topics(Some(vec![asked])),
    )
    .await;
    let mut write = produce("v", 1);
    write.topic_data[0].name = name();
    let written = call_in(client, 9, &write).await;
    let deleted = call_in(
        client,
        5,
        &DeleteTopicsRequest::default().with_topic_names(vec![name()]),
    )
    .await;
    (
        described.topics[0].is_internal,
        written.responses[0].partition_responses[0].error_code,
        deleted.responses[0].error_code,
    )
}

#[tokio::test]
async fn the_topic_is_read_only_yields_to_an_older_one_and_wakes_a_mixed_fetch() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir, None).await;
    node.ready(DEADLINE).await.unwrap();
    let mut states = node.watch_cluster_state();
    while !is_served(&node.cluster_state()) {
        tokio::time::timeout(DEADLINE, states.changed())
            .await
            .unwrap()
            .unwrap();
    }
    let client = Context {
        broker: Arc::new(CoordinatorBroker::new(node.clone())),
        ..context(&FakeBroker::new())
    };
    let older = NewTopic::with_defaults(NAME.clone()).into_coordinator_topic();
    node.create_topic_with_configs(&older, Configs::new(), DEADLINE)
        .await
        .unwrap();
    assert_eq!(write_and_delete(&client).await, (false, 0, 0));
    assert_eq!(write_and_delete(&client).await, (true, 17, 17));
    let topics = [TOPIC, NAME.as_str(), "__transaction_state"].map(|name| create(name, 1, 1));
    let created = call_in(
        &client,
        7,
        &CreateTopicsRequest::default().with_topics(topics.into()),
    )
    .await;
    assert_eq!(
        [0, 1, 2].map(|at| created.topics[at].error_code),
        [0, 36, 42]
    );

    node.groups().read().await.unwrap();
    client.broker.latest_cluster();
    let mut both = fetch(12, 0, 0).with_max_wait_ms(30_000).with_min_bytes(1);
    both.topics.push(both.topics[0].clone().with_topic(name()));
    let offsets = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(text(TOPIC).into())
        .with_partitions(vec![Default::default()]);
    let commit = OffsetCommitRequest::default()
        .with_group_id(text("billing").into())
        .with_topics(vec![offsets]);
    let (fetched, _) = tokio::join!(call_in(&client, 12, &both), call_in(&client, 8, &commit));
    let [ordinary, internal] =
        [0, 1].map(|at| fetched.responses[at].partitions[0].records.clone().unwrap());
    assert!(ordinary.is_empty() && internal.windows(7).any(|key| key == b"billing"));
    node.shutdown().await;
}
