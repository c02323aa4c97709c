//! Replicas whose stored bytes are corrupt.

use rivven_core_types::Durability;

use super::support::*;
use crate::core::{Acks, PartitionStatus, ReplicaRole};
use crate::error::ReplicationError;

/// Three replicas with records. The third has corruption, which it finds through the newest record.
async fn with_a_corrupt_third() -> Cluster {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    for _ in 0..3 {
        let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    }
    let corrupted = cluster.stores[&broker(3)].log(cluster.partition).unwrap();
    corrupted.damage("bit rot");
    let _done = cluster.produce(1, batch("y"), Acks::Leader).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_replica_is_rebuilt_once_it_has_left_the_isr() {
    let cluster = with_a_corrupt_third().await;
    cluster
        .until("offline", 3, |s| {
            s.role == ReplicaRole::Offline && s.corrupt
        })
        .await;
    assert_eq!(cluster.node(3).failed_logs(), [(cluster.partition, true)]);
    // While the replica is in the ISR, it is not rebuilt.
    cluster.apply(broker(3)).await;
    assert_eq!(cluster.node(3).failed_logs().len(), 1);
    cluster
        .until("shrunk", 1, |s| !s.isr.contains(&broker(3)))
        .await;
    cluster.register_again(3).await;
    cluster
        .until("back in sync", 1, |s| s.isr.contains(&broker(3)))
        .await;
    assert!(cluster.node(3).failed_logs().is_empty());
    assert_eq!(cluster.contents(3), cluster.contents(1));
}

/// The leader has seen the replica caught up and proposes it for the ISR. The corruption is found
/// while the proposal is in flight.
#[tokio::test(start_paused = true)]
async fn a_corrupt_replica_is_not_emptied_while_it_may_still_join_the_isr() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let third = |s: &PartitionStatus| s.isr.contains(&broker(3));
    let _new = cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    cluster.until("shrunk", 1, |s| !third(s)).await;
    {
        let mut world = cluster.net.0.lock().unwrap();
        world.no_controller = true;
        world.isolated.clear();
    }
    let caught_up = |s: &PartitionStatus| {
        let mut followers = s.followers.iter();
        followers.any(|f| f.broker == broker(3) && f.durable_end == Some(at(1)))
    };
    cluster.until("caught up", 1, caught_up).await;
    let log = cluster.stores[&broker(3)].log(cluster.partition).unwrap();
    log.damage("bit rot");
    let _done = cluster.produce(1, batch("y"), Acks::Leader).await.unwrap();
    cluster.until("found", 3, |s| s.corrupt).await;
    let _new = cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    // Metadata without the replica in the ISR arrives late, and the proposal later still.
    cluster.apply(broker(3)).await;
    cluster.net.0.lock().unwrap().no_controller = false;
    cluster.until("in sync", 1, third).await;
    assert_eq!(cluster.node(3).failed_logs(), [(cluster.partition, true)]);
    assert!(!cluster.contents(3).is_empty(), "an empty log is electable");
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.register_again(3).await;
    cluster.until("in sync again", 1, third).await;
    assert_eq!(cluster.contents(3), cluster.contents(1));
}

/// The partition state does not change after the log is opened, so there is no later chance to
/// rebuild it.
#[tokio::test(start_paused = true)]
async fn a_replica_outside_the_isr_that_opens_corrupt_is_rebuilt_at_once() {
    let mut cluster = with_a_corrupt_third().await;
    cluster
        .until("shrunk", 1, |s| !s.isr.contains(&broker(3)))
        .await;
    cluster.boot(broker(3));
    cluster.apply(broker(3)).await;
    cluster
        .until("back in sync", 1, |s| s.isr.contains(&broker(3)))
        .await;
    assert!(cluster.node(3).failed_logs().is_empty());
    assert_eq!(cluster.contents(3), cluster.contents(1));
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_last_replica_is_left_alone() {
    let cluster = Cluster::start(Durability::Fsync, 1).await;
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    let log = cluster.stores[&broker(1)].log(cluster.partition).unwrap();
    let before = log.contents();
    log.damage("bit rot");
    let refused = cluster.produce(1, batch("y"), Acks::All).await;
    assert!(matches!(
        refused,
        Err(ReplicationError::LogUnavailable { .. })
    ));
    for (leader, isr, elr) in [(None, vec![], vec![1]), (Some(2), vec![2], vec![1])] {
        let mut record = cluster.record();
        let ids = |ids: Vec<i32>| ids.into_iter().map(broker).collect();
        record.leader = leader.map(broker);
        (record.isr, record.elr) = (ids(isr), ids(elr));
        record.leader_epoch = record.leader_epoch.next().unwrap();
        record.partition_epoch = record.partition_epoch.next().unwrap();
        let _old = cluster
            .net
            .0
            .lock()
            .unwrap()
            .records
            .insert(cluster.partition, record);
        cluster.apply(broker(1)).await;
        assert_eq!(cluster.node(1).failed_logs(), [(cluster.partition, true)]);
        assert_eq!(cluster.contents(1), before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_log_that_cannot_be_moved_aside_is_not_deleted() {
    let cluster = with_a_corrupt_third().await;
    let third = |s: &PartitionStatus| s.isr.contains(&broker(3));
    cluster.until("shrunk", 1, |s| !third(s)).await;
    let before = cluster.contents(3);
    cluster.net.0.lock().unwrap().cannot_keep = true;
    cluster.register_again(3).await;
    assert_eq!(cluster.node(3).failed_logs(), [(cluster.partition, true)]);
    assert_eq!(cluster.contents(3), before);
    cluster.net.0.lock().unwrap().cannot_keep = false;
    cluster.apply(broker(3)).await;
    cluster.until("back in sync", 1, third).await;
}

#[tokio::test(start_paused = true)]
async fn each_corruption_of_a_replica_asks_for_one_registration() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let third = |s: &PartitionStatus| s.isr.contains(&broker(3));
    let mut earlier = None;
    for _ in 0..2 {
        let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
        assert_eq!(cluster.node(3).corruption_found_in(), earlier);
        let log = cluster.stores[&broker(3)].log(cluster.partition).unwrap();
        log.damage("bit rot");
        let _done = cluster.produce(1, batch("y"), Acks::Leader).await.unwrap();
        cluster.until("shrunk", 1, |s| !third(s)).await;
        let found_in = cluster.node(3).corruption_found_in();
        assert!(found_in > earlier);
        earlier = found_in;
        cluster.register_again(3).await;
        cluster.until("back in sync", 1, third).await;
    }
}
