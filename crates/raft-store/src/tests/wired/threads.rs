//! Which threads run the state machine and the I/O loops. These tests use the real clock.

use std::collections::HashSet;
use std::sync::{Condvar, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ABC, NODES, Wires, config, until};
use crate::runtime::guard;
use crate::tests::support::DEADLINE;
use crate::{Identity, RaftGroupId, RaftNode, RaftNodeConfig, RaftNodeOptions, ReplicatedState};

fn with_threads(wires: &Wires, node: &str) -> RaftNodeOptions {
    RaftNodeOptions {
        io: RaftNodeOptions::default().io,
        ..wires.options(node)
    }
}

/// How many members are inside `apply`, and whether they may leave.
static GATE: (Mutex<(u32, bool)>, Condvar) = (Mutex::new((0, false)), Condvar::new());

#[derive(Clone, Default, Serialize, Deserialize)]
struct Slow(u64);

impl ReplicatedState for Slow {
    type Command = ();
    type Output = ();

    fn apply(&mut self, (): ()) {
        let mut gate = guard(&GATE.0);
        gate.0 += 1;
        let waited = GATE.1.wait_timeout_while(gate, DEADLINE, |gate| !gate.1);
        assert!(!waited.unwrap().1.timed_out());
        self.0 += 1;
    }
}

/// The runtime has one thread, so the test itself stands for the application's tasks.
#[tokio::test]
async fn heartbeats_commits_and_tasks_go_on_while_every_member_is_inside_apply() {
    let (wires, mut nodes) = (Wires::default(), Vec::new());
    for node in NODES {
        let builder = RaftNode::builder(config(node, ABC).wan());
        let builder = builder.options(with_threads(&wires, node));
        let builder = builder.listen(wires.clone()).state(Slow::default());
        nodes.push(builder.start().await.unwrap());
    }
    nodes[0].ready(DEADLINE).await.unwrap();
    let (client, handle) = (
        nodes[0].client().with_deadline(DEADLINE),
        nodes[0].raft().handle(),
    );
    let (term, before) = (handle.term(), handle.status().last_log.unwrap().get());
    let propose = || {
        let client = client.clone();
        tokio::spawn(async move { client.propose(()).await })
    };
    let first = propose();
    until("all members apply", || guard(&GATE.0).0 == 3).await;
    // Longer than any follower waits for a heartbeat.
    let sent = wires.traffic(Duration::from_secs(4)).await;
    assert!(
        !sent.contains_key(&crate::RpcKind::RAFT_PRE_VOTE),
        "{sent:?}"
    );
    let second = propose();
    let committed = || handle.status().committed.map(|index| index.get());
    until("the next commit", || committed() == Some(before + 2)).await;

    guard(&GATE.0).1 = true;
    GATE.1.notify_all();
    assert_eq!(
        (first.await.unwrap(), second.await.unwrap()),
        (Ok(()), Ok(()))
    );
    assert_eq!(handle.term(), term);
}

static APPLYING: Mutex<Option<HashSet<ThreadId>>> = Mutex::new(None);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Witness;

impl ReplicatedState for Witness {
    type Command = ();
    type Output = ();

    fn apply(&mut self, (): ()) {
        guard(&APPLYING)
            .get_or_insert_default()
            .insert(thread::current().id());
    }
}

#[tokio::test]
async fn more_than_64_groups_share_a_few_threads_and_open_again() {
    const GROUPS: u32 = 66;
    let wires = Wires::default();
    let alone = || RaftNodeConfig {
        heartbeat_interval_ms: 500,
        ..config("a", "a=a:1").wan()
    };
    let first = RaftNode::builder(alone()).options(with_threads(&wires, "a"));
    let first = first.listen(wires.clone()).start().await.unwrap();
    let start = |group| {
        let builder = RaftNode::builder(alone()).beside(&first, RaftGroupId::new(group));
        builder.state(Witness).start()
    };
    let mut groups = Vec::new();
    for group in 1..GROUPS {
        groups.push(start(group).await.unwrap());
    }
    for group in &mut groups {
        group
            .client()
            .with_deadline(DEADLINE)
            .propose(())
            .await
            .unwrap();
        group.shutdown().await;
    }
    let threads = guard(&APPLYING).take().unwrap();
    assert!(threads.len() <= 4 && !threads.contains(&thread::current().id()));

    start(GROUPS - 1)
        .await
        .unwrap()
        .ready(DEADLINE)
        .await
        .unwrap();
    let identity = Identity::read(&wires.options("a").vfs, &alone().data_dir).unwrap();
    assert_eq!((identity.format, identity.stores_created.len()), (2, 66));
}
