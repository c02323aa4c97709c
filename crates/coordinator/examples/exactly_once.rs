//! Reads one topic and writes another, exactly once.
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, IsolationLevel, NewRecord};

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let builder = ClusterCoordinator::builder("node-1", "127.0.0.1:0", dir.path());
    let node = builder.standalone().start().await?;
    node.ready(TIMEOUT).await?;
    let client = node.client().with_isolation(IsolationLevel::ReadCommitted);
    client.create_topic("orders", 1).await?;
    client.create_topic("invoices", 1).await?;
    client.produce("orders", "ada", "tea").await?;

    // Start the producer first: it ends the transaction that a previous run has left open.
    let mut producer = client.transactional_producer("billing-1", TIMEOUT).await?;
    let mut orders = client.consumer("billing", ["orders"]).await?;
    loop {
        let records = orders.poll(TIMEOUT).await?;
        let texts = records.iter().map(|r| r.value_text().to_uppercase());
        let invoices: Vec<_> = texts.map(NewRecord::new).collect();
        let transaction = async {
            producer.produce_batch("invoices", invoices).await?;
            producer.commit_with(&mut orders).await
        };
        let Err(error) = transaction.await else {
            break; // A service would go on polling.
        };
        println!("trying again: {error}");
        producer.abort().await?;
        orders.rewind();
    }

    let invoices = client.fetch("invoices", 0, 0, TIMEOUT).await?.records;
    assert_eq!(invoices[0].value_text(), "TEA");
    println!("committed {} invoice", invoices.len());
    node.shutdown().await;
    Ok(())
}
