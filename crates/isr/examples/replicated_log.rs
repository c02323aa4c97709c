//! Three replicas on disk: append with acks=all, read from a follower, then fail over.

use std::time::Duration;

use rivven_isr::{BrokerId, Offset, PartitionId, ReplicationManager, StaticController, TopicId};
use rivven_segment_log::SegmentLogStore;
use rivven_transport::Listener;

const SECRET: &str = "at least 16 bytes, the same on every node";
const WAIT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    let brokers = [1, 2, 3].map(BrokerId::new);

    // Broker 1 leads first. A commit needs at least 2 in-sync replicas.
    let controller = StaticController::open(dir.path().join("controller"))?;
    controller.assign(partition, brokers, 2).await?;

    let mut nodes = Vec::new();
    for id in brokers {
        let node = ReplicationManager::builder(id)
            .log_store(SegmentLogStore::open_dir(dir.path().join(id.to_string()))?)
            .listen(Listener::with_secret("127.0.0.1:0", SECRET)?)
            .controller(&controller);
        nodes.push(node.start().await?);
    }

    // `append` returns when every in-sync replica has synced the record.
    let offset = nodes[0].append(partition, "first").await?;
    let records = nodes[2].read(partition, offset, WAIT).await?;
    assert_eq!(records[0].value, "first");

    // The leader stops, and the application elects an in-sync follower.
    nodes[0].shutdown().await;
    controller.elect(partition, brokers[1]).await?;
    nodes[1].append(partition, "second").await?;

    let records = nodes[1].read(partition, Offset::ZERO, WAIT).await?;
    assert_eq!(records.len(), 2);
    for record in records {
        println!("{}: {:?}", record.offset, record.value);
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
