//! Managers without the coordinator, over the real transport on loopback.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Offset, PartitionId, TopicId};
use rivven_transport::Listener;
use tokio::task::JoinHandle;

use super::support::{WAIT, at, batch, broker, until, write_of};
use crate::driver::manager::network;
use crate::simple_log::tests::TestStore;
use crate::{
    Acks, FollowerFetcher, ReplicaRole, ReplicationConfig, ReplicationError, ReplicationManager,
    ReplicationManagerBuilder, SetupError, StaticController,
};

pub(super) const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

pub(super) fn listener() -> Listener {
    Listener::with_secret("127.0.0.1:0", [7; 32]).unwrap()
}

fn config() -> ReplicationConfig {
    ReplicationConfig {
        fetch_max_wait: Duration::from_millis(20),
        fetch_interval: Duration::from_millis(5),
        replica_lag_max_time: 2 * WAIT,
        shards: 1,
        ..ReplicationConfig::default()
    }
}

fn builder(id: i32, store: &TestStore) -> ReplicationManagerBuilder {
    let builder = ReplicationManager::builder(broker(id)).config(config());
    builder.simple_log_store(store.clone()).listen(listener())
}

fn follow(follower: &ReplicationManager, leader: &ReplicationManager) -> FollowerFetcher {
    FollowerFetcher::new(follower, ID, leader.node_id())
        .leader_address(leader.local_addr().unwrap())
}

fn spawn(fetcher: &FollowerFetcher) -> JoinHandle<Result<(), SetupError>> {
    tokio::spawn(fetcher.clone().run())
}

async fn first_value(node: &ReplicationManager, from: Offset) -> crate::Bytes {
    node.read(ID, from, WAIT).await.unwrap().remove(0).value
}

async fn append_to_leader_only(node: &ReplicationManager, value: &str) {
    let produced = node.produce(write_of(ID, batch(value), Acks::Leader));
    produced.await.unwrap();
}

async fn until_in_sync(leader: &ReplicationManager, count: usize) {
    let is_in_sync = || leader.status(ID).is_some_and(|s| s.isr.len() == count);
    until("the followers are in sync", is_in_sync).await;
}

#[tokio::test]
async fn managers_from_new_replicate_once_they_have_a_network() {
    let nodes = [1, 2, 3].map(|id| ReplicationManager::new(broker(id), config()));
    let [leader, second, third] = &nodes;
    let offline = FollowerFetcher::new(second, ID, broker(1)).run().await;
    assert!(offline.unwrap_err().to_string().contains("`listen`"));
    leader.listen(listener()).await.unwrap();
    second.listen(listener()).await.unwrap();
    let name = network::parse_name("shared").unwrap();
    let shared = network::bind(&listener(), name).await.unwrap();
    shared.serve(Arc::new(third.clone()));
    third.attach(shared).unwrap();

    let partition = leader.get_or_create(ID, true);
    let runs = [second, third].map(|follower| spawn(&follow(follower, leader)));
    until_in_sync(leader, 3).await;
    assert_eq!(leader.append(ID, "a").await, Ok(at(0)));
    for follower in [second, third] {
        assert_eq!(first_value(follower, at(0)).await, "a");
    }
    assert_eq!(partition.high_watermark(), Some(at(1)));
    let leader_hint = Some(broker(1));
    let refused = second.append(ID, "b").await;
    assert_eq!(refused, Err(ReplicationError::NotLeader { leader_hint }));

    runs[0].abort();
    let is_idle = || second.status(ID).unwrap().role == ReplicaRole::Idle;
    until("the dropped fetcher stops following", is_idle).await;
}

#[tokio::test]
async fn a_fixed_leader_and_its_follower_restart_and_a_wiped_leader_is_not_followed() {
    let stores = [TestStore::default(), TestStore::default()];
    let lead = async |store: &TestStore| {
        let leader = builder(1, store).start().await.unwrap();
        leader.get_or_create(ID, true);
        leader
    };
    let mut leader = lead(&stores[0]).await;
    let mut follower = builder(2, &stores[1]).start().await.unwrap();
    spawn(&follow(&follower, &leader));
    leader.append(ID, "a").await.unwrap();
    assert_eq!(stores[1].values(ID), ["a"], "synced before the commit");

    follower.shutdown().await;
    follower = builder(2, &stores[1]).start().await.unwrap();
    let fetcher = follow(&follower, &leader);
    spawn(&fetcher);
    leader.append(ID, "b").await.unwrap();

    // The same fetcher carries on. Only the leader's port changes.
    let redirect = |leader: &ReplicationManager| {
        let name = network::default_name(broker(1)).unwrap();
        let endpoint = follower.inner.network.endpoint().unwrap();
        endpoint.add_peer(name, leader.local_addr().unwrap().into());
    };
    leader.shutdown().await;
    leader = lead(&stores[0]).await;
    redirect(&leader);
    assert_eq!(leader.append(ID, "c").await, Ok(at(2)));
    until("it recovers", || fetcher.consecutive_failures() == 0).await;

    leader.shutdown().await;
    leader = lead(&TestStore::default()).await;
    append_to_leader_only(&leader, "other").await;
    redirect(&leader);
    let knows_follower = || leader.inner.brokers.read().unwrap().brokers.len() == 1;
    until("the follower reports", knows_follower).await;
    let goal = fetcher.consecutive_failures() + 5;
    until("it is refused", || fetcher.consecutive_failures() > goal).await;
    assert_eq!(leader.status(ID).unwrap().replicas, [broker(1)]);
    assert_eq!(stores[1].values(ID), ["a", "b", "c"]);
}

