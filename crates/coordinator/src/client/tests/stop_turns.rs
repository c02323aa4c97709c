use std::time::Duration;

use futures_util::future::join_all;

use super::cluster::{Cluster, DEADLINE};
use crate::{MemberRole, NewTopic, StopTurn};

/// A cluster whose topic has one partition on the nodes `holders`.
async fn cluster(size: usize, holders: &[usize], min_isr: u32) -> Cluster {
    let cluster = Cluster::start(size).await;
    create(&cluster, holders, min_isr).await;
    cluster
}

async fn create(cluster: &Cluster, holders: &[usize], min_isr: u32) {
    let mut topic = NewTopic::new(super::orders());
    topic.assignment = Some(vec![holders.iter().map(|n| cluster.broker(*n)).collect()]);
    topic.min_isr = Some(min_isr);
    let created = cluster.nodes[0].create_topic_with_configs(&topic, [].into(), DEADLINE);
    created.await.unwrap();
    for node in &cluster.nodes {
        let mut states = node.watch_cluster_state();
        while states.borrow_and_update().partition_count() == 0 {
            states.changed().await.unwrap();
        }
    }
}

async fn turn(cluster: &Cluster, n: usize) -> Result<(), String> {
    let waited = StopTurn::of(&cluster.nodes[n]).wait(DEADLINE).await;
    waited.map_err(|needed| needed.to_string())
}

#[tokio::test(start_paused = true)]
async fn of_two_nodes_that_ask_at_once_only_one_goes() {
    let cluster = cluster(3, &[0, 1, 2], 2).await;
    let mut outcomes = join_all([1, 2].map(|n| turn(&cluster, n))).await;
    outcomes.sort();
    let need = "orders-0 would keep 1 of 2 in-sync replicas".to_owned();
    assert_eq!(outcomes, [Ok(()), Err(need)]);
}

#[tokio::test(start_paused = true)]
async fn a_node_waits_until_a_crashed_one_is_back_in_the_isr() {
    let mut cluster = cluster(3, &[0, 1, 2], 2).await;
    // The metadata still shows the node in the ISR.
    cluster.crash(2).await;
    let node = cluster.nodes[1].clone();
    let mut waiting = Box::pin(StopTurn::of(&node).wait(DEADLINE * 4));
    assert!(tokio::time::timeout(DEADLINE, &mut waiting).await.is_err());
    cluster.restart(2).await;
    waiting.await.unwrap();
    let state = node.cluster_state();
    assert_eq!(state.partitions().next().unwrap().isr.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_needs_all_its_replicas_spares_one_at_a_time() {
    let cluster = cluster(3, &[1, 2], 2).await;
    assert_eq!(turn(&cluster, 1).await, Ok(()));
    let need = turn(&cluster, 2).await.unwrap_err();
    assert_eq!(need, "orders-0 would keep 0 of 1 in-sync replicas");
}

#[tokio::test(start_paused = true)]
async fn a_voter_waits_for_the_majority_and_a_learner_does_not() {
    let cluster = Cluster::start(4).await;
    // sleep-ok: the clock is paused; the fourth voter must become a learner.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let nodes = cluster.nodes[0].nodes().unwrap();
    let (learners, voters): (Vec<usize>, Vec<usize>) =
        (0..4).partition(|n| nodes[*n].role == MemberRole::Learner);
    create(&cluster, &learners, 1).await;
    assert_eq!(turn(&cluster, voters[0]).await, Ok(()));
    let need = turn(&cluster, voters[1]).await.unwrap_err();
    assert_eq!(need, "the Raft quorum would keep 1 of 2 voters");
    assert_eq!(turn(&cluster, learners[0]).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_whole_cluster_stops_without_waiting() {
    let cluster = cluster(3, &[0, 1, 2], 2).await;
    let stop = async |n: usize| {
        let outcome = turn(&cluster, n).await;
        cluster.nodes[n].shutdown().await;
        outcome
    };
    assert_eq!(stop(0).await, Ok(()));
    assert_eq!(join_all([1, 2].map(stop)).await, [Ok(()), Ok(())]);
}
