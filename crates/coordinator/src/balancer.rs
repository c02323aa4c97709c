//! The balancer's tasks. The decisions are those of [`rivven_placement::balancer`], and
//! `controller/planner.rs` turns its plans into commands.
//!
//! | Module | Runs on | Job |
//! |:--|:--|:--|
//! | `vitals`, `reporter` | every node | Measure the node, and report to the controller |
//! | `copies` | every node | Lets a new replica fetch only if it fits on the disk |
//! | `triage` | the controller | Demotes slow nodes |
//! | `feeding` | every node | Finds out that a leader cannot feed its followers |
//! | `maintenance` | any node | Begins and ends planned work on a node |
//! | `status`, `wording` | the controller | Explain what moves and what waits |

pub(crate) mod copies;
pub(crate) mod feeding;
mod maintenance;
pub(crate) mod reporter;
mod status;
pub(crate) mod triage;
pub(crate) mod vitals;
mod wording;

use std::marker::PhantomData;
use std::time::Duration;

use rivven_core_types::{
    BrokerId, LeaderEpoch, LogIndex, NodeName, PartitionId, Reply, RpcError, RpcKind, RpcRequest,
};
use rivven_placement::{Goals, Plan};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::status::{BalancerMove, BalancerStatus, BalancerWait, SlowNode};
use crate::controller::layout::rebalance_plan;
use crate::error::CoordinatorError;
use crate::load::messages::{Report, Sizes};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method, Returns};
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

    /// Returns the plan that a rebalance would follow now. Only the controller knows the sizes of the
    /// logs, so another node goes by the numbers of replicas alone. Planning a large cluster is slow:
    /// call this on a thread that may block.
    pub fn rebalance_plan(&self) -> Plan {
        let state = self.0.cluster_state();
        let goals = Goals::of(&self.0.config().placement);
        rebalance_plan(&state, &goals, &self.0.log_sizes().snapshot(&state, 0))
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
        Ok(call(self.0, &controller, Request::Status, deadline).await?)
    }
}

/// A controller that is cut off from its voters knows nothing of what its successor does.
fn is_in_charge(node: &ClusterCoordinator) -> bool {
    let raft = node.context().rafts.metadata();
    raft.is_followed(node.config().session.timeout)
}

#[derive(Serialize, Deserialize)]
enum Request {
    /// To the controller.
    Report(Box<Report>, Returns<()>),
    /// To the controller.
    Status(Returns<BalancerStatus>),
    /// To the leader of these partitions.
    Sizes(Vec<PartitionId>, Returns<Sizes>),
    /// To the controller. This and the following ones need metadata level 16.
    Maintenance(BrokerId, Option<Duration>, Returns<LogIndex>),
    /// From a leader to a follower that lags in this partition.
    FollowsWell(PartitionId, LeaderEpoch, Returns<bool>),
    /// From a leader that cannot feed its followers to the controller.
    Starves(Returns<()>),
    /// To any node, for a large response.
    Sample(Returns<Vec<u8>>),
    /// From a leader to a node that does not follow it.
    GetsSample(Returns<bool>),
}

const fn method<A: Serialize + DeserializeOwned>(_: Returns<A>) -> Method<Request, A> {
    Method::new(RpcKind::BALANCER, Codec::META, Codec::META)
}

async fn call<A: Serialize + DeserializeOwned>(
    node: &ClusterCoordinator,
    peer: &NodeName,
    request: impl FnOnce(Returns<A>) -> Request,
    deadline: Duration,
) -> Result<A, RpcError> {
    let deadline = node.config().raft.deadline(deadline);
    let rpc = node.context().rpc();
    method(PhantomData)
        .call(&*rpc, peer, &request(PhantomData), deadline)
        .await
}

/// Handles `BALANCER`.
pub(crate) fn handle(
    node: &ClusterCoordinator,
    sender: &NodeName,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let is_controller = node.context().rafts.metadata().is_leader();
    match crate::peers::decode(&request.meta)? {
        Request::Sizes(ids, returns) => Ok(method(returns).reply(&copies::sizes(node, &ids))),
        Request::Sample(returns) => Ok(method(returns).reply(&feeding::sample())),
        Request::FollowsWell(partition, epoch, returns) => {
            let node = node.clone();
            let leader = sender.clone();
            Ok(method(returns).reply_later(async move {
                Ok(feeding::follows_well(&node, &leader, partition, epoch).await)
            }))
        }
        Request::GetsSample(returns) => {
            let node = node.clone();
            let leader = sender.clone();
            Ok(method(returns)
                .reply_later(async move { Ok(feeding::gets_sample(&node, &leader).await) }))
        }
        _ if !is_controller => Err(RpcError::Refused("not the controller".to_owned())),
        Request::Status(_) if !is_in_charge(node) => Err(RpcError::Refused("no quorum".to_owned())),
        Request::Status(returns) => Ok(method(returns).reply(&status::of(node))),
        Request::Maintenance(broker, limit, returns) => {
            let node = node.clone();
            let deadline = request.deadline;
            Ok(method(returns)
                .reply_later(async move { maintenance::set(&node, broker, limit, deadline).await }))
        }
        Request::Starves(returns) => {
            feeding::note(node, sender);
            Ok(method(returns).reply(&()))
        }
        Request::Report(report, returns) => {
            let state = node.cluster_state();
            lock(&node.inner.balancer.loads).record(node.now(), sender, *report, &state);
            Ok(method(returns).reply(&()))
        }
    }
}