struct Controlled {
    dir: tempfile::TempDir,
    controller: StaticController,
    stores: [TestStore; 3],
}

impl Controlled {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let controller = StaticController::open(dir.path()).unwrap();
        let assigned = controller.assign(ID, [1, 2, 3].map(broker), 2);
        assigned.await.unwrap();
        let stores = Default::default();
        Self {
            dir,
            controller,
            stores,
        }
    }

    fn builder(&self, id: u8) -> ReplicationManagerBuilder {
        builder(id.into(), &self.stores[usize::from(id) - 1])
    }

    async fn start(&self, id: u8) -> ReplicationManager {
        let builder = self.builder(id).controller(&self.controller);
        builder.start().await.unwrap()
    }

    async fn start_all(&self) -> [ReplicationManager; 3] {
        [
            self.start(1).await,
            self.start(2).await,
            self.start(3).await,
        ]
    }
}

#[tokio::test]
async fn a_deposed_leader_truncates_its_own_log_by_epoch() {
    let cluster = Controlled::new().await;
    let controller = &cluster.controller;
    let address = controller.listen(listener()).await.unwrap();
    let remote = async |id| {
        let builder = cluster.builder(id).remote_controller(address);
        builder.start().await.unwrap()
    };
    let [first, second, third] = [remote(1).await, remote(2).await, remote(3).await];
    first.append(ID, "committed").await.unwrap();
    tokio::join!(second.shutdown(), third.shutdown());
    append_to_leader_only(&first, "lost").await;
    first.shutdown().await;

    let (second, _third) = (remote(2).await, remote(3).await);
    controller.elect(ID, broker(2)).await.unwrap();
    assert_eq!(second.append(ID, "new").await, Ok(at(1)));
    let refused = controller.elect(ID, broker(1)).await;
    assert!(matches!(refused, Err(SetupError::NotInSync { .. })));

    assert_eq!(cluster.stores[0].values(ID), ["committed", "lost"]);
    let first = remote(1).await;
    until_in_sync(&second, 3).await;
    assert_eq!(cluster.stores[0].values(ID), ["committed", "new"]);
    assert_eq!(first_value(&first, at(1)).await, "new");
}

#[tokio::test]
async fn the_static_controller_survives_restarts_and_lost_disks() {
    let mut cluster = Controlled::new().await;
    assert!(StaticController::open(cluster.dir.path()).is_err());
    let stop = async |nodes: [ReplicationManager; 3]| {
        let [a, b, c] = &nodes;
        tokio::join!(a.shutdown(), b.shutdown(), c.shutdown());
    };
    let nodes = cluster.start_all().await;
    nodes[0].append(ID, "a").await.unwrap();
    cluster.controller.elect(ID, broker(3)).await.unwrap();
    until_in_sync(&nodes[2], 3).await;
    stop(nodes).await;

    // A full restart keeps the elected leader.
    cluster.controller.shutdown().await;
    cluster.controller = StaticController::open(cluster.dir.path()).unwrap();
    let nodes = cluster.start_all().await;
    assert_eq!(nodes[2].append(ID, "b").await, Ok(at(1)));
    stop(nodes).await;

    // A leader that returns without its log is replaced.
    cluster.stores[2] = TestStore::default();
    let nodes = cluster.start_all().await;
    let leads = || nodes[0].status(ID).unwrap().role == ReplicaRole::Leader;
    until("broker 1 takes over", leads).await;
    assert_eq!(nodes[0].append(ID, "c").await, Ok(at(2)));
    stop(nodes).await;

    // A new controller waits for all replicas, and picks a complete log.
    let dir = tempfile::tempdir().unwrap();
    cluster.controller = StaticController::open(dir.path()).unwrap();
    let assign = |min_isr| {
        cluster
            .controller
            .assign(ID, [1, 2, 3].map(broker), min_isr)
    };
    assign(2).await.unwrap();
    assert!(assign(3).await.is_err());
    cluster.stores[0] = TestStore::default();
    let _others = (cluster.start(1).await, cluster.start(3).await);
    assert_eq!(cluster.controller.partition(ID).unwrap().leader, None);
    let second = cluster.start(2).await;
    assert_eq!(second.append(ID, "d").await, Ok(at(3)));
    assert_eq!(cluster.stores[1].values(ID), ["a", "b", "c", "d"]);
}

#[tokio::test]
async fn the_builder_names_what_is_missing() {
    let cluster = Controlled::new().await;
    let bare = || ReplicationManager::builder(broker(1));
    let stored = || bare().simple_log_store(TestStore::default());
    let controlled = || stored().controller(&cluster.controller);
    for (builder, named) in [
        (bare(), "`log_store`"),
        (controlled(), "`listen`"),
        (controlled().advertise("no port"), "\"no port\""),
        (
            controlled().listen(listener()).advertise("0.0.0.0:1"),
            "`advertise`",
        ),
    ] {
        let error = builder.start().await.unwrap_err().to_string();
        assert!(error.contains(named), "{error}");
    }
}
