//! Many groups on three nodes: where their leaders are, and what they send when idle.

use std::time::Duration;

use super::{NODES, Wires, leaders, pass, until};
use crate::runtime::guard;
use crate::{KvCommand, RaftNode, RpcKind, Term};

const GROUPS: u32 = 6;
const SECOND: Duration = Duration::from_secs(1);

fn all_rest(nodes: &[Vec<RaftNode>]) -> bool {
    nodes.iter().flatten().all(|g| g.handle().is_resting())
}

fn terms(groups: &[RaftNode]) -> Vec<Term> {
    groups.iter().map(|group| group.handle().term()).collect()
}

async fn at_rest(wires: &Wires) -> Vec<Vec<RaftNode>> {
    let mut nodes = Vec::new();
    for node in NODES {
        nodes.push(wires.start_groups(node, GROUPS).await);
    }
    until("spread and rest", || {
        leaders(&nodes) == [2; 3] && all_rest(&nodes)
    })
    .await;
    nodes
}

async fn write_to_all(groups: &[RaftNode], value: &'static str) {
    for group in groups {
        let command = KvCommand::put("k", value).encode().unwrap();
        group.propose(command).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn idle_groups_share_one_message_per_peer_and_wake_for_a_write() {
    let wires = Wires::default();
    let nodes = at_rest(&wires).await;
    let before = terms(&nodes[0]);
    let sent = wires.traffic(5 * SECOND).await;
    assert_eq!(sent.get(&RpcKind::RAFT_APPEND), None, "{sent:?}");
    // Six directions, with one request every 50 ms and one leader watch each.
    assert!((500..=606).contains(&sent[&RpcKind::RAFT_REST]), "{sent:?}");
    assert!(sent[&RpcKind::RAFT_WATCH_LEADER] <= 6, "{sent:?}");

    for group in nodes.iter().flatten().filter(|g| g.handle().is_leader()) {
        let handle = group.handle();
        assert!(handle.is_followed(SECOND / 5));
        let silences = handle.membership().unwrap().silent_for;
        assert!(
            silences.values().all(|time| *time < SECOND / 5),
            "{silences:?}"
        );
        // The handle does not retry, so the leader must renew its lease first.
        let command = KvCommand::put("k", "1").encode().unwrap();
        let outcomes = handle.propose_batch(vec![command], SECOND / 50).await;
        outcomes.unwrap().remove(0).unwrap();
    }
    until("the groups rest again", || all_rest(&nodes)).await;
    for group in nodes.iter().flatten() {
        assert_eq!(group.kv_get(b"k").await.unwrap().unwrap(), "1");
    }
    assert_eq!(terms(&nodes[0]), before);
}

#[tokio::test(start_paused = true)]
async fn resting_groups_fail_over_rest_without_the_node_and_return_to_it() {
    let wires = Wires::default();
    let nodes = at_rest(&wires).await;
    let followed = nodes[0].iter().map(|group| !group.handle().is_leader());
    let followed: Vec<_> = followed.zip(terms(&nodes[0])).collect();
    wires.silence("a");
    let took = until("a failover", || {
        leaders(&nodes[1..]).iter().sum::<usize>() == 6
    })
    .await;
    assert!(took < 2 * SECOND, "{took:?}");
    for group in nodes[0].iter().filter(|g| g.handle().is_leader()) {
        let handle = group.handle();
        assert!(!handle.is_followed(SECOND / 5));
        handle.read_barrier(SECOND).await.unwrap_err();
    }
    write_to_all(&nodes[1], "2").await;
    until("two nodes rest", || {
        leaders(&nodes[1..]) == [3, 3] && all_rest(&nodes[1..])
    })
    .await;

    wires.heal();
    until("the node is back", || {
        leaders(&nodes) == [2; 3] && all_rest(&nodes)
    })
    .await;
    for (group, (has_followed, term)) in nodes[0].iter().zip(followed) {
        assert_eq!(group.kv_get(b"k").await.unwrap().unwrap(), "2");
        assert!(
            !has_followed || group.handle().term() == term,
            "a needless election"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_restarts_in_a_resting_group_learns_what_is_committed() {
    let wires = Wires::default();
    let mut nodes = at_rest(&wires).await;
    write_to_all(&nodes[0], "1").await;
    for group in &mut nodes[2] {
        group.shutdown().await;
    }
    until("a failover", || {
        leaders(&nodes[..2]).iter().sum::<usize>() == 6
    })
    .await;
    write_to_all(&nodes[0], "2").await;
    until("two nodes rest", || all_rest(&nodes[..2])).await;
    nodes[2] = wires.start_groups("c", GROUPS).await;
    // No read wakes the groups.
    let applied = |groups: &[RaftNode]| -> Vec<_> {
        groups.iter().map(|g| g.handle().state_hash()).collect()
    };
    until("the member has caught up", || {
        applied(&nodes[2]) == applied(&nodes[0])
    })
    .await;
    until("all rest", || leaders(&nodes) == [2; 3] && all_rest(&nodes)).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_of_an_earlier_release_keeps_getting_heartbeats() {
    let wires = Wires::default();
    let nodes = at_rest(&wires).await;
    let before = terms(&nodes[0]);
    guard(&wires.0).released.insert("c".to_owned());
    pass(SECOND).await;
    let sent = wires.traffic(5 * SECOND).await;
    // The four groups that others lead send 20 heartbeats a second to two members.
    assert!(sent[&RpcKind::RAFT_APPEND] > 700, "{sent:?}");
    assert_eq!(terms(&nodes[0]), before);
}
