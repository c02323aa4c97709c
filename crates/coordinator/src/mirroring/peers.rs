//! Sends requests to other nodes, or to this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Lane, RpcError, RpcKind, RpcRequest, RpcResponse,
};
use serde::de::DeserializeOwned;

use super::messages::{self, CoordinatorRequest, Request};
use super::shared::Result;
use crate::node::{ClusterCoordinator, custody};

/// The deadline of an operator's request, which may need several calls to the source.
const OPERATOR_DEADLINE: Duration = Duration::from_secs(25);
/// How long such a request looks for the group coordinator.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(8);
const LOOKUP_PAUSE: Duration = Duration::from_millis(200);

type Response = std::result::Result<RpcResponse, RpcError>;

/// Serves a request on the data runtime, because the caller's may be the one that runs Raft. The work
/// ends when the caller or the node does.
pub(super) async fn ask_self(
    node: &ClusterCoordinator,
    request: Request,
    waited: Duration,
) -> Response {
    let (mut reply, response) = tokio::sync::oneshot::channel();
    let serving = super::serve(custody::unowned(Arc::clone(&node.inner)), request);
    node.lifecycle().spawn_data(async move {
        tokio::select! {
            biased;
            () = reply.closed() => {}
            served = serving => drop(reply.send(served)),
        }
    });
    let late = |_| RpcError::Timeout {
        peer: node.context().name().clone(),
        waited,
    };
    tokio::time::timeout(waited, response)
        .await
        .map_err(late)?
        .unwrap_or(Err(RpcError::Shutdown))
}

async fn send(
    node: &ClusterCoordinator,
    to: BrokerId,
    request: Request,
    deadline: Duration,
) -> Response {
    let peer = node.cluster_state().broker(to).map(|b| b.info.name.clone());
    let peer = peer.ok_or_else(|| RpcError::Refused(format!("broker {to} is unknown")))?;
    if peer == *node.context().name() {
        return ask_self(node, request, deadline).await;
    }
    let request = RpcRequest {
        kind: RpcKind::MIRROR,
        lane: Lane::Rpc,
        meta: Bytes::new(),
        body: messages::encode(&request)?,
        deadline,
    };
    node.context().rpc().call(&peer, request).await
}

/// Sends each broker its request, all at once.
pub(super) async fn ask_each<T: DeserializeOwned>(
    node: &ClusterCoordinator,
    requests: BTreeMap<BrokerId, Request>,
    deadline: Duration,
) -> BTreeMap<BrokerId, Result<T>> {
    let deadline = node.config().raft.deadline(deadline);
    let ask = |(to, request)| async move { (to, send(node, to, request, deadline).await) };
    let responses = join_all(requests.into_iter().map(ask)).await;
    responses
        .into_iter()
        .map(|(from, response)| (from, messages::result(response)))
        .collect()
}

pub(super) fn ask_coordinator<T: DeserializeOwned>(
    node: &ClusterCoordinator,
    request: CoordinatorRequest,
) -> BoxFuture<'_, Result<T>> {
    Box::pin(async move { messages::result(send_to_coordinator(node, request).await) })
}

async fn send_to_coordinator(node: &ClusterCoordinator, request: CoordinatorRequest) -> Response {
    let began = node.now();
    loop {
        let response = match node.group_coordinator().await {
            Some(to) => {
                let left = OPERATOR_DEADLINE.saturating_sub(node.now().since(began));
                send(node, to, Request::Coordinator(request.clone()), left).await
            }
            None => Err(RpcError::Refused(
                "this node knows no group coordinator".to_owned(),
            )),
        };
        if response.is_ok() || node.now().since(began) >= LOOKUP_DEADLINE {
            return response;
        }
        tokio::time::sleep(LOOKUP_PAUSE).await;
    }
}
