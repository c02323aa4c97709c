//! A deposed leader has the highest last epoch, but lacks records that a later leader has committed (Raft paper, figure 8).

use rivven_core_types::PartitionState;
use rivven_core_types::test_util::MemVfs;

use super::backups::Fixture;
use super::restores::{any, marked};
use super::*;

/// The nodes of one partition's replicas, in the order in which they lead.
struct Scene {
    fixture: Fixture,
    partition: PartitionId,
    controller: usize,
    witness: usize,
    deposed: usize,
    last_leader: usize,
}

impl Scene {
    /// The controller has no replica, so that cuts between the replicas do not fence them.
    async fn new() -> Self {
        let fixture = Fixture::new(4, 3, 1).await;
        let cluster = &fixture.cluster;
        let controller = cluster.controller().unwrap();
        let node = cluster.nodes[controller].coordinator.as_ref().unwrap();
        let topic = NewTopic {
            replication_factor: Some(3),
            min_isr: Some(1),
            ..SimCluster::topic("figure-8", 12).unwrap()
        };
        let created = node.create_topic_with_configs(&topic, [].into(), LIMIT);
        let id = created.await.unwrap();
        let nodes_of = |partition: &PartitionState| {
            let nodes = partition
                .replicas
                .iter()
                .map(|b| cluster.node_of(*b).unwrap());
            (partition.id, nodes.collect::<Vec<_>>())
        };
        let state = node.cluster_state();
        let mut partitions = state.partitions_of_topic(id).map(nodes_of);
        let (partition, nodes) = partitions
            .find(|(_, nodes)| !nodes.contains(&controller))
            .unwrap();
        Self {
            fixture,
            partition,
            controller,
            witness: nodes[0],
            deposed: nodes[1],
            last_leader: nodes[2],
        }
    }

    fn node(&self, n: usize) -> &ClusterCoordinator {
        self.fixture.cluster.nodes[n].coordinator.as_ref().unwrap()
    }

    async fn wait_for(&self, holds: impl Fn(&PartitionState) -> bool) {
        let state = || self.node(self.controller).cluster_state();
        let is_reached = |_: &SimCluster| holds(state().partition(&self.partition).unwrap());
        let is_reached = self.fixture.cluster.wait(LIMIT * 2, is_reached).await;
        assert!(is_reached, "{:?}", state().partition(&self.partition));
    }

    async fn wait_for_leader(&self, n: usize) {
        let broker = self.node(n).session().local.unwrap().id;
        self.wait_for(|it| it.leader == Some(broker)).await;
        self.pass_millis(200).await;
    }

    async fn pass_millis(&self, millis: u64) {
        let time = Duration::from_millis(millis);
        self.fixture.cluster.wait(time, |_| false).await;
    }

    fn cut(&self, a: usize, b: usize) {
        let cluster = &self.fixture.cluster;
        let [a, b] = [a, b].map(|n| cluster.nodes[n].address);
        cluster.network.set_link(a, b, false);
    }

    async fn write_uncommitted(&self, n: usize, value: &str) {
        let produce = Produce {
            partition: self.partition,
            batch: batch(1, value),
            acks: Acks::Leader,
            timeout: Duration::from_secs(1),
        };
        let replication = self.node(n).replication().unwrap();
        let _produced = replication.produce(produce).await.unwrap();
        self.pass_millis(200).await;
    }

    /// Leaves the last leader alone in the ISR, and the witness without power. Returns an early backup of that leader.
    async fn depose(&mut self) -> MemVfs {
        write(&self.fixture.cluster, self.partition, 0, "shared").await;
        let backup = self.fixture.back_up(self.last_leader);
        self.cut(self.deposed, self.witness);
        self.cut(self.deposed, self.last_leader);

        self.write_uncommitted(self.witness, "committed later")
            .await;
        self.fixture.cluster.kill(self.witness);
        self.wait_for_leader(self.deposed).await;
        self.write_uncommitted(self.deposed, "never committed")
            .await;
        self.fixture.cluster.boot(self.witness).await.unwrap();
        self.pass_millis(1_000).await;

        self.fixture.cluster.kill(self.deposed);
        self.wait_for_leader(self.last_leader).await;
        let values = read(&self.fixture.cluster, self.partition).await;
        assert_eq!(values, ["shared", "committed later"]);
        self.wait_for(|it| it.isr.len() == 2).await;
        // No checkpoint has the witness's high watermark yet.
        self.fixture.cluster.lose_power(self.witness);
        self.fixture.cluster.boot(self.deposed).await.unwrap();
        self.wait_for(|it| it.isr.len() == 1).await;
        backup
    }

