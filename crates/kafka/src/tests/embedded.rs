//! The server on a real embedded node.

use kafka_protocol::messages::MetadataRequest;

use super::server::Client;
use crate::{ClusterCoordinator, KafkaError, KafkaServer, ReservedAddress};

fn reserve() -> ReservedAddress {
    KafkaServer::reserve(([127, 0, 0, 1], 0).into()).unwrap()
}

async fn node(dir: &tempfile::TempDir, client_addr: Option<String>) -> ClusterCoordinator {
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
