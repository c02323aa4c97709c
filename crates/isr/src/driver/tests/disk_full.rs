//! A disk that fills up, and file descriptors that run out.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::test_util::{DiskFault, MemVfs};
use rivven_core_types::{
    BatchBuilder, CleanupConfig, DiskRoom, Durability, LogConfig, LogStore, MonoTime,
};
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore};

use super::support::*;
use crate::core::Acks;
use crate::driver::api::ReplicationPorts;
use crate::driver::api::defaults::TokioExecutor;
use crate::error::ReplicationError;
use crate::{CleanerConfig, ReplicationManager};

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

/// Restarts a node on a segment log store, which has recovered its logs. Applies no metadata.
async fn boot_on(cluster: &Cluster, id: i32, vfs: &MemVfs) {
    cluster.node(id).shutdown().await;
    let store = SegmentLogStore::open(
        "/data/logs",
        Arc::new(vfs.clone()),
        SegmentLogConfig::default(),
    );
    let store = store.unwrap();
    assert_eq!(store.recover(cluster.partition).unwrap(), 0);
    let side = Arc::new(Side {
        net: cluster.net.clone(),
        me: broker(id),
    });
    let executor = Arc::new(TokioExecutor::current());
    let ports = ReplicationPorts {
        logs: Arc::new(store),
        rpc: side.clone(),
        controller: side,
        clock: cluster.clock.clone(),
        shards: executor.clone(),
        disk: executor,
    };
    let node = ReplicationManager::with_ports(broker(id), config(), ports);
    node.controller_contact(MonoTime::from_origin(Duration::MAX));
    cluster.net.0.lock().unwrap().nodes.insert(broker(id), node);
}

/// A cluster whose nodes store their logs on these disks.
async fn on_disks() -> (Cluster, [MemVfs; 3]) {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let disks = [(); 3].map(|()| MemVfs::new());
    for (id, vfs) in (1..).zip(&disks) {
        boot_on(&cluster, id, vfs).await;
    }
    for id in 1..=3 {
        cluster.apply(broker(id)).await;
    }
    (cluster, disks)
}

async fn pause(seconds: u64) {
    // sleep-ok: many retries, on the paused clock.
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_finds_the_disk_full_is_refused_and_the_next_is_taken() {
    let (cluster, [vfs, ..]) = on_disks().await;
    cluster.produce(1, batch("a"), Acks::All).await.unwrap();
    vfs.inject("", DiskFault::Full);
    let refused = cluster.produce(1, batch("b"), Acks::All).await;
    assert_eq!(refused.unwrap_err(), ReplicationError::DiskFull);
    vfs.heal();
    let taken = cluster.produce(1, batch("c"), Acks::All).await.unwrap();
    assert_eq!(taken.base_offset, at(1));
}

#[tokio::test(start_paused = true)]
async fn a_truncation_and_a_new_leader_wait_for_a_shortage_to_end() {
    let shortages: [fn(&MemVfs); 2] = [
        |vfs| vfs.inject("", DiskFault::Full),
        |vfs| vfs.limit_descriptors(Some(0)),
    ];
    for begin in shortages {
        let (cluster, disks) = on_disks().await;
        cluster.produce(1, idempotent(0), Acks::All).await.unwrap();
        cluster.net.0.lock().unwrap().isolated.insert(broker(1));
        cluster
            .produce(1, idempotent(1), Acks::Leader)
            .await
            .unwrap();
        disks[..2].iter().for_each(begin);
        cluster.fail_over(1, 2).await;
        cluster.net.0.lock().unwrap().isolated.clear();
        cluster.apply(broker(1)).await;
        for vfs in disks[..2].iter().rev() {
            pause(1).await;
            vfs.heal();
            vfs.limit_descriptors(None);
            pause(1).await;
        }
        cluster.produce(2, batch("other"), Acks::All).await.unwrap();
        until("it is in sync", || cluster.record().isr.len() == 3).await;
        // The first node must have forgotten the batch that it has truncated.
        cluster.fail_over(2, 1).await;
        let again = cluster.produce(1, idempotent(1), Acks::All).await.unwrap();
        assert_eq!(again.base_offset, at(2));
        assert!((1..=3).all(|id| cluster.node(id).failed_logs().is_empty()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_opened_without_descriptors_follows_once_there_are_some() {
    let (cluster, [.., vfs]) = on_disks().await;
    cluster.produce(1, idempotent(0), Acks::All).await.unwrap();
    boot_on(&cluster, 3, &vfs).await;
    vfs.limit_descriptors(Some(0));
    cluster.apply(broker(3)).await;
    pause(1).await;
    vfs.limit_descriptors(None);
    cluster.produce(1, batch("a"), Acks::All).await.unwrap();
    cluster.until("copied", 3, |s| s.log_end == at(2)).await;
    let producers = cluster.node(3).active_producers(cluster.partition).await;
    assert_eq!(producers.unwrap().len(), 1);
}

async fn write_key(cluster: &Cluster, bytes: usize) {
    let batch = BatchBuilder::new(0).record(0, Some(b"key"), Some(&vec![7; bytes]));
    cluster
        .produce(1, batch.build().unwrap(), Acks::All)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_short_disk_starts_a_cleaning_at_once() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster
        .node(1)
        .set_cleanup(cluster.partition.topic, CleanupConfig::compacted());
    let cleaner = CleanerConfig {
        backoff: 100 * WAIT,
        ..CleanerConfig::default()
    };
    cluster.node(1).set_cleaner(cleaner).unwrap();
    pause(1).await;
    write_key(&cluster, 1_000).await;
    write_key(&cluster, 1).await;
    cluster.stores[&broker(1)].set_room(room(49));
    cluster.until("clean", 1, |s| s.size_bytes < 1_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_cleaner_that_fails_says_so_until_it_succeeds() {
    let (cluster, [vfs, ..]) = on_disks().await;
    let (node, topic) = (cluster.node(1), cluster.partition.topic);
    let mut update = update(broker(1), vec![cluster.record()]);
    update.log_configs.insert(
        topic,
        LogConfig {
            segment_bytes: 100,
            ..LogConfig::default()
        },
    );
    node.apply(update).await.unwrap();
    for _ in 0..3 {
        write_key(&cluster, 100).await;
    }
    vfs.inject("0.tmp", DiskFault::Full);
    node.set_cleanup(topic, CleanupConfig::compacted());
    until("it fails", || node.cleaner_fault().is_some()).await;
    assert_eq!(node.cleaner_fault().unwrap().0, cluster.partition);
    vfs.heal();
    until("it succeeds", || node.cleaner_fault().is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_acknowledges_only_the_retry_of_a_committed_batch() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let _done = cluster.produce(1, idempotent(0), Acks::All).await.unwrap();
    cluster.stores[&broker(1)].set_room(room(49));
    until("the disk is full", || !cluster.node(1).takes_records()).await;

    let retried = cluster.produce(1, idempotent(0), Acks::All).await;
    assert_eq!(retried.unwrap().base_offset, at(0));
    let fresh = cluster.produce(1, idempotent(1), Acks::All).await;
    assert_eq!(fresh.unwrap_err(), ReplicationError::DiskFull);
    let status = cluster.node(1).status(cluster.partition).unwrap();
    assert_eq!(status.log_end, at(1));
}
