//! Carries a group member's requests to the group coordinator, on this node or another.

use std::time::Duration;

use bytes::Bytes;
use rivven_consumer_groups::{GroupConnection, GroupError, MemberRequest, MemberResponse};
use rivven_core_types::{BoxFuture, NodeName, RpcKind};

use super::{Client, ClientError, routing, serve};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method, frame, malformed};

/// How often a request in flight checks whether the coordinator has moved.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The request is an encoded [`MemberRequest`].
pub(super) const GROUP: Method<Bytes, MemberResponse> =
    Method::new(RpcKind::CLIENT_GROUP, Codec::RAW, RESPONSE);
const RESPONSE: Codec<MemberResponse> = Codec {
    encode: |response| frame(Bytes::new(), response.encode().map_err(malformed)?),
    decode: |frame| MemberResponse::decode(&frame.body).map_err(malformed),
};

/// Lets a [`rivven_consumer_groups::GroupMember`] use the cluster's group coordinator, for an
/// application that wants assignments and offsets without a [`crate::Consumer`].
impl GroupConnection for Client {
    fn send(&self, request: MemberRequest) -> BoxFuture<'static, MemberResponse> {
        let node = self.node.clone();
        Box::pin(async move {
            tokio::select! {
                biased;
                // The error is not retriable, so the group member stops and drops its handle to the
                // node.
                () = node.lifecycle().stopped() => {
                    let reason = ClientError::Shutdown.to_string();
                    MemberResponse::refused(GroupError::InvalidRequest(reason))
                }
                response = route(&node, request) => response,
            }
        })
    }
}

async fn route(node: &ClusterCoordinator, request: MemberRequest) -> MemberResponse {
    let Some(coordinator) = find_coordinator(node).await else {
        return MemberResponse::unavailable("no group coordinator is elected");
    };
    if coordinator == node.config().node.name {
        return node.groups().serve(request).await;
    }
    let body = match request.encode() {
        Ok(body) => body,
        Err(e) => return MemberResponse::refused(GroupError::InvalidRequest(e.to_string())),
    };
    let call = GROUP.call(&*node.context().rpc(), &coordinator, &body, serve::MAX_WAIT);
    tokio::select! {
        biased;
        response = call => response.unwrap_or_else(|error| {
            MemberResponse::unavailable(routing::describe(&coordinator, &error))
        }),
        () = replaced(node, &coordinator) => {
            MemberResponse::unavailable(format!("{coordinator} is no longer the coordinator"))
        }
    }
}

/// Completes when a node other than `coordinator` coordinates the groups.
pub(super) async fn replaced(node: &ClusterCoordinator, coordinator: &NodeName) {
    tokio::time::sleep(RECHECK_INTERVAL).await;
    while (find_coordinator(node).await).is_none_or(|now| now == *coordinator) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

pub(super) async fn find_coordinator(node: &ClusterCoordinator) -> Option<NodeName> {
    let broker = node.group_coordinator().await?;
    Some(node.cluster_state().broker(broker)?.info.name.clone())
}
