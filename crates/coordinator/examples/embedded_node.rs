//! An embedded node creates a topic, produces to it, consumes in a group and commits.
use std::time::Duration;

use rivven_coordinator::ClusterCoordinator;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let node = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path())
        .standalone()
        .start()
        .await?;
    node.ready(Duration::from_secs(30)).await?;

    let client = node.client();
    client.create_topic("orders", 3).await?;
    for n in 0..5 {
        let (key, value) = (format!("customer-{n}"), format!("order {n}"));
        let at = client.produce("orders", key, value).await?;
        println!("wrote partition {}, offset {}", at.partition, at.offset);
    }

    let mut consumer = client.consumer("billing", ["orders"]).await?;
    for _ in 0..5 {
        let record = consumer.next().await?;
        println!("read {}: {}", record.key_text(), record.value_text());
    }
    consumer.commit().await?;
    consumer.close().await?;

    // The group's next consumer resumes after the commit, so it reads only the new record.
    client.produce("orders", "customer-0", "order 5").await?;
    let mut consumer = client.consumer("billing", ["orders"]).await?;
    let records = consumer.poll(Duration::from_secs(30)).await?;
    let values: Vec<_> = records.iter().map(|record| record.value_text()).collect();
    assert_eq!(values, ["order 5"]);
    println!("resumed with {values:?}");
    consumer.close().await?;

    node.shutdown().await;
    Ok(())
}
