//! Groups and offsets stored in Raft. The coordinator leads and resigns with its Raft node.

use std::path::Path;
use std::time::Duration;

use rivven_consumer_groups::{ConsumerCoordinator, StaticCatalog, TopicPartition};
use rivven_raft_store::{RaftNode, RaftNodeConfig};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

async fn start(dir: &Path) -> Result<(RaftNode, ConsumerCoordinator)> {
    let config = RaftNodeConfig {
        node_id: "node-1".to_string(),
        standalone: true,
        data_dir: dir.into(),
        ..RaftNodeConfig::default()
    };
    let groups = ConsumerCoordinator::builder(StaticCatalog::new([("orders", 6)]));
    let raft = RaftNode::builder(config).state_machine(groups.state_machine());
    let node = raft.start().await?;
    let handle = node.handle();
    let coordinator = groups.start_on_raft(node.handle(), handle.group(), move || {
        handle.is_leader().then(|| handle.term())
    });
    Ok((node, coordinator))
}

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let partition = TopicPartition::new("orders", 0)?;

    let (mut node, coordinator) = start(dir.path()).await?;
    let member = coordinator.join("billing", ["orders"]).await?;
    member.commit(&partition, 42).await?;
    member.leave().await?;

    node.shutdown().await;
    let resigned = async {
        while coordinator.is_leading() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), resigned).await?;
    println!("the coordinator resigned when its Raft node stopped");

    let (mut node, coordinator) = start(dir.path()).await?;
    let member = coordinator.join("billing", ["orders"]).await?;
    let offset = member.committed(&partition).await?;
    println!("after a restart, {partition} resumes at {offset:?}");
    assert_eq!(offset, Some(42));
    member.leave().await?;
    node.shutdown().await;
    Ok(())
}
