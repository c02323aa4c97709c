//! Sends requests to other nodes, or to this one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{BrokerId, Bytes, Gather as _, RpcError};
use rivven_mirror::MirrorError;

use crate::host::Node;
use crate::messages::{CoordinatorRequest, Gives, Message, Request, decode, encode};
use crate::shared::Result;

/// Sends each broker a request with its argument, all at once.
pub(crate) async fn ask_each<Q, T: Message>(
    node: &Node,
    request: fn(Q, Gives<T>) -> Request,
    arguments: BTreeMap<BrokerId, Q>,
    deadline: Duration,
) -> BTreeMap<BrokerId, Result<T>> {
    let deadline = node.deadline(deadline);
    let ask = |(broker, argument)| async move {
        let request = request(argument, Gives::default());
        let response = async { node.send(broker, encode(&request)?, deadline).await };
        (broker, result(response.await))
    };
    join_all(arguments.into_iter().map(ask))
        .await
        .into_iter()
        .gather()
}

pub(crate) async fn ask_coordinator<T: Message>(
    node: &Node,
    request: impl FnOnce(Gives<T>) -> CoordinatorRequest,
) -> Result<T> {
    let request = Request::Coordinator(request(Gives::default()));
    let body = encode(&request).map_err(MirrorError::new)?;
    result(node.send_to_coordinator(body).await)
}

fn result<T: Message>(response: std::result::Result<Bytes, RpcError>) -> Result<T> {
    response
        .and_then(|body| decode::<std::result::Result<T, String>>(&body))
        .map_err(MirrorError::new)?
        .map_err(MirrorError::new)
}
