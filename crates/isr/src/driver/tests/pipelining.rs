//! Pipelined polls over links with a round trip of 20 ms. All times are those of the paused clock.

use std::sync::MutexGuard;
use std::time::Duration;

use rivven_core_types::{BatchBuilder, ReplicaLog as _};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::pacing::large;
use super::support::*;
use crate::core::Acks;

const ONE_WAY: Duration = Duration::from_millis(10);
/// Bytes per second.
const RATE: u32 = 100_000_000;
/// Each has one batch of 500 kB in flight.
const PRODUCERS: usize = 8;

fn world(cluster: &Cluster) -> MutexGuard<'_, World> {
    cluster.net.0.lock().unwrap()
}

fn set_rate(cluster: &Cluster, rate: u32) {
    for id in (1..=3).map(broker) {
        world(cluster).links.insert(id, (rate, ONE_WAY));
    }
}

async fn distant_cluster() -> Cluster {
    let cluster = Cluster::start(rivven_core_types::Durability::Fsync, 2).await;
    set_rate(&cluster, RATE);
    world(&cluster).request_delay = Some(ONE_WAY);
    world(&cluster).busy_until = (1..=3).map(|id| (broker(id), Instant::now())).collect();
    // The first sessions have measured a short link.
    world(&cluster).lose_responses = 2;
    cluster.produce(1, batch("first"), Acks::All).await.unwrap();
    cluster
}

/// Writes 4 MB per turn, and returns how long that took.
async fn load(cluster: &Cluster, leader: i32, turns: usize) -> Duration {
    let began = Instant::now();
    let mut producers = JoinSet::new();
    for _ in 0..PRODUCERS {
        let node = cluster.node(leader);
        let partition = cluster.partition;
        let batch = large();
        producers.spawn(async move {
            for _ in 0..turns {
                let write = write_of(partition, batch.clone(), Acks::All);
                node.produce(write).await.unwrap();
            }
        });
    }
    producers.join_all().await;
    began.elapsed()
}

/// Runs a load, and `event` while polls are pipelined. No follower may fall out of sync.
async fn load_with(cluster: &Cluster, event: impl Future<Output = ()>) {
    let meanwhile = async {
        until("polls are pipelined", || {
            world(cluster).pipelined_fetches > 20
        })
        .await;
        event.await;
    };
    tokio::join!(load(cluster, 1, 8), meanwhile);
    assert_in_sync(cluster);
}

fn assert_in_sync(cluster: &Cluster) {
    assert_eq!(cluster.record().isr.len(), 3);
    assert!(cluster.contents(2) == cluster.contents(1));
    assert!(cluster.contents(3) == cluster.contents(1));
}

#[tokio::test(start_paused = true)]
async fn a_heavy_load_fills_a_long_link_and_a_light_one_is_not_pipelined() {
    let cluster = distant_cluster().await;
    load(&cluster, 1, 10).await;
    // The link needs 400 ms.
    let took = load(&cluster, 1, 10).await;
    assert!(took < Duration::from_millis(470), "{took:?}");
    assert_in_sync(&cluster);

    for write in 0..20 {
        if write == 10 {
            world(&cluster).pipelined_fetches = 0;
        }
        let small = cluster.produce_within(1, batch("x"), Acks::All, 6 * ONE_WAY);
        small.await.unwrap();
    }
    assert_eq!(world(&cluster).pipelined_fetches, 0);
}

