//! Hosts of many groups.

mod chaos;
mod disasters;

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::Rng;

use super::disk::{Command, Ledger};
use super::{ABC, NODES, Wires, config, pass, until};
use crate::runtime::guard;
use crate::{
    GroupHost, OnDisk, ProposeError, RaftGroupId, RaftNode, RaftStoreError, RemoteClient, Vfs as _,
    offline,
};

const ONE: RaftGroupId = RaftGroupId::new(71);
const TWO: RaftGroupId = RaftGroupId::new(72);

struct World {
    wires: Wires,
    hosts: BTreeMap<&'static str, GroupHost<OnDisk<Ledger>>>,
}

impl World {
    /// Five hosts, of which the first three have two groups with one command each.
    async fn new() -> Self {
        let mut world = Self {
            wires: Wires::default(),
            hosts: BTreeMap::new(),
        };
        for name in ["a", "b", "c", "d", "e"] {
            world.start(name).await;
        }
        for host in ["d=d:1", "e=e:1"] {
            world.hosts["b"].add_host(host).await.unwrap();
        }
        for group in [ONE, TWO] {
            world.hosts["e"].create(group, &NODES).await.unwrap();
            assert_eq!(world.append(group).await, 0);
        }
        world
    }

    async fn start(&mut self, name: &'static str) {
        let mut options = self.wires.options(name);
        options.limits.journal_bytes = 2048;
        let mut config = config(name, ABC).wan();
        config.heartbeat_interval_ms = 500;
        config.snapshot_threshold = 30;
        let builder = RaftNode::builder(config)
            .options(options)
            .listen(self.wires.clone());
        self.hosts
            .insert(name, builder.start_host_on_disk().await.unwrap());
    }

    async fn crash(&mut self, name: &str) {
        let after = self.wires.disk(name).lose_power(&mut Rng::new(1));
        self.hosts.remove(name).unwrap().shutdown().await;
        guard(&self.wires.0).disks.insert(name.to_owned(), after);
    }

    async fn append(&self, group: RaftGroupId) -> u64 {
        let client = self.hosts["e"]
            .client(group)
            .with_deadline(Duration::from_secs(60));
        client.propose(Command::Append).await.unwrap()
    }

    /// Waits until no group has a problem.
    async fn settle(&self) {
        for round in 0.. {
            let groups = self.hosts["e"].groups().await.unwrap();
            if groups.iter().all(|it| it.problems.is_empty()) {
                return assert!(
                    groups
                        .iter()
                        .all(|it| it.in_sync == it.hosts && it.voters == it.hosts),
                    "{groups:?}"
                );
            }
            assert!(round < 120, "{groups:#?}");
            pass(Duration::from_secs(1)).await;
        }
    }

