//! Consumers that read from followers (KIP-392).

use super::support::*;
use std::time::Duration;

use rivven_core_types::Durability;

use crate::core::Acks;
use crate::error::ReplicationError;

/// Much shorter than a follower's long poll.
const AT_ONCE: Duration = Duration::from_millis(50);

#[tokio::test(start_paused = true)]
async fn a_consumer_at_a_follower_is_woken_as_soon_as_its_record_is_committed() {
    for durability in [Durability::Fsync, Durability::Replicated] {
        let cluster = Cluster::start(durability, 2).await;
        let (leader, follower) = (cluster.node(1), cluster.node(2));
        let (partition, rack) = (cluster.partition, [broker(2)]);
        let _done = cluster.produce(1, batch("0"), Acks::All).await.unwrap();
        // A consumer that is redirected at the end of the log finds the same end at the follower.
        let sent = read_near(&leader, partition, 1, WAIT, &rack).await.unwrap();
        assert_eq!(sent.preferred_read_replica, Some(broker(2)));
        let before = tokio::time::Instant::now();
        cluster
            .until("told", 2, |s| s.high_watermark == at(1))
            .await;
        assert!(before.elapsed() < AT_ONCE, "{:?}", before.elapsed());
        for offset in 1..10 {
            let waiting = read_near(&follower, partition, offset, WAIT, &rack);
            let written = async {
                let done = cluster.produce(1, batch("x"), Acks::All).await;
                assert_eq!(done.unwrap().base_offset, at(offset));
                tokio::time::Instant::now()
            };
            let (read, committed) = tokio::join!(waiting, written);
            let read = read.unwrap();
            assert_eq!(read.high_watermark, at(offset + 1));
            assert!(!read.bytes.is_empty());
            assert!(committed.elapsed() < AT_ONCE, "{:?}", committed.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_behind_the_consumer_waits_and_does_not_refuse_at_once() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let (partition, rack) = (cluster.partition, [broker(2)]);
    let follower = cluster.node(2);
    cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    // The record stays uncommitted, because the third replica lacks it.
    let done = cluster.produce(1, batch("0"), Acks::Leader).await.unwrap();
    assert_eq!(done.base_offset, at(0));
    cluster.until("copied", 2, |s| s.log_end == at(1)).await;
    let short = Duration::from_millis(100);
    let refused = read_near(&follower, partition, 1, short, &rack).await;
    assert_eq!(refused, Err(ReplicationError::OffsetNotAvailable));
    let waiting = read_near(&follower, partition, 1, WAIT, &rack);
    let back = async { cluster.net.0.lock().unwrap().isolated.clear() };
    let (read, ()) = tokio::join!(waiting, back);
    assert_eq!(read.unwrap().high_watermark, at(1));
}

#[tokio::test(start_paused = true)]
async fn only_a_follower_with_readers_gets_every_high_watermark_at_once() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let _done = cluster.produce(1, batch("0"), Acks::All).await.unwrap();
    let fetches = || cluster.net.0.lock().unwrap().fetches;
    let mut costs = Vec::new();
    for rack in [&[][..], &[broker(2)]] {
        let read = read_near(&cluster.node(1), cluster.partition, 0, WAIT, rack).await;
        assert_eq!(read.unwrap().preferred_read_replica, rack.first().copied());
        let before = fetches();
        for _ in 0..50 {
            let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
        }
        costs.push(fetches() - before);
    }
    // One more response per write, to one of the two followers.
    assert!(
        costs[1] > costs[0] && costs[1] <= costs[0] + 55,
        "{costs:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_readers_learns_the_last_high_watermark_of_a_busy_partition() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    for _ in 0..50 {
        let _done = cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    }
    let committed = tokio::time::Instant::now();
    cluster
        .until("told", 2, |s| s.high_watermark == at(50))
        .await;
    assert!(committed.elapsed() <= 3 * config().fetch_max_wait);
}
