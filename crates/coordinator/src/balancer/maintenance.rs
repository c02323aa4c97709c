//! Planned work on a node. The rebalancer moves its leaderships, and `triage` those of the Raft groups.

use std::time::Duration;

use rivven_core_types::{BrokerId, FencedState, LogIndex, NodeName, RpcError, UnixMillis};
use rivven_metadata::{BalancerCommand, ClusterState, Command, MetadataLevel};

use super::{Balancing, Request, call};
use crate::controller::names::Names;
use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
use crate::node::stop_turn::StopTurn;

/// The longest maintenance. Its node's partitions lack a replica for so long if an operator forgets it.
const MAX_LIMIT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

impl Balancing<'_> {
    /// Puts a node into maintenance for `limit` from now, or ends that with `None`. The node hands over what it
    /// leads, and its replicas are not repaired meanwhile. Ask [`Self::stop_obstacle`] before you stop it.
    ///
    /// # Errors
    /// [`CoordinatorError::InvalidRequest`] for an unknown node, a limit above 7 days, or a metadata level below 16.
    /// After any other error, or a cancellation, the change may still take effect. Retrying is safe.
    pub async fn set_maintenance(
        &self,
        name: &NodeName,
        limit: Option<Duration>,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let node = self.0;
        let invalid = |reason: &str| Err(CoordinatorError::InvalidRequest(reason.to_owned()));
        let broker = node.broker_named(name)?;
        let state = node.cluster_state();
        if state
            .broker(broker)
            .is_some_and(|it| it.state == FencedState::Removed)
        {
            return invalid("that node has been removed");
        }
        if limit > Some(MAX_LIMIT) {
            return invalid("a maintenance lasts at most 7 days; repeat the command to extend it");
        }
        if state.level() < MetadataLevel::SIXTEENTH {
            return invalid(
                "maintenance needs metadata level 16; until all nodes are upgraded, pause the balancer instead",
            );
        }
        let raft = node.context().rafts.metadata();
        let (controller, _) = raft.leader().ok_or(CoordinatorError::NotYet)?;
        let index = if controller == *node.context().name() {
            set(node, broker, limit, deadline).await?
        } else {
            call(
                node,
                &controller,
                |returns| Request::Maintenance(broker, limit, returns),
                deadline,
            )
            .await?
        };
        raft.wait_applied(index, deadline).await?;
        Ok(())
    }

    /// Says why a node in maintenance should not stop yet, according to this node's metadata: it has something to hand
    /// over, or a partition or the quorum needs it. The other nodes in maintenance count as stopped.
    pub async fn stop_obstacle(&self, name: &NodeName) -> Option<String> {
        let node = self.0;
        let coordinator = node.group_coordinator().await;
        let state = node.cluster_state();
        let Some(broker) = state
            .broker_by_name(name)
            .filter(|it| state.is_in_maintenance(it.id))
        else {
            return Some("it is not in maintenance".to_owned());
        };
        if let Err(need) = StopTurn::of(node).check_maintenance(&state, broker) {
            return Some(need);
        }
        let mut led = state
            .partitions_of(broker.id)
            .filter(|it| it.leader == Some(broker.id));
        if let Some(partition) = led.find(|it| it.isr.len() > 1) {
            return Some(format!(
                "it still leads {}",
                Names(&state).partition(&partition.id)
            ));
        }
        let has_successor = node.raft_status().voters.len() > 1;
        for (role, holder) in [
            ("controller", node.controller()),
            ("group coordinator", coordinator),
        ] {
            if has_successor && holder.is_none_or(|holder| holder == broker.id) {
                return Some(format!("no other node is the {role} yet"));
            }
        }
        None
    }
}

/// Runs on the controller, so that one clock begins and ends a maintenance.
pub(super) async fn set(
    node: &ClusterCoordinator,
    broker: BrokerId,
    limit: Option<Duration>,
    deadline: Duration,
) -> Result<LogIndex, RpcError> {
    let now = node.ports().clock.wall();
    let millis = limit.map(|limit| i64::try_from(limit.as_millis()).unwrap_or(i64::MAX));
    let until = millis.map(|millis| UnixMillis(now.0.saturating_add(millis)));
    let command = Command::Balance(BalancerCommand::SetMaintenance { broker, until });
    match node.proposer().commit(&command, deadline).await {
        Ok(committed) => Ok(committed.index),
        Err(error) => Err(RpcError::Refused(error.to_string())),
    }
}

/// The brokers in maintenance, each with the time that it has left.
pub(super) fn times_left(
    node: &ClusterCoordinator,
    state: &ClusterState,
) -> Vec<(BrokerId, Duration)> {
    let now = node.ports().clock.wall();
    let left = |until: UnixMillis| {
        Duration::from_millis(u64::try_from(until.0.saturating_sub(now.0)).unwrap_or(0))
    };
    state
        .maintenance()
        .map(|(broker, until)| (broker, left(until)))
        .collect()
}