#[tokio::test(start_paused = true)]
async fn a_leader_of_an_earlier_release_serves_one_poll_at_a_time() {
    let cluster = distant_cluster().await;
    world(&cluster).knows_no_pipelining = true;
    load(&cluster, 1, 10).await;
    let attempts = world(&cluster).pipelined_fetches;
    assert!(attempts > 0);
    let took = load(&cluster, 1, 10).await;
    assert!(took > Duration::from_millis(550), "{took:?}");
    assert_eq!(world(&cluster).pipelined_fetches, attempts);
    assert_in_sync(&cluster);
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_is_fetched_again() {
    let cluster = distant_cluster().await;
    load_with(&cluster, async { world(&cluster).lose_responses = 3 }).await;
    assert_eq!(world(&cluster).lose_responses, 0);
}

#[tokio::test(start_paused = true)]
async fn the_leader_goes_back_to_records_that_the_follower_has_not_appended() {
    let cluster = distant_cluster().await;
    load_with(&cluster, async { world(&cluster).damage_responses = 1 }).await;
    assert_eq!(world(&cluster).damage_responses, 0);
}

#[tokio::test(start_paused = true)]
async fn a_link_that_becomes_slow_keeps_its_follower_in_sync() {
    let cluster = distant_cluster().await;
    load_with(&cluster, async { set_rate(&cluster, RATE / 25) }).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_exceeds_a_frame_passes_between_pipelined_polls() {
    let cluster = distant_cluster().await;
    let builder = BatchBuilder::new(0).record(0, None, Some(&vec![7; 17 << 20]));
    let huge = builder.build_within(usize::MAX).unwrap();
    load_with(&cluster, async {
        cluster.produce(1, huge, Acks::All).await.unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn records_in_transit_are_never_committed() {
    let cluster = distant_cluster().await;
    load_with(&cluster, async {
        let status = || cluster.node(1).status(cluster.partition).unwrap();
        until("most records are committed", || {
            for id in [2, 3] {
                let log = cluster.stores[&broker(id)].log(cluster.partition).unwrap();
                assert!(status().high_watermark <= log.durable_end());
            }
            status().high_watermark > at(60)
        })
        .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leaders_responses_in_transit_leave_no_trace() {
    let cluster = distant_cluster().await;
    load(&cluster, 1, 4).await;
    for _ in 0..6 {
        cluster.produce(1, large(), Acks::Leader).await.unwrap();
    }
    let before = world(&cluster).pipelined_fetches;
    until("the records are on their way", || {
        world(&cluster).pipelined_fetches > before + 2
    })
    .await;
    cluster.fail_over(1, 2).await;
    world(&cluster).isolated.clear();
    assert!(cluster.contents(2).len() < cluster.contents(1).len());
    load(&cluster, 2, 2).await;
    cluster.apply(broker(1)).await;
    until("the old leader is back", || cluster.record().isr.len() == 3).await;
    assert_in_sync(&cluster);
}

#[tokio::test(start_paused = true)]
async fn a_far_follower_rejoins_while_a_near_one_commits_without_a_pause() {
    let cluster = Cluster::start(rivven_core_types::Durability::Fsync, 2).await;
    world(&cluster).links.insert(broker(3), (RATE, 2 * ONE_WAY));
    world(&cluster).isolated.insert(broker(3));
    for _ in 0..10 {
        cluster.produce(1, large(), Acks::All).await.unwrap();
    }
    assert_eq!(cluster.record().isr.len(), 2);
    world(&cluster).isolated.clear();
    let mut ticks = tokio::time::interval(Duration::from_millis(2));
    let small = batch(&"x".repeat(40_000));
    for _ in 0..400 {
        ticks.tick().await;
        cluster
            .produce(1, small.clone(), Acks::Leader)
            .await
            .unwrap();
    }
    assert!(world(&cluster).pipelined_fetches > 50);
    assert_eq!(cluster.record().isr.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn responses_that_queue_for_longer_than_one_deadline_are_not_sent_again() {
    let cluster = distant_cluster().await;
    // The followers stay in the ISR, whose lag time is only 2 s here.
    world(&cluster).no_controller = true;
    load(&cluster, 1, 15).await;
    set_rate(&cluster, 400_000);
    // The link needs 10 s.
    let took = load(&cluster, 1, 1).await;
    assert!(took < Duration::from_secs(11), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shard_with_a_backlog_does_not_starve_another() {
    let (cluster, partitions) = super::pacing::cluster(12, [RATE; 2]).await;
    set_rate(&cluster, RATE / 2);
    world(&cluster).busy_until.insert(broker(3), Instant::now());
    world(&cluster).knows_one_fetcher = true;
    world(&cluster).isolated.insert(broker(3));
    for partition in partitions.iter().step_by(2) {
        let burst = super::pacing::burst(&cluster, *partition, 12, Acks::All);
        assert!(burst.await.unwrap().iter().all(Result::is_ok));
    }
    world(&cluster).isolated.clear();
    until("broker 3 catches up", || {
        let log = cluster.stores[&broker(3)].log(partitions[0]);
        log.is_some_and(|log| log.log_end() > at(0))
    })
    .await;
    for _ in 0..10 {
        let began = Instant::now();
        let write = write_of(partitions[1], batch("x"), Acks::All);
        cluster.node(1).produce(write).await.unwrap();
        assert!(
            began.elapsed() < Duration::from_millis(300),
            "{:?}",
            began.elapsed()
        );
    }
}