    /// The other two replicas are running afterwards, and the partition has no leader.
    async fn lose_last_leader(&mut self) {
        self.fixture.cluster.kill(self.last_leader);
        self.fixture.cluster.network.restore_links();
        self.fixture.cluster.boot(self.witness).await.unwrap();
        self.wait_for(|it| it.leader.is_none()).await;
        assert!(self.fixture.cluster.wait(LIMIT, all_active).await);
        let status = |n| {
            self.node(n)
                .replication()
                .unwrap()
                .status(self.partition)
                .unwrap()
        };
        assert!(status(self.deposed).last_epoch > status(self.witness).last_epoch);
    }

    async fn elect_unclean(&self) {
        self.wait_for(|it| it.leader.is_none()).await;
        assert!(self.fixture.cluster.wait(LIMIT, all_active).await);
        let controller = self.node(self.controller);
        controller
            .elect_unclean(self.partition, LIMIT)
            .await
            .unwrap();
    }

    async fn assert_nothing_lost(&self) {
        self.wait_for(|it| it.leader.is_some()).await;
        write(&self.fixture.cluster, self.partition, 2, "next").await;
        let values = read(&self.fixture.cluster, self.partition).await;
        assert_eq!(values, ["shared", "committed later", "next"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_keeps_the_records_that_a_deposed_leader_lacks() {
    let mut scene = Scene::new().await;
    let backup = scene.depose().await;
    scene.lose_last_leader().await;
    scene
        .fixture
        .restore(scene.last_leader, marked(backup))
        .await;
    scene.assert_nothing_lost().await;
}

#[tokio::test(start_paused = true)]
async fn an_unclean_election_keeps_the_records_that_a_deposed_leader_lacks() {
    let mut scene = Scene::new().await;
    let _backup = scene.depose().await;
    scene.lose_last_leader().await;
    scene.elect_unclean().await;
    scene.assert_nothing_lost().await;
}

#[tokio::test(start_paused = true)]
async fn a_log_that_an_unclean_election_gave_up_loses_to_a_follower_of_its_winner() {
    let mut scene = Scene::new().await;
    // The follower is the learner, so that a majority of the voters runs at all times.
    let learners = |cluster: &SimCluster| any(cluster).raft_status().learners;
    let has_learner = |cluster: &SimCluster| learners(cluster).len() == 1;
    assert!(scene.fixture.cluster.wait(LIMIT, has_learner).await);
    let name = learners(&scene.fixture.cluster).remove(0).name;
    let mut nodes = [scene.deposed, scene.last_leader, scene.witness];
    nodes.sort_by_key(|n| name.as_str() == format!("node-{}", n + 1));
    let [given_up, winner, follower] = nodes;

    write(&scene.fixture.cluster, scene.partition, 0, "shared").await;
    scene.cut(given_up, winner);
    scene.cut(given_up, follower);
    write(
        &scene.fixture.cluster,
        scene.partition,
        1,
        "committed later",
    )
    .await;
    scene.pass_millis(2_000).await;
    scene.fixture.stop(follower).await;
    scene.fixture.stop(winner).await;
    scene.elect_unclean().await;
    write(&scene.fixture.cluster, scene.partition, 1, "given up").await;

    scene.fixture.cluster.boot(winner).await.unwrap();
    assert!(scene.fixture.cluster.wait(LIMIT, all_active).await);
    scene.fixture.stop(given_up).await;
    scene.elect_unclean().await;
    scene.fixture.cluster.boot(follower).await.unwrap();
    scene.wait_for(|it| it.isr.len() == 2).await;

    scene.fixture.stop(follower).await;
    scene.fixture.cluster.boot(given_up).await.unwrap();
    assert!(scene.fixture.cluster.wait(LIMIT, all_active).await);
    scene.fixture.stop(winner).await;
    scene.fixture.cluster.boot(follower).await.unwrap();
    scene.elect_unclean().await;
    scene.assert_nothing_lost().await;
}
