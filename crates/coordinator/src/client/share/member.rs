//! A member's identity, and the routing of its requests to this node or another.

use std::time::Duration;

use rivven_core_types::{Lane, NodeName, RpcError, TopicName};

use super::messages::{Call, Request, Response, SHARE};
use super::serve;
use crate::client::Client;
use crate::client::routing::NETWORK_SLACK;

/// The cause of a failure when an answer is of the wrong kind or length.
pub(super) const MISMATCH: &str = "the response does not match the request";

pub(super) struct Member {
    pub(super) client: Client,
    pub(super) group: String,
    pub(super) id: String,
    pub(super) topics: Vec<TopicName>,
}

impl Member {
    pub(super) fn new(client: Client, group: &str, topics: Vec<TopicName>) -> Self {
        let entropy = &client.node.ports().entropy;
        Self {
            id: format!("{:016x}{:016x}", entropy.next_u64(), entropy.next_u64()),
            client,
            group: group.to_owned(),
            topics,
        }
    }

    /// Sends one request. The node `to` may take up to `wait` to respond.
    pub(super) async fn send(
        &self,
        to: &NodeName,
        call: Call,
        wait: Duration,
    ) -> Result<Response, RpcError> {
        let lane = match call {
            Call::Heartbeat { .. } => Lane::Rpc,
            _ => Lane::Bulk,
        };
        let request = Request {
            group: self.group.clone(),
            member: self.id.clone(),
            call,
        };
        let node = &self.client.node;
        if to == node.context().name() {
            return Ok(serve::respond(node, to, request).await);
        }
        let rpc = node.context().rpc();
        SHARE
            .on(lane)
            .call(&*rpc, to, &request, wait + NETWORK_SLACK)
            .await
    }
}
