//! Share consumers through crashes, lost messages and outages.

use rivven_core_types::PartitionId;
use rivven_share_groups::{Heartbeat, ShareError};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, DEADLINE};
use super::old_levels::node_at;
use super::orders;
use super::sharing::{SECOND, add, configure, finish, first_deliveries, join, next, show};
use crate::client::share::messages::{Answer, Call, Fetch, Request};
use crate::client::share::serve::respond;
use crate::{ClientError, NewTopic};

fn leader_of(cluster: &Cluster, partition: PartitionId) -> usize {
    let state = cluster.nodes[0].cluster_state();
    cluster.index_of(state.partition(&partition).unwrap().leader.unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_held_job_returns_after_a_failover_and_an_accepted_one_does_not() {
    let cluster = Cluster::start(3).await;
    let id = cluster.nodes[0].client().create_topic("orders", 1).await;
    let leader = leader_of(&cluster, PartitionId::new(id.unwrap(), 0));
    let client = cluster.nodes[(leader + 1) % 3].client();
    let mut worker = join(&client).await;
    add(&client, 0..4).await;
    let held = next(&mut worker).await;
    assert_eq!(finish(&mut worker, 1).await, [(1, 1)]);
    cluster.crash(leader).await;
    let lost = held.accept().await;
    assert_eq!(lost, Err(ClientError::Share(ShareError::NotLeader)));
    assert_eq!(finish(&mut worker, 3).await, [(0, 1), (2, 1), (3, 1)]);
    assert!(worker.poll(40 * SECOND).await.unwrap().is_empty());
    worker.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn locks_and_membership_outlast_a_move_of_the_coordinator() {
    let cluster = Cluster::start(3).await;
    let coordinator = cluster.index_of(cluster.nodes[0].group_coordinator().await.unwrap());
    let node = &cluster.nodes[(coordinator + 1) % 3];
    let (client, id) = (node.client(), node.client().create_topic("orders", 3).await);
    let mut partitions = (0..3).map(|index| PartitionId::new(*id.as_ref().unwrap(), index));
    let elsewhere = partitions.find(|p| leader_of(&cluster, *p) != coordinator);
    let first = elsewhere.unwrap().index.get();
    let mut worker = join(&client).await;
    add(&client, first..first + 1).await;
    let held = next(&mut worker).await;
    cluster.crash(coordinator).await;
    held.accept().await.unwrap();

    // Longer than a session lasts without heartbeats.
    sleep(60 * SECOND).await;
    let state = node.share_groups().applied_state();
    let group = state.group("workers").unwrap();
    assert_eq!((group.members().len(), group.epoch()), (1, 1));
    add(&client, 10..16).await;
    assert_eq!(finish(&mut worker, 6).await, first_deliveries(10..16));
    worker.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_jobs_of_a_crashed_member_go_to_another() {
    let cluster = Cluster::start(3).await;
    configure(&cluster, "share.record.lock.duration.ms", "15000").await;
    let id = cluster.nodes[0].client().create_topic("orders", 1).await;
    let leader = leader_of(&cluster, PartitionId::new(id.unwrap(), 0));
    let (client, other) = (cluster.nodes[leader].client(), (leader + 1) % 3);
    let mut doomed = join(&cluster.nodes[other].client()).await;
    let mut worker = join(&client).await;
    add(&client, 0..1).await;
    let held = next(&mut doomed).await;
    cluster.crash(other).await;
    assert_eq!(held.accept().await, Err(ClientError::Shutdown));
    assert_eq!(doomed.close().await, Err(ClientError::Shutdown));
    assert_eq!(finish(&mut worker, 1).await, [(0, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_removed_joins_again() {
    let cluster = Cluster::start(1).await;
    let (client, service) = (cluster.nodes[0].client(), cluster.nodes[0].share_groups());
    client.create_topic("orders", 1).await.unwrap();
    let _worker = join(&client).await;
    let members = || {
        let state = service.applied_state();
        let members = state.group("workers").unwrap().members();
        members.map(|member| member.id.clone()).collect::<Vec<_>>()
    };
    let (before, coordinator) = (members(), service.coordinator().await.unwrap());
    let leave = Heartbeat::new("workers", &before[0], Heartbeat::LEAVE);
    coordinator.heartbeat(leave).await.unwrap();
    assert!(members().is_empty());
    sleep(6 * SECOND).await;
    assert_eq!(members(), before);
}

#[tokio::test(start_paused = true)]
async fn the_records_of_a_lost_answer_return_without_being_counted() {
    let cluster = Cluster::start(1).await;
    let (node, client) = (&cluster.nodes[0], cluster.nodes[0].client());
    let partition = PartitionId::new(client.create_topic("orders", 1).await.unwrap(), 0);
    let mut worker = join(&client).await;
    add(&client, 0..2).await;
    let send = |call| {
        let (group, member) = ("workers".to_owned(), "remote".to_owned());
        let request = Request {
            group,
            member,
            call,
        };
        respond(node, node.context().name(), request)
    };
    let fetch = async |number, received| {
        let call = Call::Fetch(Fetch {
            number,
            received,
            partitions: vec![partition],
            max_records: 1,
            max_wait_ms: 100,
        });
        let Ok(Answer::Fetched(fetched)) = send(call).await else {
            panic!("fetch {number} has failed");
        };
        let acquired = fetched.deliveries.into_iter().flat_map(|d| d.acquired);
        acquired.collect::<Vec<_>>()
    };
    assert_eq!(fetch(1, 0).await, [(0..1, 1)]);
    assert_eq!(fetch(3, 0).await, [(0..1, 1)]);
    assert_eq!(fetch(2, 0).await, [], "it was overtaken");
    assert_eq!(fetch(4, 3).await, [(1..2, 1)]);
    send(Call::Close { received: 3 }).await.unwrap();
    assert_eq!(fetch(5, 3).await, [], "the session is closed");
    assert_eq!(finish(&mut worker, 2).await, [(0, 2), (1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_without_a_leader_is_reported_and_the_consumer_goes_on() {
    let mut cluster = Cluster::start(3).await;
    let mut topic = NewTopic::new(orders());
    (topic.partitions, topic.replication_factor) = (Some(1), Some(1));
    let id = cluster.nodes[0].client().create_topic_with(&topic).await;
    let leader = leader_of(&cluster, PartitionId::new(id.unwrap(), 0));
    let client = cluster.nodes[(leader + 1) % 3].client();
    let _first = join(&client).await;
    add(&client, 0..1).await;
    cluster.crash(leader).await;
    let mut worker = join(&client).await;
    let error = timeout(2 * DEADLINE, worker.next()).await.unwrap();
    let error = error.unwrap_err().to_string();
    assert!(error.contains("fetch from orders-0"), "{error}");
    cluster.restart(leader).await;
    assert_eq!(show(&next(&mut worker).await), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_below_the_level_of_share_groups_refuses_the_join() {
    let client = node_at(8).await.client();
    let mut topic = NewTopic::new(orders());
    topic.replication_factor = Some(1);
    client.create_topic_with(&topic).await.unwrap();
    let refused = client.share_consumer("workers", ["orders"]).await;
    assert_eq!(
        refused.unwrap_err(),
        ClientError::Share(ShareError::NotEnabled)
    );
}
