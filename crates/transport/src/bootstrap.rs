//! The rule that a peer without a cluster id may send a cluster member only bootstrap requests:
//! those that form or join a cluster.

use rivven_core_types::{ClusterId, PeerIdentity, Reply, RpcError, RpcHandler, RpcRequest};

/// Passes `request` to `handler`, unless this node has a cluster id, `peer` has none, and the
/// request is not a bootstrap request. Every path from the network to a handler goes through this
/// function.
///
/// `local_cluster` is called only for a peer without a cluster id, so requests from cluster members
/// do not take the lock that guards this node's id.
pub(crate) fn handle_if_allowed(
    handler: &dyn RpcHandler,
    local_cluster: impl FnOnce() -> Option<ClusterId>,
    peer: &PeerIdentity,
    request: RpcRequest,
) -> Reply {
    if peer.cluster.is_none()
        && !request.kind.is_bootstrap()
        && let Some(cluster) = local_cluster()
    {
        return Reply::Now(Err(RpcError::Refused(format!(
            "{} has no cluster id, so a member of cluster {cluster} accepts only bootstrap requests \
             from it, not {:?}",
            peer.name, request.kind
        ))));
    }
    handler.handle(peer, request)
}
