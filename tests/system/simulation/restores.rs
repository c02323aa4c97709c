//! Restores that `backup restore` has marked, and the safety nets for those that it has not.

use rivven_coordinator::restore::{mark_restored, proceed_without};
use rivven_coordinator::{Incident, IncidentLog};
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LeaderEpoch, NodeName};

use super::backups::Fixture;
use super::*;

pub(super) const DATA: &str = "/data";

pub(super) fn marked(backup: MemVfs) -> MemVfs {
    mark_restored(&backup, DATA.as_ref()).unwrap();
    backup
}

fn incidents(cluster: &SimCluster) -> Vec<Incident> {
    let records = cluster.running().flat_map(|n| IncidentLog::of(n).recent());
    records.map(|record| record.incident).collect()
}

pub(super) fn any(cluster: &SimCluster) -> &ClusterCoordinator {
    cluster.running().next().unwrap()
}

pub(super) async fn create(cluster: &SimCluster, name: &str) {
    let topic = NewTopic {
        replication_factor: Some(1),
        min_isr: Some(1),
        ..SimCluster::topic(name, 1).unwrap()
    };
    let created = any(cluster).create_topic_with_configs(&topic, [].into(), LIMIT);
    created.await.unwrap();
}

fn kill_all(fixture: &mut Fixture) {
    (0..fixture.cluster.nodes.len()).for_each(|n| fixture.cluster.kill(n));
}

async fn assert_no_leader(fixture: &Fixture) {
    let has_leader = |cluster: &SimCluster| cluster.controller().is_some();
    assert!(!fixture.cluster.wait(LIMIT, has_leader).await);
}

#[tokio::test(start_paused = true)]
async fn a_learner_with_the_newest_backup_gives_the_cluster_its_history() {
    let mut fixture = Fixture::new(4, 3, 2).await;
    let learners = |cluster: &SimCluster| any(cluster).raft_status().learners;
    assert!(
        fixture
            .cluster
            .wait(LIMIT, |c| learners(c).len() == 1)
            .await
    );
    let name = learners(&fixture.cluster).remove(0).name;
    let broker = any(&fixture.cluster)
        .cluster_state()
        .broker_by_name(&name)
        .unwrap()
        .id;
    let learner = fixture.cluster.node_of(broker).unwrap();
    let voters: Vec<usize> = (0..4).filter(|n| *n != learner).collect();
    let backups: Vec<MemVfs> = voters.iter().map(|n| fixture.back_up(*n)).collect();
    create(&fixture.cluster, "late").await;
    fixture.pass(1).await;
    let newest = fixture.back_up(learner);
    kill_all(&mut fixture);
    for (n, backup) in voters.into_iter().zip(backups) {
        fixture.restore(n, marked(backup)).await;
    }
    assert_no_leader(&fixture).await;
    fixture.restore(learner, marked(newest)).await;
    fixture.assert_nothing_lost().await;
    for node in fixture.cluster.running() {
        let state = node.cluster_state();
        assert!(state.topics().any(|topic| topic.name.as_str() == "late"));
        assert!(
            state
                .partitions()
                .all(|p| p.leader_epoch.get() >= 1_000_000)
        );
        assert!(state.next_producer_id().get() >= 1 << 40);
    }
    assert_eq!(incidents(&fixture.cluster), []);
    let is_tidy = |cluster: &SimCluster| {
        use rivven_core_types::Vfs as _;
        let has_mark = |n: usize| {
            cluster.nodes[n]
                .disk
                .exists("/data/RESTORE".as_ref())
                .unwrap()
        };
        !(0..4).any(has_mark) && learners(cluster).len() == 1
    };
    assert!(fixture.cluster.wait(LIMIT, is_tidy).await);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_keeps_running_gives_a_restored_majority_its_newer_data() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let backups = [0, 1].map(|n| fixture.back_up(n));
    fixture.write(5).await;
    create(&fixture.cluster, "late").await;
    fixture.pass(3).await;
    (0..2).for_each(|n| fixture.cluster.kill(n));
    for (n, backup) in backups.into_iter().enumerate() {
        fixture.restore(n, marked(backup)).await;
    }
    fixture.assert_nothing_lost().await;
    let has_topic = |node: &ClusterCoordinator| node.cluster_state().topics().count() == 2;
    assert!(fixture.cluster.running().all(has_topic));
}

/// No peer has seen a later generation than the backup's.
#[tokio::test(start_paused = true)]
async fn one_marked_node_catches_up_even_from_the_last_moment_and_moves_no_counter() {
    let mut fixture = Fixture::new(3, 3, 1).await;
    let backup = fixture.back_up(0);
    fixture.write(1).await;
    kill_all(&mut fixture);
    fixture.restore(0, marked(backup)).await;
    fixture.cluster.boot(1).await.unwrap();
    assert_no_leader(&fixture).await;
    fixture.cluster.boot(2).await.unwrap();
    fixture.assert_nothing_lost().await;
    let state = any(&fixture.cluster).cluster_state();
    assert!(state.partitions().all(|p| p.leader_epoch.get() < 1_000));
}

