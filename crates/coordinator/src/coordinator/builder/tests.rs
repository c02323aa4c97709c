use std::time::Duration;

use rivven_core_types::{BrokerId, Durability, LogConfig, NodeEpoch, NodeName, TopicName};
use rivven_metadata::Command;

use super::*;
use crate::{ClusterMember, CoordinatorState, NewTopic, partition_for_key};

const DEADLINE: Duration = Duration::from_secs(60);
const SECRET: &str = "a secret for these tests";

fn orders() -> NewTopic {
    NewTopic {
        name: TopicName::new("orders").unwrap(),
        partitions: None,
        replication_factor: None,
        assignment: None,
        min_isr: None,
        durability: Durability::Fsync,
        log: LogConfig::default(),
    }
}

/// Calls `ready` until its error contains all of `parts`.
async fn expect_not_ready(node: &ClusterCoordinator, parts: &[&str]) {
    let end = tokio::time::Instant::now() + DEADLINE;
    loop {
        let error = node.ready(Duration::from_millis(50)).await.unwrap_err();
        if parts.iter().all(|part| error.to_string().contains(part)) {
            return;
        }
        assert!(tokio::time::Instant::now() < end, "{error}");
    }
}

#[tokio::test]
async fn a_standalone_node_starts_on_port_0_and_answers_the_lookups_of_a_broker() {
    let dir = tempfile::tempdir().unwrap();
    let builder = ClusterCoordinator::builder("solo", "127.0.0.1:0", dir.path().join("new"));
    let builder = builder.standalone().rack("r1");
    let builder = builder.configure(|config| config.limits.max_partitions = Some(6));
    let node = builder.start().await.unwrap();
    node.ready(DEADLINE).await.unwrap();
    assert_eq!(node.state(), CoordinatorState::Leader);
    let id = node.create_topic(&orders(), DEADLINE).await.unwrap();

    let solo = NodeName::new("solo").unwrap();
    let last = node.topic_state("orders").unwrap().partitions.remove(5);
    assert!(last.online && last.isr_nodes() == [solo.clone()]);
    // With a minimum ISR of 1, the only replica can acknowledge acks=all writes.
    assert_eq!(node.cluster_state().topic_by_id(&id).unwrap().min_isr, 1);
    assert_eq!(node.partition_leader("orders", 5), Some(solo.clone()));
    assert_eq!(node.partition_leader("orders", 6), None);
    let epoch = node.partition_leader_epoch("orders", 5);
    assert_eq!(epoch, Some(last.leader_epoch));
    assert_eq!(node.get_isr_member("orders", 0), Some(solo));
    assert!(node.is_in_isr("orders", 0, "solo") && !node.is_in_isr("orders", 0, "other"));
    let keyed = node.select_partition("orders", Some(b"foobar"));
    assert_eq!(keyed, Some(partition_for_key(b"foobar", 6)));
    assert!(node.select_partition("orders", None).unwrap() < 6);
    assert_eq!(node.select_partition("no such topic", None), None);

    let (broker, node_epoch) = (BrokerId::new(1), NodeEpoch::new(1));
    let fence = node.propose(Command::FenceBroker { broker, node_epoch }, DEADLINE);
    assert!(matches!(
        fence.await,
        Err(CoordinatorError::InvalidRequest(_))
    ));
    let grow = Command::Place(rivven_metadata::PlacementCommand::AddPartitions {
        topic: orders().name,
        partitions_now: 6,
        replicas: vec![vec![broker]],
    });
    let grow = node.propose(grow, DEADLINE).await;
    assert!(matches!(
        grow,
        Err(CoordinatorError::TooManyPartitions { .. })
    ));
    let name = orders().name;
    let delete = node.propose(Command::DeleteTopic { name }, DEADLINE);
    delete.await.unwrap();
    assert_eq!(node.topic_state("orders"), None);

    let two = node.wait_for_brokers(2, Duration::ZERO).await.unwrap_err();
    assert!(two.to_string().contains("1 of 2 brokers"), "{two}");
    node.shutdown().await;
    assert_eq!(node.state(), CoordinatorState::Stopped);
    let stopped = node.ready(DEADLINE).await;
    assert!(matches!(stopped, Err(CoordinatorError::Shutdown)));
    // Nothing keeps the node, and with it its runtimes, alive after the last handle.
    let inner = std::sync::Arc::downgrade(&node.inner);
    drop(node);
    let end = tokio::time::Instant::now() + DEADLINE;
    while inner.strong_count() > 0 {
        assert!(tokio::time::Instant::now() < end);
        // sleep-ok: polls until the aborted tasks have been dropped
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_cluster_forms_although_its_members_list_themselves_and_each_other_twice() {
    let dir = tempfile::tempdir().unwrap();
    let start = |name: &'static str, port: u16| {
        let own = format!("127.0.0.1:{port}");
        let builder = ClusterCoordinator::builder(name, &own, dir.path().join(name));
        let builder = builder.seeds(["127.0.0.1:17500", "127.0.0.1:17501"]);
        let builder = builder.secret(SECRET).topic_defaults(2, 2);
        // `tune` bypasses the filter of `ClusterConfig`. Nothing listens on port 17502.
        let builder = builder.tune(move |config| {
            let aliases = [&own, &own, "localhost:17500", "localhost:17501"].map(|a| (None, a));
            let unreachable = (NodeName::new(name).ok(), "127.0.0.1:17502");
            for (name, address) in aliases.into_iter().chain([unreachable]) {
                let address = address.parse().unwrap();
                config.members.push(ClusterMember { name, address });
            }
        });
        builder.start()
    };
    let a = start("a", 17500).await.unwrap();
    expect_not_ready(&a, &["a is not ready", "(127.0.0.1:17501) does not answer"]).await;
    assert_eq!(a.state(), CoordinatorState::Starting);
    let b = start("b", 17501).await.unwrap();
    a.ready(DEADLINE).await.unwrap();
    // Both replicas can be placed as soon as one node is ready.
    a.create_topic(&orders(), DEADLINE).await.unwrap();
    tokio::join!(a.abandon(), b.abandon());

    // The port and the directory are free although the old handle still exists.
    let a = start("a", 17500).await.unwrap();
    expect_not_ready(&a, &["a majority of the voters", "b does not respond"]).await;
    a.abandon().await;
}

#[tokio::test]
async fn ready_reports_a_peer_with_another_secret() {
    let dir = tempfile::tempdir().unwrap();
    let all = ["127.0.0.1:17503", "127.0.0.1:17504"];
    let start = |name: &str, addr, secret| {
        let builder = ClusterCoordinator::builder(name, addr, dir.path().join(name));
        builder.seeds(all).secret(secret).start()
    };
    let short = start("a", all[0], "short").await.unwrap_err().to_string();
    assert!(
        short.contains("cluster.security") && short.contains("16"),
        "{short}"
    );
    let b = start("b", all[1], "quite another secret").await.unwrap();
    let a = start("a", all[0], SECRET).await.unwrap();
    expect_not_ready(&a, &["probing 127.0.0.1:17504 failed", "secret"]).await;
    tokio::join!(a.abandon(), b.abandon());
}
