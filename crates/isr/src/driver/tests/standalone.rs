//! Calls that only a standalone manager accepts.

use rivven_core_types::limits::MAX_REPLICATION_FACTOR;
use rivven_core_types::{Durability, PartitionId, PartitionState, TopicId};

use super::support::*;
use crate::{Acks, Produce, ReplicaRole, ReplicationConfig, ReplicationError, ReplicationManager};

const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

fn write(acks: Acks) -> Produce {
    write_of(ID, batch("x"), acks)
}

#[tokio::test(start_paused = true)]
async fn a_standalone_partition_commits_only_while_enough_followers_keep_up() {
    let config = ReplicationConfig::default();
    let manager = ReplicationManager::new(broker(1), config);
    let handle = manager.get_or_create(ID, true);
    let follower = broker(2);
    let fetch = |offset| manager.handle_replica_fetch(&ID, &follower, at(offset));
    let too_few = ReplicationError::NotEnoughReplicas {
        in_sync: 1,
        required: 2,
    };
    assert_eq!(manager.produce(write(Acks::All)).await, Err(too_few));
    manager.produce(write(Acks::Leader)).await.unwrap();
    assert!(!fetch(0).await.unwrap().bytes.is_empty());
    let status = handle.status().unwrap();
    assert_eq!((status.high_watermark, status.under_min_isr), (at(0), true));
    let beyond = fetch(2).await;
    assert!(matches!(
        beyond,
        Err(ReplicationError::OffsetOutOfRange { .. })
    ));

    assert_eq!(fetch(1).await.unwrap().high_watermark, at(1));
    let written = manager.produce(write(Acks::All));
    assert_eq!(fetch(1).await.unwrap().high_watermark, at(1));
    fetch(2).await.unwrap();
    assert_eq!(written.await.unwrap().base_offset, at(1));
    assert_eq!(handle.status().unwrap().isr, [broker(1), follower]);
}

#[tokio::test(start_paused = true)]
async fn a_standalone_partition_takes_no_more_followers_than_a_topic_may_have() {
    let manager = ReplicationManager::new(broker(1), ReplicationConfig::default());
    let _handle = manager.get_or_create(ID, true);
    for (n, id) in (1..=MAX_REPLICATION_FACTOR + 1).zip(1..) {
        let fetched = manager.handle_replica_fetch(&ID, &broker(id), at(0)).await;
        let is_taken = (2..=MAX_REPLICATION_FACTOR).contains(&n);
        assert_eq!(fetched.is_ok(), is_taken, "{n}: {fetched:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn records_of_a_standalone_partition_are_not_mixed_with_those_of_another_leader() {
    let manager = ReplicationManager::new(broker(1), ReplicationConfig::default());
    let unknown = manager.handle_replica_fetch(&ID, &broker(2), at(0)).await;
    assert_eq!(
        unknown,
        Err(ReplicationError::UnknownPartition { partition: ID })
    );
    let handle = manager.get_or_create(ID, false);
    until("opened", || handle.status().is_some()).await;
    assert!(!handle.is_leader());
    let _same = manager.get_or_create(ID, true);
    manager.produce(write(Acks::Leader)).await.unwrap();
    let record = PartitionState {
        id: ID,
        leader: Some(broker(2)),
        ..Cluster::start(Durability::Fsync, 2).await.record()
    };
    let led_elsewhere = update(broker(1), vec![record]);
    manager.apply(led_elsewhere).await.unwrap();
    assert_eq!(handle.status().unwrap().role, ReplicaRole::Offline);
}

/// Either call would acknowledge records that have only one copy.
#[tokio::test(start_paused = true)]
async fn in_a_cluster_a_caller_speaks_neither_for_followers_nor_for_the_controller() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let node = cluster.node(1);
    let (partition, follower) = (cluster.partition, broker(2));
    let forged = node.handle_replica_fetch(&partition, &follower, at(0));
    assert!(matches!(
        forged.await,
        Err(ReplicationError::InvalidRequest(_))
    ));
    let _handle = node.get_or_create(ID, true);
    assert_eq!(
        node.produce(write(Acks::Leader)).await,
        Err(ReplicationError::UnknownPartition { partition: ID })
    );
}
