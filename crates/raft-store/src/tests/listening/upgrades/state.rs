//! Members with different `STATE_VERSION`s.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::Vfs as _;
use serde::{Deserialize, Serialize};

use super::{connect, elect, eventually, propose, restart, start};
use crate::runtime::guard;
use crate::tests::evolution::snapshot;
use crate::tests::listening::hosts::{ABC, Hosts};
use crate::tests::support::{DEADLINE, name};
use crate::{Bytes, Encoded, RaftState, RaftStatus, ReplicatedState, TypedNode};

/// A counter whose `recent` begins again at each migration, so that it tells where that was.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Count<const VERSION: u32> {
    total: u64,
    recent: u64,
    ballast: Bytes,
}

impl<const VERSION: u32> ReplicatedState for Count<VERSION> {
    /// The number of bytes to add to the ballast.
    type Command = usize;
    /// The total, and the version that has applied the command.
    type Output = (u64, u32);
    const STATE_VERSION: u32 = VERSION;

    fn apply(&mut self, bytes: usize) -> (u64, u32) {
        self.ballast = [&self.ballast[..], &vec![7; bytes]].concat().into();
        (self.total, self.recent) = (self.total + 1, self.recent + 1);
        (self.total, VERSION)
    }

    fn migrate_state(old: Encoded<'_>) -> Result<Self, String> {
        let recent = 0;
        Ok(Self {
            recent,
            ..old.decode()?
        })
    }
}

type Node<const VERSION: u32> = TypedNode<Count<VERSION>>;

async fn counts<const VERSION: u32>(node: &Node<VERSION>) -> (u64, u64) {
    let client = node.client().with_deadline(DEADLINE);
    client.read(|s| (s.total, s.recent)).await.unwrap()
}

fn is_provisional<const VERSION: u32>(node: &Node<VERSION>) -> bool {
    let link = node.raft().client().link;
    link.upgrade.as_ref().unwrap().lineage.is_provisional()
}

async fn becomes_final<const VERSION: u32>(node: &Node<VERSION>) {
    eventually(async || node.ready(DEADLINE).await.is_ok() && !is_provisional(node)).await;
}

/// Waits until all have the same final state, and returns its total.
async fn agreed<const VERSION: u32>(nodes: &[&Node<VERSION>]) -> u64 {
    let mut states = Vec::new();
    for node in nodes {
        becomes_final(node).await;
        states.push((counts(node).await, node.read_local(|s| s.ballast.len())));
    }
    assert!(states.iter().all(|it| *it == states[0]), "{states:?}");
    states[0].0.0
}

/// Three members that have applied three commands. `a` has no snapshot, and the others have one
/// each, at different indexes.
async fn group<const VERSION: u32>(hosts: &Hosts, ballast: usize) -> [Node<VERSION>; 3] {
    let a = start(hosts, "a", ABC).await;
    let (b, c) = (start(hosts, "b", ABC).await, start(hosts, "c", ABC).await);
    propose(&a, ballast).await.unwrap();
    for node in [&b, &c] {
        becomes_final(node).await;
        snapshot(&node.raft().handle()).await;
        propose(node, 0).await.unwrap();
    }
    assert_eq!(agreed(&[&a, &b, &c]).await, 3);
    [a, b, c]
}

/// Gives `node` the leadership, and waits until it has handed that on.
async fn declines_to_lead<const VERSION: u32>(node: &Node<VERSION>, others: &[&crate::RaftNode]) {
    let (handle, own) = (node.raft().handle(), node.raft().client().name);
    let offer = eventually(async || {
        node.ready(DEADLINE).await.unwrap();
        for other in others {
            drop(other.handle().transfer_leadership(&own).await);
        }
        false
    });
    let leads = |status: &RaftStatus| status.state == RaftState::Leader;
    tokio::select! {
        biased;
        led = handle.wait_status(DEADLINE, "the leadership", leads) => drop(led.unwrap()),
        () = offer => {}
    }
    eventually(async || node.ready(DEADLINE).await.is_ok() && !handle.is_leader()).await;
}

