//! Places a partition on three racks and stores the placement in Raft.
use rivven_cluster::raft::KvCommand;
use rivven_cluster::{PartitionPlacer, RaftNode, RaftNodeConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut placer = PartitionPlacer::default();
    for (name, rack) in [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "c")] {
        placer.add_named(name, rack)?;
    }
    let replicas = format!("{:?}", placer.assign_partition("orders", 0, 3)?);

    let dir = tempfile::tempdir()?;
    let config = RaftNodeConfig {
        standalone: true,
        data_dir: dir.path().into(),
        ..RaftNodeConfig::default()
    };
    let mut node = RaftNode::with_config(config).await?;
    node.start().await?;
    let put = KvCommand::put("orders-0", replicas.clone());
    node.propose(put.encode()?).await?;

    let stored = node.kv_get(b"orders-0").await?;
    assert_eq!(stored.as_deref(), Some(replicas.as_bytes()));
    println!("orders-0 is on {replicas}");
    node.shutdown().await;
    Ok(())
}
