//! The admin APIs about the cluster, at every version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::Request;
use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId};

use super::embedded::{node, reserve};
use super::fake::{FakeBroker, TOPIC, call, cluster, encode, topic};
use super::handlers::{produce_to, text};
use super::server::Client;
use super::topic_creation::create;
use crate::protocol::api::ApiKey;
use crate::{ClusterCoordinator, KafkaServer};

/// Kafka's bit fields without an authorizer.
const TOPIC_OPERATIONS: i32 = 3576;
const CLUSTER_OPERATIONS: i32 = 8096;

#[tokio::test]
async fn authorized_operations_are_all_if_the_client_asks() {
    for version in 8..=13 {
        for asked in [false, true] {
            let request = kp::MetadataRequest::default()
                .with_topics(None)
                .with_include_topic_authorized_operations(asked)
                .with_include_cluster_authorized_operations(asked && version <= 10);
            let response = call(&FakeBroker::new(), version, &request).await;
            let all = response.topics[0].topic_authorized_operations == TOPIC_OPERATIONS;
            assert_eq!(all, asked);
            let all = response.cluster_authorized_operations == CLUSTER_OPERATIONS;
            assert_eq!(all, asked && version <= 10);
        }
    }
}

#[tokio::test]
async fn describe_cluster_lists_the_brokers_of_a_broker_endpoint() {
    let broker = FakeBroker::new();
    for version in ApiKey::DescribeCluster.versions() {
        let request =
            kp::DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
        let response = call(&broker, version, &request).await;
        assert_eq!((response.error_code, response.controller_id.0), (0, 1));
        assert_eq!(response.cluster_id.as_str(), "cluster");
        assert_eq!(response.cluster_authorized_operations, CLUSTER_OPERATIONS);
        let second = &response.brokers[1];
        assert_eq!((second.host.as_str(), second.port), ("broker-2", 9092));
        assert_eq!(second.rack.as_deref(), Some("rack-2"));
    }
    for (endpoint, code) in [(2, 114), (3, 115)] {
        let request = kp::DescribeClusterRequest::default().with_endpoint_type(endpoint);
        let response = call(&broker, 1, &request).await;
        assert_eq!((response.error_code, response.brokers.len()), (code, 0));
    }
}

/// A page as text: each partition or error, and then the next cursor.
async fn page(
    broker: &Arc<FakeBroker>,
    names: &[&str],
    limit: i32,
    cursor: Option<(&str, i32)>,
) -> String {
    use kp::describe_topic_partitions_request::{Cursor, TopicRequest};
    let named = |name: &&str| TopicRequest::default().with_name(text(name).into());
    let cursor = cursor.map(|(name, index)| {
        let cursor = Cursor::default().with_topic_name(text(name).into());
        cursor.with_partition_index(index)
    });
    let request = kp::DescribeTopicPartitionsRequest::default()
        .with_topics(names.iter().map(named).collect())
        .with_response_partition_limit(limit)
        .with_cursor(cursor);
    let response = call(broker, 0, &request).await;
    let mut words = Vec::new();
    for topic in response.topics {
        let name = topic.name.unwrap().0;
        words.extend((topic.error_code != 0).then(|| format!("{name}:{}", topic.error_code)));
        for partition in topic.partitions {
            assert_eq!((partition.leader_id.0, partition.leader_epoch), (1, 5));
            assert_eq!(
                partition.offline_replicas,
                [kp::BrokerId(2), kp::BrokerId(9)]
            );
            words.push(format!("{name}-{}", partition.partition_index));
        }
    }
    let next = response.next_cursor;
    words.extend(next.map(|at| format!("> {}-{}", at.topic_name.0, at.partition_index)));
    words.join(" ")
}

#[tokio::test]
async fn topic_partitions_come_in_pages_in_the_order_of_their_names() {
    let broker = &FakeBroker::new();
    let topics = [("a", 1), ("b", 2), ("d", 3)].map(|(name, id)| topic(name, [id; 16], Some(1)));
    broker.set_cluster(cluster(topics.into()));
    assert_eq!(page(broker, &[], 3, None).await, "a-0 a-1 b-0 > b-1");
    assert_eq!(page(broker, &[], 3, Some(("b", 1))).await, "b-1 d-0 d-1");
    assert_eq!(page(broker, &[], 2, None).await, "a-0 a-1 > b-0");
    assert_eq!(page(broker, &[], -1, Some(("c", 1))).await, "d-0 > d-1");
    assert_eq!(page(broker, &[], 9, Some(("b", 7))).await, "d-0 d-1");
    let names = ["d", "c", "a/b", "d"];
    assert_eq!(page(broker, &names, 9, None).await, "a/b:17 c:3 d-0 d-1");
    assert_eq!(page(broker, &["a"], 9, Some(("b", 0))).await, "a:42");
    assert_eq!(page(broker, &["a"], 9, Some(("a", -1))).await, "a:42");
}

