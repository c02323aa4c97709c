//! Rolling upgrades of an application's types.

mod commands;
mod state;

use std::time::Instant;

use super::hosts::{Hosts, SECRET};
use crate::tests::support::DEADLINE;
use crate::{ProposeError, RemoteClient, ReplicatedState, TypedNode};

async fn start<S: ReplicatedState + Default>(
    hosts: &Hosts,
    node: &str,
    members: &str,
) -> TypedNode<S> {
    let builder = hosts.builder(node, members, &format!("{node}:1"), SECRET);
    builder.state(S::default()).start().await.unwrap()
}

/// Stops `node`, and starts its data directory with the build `S`.
async fn restart<S: ReplicatedState + Default>(
    hosts: &Hosts,
    mut node: TypedNode<impl ReplicatedState>,
) -> TypedNode<S> {
    node.shutdown().await;
    start(hosts, node.raft().client().name.as_str(), "").await
}

async fn connect<S>(hosts: &Hosts) -> RemoteClient<S> {
    let client = RemoteClient::connect("app", "a=a:1,b=b:1", hosts.host("app:1", SECRET));
    client.await.unwrap().with_deadline(DEADLINE)
}

/// Repeats `attempt` until it succeeds. Each attempt waits for a response of the group.
async fn eventually(mut attempt: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !attempt().await {
        assert!(began.elapsed() < DEADLINE);
    }
}

/// Makes `leader` lead. `others` are asked to hand over.
async fn elect(leader: &crate::RaftNode, others: &[&crate::RaftNode]) {
    eventually(async || {
        leader.ready(DEADLINE).await.unwrap();
        for other in others {
            drop(
                other
                    .handle()
                    .transfer_leadership(&leader.client().name)
                    .await,
            );
        }
        leader.ready(DEADLINE).await.is_ok() && leader.handle().is_leader()
    })
    .await;
}

/// Proposes once the group has a leader that responds.
async fn propose<S: ReplicatedState>(
    node: &TypedNode<S>,
    command: S::Command,
) -> Result<S::Output, ProposeError> {
    node.ready(DEADLINE).await.unwrap();
    node.client().with_deadline(DEADLINE).propose(command).await
}
