//! Sends the bucket's requests, each with the type of its response.

use std::marker::PhantomData;
use std::time::Duration;

use rivven_core_types::{BrokerId, RpcError, limits};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::errands::{self, Answer, Errand};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Returns};

const MAX_BYTES: usize = limits::MAX_RPC_FRAME_BYTES - limits::MAX_RPC_META_BYTES;

/// A request or a response.
pub(super) trait Message: Serialize + DeserializeOwned + Send {}

impl<T: Serialize + DeserializeOwned + Send> Message for T {}

pub(super) const fn codec<T: Message>() -> Codec<T> {
    Codec::body::<MAX_BYTES>()
}

pub(super) fn answer<A: Message>(_: Returns<A>, message: &A) -> Answer {
    (codec().encode)(message)
}

pub(super) async fn ask_self<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    errand: impl FnOnce(Returns<A>) -> E,
    deadline: Duration,
) -> Result<A, RpcError> {
    let response = errands::serve(node, errand(PhantomData), deadline).await?;
    (codec().decode)(&response)
}

pub(super) async fn send<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    to: BrokerId,
    errand: impl FnOnce(Returns<A>) -> E,
    deadline: Duration,
) -> Result<A, RpcError> {
    errands::call(node, to, errand(PhantomData), codec(), deadline).await
}

pub(super) async fn send_to_coordinator<E: Errand, A: Message>(
    node: &ClusterCoordinator,
    errand: impl FnOnce(Returns<A>) -> E,
) -> Result<A, RpcError> {
    errands::call_coordinator(node, errand(PhantomData), codec()).await
}
