//! The requests of a subject that runs partly on the partitions' leaders and partly on the group coordinator.
//! A request to this node is served like one to any other.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{Committer, Epoch, GroupId, OffsetToCommit, Op, Request, Response};
use rivven_core_types::{
    BoxFuture, BrokerId, Reply, RpcError, RpcKind, RpcRequest, RpcResponse, limits,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::node::jobs::Runner;
use crate::node::{ClusterCoordinator, custody};
use crate::peers::{Codec, Method, Returns};

const MAX_BYTES: usize = limits::MAX_RPC_FRAME_BYTES - limits::MAX_RPC_META_BYTES;
/// The deadline of an operator's request, which may need several calls outside the cluster.
pub(crate) const OPERATOR_DEADLINE: Duration = Duration::from_secs(25);
/// How long such a request looks for the group coordinator.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(8);
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);
/// The most offsets in one commit. They fit into a command even with the longest metadata.
pub(crate) const OFFSETS_PER_COMMIT: usize = 512;

pub(crate) type Answer = Result<RpcResponse, RpcError>;

/// The body of a request.
pub(crate) trait Errand:
    Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
    const KIND: RpcKind;

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer>;
}

/// A response.
pub(crate) trait Message: Serialize + DeserializeOwned + Send {}

impl<T: Serialize + DeserializeOwned + Send> Message for T {}

const fn method<E: Errand, A: Message>() -> Method<E, A> {
    Method::new(
        E::KIND,
        Codec::body::<MAX_BYTES>(),
        Codec::body::<MAX_BYTES>(),
    )
}

pub(crate) fn answer<A: Message>(_: Returns<A>, message: &A) -> Answer {
    (Codec::body::<MAX_BYTES>().encode)(message)
}

/// Handles a peer's request.
pub(crate) fn handle<E: Errand>(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let errand = method::<E, ()>().read(request)?;
    let deadline = request.deadline;
    Ok(Reply::Later(Box::pin(async move {
        serve(&node, errand, deadline).await
    })))
}

/// Serves a request on the data runtime, because the caller's may be the one that runs Raft. The work
/// ends when the caller or the node does.
async fn serve(node: &ClusterCoordinator, errand: impl Errand, waited: Duration) -> Answer {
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

pub(crate) async fn ask_self<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    errand: impl FnOnce(Returns<A>) -> E,
    deadline: Duration,
) -> Result<A, RpcError> {
    method::<E, A>().result(&serve(node, errand(PhantomData), deadline).await?)
}

pub(crate) async fn send<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    to: BrokerId,
    errand: impl FnOnce(Returns<A>) -> E,
    deadline: Duration,
) -> Result<A, RpcError> {
    let peer = node.cluster_state().broker(to).map(|b| b.info.name.clone());
    let peer = peer.ok_or_else(|| RpcError::Refused(format!("broker {to} is unknown")))?;
    if peer == *node.context().name() {
        return ask_self(node, errand, deadline).await;
    }
    let rpc = node.context().rpc();
    method()
        .call(&*rpc, &peer, &errand(PhantomData), deadline)
        .await
}

pub(crate) async fn send_to_coordinator<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    errand: impl FnOnce(Returns<A>) -> E,
) -> Result<A, RpcError> {
    let errand = errand(PhantomData);
    let began = node.now();
    loop {
        let answer = match node.group_coordinator().await {
            Some(to) => {
                let left = OPERATOR_DEADLINE.saturating_sub(node.now().since(began));
                send(node, to, |_| errand.clone(), left).await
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
    match node
        .groups()
        .call(Request::Propose(Op::Commit {
            group,
            by,
            offsets: offsets.to_vec(),
        }))
        .await
    {
        Response::Done(result) => result.map_err(|error| error.to_string()),
        other => Err(format!("unexpected answer {other:?}")),
    }
}
