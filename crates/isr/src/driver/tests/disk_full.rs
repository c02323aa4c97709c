//! A disk that fills up.

use std::time::Duration;

use rivven_core_types::{DiskRoom, Durability};

use super::support::*;
use crate::core::Acks;
use crate::error::ReplicationError;

/// A disk of 1 GB. Writes are refused below 50 MB of free space, and replication stops below 25 MB.
fn room(free_megabytes: u64) -> DiskRoom {
    DiskRoom {
        free: free_megabytes * 1_000_000,
        total: 1_000_000_000,
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_records_while_its_disk_is_almost_full_and_goes_on_by_itself() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let _done = cluster.produce(1, batch("a"), Acks::All).await.unwrap();
    cluster.stores[&broker(1)].set_room(room(49));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(cluster.node(1).disk_room(), Some(room(49)));
    for acks in [Acks::All, Acks::Leader] {
        let refused = cluster.produce(1, batch("b"), acks).await;
        assert_eq!(refused.unwrap_err(), ReplicationError::DiskFull);
    }
    assert_eq!(
        cluster.node(1).status(cluster.partition).unwrap().log_end,
        at(1)
    );
    let seen = read(&cluster.node(1), cluster.partition, 0, Duration::ZERO).await;
    assert_eq!(seen.unwrap().high_watermark, at(1), "what is there is read");
    cluster.stores[&broker(1)].set_room(room(100));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let taken = cluster.produce(1, batch("c"), Acks::All).await.unwrap();
    assert_eq!(taken.base_offset, at(1));
}

#[tokio::test(start_paused = true)]
async fn a_follower_takes_copies_into_the_reserve_but_not_to_its_end() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster.stores[&broker(3)].set_room(room(30));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let _done = cluster.produce(1, batch("a"), Acks::All).await.unwrap();
    cluster.until("copied", 3, |s| s.log_end == at(1)).await;
    cluster.stores[&broker(3)].set_room(room(24));
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    // The other two continue at once. The leader does not wait out the lag time for a paused
    // follower.
    let started = tokio::time::Instant::now();
    let _done = cluster.produce(1, batch("b"), Acks::All).await.unwrap();
    assert!(started.elapsed() < config().replica_lag_max_time / 2);
    assert_eq!(
        cluster.node(3).status(cluster.partition).unwrap().log_end,
        at(1)
    );
    assert_eq!(cluster.record().isr, [broker(1), broker(2)]);
    // The paused follower still learns the new log start.
    let node = cluster.node(1);
    let deleted = node.delete_records(cluster.partition, Some(at(1)), WAIT);
    let _start = deleted.await.unwrap();
    cluster.until("deleted", 3, |s| s.log_start == at(1)).await;
    cluster.stores[&broker(3)].set_room(room(100));
    cluster.until("copied", 3, |s| s.log_end == at(2)).await;
}