/// Starts a build that the log or a snapshot stops, and returns the reason.
async fn refusal<const VERSION: u32>(hosts: &Hosts, node: &str) -> String {
    let builder = hosts.builder(node, "", &format!("{node}:1"), super::SECRET);
    match builder.state(Count::<VERSION>::default()).start().await {
        Err(error) => error.to_string(),
        Ok(mut node) => {
            let failed = |status: &RaftStatus| status.state == RaftState::Failed;
            let handle = node.raft().handle();
            let status = handle.wait_status(DEADLINE, "the stop", failed).await;
            node.shutdown().await;
            status.unwrap().failure.unwrap()
        }
    }
}

#[tokio::test]
async fn all_members_change_the_state_version_at_one_entry() {
    let hosts = Hosts::default();
    let [a, b, mut c] = group::<1>(&hosts, 0).await;

    let a = restart::<Count<2>>(&hosts, a).await;
    declines_to_lead(&a, &[b.raft(), c.raft()]).await;
    assert_eq!(propose(&a, 0).await, Ok((4, 1)));
    assert_eq!(counts(&a).await, (4, 0), "the leader's state, migrated");
    assert_eq!(a.read_local(|s| s.recent), 4);
    // A rollback, and a restart from a snapshot of the provisional state.
    let a = restart::<Count<1>>(&hosts, a).await;
    assert_eq!(counts(&a).await, (4, 4));
    let a = restart::<Count<2>>(&hosts, a).await;
    a.ready(DEADLINE).await.unwrap();
    snapshot(&a.raft().handle()).await;
    let a = restart::<Count<2>>(&hosts, a).await;
    assert_eq!(counts(&a).await, (4, 0));

    let b = restart::<Count<2>>(&hosts, b).await;
    let remote = connect::<Count<2>>(&hosts).await;
    assert_eq!(remote.propose(0).await, Ok((5, 1)));
    assert!(is_provisional(&a) && is_provisional(&b));

    c.shutdown().await;
    assert_eq!(remote.propose(0).await, Ok((6, 2)));
    let reason = refusal::<1>(&hosts, "c").await;
    let expected = "STATE_VERSION 2, and this build has 1";
    assert!(reason.contains(expected), "{reason}");
    let c = start::<Count<2>>(&hosts, "c", "").await;
    let d = start::<Count<2>>(&hosts, "d", "").await;
    a.raft().client().add_learner("d=d:1").await.unwrap();
    assert_eq!(agreed(&[&a, &b, &c, &d]).await, 6);
}

#[tokio::test]
async fn upgrades_overlap_skip_a_version_and_include_a_new_member() {
    let hosts = Hosts::default();
    let [a, b, c] = group::<1>(&hosts, 0).await;
    let a = restart::<Count<3>>(&hosts, a).await;
    let b = restart::<Count<2>>(&hosts, b).await;
    let d = start::<Count<3>>(&hosts, "d", "").await;
    c.ready(DEADLINE).await.unwrap();
    c.raft().client().add_learner("d=d:1").await.unwrap();
    assert_eq!(counts(&d).await, (3, 0));

    let c = restart::<Count<3>>(&hosts, c).await;
    becomes_final(&b).await;
    assert_eq!(propose(&c, 0).await, Ok((4, 2)));
    assert_eq!(counts(&a).await, (4, 0));
    let b = restart::<Count<3>>(&hosts, b).await;
    assert_eq!(agreed(&[&a, &b, &c, &d]).await, 4);
}

#[tokio::test]
async fn a_switch_survives_the_loss_of_its_leader_between_two_parts() {
    let hosts = Hosts::default();
    let mut old = group::<1>(&hosts, 300_000).await;
    for node in &mut old {
        node.shutdown().await;
    }
    // No follower gets all parts.
    *guard(&hosts.large_append_bytes) = Some(300_000);
    let mut nodes = Vec::new();
    for node in ["a", "b", "c"] {
        nodes.push(start::<Count<2>>(&hosts, node, ABC).await);
    }
    tokio::time::timeout(DEADLINE, hosts.append_refused.notified())
        .await
        .unwrap();
    assert!(nodes.iter().all(is_provisional));
    nodes.sort_by_key(|node| !node.raft().handle().is_leader());
    let hasty = nodes[0].client().with_deadline(Duration::from_millis(200));
    let error = hasty.propose(0).await.unwrap_err().to_string();
    assert!(error.contains("not switched to STATE_VERSION 2"), "{error}");
    let mut leader = nodes.remove(0);
    leader.shutdown().await;
    *guard(&hosts.large_append_bytes) = None;
    becomes_final(&nodes[0]).await;
    assert_eq!(propose(&nodes[0], 0).await, Ok((4, 2)));
    let leader = restart::<Count<2>>(&hosts, leader).await;
    assert_eq!(agreed(&[&leader, &nodes[0], &nodes[1]]).await, 4);
}

