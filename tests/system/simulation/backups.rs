//! Data directories that are restored from a backup.

use rivven_coordinator::RaftState;
use rivven_core_types::test_util::MemVfs;

use super::*;

/// A cluster with one topic, and how many records each of its partitions has acknowledged.
pub(super) struct Fixture {
    pub(super) cluster: SimCluster,
    pub(super) partitions: Vec<PartitionId>,
    pub(super) written: i32,
}

impl Fixture {
    pub(super) async fn new(nodes: u16, replicas: u32, min_isr: u32) -> Self {
        let cluster = SimCluster::start(nodes, 24).await.unwrap();
        assert!(cluster.wait(LIMIT, all_active).await);
        let topic = NewTopic {
            replication_factor: Some(replicas),
            min_isr: Some(min_isr),
            ..SimCluster::topic("kept", 3).unwrap()
        };
        let any = cluster.running().next().unwrap();
        let id = any
            .create_topic_with_configs(&topic, [].into(), LIMIT)
            .await
            .unwrap();
        let mut fixture = Self {
            cluster,
            partitions: (0..3).map(|index| PartitionId::new(id, index)).collect(),
            written: 0,
        };
        fixture.write(3).await;
        fixture
    }

    pub(super) async fn write(&mut self, count: i32) {
        for sequence in self.written..self.written + count {
            for partition in &self.partitions {
                write(&self.cluster, *partition, sequence, &sequence.to_string()).await;
            }
        }
        self.written += count;
    }

    pub(super) async fn pass(&self, seconds: u64) {
        let time = Duration::from_secs(seconds);
        self.cluster.wait(time, |_| false).await;
    }

    pub(super) async fn stop(&mut self, n: usize) {
        let node = self.cluster.nodes[n].coordinator.clone().unwrap();
        node.shutdown().await;
        self.cluster.kill(n);
    }

    pub(super) fn back_up(&self, n: usize) -> MemVfs {
        self.cluster.nodes[n].disk.copy().restart_process()
    }

    pub(super) async fn restore(&mut self, n: usize, backup: MemVfs) {
        self.cluster.nodes[n].disk = backup;
        self.cluster.boot(n).await.unwrap();
    }

    /// Waits until all nodes are active and all replicas are in sync.
    pub(super) async fn wait_healthy(&self) {
        let is_healthy = |cluster: &SimCluster| {
            let in_sync = |node: &ClusterCoordinator| {
                let state = node.cluster_state();
                state.partitions().all(|p| p.isr.len() == p.replicas.len())
            };
            all_active(cluster) && cluster.running().all(in_sync)
        };
        let describe = |node: &ClusterCoordinator| {
            let failure = node.watch_failure().borrow().clone();
            let partitions: Vec<_> = node.cluster_state().partitions().cloned().collect();
            format!("{:?} {failure:?} {partitions:?}", node.session())
        };
        assert!(
            self.cluster.wait(LIMIT, is_healthy).await,
            "{:#?}",
            self.cluster.running().map(describe).collect::<Vec<_>>()
        );
    }

    /// The cluster heals, has every acknowledged record, and takes new ones.
    pub(super) async fn assert_nothing_lost(&mut self) {
        self.wait_healthy().await;
        self.write(1).await;
        let expected: Vec<String> = (0..self.written).map(|n| n.to_string()).collect();
        for partition in &self.partitions {
            assert_eq!(read(&self.cluster, *partition).await, expected);
        }
    }
}

