//! What the manager reports about its replicas.

use std::time::Duration;

use rivven_core_types::Durability;
use tokio::time::timeout;

use super::support::*;
use crate::core::Acks;
use crate::driver::api::events::{ReplicaEvent, TruncationReason};

fn diverged(cluster: &Cluster, old_end: i64, new_end: i64, committed_records: u64) -> ReplicaEvent {
    ReplicaEvent::Truncated {
        partition: cluster.partition,
        reason: TruncationReason::Diverged,
        old_end: at(old_end),
        new_end: at(new_end),
        committed_records,
        is_kept: false,
    }
}

/// Broker 2 has one record. Broker 1 has three, written with `acks`, when broker 2 takes over.
async fn events_of_a_deposed_leader(acks: Acks) -> (Cluster, Vec<ReplicaEvent>) {
    let cluster = Cluster::start(Durability::Fsync, 1).await;
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    cluster
        .net
        .0
        .lock()
        .unwrap()
        .isolated
        .extend([2, 3].map(broker));
    for _ in 0..2 {
        let _done = cluster.produce(1, batch("y"), acks).await.unwrap();
    }
    {
        let mut world = cluster.net.0.lock().unwrap();
        let record = world.records.get_mut(&cluster.partition).unwrap();
        record.isr = vec![broker(2)];
    }
    cluster.fail_over(1, 2).await;
    cluster.apply(broker(1)).await;
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.until("all in sync", 2, |s| s.isr.len() == 3).await;
    assert_eq!(cluster.node(3).take_events().events, []);
    let events = cluster.node(1).take_events().events;
    (cluster, events)
}

#[tokio::test(start_paused = true)]
async fn a_truncation_is_reported_with_the_committed_records_that_it_removes() {
    let (cluster, events) = events_of_a_deposed_leader(Acks::Leader).await;
    assert_eq!(events, [diverged(&cluster, 3, 1, 0)]);
    let (cluster, events) = events_of_a_deposed_leader(Acks::All).await;
    assert_eq!(events, [diverged(&cluster, 3, 1, 2)]);
    assert_eq!(cluster.node(1).take_events().events, []);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_goes_offline_is_reported_once() {
    let cluster = Cluster::start(Durability::Fsync, 1).await;
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    let log = cluster.stores[&broker(1)].log(cluster.partition).unwrap();
    log.damage("bit rot");
    for _ in 0..2 {
        cluster.produce(1, batch("y"), Acks::All).await.unwrap_err();
    }
    let events = cluster.node(1).take_events().events;
    assert!(
        matches!(&events[..], [ReplicaEvent::Offline { is_corrupt: true, error, .. }] if error.contains("bit rot")),
        "{events:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_stream_has_the_events_from_its_creation_until_the_shutdown() {
    let cluster = Cluster::start(Durability::Fsync, 1).await;
    let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    let node = cluster.node(1);
    let (mut unread, mut waiting) = (node.replica_events(), node.replica_events());
    let second = Duration::from_secs(1);
    timeout(second, waiting.next()).await.unwrap_err();
    let woken = tokio::spawn(async move { waiting.next().await });
    tokio::task::yield_now().await;

    let log = cluster.stores[&broker(1)].log(cluster.partition).unwrap();
    log.damage("bit rot");
    cluster.produce(1, batch("y"), Acks::All).await.unwrap_err();
    let events = timeout(second, woken).await.unwrap().unwrap().unwrap();
    assert!(matches!(events.events[..], [ReplicaEvent::Offline { .. }]));
    assert_eq!(node.take_events(), events);

    let mut late = node.replica_events();
    node.shutdown().await;
    assert_eq!(unread.next().await, Some(events));
    for stream in [&mut unread, &mut late, &mut node.replica_events()] {
        assert_eq!(timeout(second, stream.next()).await, Ok(None));
    }
}