#[tokio::test(start_paused = true)]
async fn a_restore_goes_on_without_the_node_that_one_survivor_names() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let backups = [0, 1].map(|n| marked(fixture.back_up(n)));
    kill_all(&mut fixture);
    for (n, backup) in backups.into_iter().enumerate() {
        fixture.restore(n, backup).await;
    }
    assert_no_leader(&fixture).await;
    fixture.cluster.kill(1);
    let missing = [NodeName::new("node-3").unwrap()];
    proceed_without(&fixture.cluster.nodes[1].disk, DATA.as_ref(), &missing).unwrap();
    fixture.cluster.boot(1).await.unwrap();
    fixture.write(1).await;
    for partition in &fixture.partitions {
        assert_eq!(
            read(&fixture.cluster, *partition).await,
            ["0", "1", "2", "3"]
        );
    }
}

/// Only the logs stay, as if they were on a volume of their own.
#[tokio::test(start_paused = true)]
async fn a_log_moves_the_counters_that_older_metadata_has_forgotten() {
    let mut fixture = Fixture::new(1, 1, 1).await;
    fixture.pass(5).await;
    let older = fixture.back_up(0);
    for _ in 0..3 {
        fixture.stop(0).await;
        fixture.cluster.boot(0).await.unwrap();
        fixture.write(1).await;
    }
    let state = any(&fixture.cluster).cluster_state();
    let seen: LeaderEpoch = state.partitions().map(|p| p.leader_epoch).max().unwrap();
    fixture.stop(0).await;
    fixture.cluster.nodes[0]
        .disk
        .restore_directory("/data/raft".as_ref(), &older);
    fixture.cluster.boot(0).await.unwrap();
    fixture.assert_nothing_lost().await;
    let state = any(&fixture.cluster).cluster_state();
    assert!(state.partitions().all(|p| p.leader_epoch > seen));
    // The id of the producer in `batch`, which no broker has issued.
    assert!(state.next_producer_id().get() > 7_000);
}

