//! The server on a real embedded node.

use std::time::Duration;

use kafka_protocol::messages::{CreateTopicsRequest, MetadataRequest};

use super::server::Client;
use super::topic_creation::{assigned, configured, create};
use crate::{ClusterCoordinator, KafkaError, KafkaServer, ReservedAddress};

pub(super) fn reserve() -> ReservedAddress {
    KafkaServer::reserve(([127, 0, 0, 1], 0).into()).unwrap()
}

pub(super) async fn node(
    dir: &tempfile::TempDir,
    client_addr: Option<String>,
) -> ClusterCoordinator {
    let builder = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path());
    let builder = builder.configure(|config| config.client_addr = client_addr);
    builder.standalone().start().await.unwrap()
}

#[tokio::test]
async fn the_first_response_lists_the_broker_and_a_stopped_node_is_refused() {
    let (dir, address) = (tempfile::tempdir().unwrap(), reserve());
    let port = address.local_addr().port();
    let node = node(&dir, Some(address.local_addr().to_string())).await;
    let server = KafkaServer::start(&node, address).await.unwrap();
    let mut client = Client::connect(&server).await;
    client.send(1, 7, &MetadataRequest::default()).await;
    let brokers = client.receive::<MetadataRequest>(1, 7).await.brokers;
    let ports: Vec<i32> = brokers.iter().map(|broker| broker.port).collect();
    assert_eq!(ports, [i32::from(port)]);

    node.shutdown().await;
    server.shutdown().await;
    let refused = KafkaServer::start(&node, reserve()).await.unwrap_err();
    assert!(matches!(refused, KafkaError::NodeNotReady(_)), "{refused}");
}

#[tokio::test]
async fn a_node_that_would_send_clients_to_its_cluster_address_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let node = node(&dir, None).await;
    let refused = KafkaServer::start(&node, reserve()).await.unwrap_err();
    assert!(refused.to_string().contains("client_addr"), "{refused}");
    node.shutdown().await;
}

#[tokio::test]
async fn a_dry_run_gives_the_same_codes_as_creating_the_topics() {
    let (dir, address) = (tempfile::tempdir().unwrap(), reserve());
    let node = node(&dir, Some(address.local_addr().to_string())).await;
    node.ready(Duration::from_secs(60)).await.unwrap();
    let server = KafkaServer::start(&node, address).await.unwrap();
    let mut client = Client::connect(&server).await;
    let min_isr = configured("min-isr", "min.insync.replicas", "2");
    let topics = vec![
        create("good", 1, 1),
        create("too-few-brokers", 1, 2),
        assigned("unknown-broker", &[(0, &[9])]),
        min_isr.with_replication_factor(1),
        configured("tiered", "remote.storage.enable", "true").with_replication_factor(1),
    ];
    for validate_only in [true, false] {
        let request = CreateTopicsRequest::default()
            .with_topics(topics.clone())
            .with_timeout_ms(30_000)
            .with_validate_only(validate_only);
        client.send(7, 7, &request).await;
        let response = client.receive::<CreateTopicsRequest>(7, 7).await;
        let codes: Vec<i16> = response.topics.iter().map(|t| t.error_code).collect();
        assert_eq!(codes, [0, 38, 39, 0, 40], "validate_only: {validate_only}");
    }
    server.shutdown().await;
    node.shutdown().await;
}
