//! Replicas that are catching up are throttled, and no others are (KIP-73).

use std::time::Duration;

use rivven_core_types::{Durability, PartitionId, PartitionState};
use tokio::time::Instant;

use super::support::*;
use crate::config::ReplicationConfig;
use crate::core::Acks;
use crate::driver::api::throttle::ReplicaThrottle;

const RATE: u64 = 1_000_000;
const BATCH_BYTES: usize = 10_000;
const BATCHES: usize = 500;
/// At this rate a replica that gets one batch overdraws a quota by ten seconds.
const SLOW: u64 = 1_024;
const FEW: usize = 20;
/// The time that an unthrottled node may need: its pause after a failed fetch, and some polls.
const SOON: Duration = Duration::from_secs(2);

/// Broker 1 leads two partitions. Broker 3 has missed all records of one and has left its ISR. In
/// the other, every write needs broker 3.
async fn one_behind(config: &ReplicationConfig, batches: usize) -> (Cluster, PartitionId) {
    let mut cluster = Cluster::start(Durability::Replicated, 2).await;
    for id in 1..=3 {
        cluster.node(id).shutdown().await;
        cluster.boot_with(broker(id), config.clone());
    }
    let behind = PartitionState {
        leader_epoch: cluster.record().leader_epoch.next().unwrap(),
        partition_epoch: cluster.record().partition_epoch.next().unwrap(),
        ..cluster.record()
    };
    let in_sync = PartitionState {
        id: PartitionId::new(behind.id.topic, 1),
        min_isr: 3,
        ..behind.clone()
    };
    for record in [&behind, &in_sync] {
        let mut world = cluster.net.0.lock().unwrap();
        let _before = world.records.insert(record.id, record.clone());
    }
    for id in 1..=3 {
        let update = update(broker(id), vec![behind.clone(), in_sync.clone()]);
        cluster.node(id).apply(update).await.unwrap();
    }
    write(&cluster, in_sync.id, 1).await;
    let _new = cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    for _ in 0..batches {
        write(&cluster, behind.id, BATCH_BYTES).await;
    }
    cluster
        .until("the third left", 1, |s| s.isr.len() == 2)
        .await;
    // Broker 3 still reaches the controller, and learns that it has left the ISR.
    cluster.apply(broker(3)).await;
    (cluster, in_sync.id)
}

fn leader_quota(rate: u64) -> ReplicationConfig {
    ReplicationConfig {
        leader_throttled_bytes_per_second: Some(rate),
        ..config()
    }
}

fn follower_quota(rate: u64) -> ReplicationConfig {
    ReplicationConfig {
        follower_throttled_bytes_per_second: Some(rate),
        ..config()
    }
}

/// Writes with acks=all, and returns how long it took.
async fn write(cluster: &Cluster, partition: PartitionId, bytes: usize) -> Duration {
    let started = Instant::now();
    let written =
        cluster
            .node(1)
            .produce(write_of(partition, batch(&"x".repeat(bytes)), Acks::All));
    let _offset = written.await.unwrap();
    started.elapsed()
}

