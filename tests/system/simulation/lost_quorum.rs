//! A majority of the voters is lost permanently.

use std::path::Path;
use std::sync::Arc;

use rivven_coordinator::CoordinatorError;
use rivven_coordinator::lost_quorum::{PartitionOutlook, RecoveryPlan, force_single};
use rivven_core_types::test_util::{DiskFault, MemVfs};
use rivven_core_types::{NodeName, RaftGroupId, Vfs};
use rivven_metadata::{ConfigChange, ConfigResource};

use super::backups::Fixture;
use super::*;

const DATA: &str = "/data";

fn name(n: usize) -> NodeName {
    NodeName::new(format!("node-{}", n + 1)).unwrap()
}

impl Fixture {
    pub(super) fn node(&self, n: usize) -> &ClusterCoordinator {
        self.cluster.nodes[n].coordinator.as_ref().unwrap()
    }

    fn disk(&self, n: usize) -> Arc<dyn Vfs> {
        Arc::new(self.cluster.nodes[n].disk.clone())
    }

    pub(super) fn kill_all(&mut self) {
        (0..self.cluster.nodes.len()).for_each(|n| self.cluster.kill(n));
    }

    pub(super) fn plan(&self, n: usize, survivors: &[usize]) -> RecoveryPlan {
        let names: Vec<NodeName> = survivors.iter().copied().map(name).collect();
        RecoveryPlan::new(&self.disk(n), Path::new(DATA), &names).unwrap()
    }

    /// Recovers a single survivor, whose partitions must all have this outlook.
    async fn recover(&mut self, n: usize, outlook: PartitionOutlook, accept_loss: bool) {
        let before = self.cluster.nodes[n].disk.digest();
        let plan = self.plan(n, &[]);
        assert_eq!(self.cluster.nodes[n].disk.digest(), before);
        let kept = BTreeMap::from([("kept".parse().unwrap(), vec![0, 1, 2])]);
        assert_eq!(plan.partitions, BTreeMap::from([(outlook, kept)]));
        plan.apply(accept_loss).unwrap();
        self.cluster.boot(n).await.unwrap();
    }

    async fn make_replicated(&mut self) {
        let change = ConfigChange::setting([("durability".into(), "replicated".into())].into());
        let topic = ConfigResource::Topic(self.partitions[0].topic);
        let altered = self.node(0).alter_configs(topic, change, LIMIT);
        altered.await.unwrap();
        self.pass(1).await;
        self.write(2).await;
    }

    pub(super) async fn wait_led(&self, n: usize) {
        let is_led = |_: &SimCluster| {
            let state = self.node(n).cluster_state();
            self.node(n).session().is_active() && state.leaderless().next().is_none()
        };
        assert!(self.cluster.wait(LIMIT, is_led).await);
    }

    pub(super) async fn replace(&mut self, survivor: usize, lost: &[usize]) {
        for n in lost {
            let removed = self.node(survivor).remove_node(name(*n), false, LIMIT);
            removed.await.unwrap();
        }
        for n in lost {
            self.restore(*n, MemVfs::new()).await;
        }
    }

    pub(super) async fn assert_three_voters(&self, n: usize) {
        let node = self.node(n);
        let groups = || [node.raft_status(), node.groups().raft_status()];
        let has_three = |_: &SimCluster| groups().iter().all(|group| group.voters.len() == 3);
        assert!(self.cluster.wait(LIMIT, has_three).await, "{:?}", groups());
    }

