//! The documented snippets between several nodes, with names from the crate's root only.

use std::time::Duration;

use crate::{
    BrokerId, FollowerFetcher, Listener, PartitionId, ReplicationConfig, ReplicationManager,
    TopicId,
};

const SECRET: &str = "a secret that only these tests use";
const WAIT: Duration = Duration::from_secs(30);

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::test(flavor = "multi_thread")]
async fn two_followers_move_the_high_watermark() -> Outcome {
    let partition_id = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    let leader = BrokerId::new(1);
    let mut managers = Vec::new();
    let mut leader_address = None;
    for node_id in [1, 2, 3].map(BrokerId::new) {
        let config = ReplicationConfig {
            min_isr: 3,
            replica_lag_max_messages: 1000,
            replica_lag_max_time: Duration::from_secs(10),
            ..Default::default()
        };
        let manager = ReplicationManager::new(node_id, config);
        manager.get_or_create(partition_id, node_id == leader);
        let listener = Listener::with_secret("127.0.0.1:0", SECRET)?;
        let address = *leader_address.get_or_insert(manager.listen(listener).await?);
        if node_id != leader {
            let fetcher = FollowerFetcher::new(&manager, partition_id, leader);
            tokio::spawn(fetcher.leader_address(address).run());
        }
        managers.push(manager);
    }

    let offset = managers[0].append(partition_id, "record").await?;
    for manager in &managers {
        let records = manager.read(partition_id, offset, WAIT).await?;
        assert_eq!(records[0].value, "record");
    }
    for manager in managers {
        manager.shutdown().await;
    }
    Ok(())
}

#[cfg(feature = "coordinator")]
#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_a_node_from_yaml_and_finds_a_leader() -> Outcome {
    use crate::config::{ClusterConfig, ClusterMode};
    use crate::{CoordinatorState, TopicState};

    let dir = tempfile::tempdir()?;
    let yaml = "cluster: { node_id: node-1, mode: standalone, cluster_addr: '127.0.0.1:0' }";
    let config = ClusterConfig::from_yaml(yaml)?;
    assert_eq!(config.mode, ClusterMode::Standalone);
    let node = config.into_builder().data_dir(dir.path()).start().await?;
    node.ready(WAIT).await?;
    assert_eq!(node.state(), CoordinatorState::Leader);

    node.client().create_topic("orders", 3).await?;
    let written = node.client().produce("orders", "key", "value").await?;
    let partition = node.select_partition("orders", Some(b"key"));
    assert_eq!(partition, Some(written.partition));
    let topic: TopicState = node.topic_state("orders").ok_or("no topic")?;
    assert!(topic.partitions.iter().all(|partition| partition.online));
    assert!(node.is_in_isr("orders", written.partition, "node-1"));
    node.shutdown().await;
    Ok(())
}