/// A real node with one topic, whose partition 0 has one batch of an idempotent producer.
struct Fixture {
    node: ClusterCoordinator,
    client: Client,
    batch_bytes: i64,
}

#[tokio::test]
async fn a_node_describes_its_logs_producers_quorum_and_features() {
    let (dir, address) = (tempfile::tempdir().unwrap(), reserve());
    let node = node(&dir, Some(address.local_addr().to_string())).await;
    node.ready(Duration::from_secs(60)).await.unwrap();
    let server = KafkaServer::start(&node, address).await.unwrap();
    let builder = BatchBuilder::new(1_000).producer(ProducerId::new(7), ProducerEpoch::new(2), 0);
    let builder = builder.record(999, None, Some(b"v"));
    let batch = builder.record(1_000, None, Some(b"v")).build().unwrap();
    let mut fixture = Fixture {
        node: node.clone(),
        client: Client::connect(&server).await,
        batch_bytes: i64::try_from(batch.bytes().len()).unwrap(),
    };
    let request = kp::CreateTopicsRequest::default().with_topics(vec![create(TOPIC, 2, 1)]);
    assert_eq!(fixture.ask(7, &request).await.topics[0].error_code, 0);
    let request = produce_to(TOPIC, 0, batch.bytes().clone(), -1).with_timeout_ms(30_000);
    let mut produced = fixture.ask(9, &request).await;
    // On a busy machine the topic reaches the snapshot a little later, and clients retry.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    while produced.responses[0].partition_responses[0].error_code == 3
        && tokio::time::Instant::now() < deadline
    {
        produced = fixture.ask(9, &request).await;
    }
    assert_eq!(produced.responses[0].partition_responses[0].error_code, 0);
    // The shard publishes the log's size before it takes this request.
    fixture.check_producers().await;
    fixture.check_log_dirs().await;
    fixture.check_moves_between_log_dirs().await;
    fixture.check_quorum().await;
    fixture.check_features().await;
    fixture.check_missing_rack().await;
    // A producer keeps its timestamp while a part of its last batch remains.
    fixture.delete_first_record().await;
    fixture.check_producers().await;
    let request = kp::UnregisterBrokerRequest::default().with_broker_id(9.into());
    assert_eq!(fixture.ask(0, &request).await.error_code, 102);
    server.shutdown().await;
    node.shutdown().await;
}

impl Fixture {
    async fn ask<M: Request>(&mut self, version: i16, request: &M) -> M::Response {
        self.client.send(version, 7, request).await;
        self.client.receive::<M>(version, 7).await
    }

    async fn check_producers(&mut self) {
        let topic = kp::describe_producers_request::TopicRequest::default()
            .with_name(text(TOPIC).into())
            .with_partition_indexes(vec![0, 1, 2]);
        let request = kp::DescribeProducersRequest::default().with_topics(vec![topic]);
        let partitions = self.ask(0, &request).await.topics.remove(0).partitions;
        let found = partitions.iter();
        let found = found.map(|p| (p.error_code, p.active_producers.len()));
        assert_eq!(found.collect::<Vec<_>>(), [(0, 1), (0, 0), (3, 0)]);
        let producer = &partitions[0].active_producers[0];
        assert_eq!((producer.producer_id.0, producer.producer_epoch), (7, 2));
        assert_eq!((producer.last_sequence, producer.last_timestamp), (1, 1000));
    }

    async fn delete_first_record(&mut self) {
        let partition = kp::delete_records_request::DeleteRecordsPartition::default();
        let topic = kp::delete_records_request::DeleteRecordsTopic::default()
            .with_name(text(TOPIC).into())
            .with_partitions(vec![partition.with_offset(1)]);
        let request = kp::DeleteRecordsRequest::default().with_topics(vec![topic]);
        let response = self.ask(2, &request.with_timeout_ms(30_000)).await;
        assert_eq!(response.topics[0].partitions[0].low_watermark, 1);
    }

    async fn check_missing_rack(&mut self) {
        let resource = kp::describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(4)
            .with_resource_name(text("1"))
            .with_configuration_keys(Some(vec![text("broker.rack")]));
        let request = kp::DescribeConfigsRequest::default().with_resources(vec![resource]);
        let configs = self.ask(4, &request).await.results.remove(0).configs;
        let values: Vec<_> = configs.into_iter().map(|config| config.value).collect();
        assert_eq!(values, [None]);
    }