    async fn assert_excluded(&self, n: usize) {
        let failure = self.node(n).watch_failure();
        self.cluster
            .wait(LIMIT, |_| failure.borrow().is_some())
            .await;
        let failure = failure.borrow().clone();
        let is_excluded = matches!(failure.as_deref(), Some(CoordinatorError::Excluded { .. }));
        assert!(is_excluded, "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_in_sync_survivor_keeps_every_record_and_the_cluster_grows_back() {
    for (survivor, stops_cleanly, outlook) in [
        (0, false, PartitionOutlook::InSync),
        (1, true, PartitionOutlook::InSync),
        (2, false, PartitionOutlook::InSyncUnlessPowerLost),
    ] {
        let mut fixture = Fixture::new(3, 3, 2).await;
        if outlook != PartitionOutlook::InSync {
            fixture.make_replicated().await;
        }
        let lost: Vec<usize> = (0..3).filter(|n| *n != survivor).collect();
        lost.iter().for_each(|n| fixture.cluster.kill(*n));
        if stops_cleanly {
            fixture.pass(5).await;
            fixture.stop(survivor).await;
        }
        fixture.kill_all();
        fixture.recover(survivor, outlook, false).await;
        fixture.wait_led(survivor).await;
        fixture.pass(1).await;
        for partition in &fixture.partitions {
            let records = read(&fixture.cluster, *partition).await;
            assert_eq!(records.len(), usize::try_from(fixture.written).unwrap());
        }
        fixture.replace(survivor, &lost).await;
        fixture.assert_nothing_lost().await;
        fixture.assert_three_voters(survivor).await;
    }
}

#[tokio::test(start_paused = true)]
async fn partitions_that_may_lack_records_stay_offline_until_the_loss_is_accepted() {
    for outlook in [
        PartitionOutlook::Behind,
        PartitionOutlook::InSyncUnlessPowerLost,
    ] {
        let mut fixture = Fixture::new(3, 3, 2).await;
        if outlook == PartitionOutlook::Behind {
            fixture.stop(0).await;
            fixture.write(2).await;
            fixture.written -= 2;
        } else {
            fixture.make_replicated().await;
            fixture.pass(3).await;
            fixture.cluster.lose_power(0);
        }
        fixture.kill_all();
        fixture.recover(0, outlook, false).await;
        fixture.pass(15).await;
        assert!(fixture.node(0).session().is_active());
        assert_eq!(fixture.node(0).cluster_state().leaderless().count(), 3);

        fixture.cluster.kill(0);
        fixture.plan(0, &[]).apply(true).unwrap();
        fixture.cluster.boot(0).await.unwrap();
        fixture.wait_led(0).await;
        fixture.replace(0, &[1, 2]).await;
        fixture.assert_nothing_lost().await;
    }
}

/// Of five nodes, a voter and a learner survive. One of them has missed the last changes of the metadata.
#[tokio::test(start_paused = true)]
async fn two_survivors_wait_for_each_other_and_continue_from_the_longer_log() {
    for lags in [0, 1] {
        let mut fixture = Fixture::new(5, 5, 2).await;
        fixture.assert_three_voters(0).await;
        let status = fixture.node(0).raft_status();
        let number = |node: &NodeName| (0..5).find(|n| name(*n) == *node).unwrap();
        let survivors = [&status.voters[2], &status.learners[0]].map(|m| number(&m.name));
        let (behind, ahead) = (survivors[lags], survivors[1 - lags]);
        fixture.cluster.kill(behind);
        fixture.write(2).await;
        let late = SimCluster::topic("late", 1).unwrap();
        let late = NewTopic {
            replication_factor: Some(4),
            ..late
        };
        fixture
            .node(ahead)
            .create_topic_with_configs(&late, [].into(), LIMIT)
            .await
            .unwrap();
        fixture.kill_all();

        // Twice, which must not make its log look newer.
        fixture.plan(behind, &survivors).apply(false).unwrap();
        fixture.plan(behind, &survivors).apply(false).unwrap();
        for n in survivors {
            fixture.cluster.boot(n).await.unwrap();
        }
        let has_leader = |cluster: &SimCluster| cluster.controller().is_some();
        assert!(
            !fixture
                .cluster
                .wait(Duration::from_secs(3), has_leader)
                .await
        );
        fixture.cluster.kill(ahead);
        fixture.plan(ahead, &survivors).apply(false).unwrap();
        fixture.cluster.boot(ahead).await.unwrap();
        fixture.wait_led(behind).await;
        assert!(
            fixture
                .node(behind)
                .cluster_state()
                .topic(&late.name)
                .is_some()
        );
        fixture.write(1).await;
        let lost: Vec<usize> = (0..5).filter(|n| !survivors.contains(n)).collect();
        fixture.replace(ahead, &lost).await;
        fixture.assert_nothing_lost().await;
        fixture.assert_three_voters(ahead).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_start_after_an_interrupted_recovery_until_that_is_repeated() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    fixture.kill_all();
    let (plan, disk) = (fixture.plan(0, &[]), fixture.cluster.nodes[0].disk.clone());
    disk.inject("log.redb", DiskFault::FailWrite);
    plan.apply(false).unwrap_err();
    disk.heal();
    let voters = |plan: RecoveryPlan| plan.groups.into_iter().map(|group| group.voters.len());
    assert!(voters(fixture.plan(0, &[])).eq([3, 1]));
    let refused = fixture.cluster.boot(0).await.unwrap_err();
    assert!(matches!(refused, CoordinatorError::RecoveryInterrupted));
    fixture.cluster.lose_power(0);
    fixture.recover(0, PartitionOutlook::InSync, false).await;
    fixture.wait_led(0).await;
}

/// The two lost nodes are a majority of the former voters, and have continued without the survivor.
#[tokio::test(start_paused = true)]
async fn lost_nodes_that_come_back_stop_and_change_nothing() {
    for were_only_partitioned in [false, true] {
        let mut fixture = Fixture::new(3, 3, 2).await;
        fixture.cluster.kill(0);
        fixture.write(2).await;
        fixture.written -= 2;
        let issued = fixture.node(1).next_producer_id(LIMIT).await.unwrap();
        for n in [1, 2] {
            let [a, b] = [0, n].map(|n| fixture.cluster.nodes[n].address);
            fixture.cluster.network.set_link(a, b, false);
            if !were_only_partitioned {
                fixture.cluster.kill(n);
            }
        }
        for group in [RaftGroupId::METADATA, RaftGroupId::GROUPS] {
            force_single(&fixture.disk(0), Path::new(DATA), group).unwrap();
        }
        fixture.cluster.boot(0).await.unwrap();
        fixture.wait_led(0).await;
        assert!(fixture.node(0).next_producer_id(LIMIT).await.unwrap() > issued);
        let term = fixture.node(0).raft_status().term;
        fixture.cluster.network.restore_links();
        for n in [1, 2] {
            if !were_only_partitioned {
                fixture.cluster.boot(n).await.unwrap();
            }
        }
        for n in [1, 2] {
            fixture.assert_excluded(n).await;
        }
        assert_eq!(fixture.node(0).raft_status().term, term);
        (1..3).for_each(|n| fixture.cluster.kill(n));
        fixture.replace(0, &[1, 2]).await;
        fixture.assert_nothing_lost().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_is_known_to_be_an_older_copy_is_not_taken_for_in_sync() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let backup = fixture.back_up(0);
    fixture.write(2).await;
    fixture.written -= 2;
    fixture.pass(3).await;
    fixture.kill_all();
    fixture.cluster.boot(1).await.unwrap();
    fixture.restore(0, backup).await;
    fixture.pass(5).await;
    fixture.kill_all();
    fixture.recover(0, PartitionOutlook::Incomplete, true).await;
    fixture.wait_led(0).await;
    fixture.replace(0, &[1, 2]).await;
    fixture.assert_nothing_lost().await;
}