    /// Waits until exactly these hosts have files of the group.
    async fn expect_files(&self, group: RaftGroupId, hosts: &str) {
        let has_files = |host: &&str| {
            let files = self.wires.disk(host).files("/data".as_ref());
            let mut paths = files
                .iter()
                .map(|(path, _)| path.with_extension("").display().to_string());
            paths.any(|it| match it.split_once("snapshots/") {
                Some((_, name)) => name.starts_with(&format!("{group}-")),
                None => it.ends_with(&format!("-{group}")),
            })
        };
        until(hosts, || {
            String::from_iter(self.hosts.keys().copied().filter(has_files)) == hosts
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_moves_away_and_back_under_a_client_and_leaves_no_files() {
    let mut world = World::new().await;
    let host = world.hosts["e"].clone();
    let outside = RemoteClient::<OnDisk<Ledger>>::connect("x", "a=a:1", world.wires.clone())
        .await
        .unwrap();
    assert!(matches!(
        outside.propose(Command::Append).await,
        Err(ProposeError::NotUnderstood { .. })
    ));
    for (count, hosts) in (1..).zip([&["d", "e"][..], &["b"], &NODES]) {
        host.move_to(ONE, hosts).await.unwrap();
        assert_eq!(
            outside
                .group::<OnDisk<Ledger>>(ONE)
                .propose(Command::Append)
                .await,
            Ok(count)
        );
        world.expect_files(ONE, &hosts.concat()).await;
    }
    host.create(ONE, &NODES).await.unwrap();
    assert!(matches!(
        host.create(ONE, &["a"]).await,
        Err(RaftStoreError::GroupExists(ONE))
    ));
    for hosts in [&[][..], &["a", "a"], &["z"]] {
        assert!(matches!(
            host.move_to(ONE, hosts).await,
            Err(RaftStoreError::Config { .. })
        ));
    }

    // A host that has missed the deletion must not bring its replica into the next group of that id.
    world.crash("c").await;
    host.delete(ONE).await.unwrap();
    let waiting = host
        .with_deadline(Duration::from_secs(5))
        .create(ONE, &NODES)
        .await
        .unwrap_err();
    assert!(
        waiting.to_string().contains("c does not respond"),
        "{waiting}"
    );
    world.start("c").await;
    assert_eq!(world.append(ONE).await, 0);
    host.delete(ONE).await.unwrap();
    world.expect_files(ONE, "").await;
    assert_eq!(host.groups().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn groups_open_again_without_a_quorum_of_the_directory() {
    let mut world = World::new().await;
    pass(Duration::from_secs(1)).await;
    for name in ["a", "b", "c", "d", "e"] {
        world.crash(name).await;
    }
    world.start("a").await;
    world.start("b").await;
    assert_eq!(
        world.hosts["a"].client(ONE).propose(Command::Append).await,
        Ok(1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_host_replaces_whatever_it_has_lost() {
    let mut world = World::new().await;
    for file in [
        "log-71.redb",
        "state-71.redb",
        "hosted-71",
        "shared.journal",
    ] {
        world.crash("a").await;
        world
            .wires
            .disk("a")
            .remove_file(format!("/data/raft/{file}").as_ref())
            .unwrap();
        world.start("a").await;
        world.settle().await;
    }
    world.crash("b").await;
    offline::delete(
        &world.wires.options("b").vfs,
        "/data".as_ref(),
        RaftGroupId::METADATA,
    )
    .unwrap();
    world.crash("c").await;
    guard(&world.wires.0).disks.remove("c");
    for name in ["b", "c"] {
        world.start(name).await;
        world.hosts["e"]
            .add_host(&format!("{name}={name}:1"))
            .await
            .unwrap();
    }
    world.settle().await;
    world.crash("b").await;
    assert_eq!([world.append(ONE).await, world.append(TWO).await], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_replaces_a_running_group_and_a_bad_backup_changes_nothing() {
    let world = World::new().await;
    let host = &world.hosts["e"];
    let mut index = host.backup(ONE, "/backup").await.unwrap();
    assert_eq!(world.append(ONE).await, 1);
    let flip = || {
        world
            .wires
            .disk("e")
            .flip_bit("/backup".as_ref(), 150, 0)
            .unwrap()
    };
    flip();
    assert!(matches!(
        host.restore(ONE, "/backup", &NODES).await,
        Err(RaftStoreError::Corrupt { .. })
    ));
    assert_eq!(world.append(ONE).await, 2);
    flip();
    for (group, hosts) in [
        (ONE, NODES),
        (ONE, ["a", "d", "e"]),
        (RaftGroupId::new(9), NODES),
    ] {
        host.restore(group, "/backup", &hosts).await.unwrap();
        assert_eq!(world.append(group).await, 1);
        let later = host.backup(group, "/later").await.unwrap();
        assert!(std::mem::replace(&mut index, later) < later);
        world.expect_files(group, &hosts.concat()).await;
    }
    world.settle().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_replaces_a_group_while_a_quorum_of_it_may_run() {
    let mut world = World::new().await;
    let host = world.hosts["c"].with_deadline(Duration::from_secs(20));
    host.backup(TWO, "/backup").await.unwrap();
    assert!(
        host.recover(ONE)
            .await
            .unwrap_err()
            .to_string()
            .contains("has a quorum")
    );
    assert!(
        host.remove_host("a")
            .await
            .unwrap_err()
            .to_string()
            .contains("move its groups")
    );
    world.crash("a").await;
    world.crash("b").await;
    for refused in [
        host.recover(ONE).await,
        host.restore(TWO, "/backup", &["d"]).await,
    ] {
        let text = refused.unwrap_err().to_string();
        assert!(
            text.contains("a, b") && text.contains("`remove_host`"),
            "{text}"
        );
    }
    host.remove_host("a").await.unwrap();
    host.remove_host("b").await.unwrap();
    host.recover(ONE).await.unwrap();
    host.move_to(ONE, &["c", "d", "e"]).await.unwrap();
    assert_eq!([world.append(ONE).await, world.append(TWO).await], [1, 1]);
    world.settle().await;
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Sum(u64);

impl crate::ReplicatedState for Sum {
    type Command = u64;
    type Output = u64;
    const STATE_VERSION: u32 = 2;

    fn apply(&mut self, add: u64) -> u64 {
        self.0 += add;
        self.0
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_runs_states_in_memory_and_refuses_the_directory_of_another_kind() {
    let wires = Wires::default();
    let builder = |name| wires.builder(name, "a=a:1,b=b:1");
    let a = builder("a").state(Sum(5)).start_host().await.unwrap();
    let b = builder("b").state(Sum(5)).start_host().await.unwrap();
    a.create(ONE, &["b"]).await.unwrap();
    assert_eq!(a.client(ONE).propose(1).await, Ok(6));
    a.backup(ONE, "/backup").await.unwrap();
    a.restore(TWO, "/backup", &["b"]).await.unwrap();
    b.move_to(ONE, &["a"]).await.unwrap();
    for group in [ONE, TWO] {
        assert_eq!(b.client(group).read(|sum| sum.0).await, Ok(6));
    }
    a.shutdown().await;
    assert_eq!(wires.disk("a").descriptors(), 0);
    let refused = builder("a")
        .start_host_on_disk::<Ledger>()
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("this kind of state"),
        "{refused}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_of_a_deleted_group_goes_on_in_the_shorter_log_of_the_next() {
    let world = World::new().await;
    let host = &world.hosts["e"];
    host.move_to(ONE, &["a"]).await.unwrap();
    for _ in 0..20 {
        world.append(ONE).await;
    }
    host.delete(ONE).await.unwrap();
    host.create(ONE, &["a"]).await.unwrap();
    assert_eq!([world.append(ONE).await, world.append(ONE).await], [0, 1]);
}
