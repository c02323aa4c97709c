//! Share consumers in a cluster without failures.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use rivven_core_types::PartitionId;
use rivven_metadata::{ConfigChange, ConfigResource};
use rivven_share_groups::{Acknowledgement, Demand, Heartbeat, ShareError, ShareFetch};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, DEADLINE};
use super::{append, orders, plain_batch, rewritten};
use crate::{Client, ClientError, NewRecord, NewTopic, ShareConsumer, ShareRecord};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn join(client: &Client) -> ShareConsumer {
    client.share_consumer("workers", ["orders"]).await.unwrap()
}

pub(super) async fn next(worker: &mut ShareConsumer) -> ShareRecord {
    timeout(DEADLINE, worker.next()).await.unwrap().unwrap()
}

/// The job's number and its delivery count.
pub(super) fn show(job: &ShareRecord) -> (u32, u16) {
    (job.value_text().parse().unwrap(), job.delivery_count())
}

/// Adds numbered jobs to the partitions in turn.
pub(super) async fn add(client: &Client, jobs: std::ops::Range<u32>) {
    let partitions = client.partition_count("orders").await.unwrap();
    let records = jobs.map(|n| NewRecord::new(n.to_string()).partition(n % partitions));
    client.produce_batch("orders", records).await.unwrap();
}

/// Accepts `count` jobs, and returns them in order.
pub(super) async fn finish(worker: &mut ShareConsumer, count: usize) -> Vec<(u32, u16)> {
    let mut done = Vec::new();
    for _ in 0..count {
        let job = next(worker).await;
        done.push(show(&job));
        job.accept().await.unwrap();
    }
    done.sort_unstable();
    done
}

pub(super) fn first_deliveries(jobs: std::ops::Range<u32>) -> Vec<(u32, u16)> {
    jobs.map(|n| (n, 1)).collect()
}

pub(super) async fn configure(cluster: &Cluster, key: &str, value: &str) {
    let change = ConfigChange::setting([(key.to_owned(), value.to_owned())].into());
    let group = ConfigResource::Group("workers".to_owned());
    let altered = cluster.nodes[0].alter_configs(group, change, DEADLINE);
    altered.await.unwrap();
}

async fn members(client: &Client) -> usize {
    let members = client.group_members("workers").await.unwrap();
    members.map_or(0, |members| members.len())
}

