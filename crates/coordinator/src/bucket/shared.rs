//! The access of this module's parts to the node.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, PartitionId};
use rivven_metadata::{ClusterState, MetadataLevel};
use rivven_tiered_log::service::Memory;

use super::BucketError;
use crate::ClusterCoordinator;

pub(super) type Result<T> = std::result::Result<T, BucketError>;

/// The deadline of a change to the metadata, the groups or a log.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);

pub(super) fn failed(reason: impl ToString) -> BucketError {
    BucketError::Failed(reason.to_string())
}

pub(super) fn refused(reason: impl ToString) -> BucketError {
    BucketError::Refused(reason.to_string())
}

pub(super) fn memory(node: &ClusterCoordinator) -> &Memory {
    node.inner.extensions.get()
}

/// Waits until this node's metadata meets a condition.
pub(super) async fn wait_until(
    node: &ClusterCoordinator,
    holds: impl Fn(Arc<ClusterState>) -> bool,
) {
    let mut states = node.watch_cluster_state();
    while !holds(node.cluster_state()) {
        if states.changed().await.is_err() {
            // The node is stopping, and drops the caller.
            std::future::pending::<()>().await;
        }
    }
}

/// Whether no node runs release 0.1.7 any more.
pub(super) fn is_upgraded(state: &ClusterState) -> bool {
    state.level() >= MetadataLevel::FOURTEENTH
}

/// Metadata that has all that was committed before the call.
pub(super) fn current(node: &ClusterCoordinator) -> BoxFuture<'_, Result<Arc<ClusterState>>> {
    Box::pin(async move {
        let waited = tokio::time::timeout(DEADLINE, node.wait_for_metadata()).await;
        waited.map_err(|_| failed("this node reaches no controller"))?;
        Ok(node.cluster_state())
    })
}

/// A partition as an operator knows it.
pub(super) fn named(state: &ClusterState, id: PartitionId) -> String {
    state.topic_by_id(&id.topic).map_or_else(
        || id.to_string(),
        |topic| format!("{}-{}", topic.name, id.index),
    )
}