#[tokio::test]
async fn a_read_that_would_fetch_too_much_names_whom_the_upgrade_waits_for() {
    let hosts = Hosts::default();
    let a = start::<Count<1>>(&hosts, "a", "a=a:1").await;
    let b = start::<Count<1>>(&hosts, "b", "").await;
    propose(&a, 8 << 20).await.unwrap();
    a.raft().client().add_learner("b=b:1").await.unwrap();
    let b = restart::<Count<2>>(&hosts, b).await;
    eventually(async || {
        let error = b.read(|s| s.total).await.unwrap_err().to_string();
        error.contains("a has STATE_VERSION 1") && error.contains("read on a")
    })
    .await;
}

#[tokio::test]
async fn a_group_that_begins_at_a_later_version_writes_no_switch() {
    // With and without a member that answers as a release does.
    for released in [None, Some(name("c"))] {
        let hosts = Hosts::default();
        let [a, b, c] = group::<5>(&hosts, 0).await;
        if released.is_some() {
            elect(c.raft(), &[a.raft(), b.raft()]).await;
        }
        *guard(&hosts.released) = released;
        // The directory as a release leaves it.
        let versions = "/data/raft/versions-0".as_ref();
        hosts.disk("a").remove_file(versions).unwrap();
        let a = restart::<Count<5>>(&hosts, a).await;
        assert!(!is_provisional(&a));
        let d = start::<Count<5>>(&hosts, "d", "").await;
        b.ready(DEADLINE).await.unwrap();
        b.raft().client().add_learner("d=d:1").await.unwrap();
        assert_eq!(agreed(&[&a, &b, &c, &d]).await, 3);
        assert_eq!(hosts.switch_appends.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn a_voter_that_runs_a_release_leads_and_holds_up_the_switch() {
    let hosts = Hosts::default();
    let [a, b, c] = group::<1>(&hosts, 0).await;
    *guard(&hosts.released) = Some(name("c"));
    let a = restart::<Count<2>>(&hosts, a).await;
    let b = restart::<Count<2>>(&hosts, b).await;
    becomes_leader(&c).await;
    declines_to_lead(&a, &[c.raft()]).await;
    assert_eq!(propose(&b, 0).await, Ok((4, 1)));
    assert_eq!(hosts.switch_appends.load(Ordering::SeqCst), 0);
}

async fn becomes_leader<const VERSION: u32>(node: &Node<VERSION>) {
    eventually(async || node.ready(DEADLINE).await.is_ok() && node.raft().handle().is_leader())
        .await;
}

#[tokio::test]
async fn a_member_gets_a_switch_from_a_leader_that_a_release_has_migrated() {
    let hosts = Hosts::default();
    let mut a = start::<Count<1>>(&hosts, "a", "a=a:1").await;
    propose(&a, 0).await.unwrap();
    snapshot(&a.raft().handle()).await;
    propose(&a, 0).await.unwrap();
    a.shutdown().await;
    // A release records the new version, and keeps the snapshot of the old one.
    let schema = crate::schema::stored::Schema::of::<Count<2>, usize>(2, 1);
    let path = "/data/raft/schema-0".as_ref();
    crate::schema::stored::write(&hosts.disk("a"), path, &schema).unwrap();
    let a = start::<Count<2>>(&hosts, "a", "a=a:1").await;
    assert!(!is_provisional(&a));
    assert_eq!(counts(&a).await, (2, 1));

    let b = start::<Count<2>>(&hosts, "b", "").await;
    a.raft().client().add_member("b=b:1").await.unwrap();
    assert_eq!(agreed(&[&a, &b]).await, 2);
    assert!(hosts.switch_appends.load(Ordering::SeqCst) > 0);
}
