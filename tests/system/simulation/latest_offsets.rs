//! A deposed leader must not report a latest offset below a record that its successor has acknowledged.

use rivven_isr::{OffsetRequest, OffsetTarget, ReplicaRole};
use rivven_kafka::{CoordinatorBroker, PartitionReader as _};
use tokio::task::JoinSet;

use super::*;

const STEP: Duration = Duration::from_millis(10);

/// Cuts off a leader that is not the controller, and has its successor acknowledge a second record.
/// Returns the cluster, the partition and the deposed node.
async fn deposed(seed: u64) -> (SimCluster, PartitionId, usize) {
    let (cluster, partitions) = formed(seed).await;
    let controller = cluster.controller().unwrap();
    let node = |n: usize| cluster.nodes[n].coordinator.clone().unwrap();
    let leader_of = |id: &PartitionId| {
        let leader = node(controller).cluster_state().partition(id)?.leader?;
        cluster.node_of(leader)
    };
    write(&cluster, partitions[0], 0, "metadata is everywhere").await;
    let mut others = partitions[1..].iter();
    let partition = *others.find(|id| leader_of(id) != Some(controller)).unwrap();
    write(&cluster, partition, 0, "first").await;
    let old = leader_of(&partition).unwrap();
    for other in (0..3).filter(|n| *n != old) {
        let [a, b] = [old, other].map(|n| cluster.nodes[n].address);
        cluster.network.set_link(a, b, false);
    }
    let has_moved = |_: &SimCluster| leader_of(&partition).is_some_and(|new| new != old);
    assert!(cluster.wait(LIMIT, has_moved).await);
    cluster.wait(STEP * 5, |_| false).await;
    let produce = Produce {
        partition,
        batch: batch(1, "second"),
        acks: Acks::All,
        timeout: LIMIT,
    };
    let successor = node(leader_of(&partition).unwrap()).replication().unwrap();
    let produced = successor.produce(produce).await.unwrap();
    assert_eq!(produced.base_offset.get(), 1);
    (cluster, partition, old)
}

/// What the replica reports on the strength of its session alone.
async fn replica_end(node: &ClusterCoordinator, partition: PartitionId) -> Option<i64> {
    let latest = OffsetRequest::new(OffsetTarget::Latest);
    let replication = node.replication().unwrap();
    let found = replication.find_offset(partition, latest).await;
    Some(found.ok()??.offset.get())
}

#[tokio::test(start_paused = true)]
async fn clients_get_no_latest_offset_from_a_leader_that_was_fenced_during_its_session() {
    let (cluster, partition, old) = deposed(1).await;
    let node = cluster.nodes[old].coordinator.clone().unwrap();
    assert_eq!(replica_end(&node, partition).await, Some(1));

    let latest = OffsetRequest::new(OffsetTarget::Latest);
    let native = node.client().topic_reader("smoke").unwrap();
    let index = partition.index.get();
    let (kafka, native) = tokio::join!(
        CoordinatorBroker::new(node.clone()).find_offset(partition, latest),
        native.offsets(index..index + 1, None)
    );
    assert!(kafka.is_err(), "{kafka:?}");
    assert!(native[0].is_err(), "{native:?}");

    cluster.network.restore_links();
    assert!(cluster.wait(LIMIT, all_active).await);
    let mut ends = Vec::new();
    for node in cluster.running() {
        let found = CoordinatorBroker::new(node.clone()).find_offset(partition, latest);
        ends.extend(found.await.ok().flatten().map(|it| it.offset.get()));
    }
    assert_eq!(ends, [2]);
}

/// Lets a deposed leader return on a slow disk, and checks its lookups. Returns whether a heartbeat
/// got through while its replica still led.
async fn return_slowly(seed: u64) -> bool {
    let (cluster, partition, old) = deposed(seed).await;
    let node = cluster.nodes[old].coordinator.clone().unwrap();
    assert!(cluster.wait(LIMIT, |_| node.session().is_lost).await);

    cluster.nodes[old].slow_disk(2_000);
    cluster.network.restore_links();
    let replication = node.replication().unwrap();
    let mut lookups = JoinSet::new();
    let mut was_heard = false;
    for _ in 0..1_000 {
        let leads = replication.status(partition).unwrap().role == ReplicaRole::Leader;
        was_heard |= leads && !node.session().is_lost;
        let node = node.clone();
        lookups.spawn(async move { replica_end(&node, partition).await });
        cluster.wait(STEP, |_| false).await;
    }
    cluster.nodes[old].slow_disk(0);
    assert!(!lookups.join_all().await.contains(&Some(1)), "seed {seed}");
    assert!(cluster.wait(LIMIT, all_active).await);
    was_heard
}

#[tokio::test(start_paused = true)]
async fn a_returning_leader_has_no_session_until_its_replicas_know_of_its_fencing() {
    let mut was_heard = false;
    for seed in 1..=5 {
        was_heard |= return_slowly(seed).await;
    }
    assert!(was_heard, "the scene needs a heartbeat on old metadata");
}

#[tokio::test(start_paused = true)]
async fn a_hung_controller_delays_the_latest_offset_only_until_it_has_a_successor() {
    let (cluster, partitions) = formed(3).await;
    let controller = cluster.controller().unwrap();
    for partition in &partitions {
        write(&cluster, *partition, 0, "first").await;
    }
    let node = cluster.running().nth((controller + 1) % 3).unwrap();
    let own = node.session().local.unwrap().id;
    let state = node.cluster_state();
    let is_led = |id: &&PartitionId| state.partition(id).unwrap().leader == Some(own);
    let partition = *partitions.iter().find(is_led).unwrap();

    cluster.network.pause(cluster.nodes[controller].address);
    let latest = OffsetRequest::new(OffsetTarget::Latest);
    let found = CoordinatorBroker::new(node.clone()).find_offset(partition, latest);
    assert_eq!(found.await.unwrap().unwrap().offset.get(), 1);
}
