//! Sends requests to other nodes, or to this one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{BoxFuture, BrokerId};
use serde::de::DeserializeOwned;

use super::messages::{self, CoordinatorRequest, Request};
use super::shared::Result;
use crate::errands::{send, send_to_coordinator};
use crate::node::ClusterCoordinator;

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
    Box::pin(async move {
        messages::result(send_to_coordinator(node, Request::Coordinator(request)).await)
    })
}
