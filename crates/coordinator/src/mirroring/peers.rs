//! Sends requests to other nodes, or to this one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{BoxFuture, BrokerId, Gather as _, RpcError};
use rivven_mirror::MirrorError;

use super::messages::{CoordinatorRequest, Gives, Request};
use super::shared::Result;
use crate::errands::{Message, send, send_to_coordinator};
use crate::node::ClusterCoordinator;

/// Sends each broker a request with its argument, all at once.
pub(super) async fn ask_each<Q, T: Message>(
    node: &ClusterCoordinator,
    request: fn(Q, Gives<T>) -> Request,
    arguments: BTreeMap<BrokerId, Q>,
    deadline: Duration,
) -> BTreeMap<BrokerId, Result<T>> {
    let deadline = node.config().raft.deadline(deadline);
    let ask = |(broker, argument)| async move {
        let response = send(node, broker, |to| request(argument, to), deadline).await;
        (broker, flattened(response))
    };
    join_all(arguments.into_iter().map(ask))
        .await
        .into_iter()
        .gather()
}

pub(super) fn ask_coordinator<'a, T: Message + 'a>(
    node: &'a ClusterCoordinator,
    request: impl FnOnce(Gives<T>) -> CoordinatorRequest,
) -> BoxFuture<'a, Result<T>> {
    let request = Request::Coordinator(request(Gives::default()));
    Box::pin(async move { flattened(send_to_coordinator(node, |_| request).await) })
}

fn flattened<T>(
    response: std::result::Result<std::result::Result<T, String>, RpcError>,
) -> Result<T> {
    response
        .map_err(MirrorError::new)?
        .map_err(MirrorError::new)
}
