//! Serves the Kafka protocol from an embedded node, and sends it one request over TCP.

use std::time::Duration;

use rivven_kafka::{ClusterCoordinator, KafkaServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    // Reserve the Kafka address first, because the node advertises it to clients.
    let address = KafkaServer::reserve("127.0.0.1:0".parse()?)?;
    let node = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path())
        .standalone()
        .configure(|config| config.client_addr = Some(address.local_addr().to_string()))
        .tune(|config| config.topic_defaults.auto_create = true)
        .start()
        .await?;
    let server = KafkaServer::start(&node, address).await?;
    node.ready(Duration::from_secs(30)).await?;
    println!("Kafka clients can connect to {}", server.local_addr());

    // Metadata (key 3), version 0, correlation id 7, empty client id, one topic: "orders".
    let request = b"\0\x03\0\0\0\0\0\x07\0\0\0\0\0\x01\0\x06orders";
    let mut client = TcpStream::connect(server.local_addr()).await?;
    client.write_u32(request.len().try_into()?).await?;
    client.write_all(request).await?;
    let mut response = vec![0; client.read_u32().await?.try_into()?];
    client.read_exact(&mut response).await?;
    // The topic was created: error code 0, its name, and 6 partitions.
    let topic = b"\0\0\0\x06orders\0\0\0\x06";
    assert!(response.windows(topic.len()).any(|bytes| bytes == topic));
    println!("the topic \"orders\" has 6 partitions");

    node.shutdown().await; // First, so that leaders move while clients are still served.
    server.shutdown().await;
    Ok(())
}