/// Lets broker 3 catch up, while writing to the partition in whose ISR it is. Returns the time to
/// catch up, and the duration of the slowest write.
async fn catch_up(cluster: &Cluster, in_sync: PartitionId) -> (Duration, Duration) {
    let node = cluster.node(1);
    let _was = cluster.net.0.lock().unwrap().isolated.remove(&broker(3));
    let started = Instant::now();
    // Its next fetch comes after the pause that follows a failed one.
    let _paused = write(cluster, in_sync, 1).await;
    let mut slowest = Duration::ZERO;
    while node.status(cluster.partition).unwrap().isr.len() < 3 {
        assert!(started.elapsed() < WAIT, "it never ends");
        for partition in [in_sync, cluster.partition] {
            slowest = slowest.max(write(cluster, partition, 1).await);
        }
        // sleep-ok: on paused time, between two writes.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    (started.elapsed(), slowest)
}

fn assert_rate(took: Duration, slowest: Duration) {
    let due = (BATCHES * BATCH_BYTES) as f64 / RATE as f64;
    let took = took.as_secs_f64();
    assert!(
        (took - due).abs() <= 0.1 * due,
        "{took} s where {due} s were due"
    );
    assert!(
        slowest <= Duration::from_millis(20),
        "a write took {slowest:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn kip_73_a_leader_holds_followers_that_catch_up_to_the_rate_and_no_others() {
    let config = leader_quota(RATE);
    let (cluster, in_sync) = one_behind(&config, BATCHES).await;
    let (took, slowest) = catch_up(&cluster, in_sync).await;
    assert_rate(took, slowest);
}

#[tokio::test(start_paused = true)]
async fn kip_73_a_follower_holds_what_it_catches_up_with_to_the_rate() {
    let config = ReplicationConfig {
        fetch_max_bytes: 200_000,
        ..follower_quota(RATE)
    };
    let (cluster, in_sync) = one_behind(&config, BATCHES).await;
    let (took, slowest) = catch_up(&cluster, in_sync).await;
    assert_rate(took, slowest);
}

#[tokio::test(start_paused = true)]
async fn without_a_rate_no_replica_is_throttled() {
    let (cluster, in_sync) = one_behind(&config(), BATCHES).await;
    let (took, _) = catch_up(&cluster, in_sync).await;
    assert!(took < Duration::from_millis(500), "{took:?}");
}

/// Waits until broker 3 is back in the ISR, and returns how long it took.
async fn rejoin(cluster: &Cluster) -> Duration {
    let _was = cluster.net.0.lock().unwrap().isolated.remove(&broker(3));
    let started = Instant::now();
    cluster
        .until("the third is back", 1, |s| s.isr.len() == 3)
        .await;
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_overdrew_its_quota_with_the_last_records_joins_without_further_writes() {
    let (cluster, _) = one_behind(&follower_quota(SLOW), FEW).await;
    let took = rejoin(&cluster).await;
    assert!(took < SOON, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_session_that_replaces_one_that_was_put_off_gets_the_records() {
    // One batch at a time: the quota is overdrawn for most of a second by each.
    let rate = 12_500;
    let config = leader_quota(rate);
    let (mut cluster, in_sync) = one_behind(&config, FEW).await;
    let _was = cluster.net.0.lock().unwrap().isolated.remove(&broker(3));
    let started = Instant::now();
    let leader = cluster.node(1);
    cluster
        .until("the third has two batches", 1, |s| {
            let third = s.followers.iter().find(|f| f.broker == broker(3));
            third.is_some_and(|f| f.log_end == Some(at(2)))
        })
        .await;
    cluster.node(3).shutdown().await;
    cluster.boot_with(broker(3), config);
    let records: Vec<_> = {
        let world = cluster.net.0.lock().unwrap();
        world.records.values().cloned().collect()
    };
    let third = cluster.node(3);
    third.apply(update(broker(3), records)).await.unwrap();
    // No write wakes it.
    while leader.status(cluster.partition).unwrap().isr.len() < 3 {
        assert!(started.elapsed() < WAIT, "it never ends");
        // sleep-ok: on paused time, polls a condition with a deadline.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let due = (FEW * BATCH_BYTES) as f64 / rate as f64;
    let took = started.elapsed().as_secs_f64();
    assert!(took < 1.2 * due, "{took} s where {due} s were due");
    let _in_sync = write(&cluster, in_sync, 1).await;
}

/// Broker 3 has all records and the quota is overdrawn, but the controller does not confirm that it
/// has joined. Concurrent writes continue throughout.
async fn joins_without_controller(config: &ReplicationConfig) {
    let (cluster, _) = one_behind(config, 1).await;
    {
        let mut world = cluster.net.0.lock().unwrap();
        world.no_controller = true;
        let _was = world.isolated.remove(&broker(3));
    }
    // With a rate below the write rate no replica can catch up, so broker 3 must do so before the
    // writes start.
    cluster
        .until("the third has everything", 1, |s| {
            let third = s.followers.iter().find(|f| f.broker == broker(3));
            third.is_some_and(|f| f.log_end == Some(s.log_end))
        })
        .await;
    let started = Instant::now();
    let mut slowest = Duration::ZERO;
    while started.elapsed() < 2 * SOON {
        let write = || write(&cluster, cluster.partition, 1);
        let (a, b, c) = tokio::join!(write(), write(), write());
        slowest = slowest.max(a).max(b).max(c);
        // sleep-ok: on paused time, between two writes.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    assert!(slowest <= Duration::from_millis(20), "{slowest:?}");
    assert_eq!(cluster.record().isr.len(), 2);
    cluster.net.0.lock().unwrap().no_controller = false;
    let took = rejoin(&cluster).await;
    assert!(took < SOON, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_wait_for_no_quota_of_the_leader_while_the_controller_is_cut_off_at_the_proposal() {
    joins_without_controller(&leader_quota(SLOW)).await;
}

#[tokio::test(start_paused = true)]
async fn writes_wait_for_no_quota_of_the_follower_while_the_controller_is_cut_off_at_the_proposal()
{
    joins_without_controller(&follower_quota(SLOW)).await;
}

#[tokio::test(start_paused = true)]
async fn a_rate_can_be_set_and_removed_at_run_time() {
    for (id, leader, follower) in [(1, Some(SLOW), None), (3, None, Some(SLOW))] {
        let config = ReplicationConfig {
            fetch_max_bytes: BATCH_BYTES,
            ..config()
        };
        let (cluster, _) = one_behind(&config, FEW).await;
        cluster.node(id).set_throttles(leader, follower);
        let throttled = tokio::time::timeout(2 * SOON, rejoin(&cluster)).await;
        assert!(throttled.is_err(), "broker {id}");
        cluster.node(id).set_throttles(None, None);
        assert!(rejoin(&cluster).await < SOON, "broker {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn kip_73_a_throttle_with_a_list_slows_only_the_listed_partitions() {
    for (id, general) in [(1, None), (3, None), (1, Some(RATE)), (3, Some(RATE))] {
        let config = ReplicationConfig {
            fetch_max_bytes: 3 * BATCH_BYTES,
            fetch_partition_max_bytes: BATCH_BYTES,
            leader_throttled_bytes_per_second: general,
            follower_throttled_bytes_per_second: general,
            ..config()
        };
        let (cluster, _) = one_behind(&config, FEW).await;
        let moved = PartitionState {
            id: PartitionId::new(cluster.partition.topic, 2),
            ..cluster.record()
        };
        let (listed, leader) = (moved.id, cluster.node(1));
        {
            let mut world = cluster.net.0.lock().unwrap();
            let _before = world.records.insert(listed, moved.clone());
        }
        for id in 1..=3 {
            let update = update(broker(id), vec![moved.clone()]);
            cluster.node(id).apply(update).await.unwrap();
        }
        for _ in 0..FEW {
            write(&cluster, listed, BATCH_BYTES).await;
        }
        let set = |add: &dyn Fn(&mut ReplicaThrottle)| {
            let mut throttle = ReplicaThrottle::new(SLOW);
            add(&mut throttle);
            let side = |of| (id == of).then(|| throttle.clone());
            cluster.node(id).set_replica_throttles(side(1), side(3));
        };
        let has_joined = || leader.status(listed).unwrap().isr.len() == 3;
        set(&|throttle| throttle.add_partition(listed));
        assert!(rejoin(&cluster).await < SOON, "broker {id}, {general:?}");
        let joined = tokio::time::timeout(SOON, until("joined", has_joined)).await;
        assert!(joined.is_err(), "broker {id}, {general:?}");
        set(&|throttle| throttle.add_topic(listed.topic));
        let joined = tokio::time::timeout(SOON, until("joined", has_joined)).await;
        assert!(joined.is_err(), "broker {id}, {general:?}");
        // The rate stays, and the partition leaves the list.
        set(&|throttle| throttle.add_partition(cluster.partition));
        let joined = tokio::time::timeout(SOON, until("joined", has_joined)).await;
        assert!(joined.is_ok(), "broker {id}, {general:?}");
    }
}

/// Lets broker 3 reach the others for longer than it needs to catch up.
async fn reconnect(cluster: &Cluster) {
    let _was = cluster.net.0.lock().unwrap().isolated.remove(&broker(3));
    // sleep-ok: on paused time, to show that nothing happens.
    tokio::time::sleep(5 * SOON).await;
}

#[tokio::test(start_paused = true)]
async fn a_held_copy_fetches_nothing_and_then_keeps_the_rate_of_copies() {
    let (cluster, in_sync) = one_behind(&config(), BATCHES).await;
    let (third, copy) = (cluster.node(3), cluster.partition);
    third.set_copies([copy].into(), None);
    reconnect(&cluster).await;
    assert_eq!(third.status(copy).unwrap().log_end, at(0));
    assert!(write(&cluster, in_sync, 1).await < SOON);

    let mut throttle = ReplicaThrottle::new(RATE);
    throttle.add_partition(copy);
    third.set_copies([].into(), Some(throttle));
    let (took, slowest) = catch_up(&cluster, in_sync).await;
    // A quota delays the fetches after the one that overdraws it.
    let throttled =
        BATCHES * BATCH_BYTES - crate::driver::fetcher::sizing::first_partition_bytes(&config());
    let due = Duration::from_secs_f64(throttled as f64 / RATE as f64);
    assert!(took.abs_diff(due) <= due / 10, "{took:?} for {due:?}");
    assert!(slowest < SOON, "{slowest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_broker_catches_up_but_joins_only_once_it_is_restored() {
    let (cluster, in_sync) = one_behind(&config(), FEW).await;
    let leader = cluster.node(1);
    leader.set_slow_brokers(&[broker(3)]);
    cluster.apply(broker(1)).await;
    reconnect(&cluster).await;
    let [led, copied] = [1, 3].map(|id| cluster.node(id).status(cluster.partition).unwrap());
    assert_eq!((led.isr.len(), copied.log_end), (2, led.log_end));

    leader.set_slow_brokers(&[]);
    cluster.apply(broker(1)).await;
    assert!(catch_up(&cluster, in_sync).await.0 < SOON);
}

#[tokio::test(start_paused = true)]
async fn a_slow_broker_joins_only_the_isr_that_needs_it() {
    let (cluster, in_sync) = one_behind(&config(), FEW).await;
    let leader = cluster.node(1);
    let needed_by = |partition| {
        let mut demotions = crate::Demotions::default();
        demotions.add(broker(3), [partition].into());
        demotions
    };
    let other = PartitionId::new(cluster.partition.topic, 99);
    needed_by(other).apply_to(&leader);
    cluster.apply(broker(1)).await;
    reconnect(&cluster).await;
    assert_eq!(leader.status(cluster.partition).unwrap().isr.len(), 2);

    needed_by(cluster.partition).apply_to(&leader);
    cluster.apply(broker(1)).await;
    assert!(catch_up(&cluster, in_sync).await.0 < SOON);
}

#[tokio::test(start_paused = true)]
async fn only_the_traffic_of_clients_is_counted() {
    let cluster = Cluster::start(Durability::Replicated, 2).await;
    let [leader, follower] = [1, 2].map(|id| cluster.node(id));
    assert_eq!(
        (leader.take_traffic(), follower.take_traffic()),
        (vec![], vec![])
    );
    write(&cluster, cluster.partition, BATCH_BYTES).await;
    let [(id, traffic)] = leader.take_traffic()[..] else {
        panic!("one partition has had traffic");
    };
    let size = leader.status(id).unwrap().size_bytes;
    assert_eq!((traffic.bytes_in, traffic.bytes_out), (size, 0));
    assert_eq!(
        (leader.take_traffic(), follower.take_traffic()),
        (vec![], vec![])
    );
}
