//! Election priorities.

use std::time::Duration;

use super::{ABC, NODES, Wires, pass, until};
use crate::tests::support::name;
use crate::{RaftNode, RpcKind};

async fn start(wires: &Wires, priorities: [u8; 3]) -> Vec<RaftNode> {
    let mut nodes = Vec::new();
    for (node, priority) in NODES.into_iter().zip(priorities) {
        let builder = wires.builder(node, ABC).election_priority(priority);
        nodes.push(builder.start().await.unwrap());
    }
    nodes
}

/// Waits until the node `at` leads, and checks that it stays the leader.
async fn settles_at(nodes: &[RaftNode], at: usize) {
    let handle = nodes[at].handle();
    until("the member leads", || handle.is_leader()).await;
    let term = handle.term();
    pass(Duration::from_secs(35)).await;
    assert!(handle.is_leader() && handle.term() == term);
}

#[tokio::test(start_paused = true)]
async fn the_running_member_with_the_highest_priority_leads() {
    let wires = Wires::default();
    let mut nodes = start(&wires, [1, 2, 3]).await;
    settles_at(&nodes, 2).await;
    nodes[2].shutdown().await;
    settles_at(&nodes, 1).await;
    let again = wires.builder("c", ABC).election_priority(3);
    nodes[2] = again.start().await.unwrap();
    settles_at(&nodes, 2).await;
    nodes[2].handle().set_election_priority(0);
    settles_at(&nodes, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_transfer_by_the_application_holds_and_the_preferred_member_can_be_removed() {
    let wires = Wires::default();
    let nodes = start(&wires, [0, 0, 9]).await;
    until("c leads", || nodes[2].handle().is_leader()).await;
    nodes[2]
        .handle()
        .transfer_leadership(&name("b"))
        .await
        .unwrap();
    settles_at(&nodes, 1).await;

    // The next election ends the exception.
    wires.silence("b");
    until("c leads", || nodes[2].handle().is_leader()).await;
    wires.heal();
    nodes[0].client().remove_member("c").await.unwrap();
    until("two voters", || {
        nodes[0].handle().status().voters.len() == 2
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_single_group_without_priorities_never_moves_its_leader() {
    let wires = Wires::default();
    let _nodes = start(&wires, [0; 3]).await;
    let sent = wires.traffic(Duration::from_secs(10)).await;
    assert!(sent.contains_key(&RpcKind::RAFT_APPEND));
    for kind in [RpcKind::RAFT_CLAIM, RpcKind::RAFT_REST, RpcKind::RAFT_STATE] {
        assert!(!sent.contains_key(&kind), "{sent:?}");
    }
}