    async fn check_log_dirs(&mut self) {
        let all = kp::DescribeLogDirsRequest::default().with_topics(None);
        for version in 1..=4 {
            let dir = self.ask(version, &all).await.results.remove(0);
            assert_eq!(dir.log_dir.as_str(), self.node.log_dir().to_str().unwrap());
            let sizes = dir.topics[0].partitions.iter().map(|p| p.partition_size);
            assert_eq!(sizes.collect::<Vec<_>>(), [self.batch_bytes, 0]);
            let has_room = 0 < dir.usable_bytes && dir.usable_bytes <= dir.total_bytes;
            assert_eq!(has_room, version == 4 && cfg!(target_os = "linux"));
        }
        let topic = kp::describe_log_dirs_request::DescribableLogDirTopic::default()
            .with_topic(text(TOPIC).into())
            .with_partitions(vec![1, 1, 5]);
        let some = kp::DescribeLogDirsRequest::default().with_topics(Some(vec![topic]));
        let dir = self.ask(4, &some).await.results.remove(0);
        let indexes = dir.topics[0].partitions.iter().map(|p| p.partition_index);
        assert_eq!(indexes.collect::<Vec<_>>(), [1]);
        // `kafka-protocol` lacks version 5, which adds one flag to each directory.
        let mut request = encode(4, 7, &all).to_vec();
        let mut lengths = Vec::new();
        for version in [4, 5] {
            request[3] = version;
            self.client.send_bytes(&request).await;
            lengths.push(self.client.read_frame().await.remaining());
        }
        assert_eq!(lengths[1], lengths[0] + 1);
    }

    async fn check_moves_between_log_dirs(&mut self) {
        use kp::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
        let to = |path: &str, partitions| {
            let topic = AlterReplicaLogDirTopic::default().with_name(text(TOPIC).into());
            AlterReplicaLogDir::default()
                .with_path(text(path))
                .with_topics(vec![topic.with_partitions(partitions)])
        };
        let own = to(self.node.log_dir().to_str().unwrap(), vec![0, 2]);
        let request =
            kp::AlterReplicaLogDirsRequest::default().with_dirs(vec![own, to("/other", vec![1])]);
        for version in ApiKey::AlterReplicaLogDirs.versions() {
            let partitions = self
                .ask(version, &request)
                .await
                .results
                .remove(0)
                .partitions;
            let codes: Vec<i16> = partitions.iter().map(|p| p.error_code).collect();
            assert_eq!(codes, [0, 57, 9]);
        }
    }

    async fn check_quorum(&mut self) {
        let of = |name| {
            let topic = kp::describe_quorum_request::TopicData::default()
                .with_topic_name(text(name).into())
                .with_partitions(vec![Default::default()]);
            kp::DescribeQuorumRequest::default().with_topics(vec![topic])
        };
        for version in ApiKey::DescribeQuorum.versions() {
            assert_eq!(self.ask(version, &of(TOPIC)).await.error_code, 3);
            let committed = self.node.raft_status().committed.unwrap().get();
            let response = self.ask(version, &of("__cluster_metadata")).await;
            let quorum = &response.topics[0].partitions[0];
            assert_eq!((quorum.leader_id.0, quorum.observers.len()), (1, 0));
            assert!(quorum.high_watermark.cast_unsigned() > committed);
            let voter = &quorum.current_voters[0];
            assert!(voter.log_end_offset >= quorum.high_watermark);
            assert_eq!(voter.last_caught_up_timestamp > 0, version >= 1);
            assert_eq!(response.nodes.len(), usize::from(version >= 2));
        }
    }

    async fn check_features(&mut self) {
        let response = self.ask(4, &kp::ApiVersionsRequest::default()).await;
        let [.., level, share, transactions] = &response.finalized_features[..] else {
            panic!("{response:?}")
        };
        assert_eq!(transactions.name.as_str(), "transaction.version");
        assert_eq!(transactions.max_version_level, 2);
        assert_eq!(level.name.as_str(), "rivven.metadata.level");
        assert_eq!(response.supported_features.len(), 5);
        assert_eq!(
            (share.name.as_str(), share.max_version_level),
            ("share.version", 1)
        );
        assert!(level.max_version_level >= 1 && response.finalized_features_epoch > 0);
        let updates = [
            ("group.version", 1, 0),
            ("streams.version", 0, 0),
            ("group.version", 0, 95),
            ("streams.version", 1, 95),
            ("rivven.metadata.level", 99, 95),
        ];
        for version in ApiKey::UpdateFeatures.versions() {
            for (name, level, code) in updates {
                let update = kp::update_features_request::FeatureUpdateKey::default()
                    .with_feature(text(name))
                    .with_max_version_level(level);
                let request =
                    kp::UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
                let response = self.ask(version, &request).await;
                assert_eq!(response.error_code, code, "{name} {level}");
                assert_eq!(
                    response.results.len(),
                    usize::from(code == 0 && version < 2)
                );
            }
        }
    }
}