/// Two voters go back without a mark, and do not wait for the third.
#[tokio::test(start_paused = true)]
async fn a_node_with_another_history_stops_and_an_incident_names_it() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let copies = [0, 1].map(|n| fixture.back_up(n));
    // Both histories go on in the same term, so Raft takes their entries for equal.
    kill_all(&mut fixture);
    for n in 0..3 {
        fixture.cluster.boot(n).await.unwrap();
    }
    fixture.wait_healthy().await;
    let term = any(&fixture.cluster).raft_status().term;
    for n in 0..20 {
        create(&fixture.cluster, &format!("late-{n}")).await;
    }
    fixture.pass(5).await;
    let newest = fixture.back_up(2);
    kill_all(&mut fixture);
    for (n, copy) in copies.into_iter().enumerate() {
        fixture.restore(n, copy).await;
    }
    fixture.write(1).await;
    assert_eq!(any(&fixture.cluster).raft_status().term, term);
    fixture.restore(2, newest).await;
    let third = fixture.cluster.nodes[2].coordinator.clone().unwrap();
    // The third node has seen later generations of the others. They exit, and are started again.
    for n in 0..2 {
        let older = fixture.cluster.nodes[n].coordinator.clone().unwrap();
        let has_exited = |_: &SimCluster| older.watch_failure().borrow().is_some();
        assert!(fixture.cluster.wait(LIMIT, has_exited).await);
    }
    (0..2).for_each(|n| fixture.cluster.kill(n));
    for n in 0..2 {
        fixture.cluster.boot(n).await.unwrap();
    }
    let has_failed = |_: &SimCluster| third.watch_failure().borrow().is_some();
    assert!(fixture.cluster.wait(LIMIT, has_failed).await);
    let failure = format!("{:?}", third.watch_failure().borrow());
    assert!(failure.contains("history"), "{failure}");
    fixture.cluster.kill(2);
    let names_it = |i: &Incident| matches!(i, Incident::HistoryDiffers { node, .. } if node.as_str() == "node-3");
    assert!(incidents(&fixture.cluster).iter().any(names_it));
    let has_leader = |cluster: &SimCluster| cluster.controller().is_some();
    assert!(fixture.cluster.wait(LIMIT, has_leader).await);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_topic_does_not_hide_an_older_log_directory() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    create(&fixture.cluster, "busy").await;
    let state = any(&fixture.cluster).cluster_state();
    let topic = state
        .topics()
        .find(|t| t.name.as_str() == "busy")
        .unwrap()
        .clone();
    let busy = PartitionId::new(topic.id, 0);
    let n = fixture
        .cluster
        .node_of(state.partition(&busy).unwrap().replicas[0])
        .unwrap();
    fixture.pass(12).await;
    let older = fixture.back_up(n);
    write(&fixture.cluster, busy, 0, "0").await;
    fixture.pass(12).await;
    fixture.cluster.kill(n);
    fixture.pass(10).await;
    let deleted = any(&fixture.cluster).delete_topic(&topic.name, topic.id, LIMIT);
    deleted.await.unwrap();
    fixture.cluster.nodes[n]
        .disk
        .restore_directory("/data/logs".as_ref(), &older);
    fixture.cluster.boot(n).await.unwrap();
    fixture.assert_nothing_lost().await;
    let found = incidents(&fixture.cluster);
    assert!(
        matches!(found[..], [Incident::LogsRolledBack { logs: 3, .. }]),
        "{found:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn partitions_that_have_moved_between_the_backups_keep_their_records() {
    for (replicas, order) in [
        (1, [0, 1, 2, 3, 4]),
        (2, [4, 3, 2, 1, 0]),
        (2, [2, 4, 0, 3, 1]),
    ] {
        let mut fixture = Fixture::new(5, replicas, 1).await;
        let mut backups: Vec<MemVfs> = (0..4).map(|n| fixture.back_up(n)).collect();
        let node = any(&fixture.cluster).clone();
        let state = node.cluster_state();
        let last = NodeName::new("node-5").unwrap();
        let last = state.broker_by_name(&last).unwrap().id;
        for partition in state.partitions().filter(|p| !p.is_replica(last)) {
            let free = state
                .brokers()
                .filter(|b| b.id != last && !partition.is_replica(b.id));
            let target: Vec<_> = free
                .take(partition.replicas.len())
                .map(|b| b.info.name.clone())
                .collect();
            node.reassign(
                &"kept".parse().unwrap(),
                partition.id.index.get(),
                Some(&target),
                LIMIT,
            )
            .await
            .unwrap();
        }
        fixture.pass(10).await;
        assert!(!node.cluster_state().changed_since(&state).is_empty());
        assert_eq!(node.cluster_state().reassignments().count(), 0);
        drop(node);
        backups.push(fixture.back_up(4));
        kill_all(&mut fixture);
        for n in order {
            fixture.restore(n, marked(backups[n].clone())).await;
        }
        fixture.assert_nothing_lost().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restored_nodes_on_new_hosts_find_each_other_through_the_seeds() {
    let mut cluster = SimCluster::start_and_join(3, 2, 1).await.unwrap();
    let is_whole = |cluster: &SimCluster| {
        cluster
            .running()
            .all(|node| node.health().is_active && node.health().healthy_nodes == 5)
    };
    assert!(cluster.wait(LIMIT, is_whole).await);
    create(&cluster, "kept").await;
    for n in 0..5 {
        cluster.kill(n);
        mark_restored(&cluster.nodes[n].disk, DATA.as_ref()).unwrap();
        let address = cluster.new_address();
        cluster.move_node(n, address);
    }
    for n in 0..5 {
        cluster.boot(n).await.unwrap();
    }
    assert!(cluster.wait(2 * LIMIT, is_whole).await);
    assert_eq!(any(&cluster).cluster_state().topics().count(), 1);
}

/// The copy knows no voter that could tell it how old it is, and the leader counts on entries that it lacks.
#[tokio::test(start_paused = true)]
async fn a_copy_from_before_the_first_raft_entry_is_recognised_and_catches_up() {
    let voter = 2;
    let learner = 3;
    for (n, is_marked) in [
        (voter, false),
        (voter, true),
        (learner, false),
        (learner, true),
    ] {
        let mut cluster = SimCluster::start_and_join(3, 1, 1).await.unwrap();
        let copied = cluster.nodes[n].coordinator.clone().unwrap();
        assert_eq!(copied.raft_status().voters, []);
        let backup = cluster.nodes[n].disk.copy().restart_process();
        assert!(cluster.wait(LIMIT, all_active).await);
        cluster.wait(Duration::from_secs(3), |_| false).await;
        assert_ne!(cluster.controller(), Some(n));
        let term = any(&cluster).raft_status().term;

        cluster.kill(n);
        cluster.nodes[n].disk = if is_marked { marked(backup) } else { backup };
        cluster.boot(n).await.unwrap();
        assert!(cluster.wait(LIMIT, all_active).await, "{n} {is_marked}");
        assert_eq!(any(&cluster).raft_status().term, term, "{n} {is_marked}");
    }
}
