//! The balancer's tasks. The decisions are those of [`rivven_placement::balancer`], and
//! `controller/planner.rs` turns its plans into commands.
//!
//! | Module | Runs on | Job |
//! |:--|:--|:--|
//! | `vitals`, `reporter` | every node | Measure the node, and report to the controller |
//! | `copies` | every node | Lets a new replica fetch only if it fits on the disk |
//! | `triage` | the controller | Demotes slow nodes |
//! | `status`, `wording` | the controller | Explain what moves and what waits |

pub(crate) mod copies;
pub(crate) mod reporter;
mod status;
pub(crate) mod triage;
pub(crate) mod vitals;
mod wording;

use std::time::Duration;

use rivven_core_types::{NodeName, Reply, RpcError, RpcKind};

pub use self::status::{BalancerMove, BalancerStatus, BalancerWait, SlowNode};
use crate::error::CoordinatorError;
use crate::load::messages::Request;
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// The time between two reports of a node, unless its heartbeats are rare.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Asks what the balancer does. Its settings are the cluster configs `balancer.*`; change them with
/// [`ClusterCoordinator::alter_configs`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Balancing<'a>(&'a ClusterCoordinator);

impl<'a> Balancing<'a> {
    /// The balancer of the cluster of `node`.
    pub const fn of(node: &'a ClusterCoordinator) -> Self {
        Self(node)
    }

    /// Asks the controller what moves and why, which nodes are slow, and what waits. The call changes
    /// nothing, so it may be cancelled.
    ///
    /// # Errors
    /// [`CoordinatorError::NotYet`] if no controller has a quorum. [`CoordinatorError::Rpc`] if it does
    /// not respond within `deadline`, or runs a version before 0.1.6.
    pub async fn status(&self, deadline: Duration) -> Result<BalancerStatus, CoordinatorError> {
        let context = self.0.context();
        let (controller, _) =
            (context.rafts.metadata().leader()).ok_or(CoordinatorError::NotYet)?;
        if controller == *context.name() {
            let status = is_in_charge(self.0).then(|| status::of(self.0));
            return status.ok_or(CoordinatorError::NotYet);
        }
        Ok(call(self.0, &controller, &Request::Status, deadline).await?)
    }
}

/// A controller that is cut off from its voters knows nothing of what its successor does.
fn is_in_charge(node: &ClusterCoordinator) -> bool {
    let raft = node.context().rafts.metadata();
    raft.is_followed(node.config().session.timeout)
}

async fn call<T: serde::de::DeserializeOwned>(
    node: &ClusterCoordinator,
    peer: &NodeName,
    request: &Request,
    deadline: Duration,
) -> Result<T, RpcError> {
    let deadline = node.config().raft.deadline(deadline);
    let request = crate::messages::request(RpcKind::BALANCER, request, deadline)?;
    let response = node.context().rpc().call(peer, request).await?;
    crate::messages::decode(&response.meta)
}

/// Handles `BALANCER`.
pub(crate) fn handle(
    node: &ClusterCoordinator,
    sender: &NodeName,
    meta: &[u8],
) -> Result<Reply, RpcError> {
    let is_controller = node.context().rafts.metadata().is_leader();
    let response = match crate::messages::decode(meta)? {
        Request::Sizes(partitions) => crate::messages::response(&copies::sizes(node, &partitions)),
        _ if !is_controller => Err(RpcError::Refused("not the controller".to_owned())),
        Request::Status if !is_in_charge(node) => Err(RpcError::Refused("no quorum".to_owned())),
        Request::Status => crate::messages::response(&status::of(node)),
        Request::Report(report) => {
            lock(&node.inner.balancer.loads).record(
                node.now(),
                sender,
                *report,
                &node.cluster_state(),
            );
            crate::messages::response(&())
        }
    };
    Ok(Reply::Now(response))
}