async fn assert_empty(worker: &mut ShareConsumer) {
    let jobs = worker.poll(40 * SECOND).await.unwrap();
    assert!(jobs.is_empty(), "{jobs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_new_group_gets_exactly_the_records_that_follow_its_first_join() {
    let cluster = Cluster::start(3).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 6).await.unwrap();
    add(&client, 100..106).await;
    let mut worker = join(&client).await.with_max_poll_records(5);
    add(&client, 0..30).await;
    let mut done = Vec::new();
    while done.len() < 30 {
        let jobs = worker.poll(DEADLINE).await.unwrap();
        assert!((1..=5).contains(&jobs.len()));
        done.extend(jobs.iter().map(show));
        let accepted = try_join_all(jobs.into_iter().map(ShareRecord::accept));
        accepted.await.unwrap();
    }
    done.sort_unstable();
    assert_eq!(done, first_deliveries(0..30));
    assert_empty(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_released_or_dropped_record_returns_until_the_delivery_limit_and_a_rejected_one_never() {
    let cluster = Cluster::start(1).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 1).await.unwrap();
    add(&client, 0..2).await;
    configure(&cluster, "share.auto.offset.reset", "earliest").await;
    let mut worker = join(&client).await;
    next(&mut worker).await.reject().await.unwrap();
    let started = Instant::now();
    for delivery in 1..=5 {
        let job = next(&mut worker).await;
        assert_eq!(show(&job), (1, delivery));
        if delivery % 2 == 0 {
            job.release().await.unwrap();
        }
    }
    assert!(started.elapsed() < 5 * SECOND, "no lock has to expire");
    assert_empty(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_lasts_while_it_is_renewed_and_an_expired_one_ends_no_later_delivery() {
    let cluster = Cluster::start(1).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 1).await.unwrap();
    let mut worker = join(&client).await;
    add(&client, 0..1).await;
    let first = next(&mut worker).await;
    assert_eq!(first.lock_duration(), 30 * SECOND);
    for _ in 0..3 {
        assert!(worker.poll(20 * SECOND).await.unwrap().is_empty());
        first.renew().await.unwrap();
    }
    sleep(31 * SECOND).await;
    let expired = Err(ClientError::Share(ShareError::NotAcquired(0)));
    assert_eq!(first.renew().await, expired);
    let second = next(&mut worker).await;
    assert_eq!(show(&second), (0, 2));
    assert_eq!(first.release().await, expired);
    second.accept().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_lose_no_job_and_use_up_no_delivery() {
    let cluster = Cluster::start(3).await;
    configure(&cluster, "share.record.lock.duration.ms", "2000").await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 3).await.unwrap();
    let mut worker = join(&client).await;
    add(&client, 0..6).await;
    // More rounds than the delivery limit, each longer than a lock.
    for _ in 0..7 {
        assert!(worker.poll(DEADLINE).now_or_never().is_none());
        sleep(3 * SECOND).await;
    }
    let (mut done, end) = (Vec::new(), Instant::now() + DEADLINE);
    for wait in (0..5).cycle().map(Duration::from_millis) {
        assert!(Instant::now() < end, "{done:?}");
        if let Ok(job) = timeout(wait, worker.next()).await {
            let job = job.unwrap();
            done.push(show(&job));
            drop(job.accept());
        }
        if done.len() == 6 {
            break;
        }
    }
    done.sort_unstable();
    assert_eq!(done, first_deliveries(0..6));
    assert_empty(&mut worker).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_worker_serves_every_leader_and_holds_no_record_in_reserve() {
    let cluster = Cluster::start(3).await;
    configure(&cluster, "share.record.lock.duration.ms", "4000").await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 3).await.unwrap();
    let mut worker = join(&client).await;
    add(&client, 0..30).await;
    let mut partitions = BTreeSet::new();
    for _ in 0..6 {
        let job = next(&mut worker).await;
        assert_eq!(job.delivery_count(), 1);
        partitions.insert(job.partition);
        sleep(3 * SECOND).await;
        job.accept().await.unwrap();
    }
    assert_eq!(partitions.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_is_closed_or_dropped_leaves_and_frees_its_records_at_once() {
    let cluster = Cluster::start(3).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 3).await.unwrap();
    for closes in [true, false] {
        let mut worker = join(&client).await;
        add(&client, 0..6).await;
        let (done, held) = (next(&mut worker).await, next(&mut worker).await);
        let mut expected = first_deliveries(0..6);
        expected[show(&held).0 as usize].1 = 2;
        expected.remove(show(&done).0 as usize);
        drop(done.accept());
        let started = Instant::now();
        if closes {
            worker.close().await.unwrap();
            let ended = ShareError::NotAcquired(held.offset);
            assert_eq!(held.accept().await, Err(ClientError::Share(ended)));
        } else {
            drop((worker, held));
        }
        let mut successor = join(&cluster.nodes[1].client()).await;
        assert_eq!(finish(&mut successor, 5).await, expected);
        assert!(started.elapsed() < 10 * SECOND, "nothing has to expire");
        assert_eq!(members(&client).await, 1);
        successor.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_or_refused_join_leaves_no_member() {
    let cluster = Cluster::start(3).await;
    let client = cluster.nodes[0].client();
    client.create_topic("orders", 3).await.unwrap();
    for wait in (0..20).map(Duration::from_millis) {
        drop(timeout(wait, join(&client)).await);
        sleep(SECOND).await;
        assert_eq!(members(&client).await, 0, "{wait:?}");
    }
    let _consumer = client.consumer("billing", ["orders"]).await.unwrap();
    let taken = client.share_consumer("billing", ["orders"]).await;
    assert_eq!(
        taken.unwrap_err(),
        ClientError::Share(ShareError::OtherKind)
    );
    let unknown = client.share_consumer("workers", ["other"]).await;
    assert!(matches!(unknown, Err(ClientError::UnknownTopic { .. })));
}

/// The other member makes the calls that the Kafka port makes for a `KafkaShareConsumer`.
#[tokio::test(start_paused = true)]
async fn a_group_is_shared_with_a_member_of_the_kafka_port() {
    let cluster = Cluster::start(1).await;
    let (client, service) = (cluster.nodes[0].client(), cluster.nodes[0].share_groups());
    let partition = PartitionId::new(client.create_topic("orders", 1).await.unwrap(), 0);
    let mut worker = join(&client).await;
    let beat = Heartbeat::new("workers", "java", Heartbeat::JOIN).subscribe(["orders"]);
    let coordinator = service.coordinator().await.unwrap();
    coordinator.heartbeat(beat).await.unwrap();
    assert_eq!(members(&client).await, 2);
    add(&client, 0..3).await;

    let (java, own) = (service.session("workers"), next(&mut worker).await);
    let fetch = || java.fetch(ShareFetch::new(vec![partition], Demand::at_most(9), SECOND));
    assert_eq!(fetch().await.deliveries[0].acquired[0].offsets, 1..3);
    let said = [
        (1..2, Acknowledgement::Accept),
        (2..3, Acknowledgement::Release),
    ];
    java.acknowledge(partition, &said).await.unwrap();
    assert_eq!(finish(&mut worker, 1).await, [(2, 2)]);
    own.release().await.unwrap();
    let again = fetch().await.deliveries.remove(0).acquired.remove(0);
    assert_eq!((again.offsets, again.delivery_count), (0..1, 2));
}

#[tokio::test(start_paused = true)]
async fn a_batch_beyond_a_message_arrives_and_an_unreadable_one_stays_in_the_queue() {
    let cluster = Cluster::start(2).await;
    let mut topic = NewTopic::new(orders());
    (topic.partitions, topic.replication_factor) = (Some(1), Some(1));
    let configs = [("max.message.bytes".to_owned(), "15000000".to_owned())].into();
    let id = cluster.nodes[0].create_topic_with_configs(&topic, configs, DEADLINE);
    let partition = PartitionId::new(id.await.unwrap(), 0);
    let state = cluster.nodes[0].cluster_state();
    let leader = cluster.index_of(state.partition(&partition).unwrap().leader.unwrap());
    let client = cluster.nodes[1 - leader].client();
    let mut worker = join(&client).await;
    let large = vec![7; 13 << 20];
    client.produce("orders", "key", &large).await.unwrap();
    let job = next(&mut worker).await;
    assert!(job.value.as_deref() == Some(&large[..]));
    job.accept().await.unwrap();

    let (leader, torn) = (
        &cluster.nodes[leader],
        rewritten(&plain_batch("v"), 1, b"no gzip"),
    );
    append(leader, partition, torn).await.unwrap();
    for _ in 0..7 {
        let error = worker.poll(DEADLINE).await.unwrap_err();
        assert!(matches!(
            error,
            ClientError::UnreadableBatch { offset: 1, .. }
        ));
    }
    worker.close().await.unwrap();
    let session = leader.share_groups().session("workers");
    let fetch = ShareFetch::new(vec![partition], Demand::at_most(1), SECOND);
    let kept = session.fetch(fetch).await.deliveries.remove(0);
    assert_eq!(kept.acquired[0].delivery_count, 1);
}
