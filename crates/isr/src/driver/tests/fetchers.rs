//! Several fetchers for one leader.

use std::time::Duration;

use rivven_core_types::PartitionId;
use tokio::time::Instant;

use super::pacing::{burst, cluster};
use super::support::*;
use crate::core::Acks;
use crate::driver::fetcher::{Signals, signal};

/// Writes 20 MB to each partition, and checks that all replicas have them.
async fn load(cluster: &Cluster, partitions: &[PartitionId]) {
    let bursts: Vec<_> = partitions
        .iter()
        .map(|p| burst(cluster, *p, 40, Acks::All))
        .collect();
    for (partition, writes) in partitions.iter().zip(bursts) {
        assert!(writes.await.unwrap().iter().all(Result::is_ok));
        let contents = |id| {
            cluster.stores[&broker(id)]
                .log(*partition)
                .unwrap()
                .contents()
        };
        assert!(contents(1) == contents(2) && contents(1) == contents(3));
    }
}

fn further_fetches(cluster: &Cluster) -> u64 {
    std::mem::take(&mut cluster.net.0.lock().unwrap().further_fetches)
}

async fn rest(seconds: u64) {
    // sleep-ok: on the paused clock.
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Checks that no write waits for the end of a long poll.
async fn assert_prompt(cluster: &Cluster, partitions: &[PartitionId]) {
    for partition in partitions {
        let (start, write) = (Instant::now(), write_of(*partition, batch("x"), Acks::All));
        cluster.node(1).produce(write).await.unwrap();
        assert!(start.elapsed() < Duration::from_millis(100));
    }
}

#[tokio::test(start_paused = true)]
async fn a_heavy_load_gets_a_fetcher_per_shard_for_as_long_as_it_lasts() {
    let (cluster, partitions) = cluster(2, [100_000_000; 2]).await;
    assert_prompt(&cluster, &partitions).await;
    assert_eq!(further_fetches(&cluster), 0);
    load(&cluster, &partitions).await;
    assert!(further_fetches(&cluster) > 10);
    assert_prompt(&cluster, &partitions).await;
    rest(12).await;
    further_fetches(&cluster);
    assert_prompt(&cluster, &partitions).await;
    rest(2).await;
    assert_eq!(further_fetches(&cluster), 0);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_knows_one_fetcher_serves_all_partitions_through_it() {
    let (cluster, partitions) = cluster(2, [100_000_000; 2]).await;
    cluster.net.0.lock().unwrap().knows_one_fetcher = true;
    load(&cluster, &partitions).await;
    assert_eq!(further_fetches(&cluster), 2, "each follower tries once");
    assert_prompt(&cluster, &partitions).await;
}

#[tokio::test(start_paused = true)]
async fn lost_responses_cost_several_fetchers_only_time() {
    let (cluster, partitions) = cluster(2, [100_000_000; 2]).await;
    let world = || cluster.net.0.lock().unwrap();
    let lose = async {
        until("the load is divided", || world().further_fetches > 4).await;
        world().lose_responses = 6;
    };
    tokio::join!(load(&cluster, &partitions), lose);
    assert_eq!(world().lose_responses, 0);
}

#[tokio::test(start_paused = true)]
async fn a_session_opens_although_the_metadata_keeps_changing() {
    let (cluster, _) = cluster(1, [100_000_000; 2]).await;
    let world = || cluster.net.0.lock().unwrap();
    world().isolated.insert(broker(2));
    cluster.produce(1, batch("x"), Acks::Leader).await.unwrap();
    rest(1).await;
    world().request_delay = Some(Duration::from_millis(5));
    world().isolated.clear();
    let signals = &cluster.node(2).inner.signals;
    until("the record is replicated", || {
        signal(signals, broker(1), Signals::notify_change);
        !cluster.contents(2).is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn in_a_stream_of_synced_writes_the_poll_reports_the_sync() {
    let cluster = Cluster::start(rivven_core_types::Durability::Fsync, 2).await;
    let fetches = || std::mem::take(&mut cluster.net.0.lock().unwrap().fetches);
    assert_prompt(&cluster, &[cluster.partition; 3]).await;
    let (_, began) = (fetches(), Instant::now());
    assert_prompt(&cluster, &[cluster.partition; 100]).await;
    assert_eq!((fetches(), began.elapsed()), (200, Duration::ZERO));

    // A sync that hangs delays its acknowledgement, but no further records.
    let disks = cluster.net.0.lock().unwrap().hanging_disks.clone();
    disks.send_replace([broker(2)].into());
    let write = || cluster.produce_within(1, batch("y"), Acks::All, Duration::from_millis(20));
    assert!(write().await.is_err() && write().await.is_err());
    assert_eq!(cluster.contents(2), cluster.contents(1));
    disks.send_replace([].into());
    assert_prompt(&cluster, &[cluster.partition]).await;
}
