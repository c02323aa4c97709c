//! The requests of a subject that runs partly on the partitions' leaders and partly on the group coordinator.
//! A request to this node is served like one to any other.

use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{Committer, Epoch, GroupId, OffsetToCommit, Op, Request, Response};
use rivven_core_types::{BoxFuture, BrokerId, Reply, RpcError, RpcKind, RpcRequest, RpcResponse};

use crate::node::jobs::Runner;
use crate::node::{ClusterCoordinator, custody};
use crate::peers::{Codec, Method};

/// The deadline of an operator's request, which may need several calls outside the cluster.
pub(crate) const OPERATOR_DEADLINE: Duration = Duration::from_secs(25);
/// How long such a request looks for the group coordinator.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(8);
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);
/// The most offsets in one commit. They fit into a command even with the longest metadata.
pub(crate) const OFFSETS_PER_COMMIT: usize = 512;

pub(crate) type Answer = Result<RpcResponse, RpcError>;

/// The body of a request.
pub(crate) trait Errand: Clone + Send + Sync + 'static {
    const KIND: RpcKind;
    const CODEC: Codec<Self>;

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer>;
}

/// Handles a peer's request.
pub(crate) fn handle<E: Errand>(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let errand = Method::new(E::KIND, E::CODEC, Codec::EMPTY).read(request)?;
    let deadline = request.deadline;
    Ok(Reply::Later(Box::pin(async move {
        serve(&node, errand, deadline).await
    })))
}

/// Serves a request on the data runtime, because the caller's may be the one that runs Raft. The work
/// ends when the caller or the node does.
pub(crate) async fn serve(
    node: &ClusterCoordinator,
    errand: impl Errand,
    waited: Duration,
) -> Answer {
    let (mut reply, response) = tokio::sync::oneshot::channel();
    let serving = errand.serve(custody::unowned(Arc::clone(&node.inner)));
    Runner::data(node).spawn(Box::pin(async move {
        tokio::select! {
            biased;
            () = reply.closed() => {}
            served = serving => drop(reply.send(served)),
        }
    }));
    let late = |_| RpcError::Timeout {
        peer: node.context().name().clone(),
        waited,
    };
    tokio::time::timeout(waited, response)
        .await
        .map_err(late)?
        .unwrap_or(Err(RpcError::Shutdown))
}

/// Sends a request to a broker, which may be this one.
pub(crate) async fn call<E: Errand, A>(
    node: &ClusterCoordinator,
    to: BrokerId,
    errand: E,
    response: Codec<A>,
    deadline: Duration,
) -> Result<A, RpcError> {
    let method = Method::new(E::KIND, E::CODEC, response);
    let peer = node.cluster_state().broker(to).map(|b| b.info.name.clone());
    let peer = peer.ok_or_else(|| RpcError::Refused(format!("broker {to} is unknown")))?;
    if peer == *node.context().name() {
        return method.result(&serve(node, errand, deadline).await?);
    }
    let rpc = node.context().rpc();
    method.call(&*rpc, &peer, &errand, deadline).await
}

/// Like [`call`], to the group coordinator. It retries during an election.
pub(crate) async fn call_coordinator<E: Errand, A>(
    node: &ClusterCoordinator,
    errand: E,
    response: Codec<A>,
) -> Result<A, RpcError> {
    let began = node.now();
    loop {
        let answer = match node.group_coordinator().await {
            Some(to) => {
                let left = OPERATOR_DEADLINE.saturating_sub(node.now().since(began));
                call(node, to, errand.clone(), response, left).await
            }
            None => Err(RpcError::Refused(
                "this node knows no group coordinator".to_owned(),
            )),
        };
        if answer.is_ok() || node.now().since(began) >= LOOKUP_DEADLINE {
            return answer;
        }
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
}

/// Commits offsets on the group coordinator, which takes them only if the group has no members.
pub(crate) async fn commit_offsets(
    node: &ClusterCoordinator,
    group: &str,
    offsets: &[OffsetToCommit],
) -> Result<(), String> {
    let by = Committer {
        member: None,
        instance: None,
        epoch: Epoch::LEAVE,
    };
    let group = GroupId::new(group).map_err(|error| error.to_string())?;
    let offsets = offsets.to_vec();
    propose_to_groups(node, Op::Commit { group, by, offsets }).await
}

/// Commits a change to a consumer group, on the group coordinator.
pub(crate) async fn propose_to_groups(node: &ClusterCoordinator, op: Op) -> Result<(), String> {
    match node.groups().call(Request::Propose(op)).await {
        Response::Done(result) => result.map_err(|error| error.to_string()),
        other => Err(format!("unexpected answer {other:?}")),
    }
}