/// The restored node stopped last, so the metadata names it as the last in-sync replica. With a min ISR of 1 it
/// is also the only replica that a recovery would otherwise ask.
#[tokio::test(start_paused = true)]
async fn one_node_restored_while_the_cluster_is_down_loses_nothing() {
    for (min_isr, backup_while_running) in [(2, false), (2, true), (1, false), (1, true)] {
        let mut fixture = Fixture::new(3, 3, min_isr).await;
        if !backup_while_running {
            fixture.stop(0).await;
        }
        let backup = fixture.back_up(0);
        if !backup_while_running {
            fixture.cluster.boot(0).await.unwrap();
            fixture.wait_healthy().await;
        }
        fixture.write(10).await;
        for n in [1, 2, 0] {
            fixture.stop(n).await;
        }
        fixture.restore(0, backup).await;
        fixture.cluster.boot(1).await.unwrap();
        // Only the third node knows the last committed entries, so these two must not elect a leader.
        let leads = |c: &SimCluster| {
            c.running()
                .any(|n| n.raft_status().state == RaftState::Leader)
        };
        assert!(!fixture.cluster.wait(Duration::from_secs(8), leads).await);
        fixture.cluster.boot(2).await.unwrap();
        fixture.assert_nothing_lost().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_restored_into_a_running_cluster_catches_up_and_votes_again() {
    for (nodes, was_controller) in [(3, false), (3, true), (2, false)] {
        let mut fixture = Fixture::new(nodes, nodes.into(), 2).await;
        let n = (fixture.cluster.controller().unwrap() + usize::from(!was_controller))
            % usize::from(nodes);
        let backup = fixture.back_up(n);
        let any = fixture.cluster.running().next().unwrap();
        let later = NewTopic {
            replication_factor: Some(2),
            ..SimCluster::topic("later", 1).unwrap()
        };
        any.create_topic_with_configs(&later, [].into(), LIMIT)
            .await
            .unwrap();
        fixture.write(10).await;
        fixture.pass(2).await;
        fixture.cluster.kill(n);
        fixture.restore(n, backup).await;
        fixture.assert_nothing_lost().await;
        assert!(
            fixture
                .cluster
                .running()
                .all(|n| n.raft_status().restarts == 0)
        );
        if nodes == 3 {
            fixture.cluster.kill((n + 1) % 3);
            fixture.write(1).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_node_stays_stale_when_it_restarts_before_it_has_caught_up() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let backup = fixture.back_up(0);
    fixture.write(10).await;
    fixture.pass(3).await;
    (0..3).for_each(|n| fixture.cluster.kill(n));
    fixture.cluster.nodes[0].disk = backup;
    // The node starts alone ten times, and then twice with a peer that detects the backup.
    for round in 0..12 {
        if round == 10 {
            fixture.cluster.boot(1).await.unwrap();
        }
        fixture.cluster.boot(0).await.unwrap();
        let has_leader = |cluster: &SimCluster| cluster.controller().is_some();
        assert!(
            !fixture
                .cluster
                .wait(Duration::from_secs(5), has_leader)
                .await
        );
        fixture.cluster.lose_power(0);
    }
    for n in [0, 2] {
        fixture.cluster.boot(n).await.unwrap();
    }
    fixture.assert_nothing_lost().await;
}

/// Backups of running nodes are made one after the other, so all but the last one are stale.
#[tokio::test(start_paused = true)]
async fn all_nodes_restored_from_one_backup_serve_what_it_holds() {
    for (replicas, seconds_apart) in [(3, 0), (3, 3), (1, 3)] {
        println!("{replicas} replicas, {seconds_apart} s apart");
        let mut fixture = Fixture::new(3, replicas, replicas.min(2)).await;
        let mut backups = Vec::new();
        for n in 0..3 {
            backups.push(fixture.back_up(n));
            if seconds_apart > 0 {
                fixture.pass(seconds_apart).await;
            }
        }
        fixture.write(5).await;
        fixture.written -= 5;
        (0..3).for_each(|n| fixture.cluster.kill(n));
        for (n, backup) in backups.into_iter().enumerate() {
            fixture.restore(n, backup).await;
        }
        fixture.assert_nothing_lost().await;
    }
}

/// The records are old, but the replica has saved no checkpoint since it fetched them.
#[tokio::test(start_paused = true)]
async fn a_log_that_is_rolled_back_right_after_it_caught_up_is_not_electable() {
    for (is_whole, loses_power) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut fixture = Fixture::new(3, 2, 2).await;
        let partition = fixture.partitions[0];
        let record = |cluster: &SimCluster| {
            let state = cluster.running().next().unwrap().cluster_state();
            state.partition(&partition).unwrap().clone()
        };
        let replicas = record(&fixture.cluster).replicas;
        let [holder, n] = [0, 1].map(|i| fixture.cluster.node_of(replicas[i]).unwrap());
        fixture.pass(12).await;
        let older = fixture.back_up(n);
        fixture.write(10).await;
        fixture.pass(12).await;
        fixture.cluster.kill(n);
        fixture.restore(n, older.copy()).await;
        fixture.wait_healthy().await;

        match loses_power {
            true => fixture.cluster.lose_power(n),
            false => fixture.cluster.kill(n),
        }
        fixture.cluster.kill(holder);
        let path = match is_whole {
            true => "/data/logs".to_owned(),
            false => format!("/data/logs/{partition}"),
        };
        fixture.cluster.nodes[n]
            .disk
            .restore_directory(path.as_ref(), &older);
        fixture.cluster.boot(n).await.unwrap();
        fixture.pass(20).await;
        let record = record(&fixture.cluster);
        assert_eq!(
            (record.leader, record.elr),
            (None, vec![replicas[0]]),
            "{path} {loses_power}"
        );
        fixture.cluster.boot(holder).await.unwrap();
        fixture.assert_nothing_lost().await;
    }
}

/// One log reveals the rollback. Another lacks only a record that is in no checkpoint.
#[tokio::test(start_paused = true)]
async fn an_older_log_directory_makes_no_log_electable_and_one_older_log_spares_the_others() {
    for (is_whole, restarts) in [(true, 1), (true, 2), (false, 1)] {
        let mut fixture = Fixture::new(3, 2, 2).await;
        let record = |cluster: &SimCluster, partition| {
            let state = cluster.running().next().unwrap().cluster_state();
            state.partition(&partition).unwrap().clone()
        };
        let quiet = fixture.partitions[0];
        let replicas = record(&fixture.cluster, quiet).replicas;
        let [holder, n] = [0, 1].map(|i| fixture.cluster.node_of(replicas[i]).unwrap());
        let mut others = fixture.partitions[1..].iter().copied();
        let busy = others.find(|p| record(&fixture.cluster, *p).is_replica(replicas[1]));
        let busy = busy.unwrap();
        fixture.pass(12).await;
        let older = fixture.back_up(n);
        for partition in &fixture.partitions[1..] {
            write(&fixture.cluster, *partition, 3, "3").await;
        }
        fixture.pass(12).await;
        write(&fixture.cluster, quiet, 3, "3").await;
        fixture.written += 1;

        fixture.cluster.kill(holder);
        fixture.cluster.kill(n);
        let path = match is_whole {
            true => "/data/logs".to_owned(),
            false => format!("/data/logs/{busy}"),
        };
        fixture.cluster.nodes[n]
            .disk
            .restore_directory(path.as_ref(), &older);
        for round in 0..restarts {
            if round > 0 {
                fixture.cluster.lose_power(n);
            }
            fixture.cluster.boot(n).await.unwrap();
            fixture.pass(20).await;
        }
        let record = record(&fixture.cluster, quiet);
        assert_eq!(
            (record.leader, record.elr),
            ((!is_whole).then_some(replicas[1]), vec![replicas[0]]),
            "{path} {restarts}"
        );
        fixture.cluster.boot(holder).await.unwrap();
        fixture.assert_nothing_lost().await;
    }
}

/// The only log that reveals the rollback has left its ISR while the node was down.
#[tokio::test(start_paused = true)]
async fn a_replica_outside_the_isr_reveals_an_older_log_directory() {
    for (is_whole, loses_power, durability) in [
        (true, false, "fsync"),
        (true, true, "fsync"),
        (true, true, "replicated"),
        (false, false, "fsync"),
        (false, true, "replicated"),
    ] {
        let mut fixture = Fixture::new(3, 2, 2).await;
        let record = |cluster: &SimCluster, partition| {
            let state = cluster.running().next().unwrap().cluster_state();
            state.partition(&partition).unwrap().clone()
        };
        let any = fixture.cluster.running().next().unwrap();
        let topic = NewTopic {
            replication_factor: Some(3),
            min_isr: Some(1),
            ..SimCluster::topic("busy", 1).unwrap()
        };
        let configs = [("durability".into(), durability.into())];
        let created = any.create_topic_with_configs(&topic, configs.into(), LIMIT);
        let busy = PartitionId::new(created.await.unwrap(), 0);
        let quiet = fixture.partitions[0];
        let replicas = record(&fixture.cluster, quiet).replicas;
        let [holder, n] = [0, 1].map(|i| fixture.cluster.node_of(replicas[i]).unwrap());
        write(&fixture.cluster, busy, 0, "0").await;
        fixture.pass(12).await;
        let older = fixture.back_up(n);
        write(&fixture.cluster, busy, 1, "1").await;
        fixture.pass(12).await;
        fixture.write(1).await;

        match loses_power {
            true => fixture.cluster.lose_power(n),
            false => fixture.cluster.kill(n),
        }
        fixture.pass(20).await;
        assert!(!record(&fixture.cluster, busy).isr.contains(&replicas[1]));
        fixture.cluster.kill(holder);
        let path = match is_whole {
            true => "/data/logs".to_owned(),
            false => format!("/data/logs/{busy}"),
        };
        let disk = &fixture.cluster.nodes[n].disk;
        disk.restore_directory(path.as_ref(), &older);
        fixture.cluster.boot(n).await.unwrap();
        fixture.pass(20).await;
        assert_eq!(
            record(&fixture.cluster, quiet).leader,
            (!is_whole).then_some(replicas[1]),
            "{path} {loses_power} {durability}"
        );
        fixture.cluster.boot(holder).await.unwrap();
        fixture.assert_nothing_lost().await;
    }
}
