//! Operator requests that drain brokers, rebalance replicas and elect preferred leaders.

use std::time::Duration;

use rivven_core_types::{BrokerId, NodeName, PartitionId, limits};
use rivven_metadata::{BrokerRecord, Command, CommandResult, PlacementCommand};
use rivven_placement::{Goals, Plan};

use crate::controller::layout::{led_by_another, plan_for, still_draining};
use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;

/// The progress of draining, rebalancing and reassignments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementStatus {
    /// The draining brokers, each with the number of replicas that it still has.
    pub draining: Vec<(NodeName, usize)>,
    /// Whether a rebalance is in progress.
    pub rebalancing: bool,
    /// Number of partitions with a reassignment in progress.
    pub reassigning: usize,
    /// Number of partitions below their min ISR. The controller moves only those of their replicas
    /// that are out of sync.
    pub under_min_isr: usize,
    /// Number of partitions whose preferred replica is in sync but is not the leader.
    pub not_preferred: usize,
}

impl ClusterCoordinator {
    /// Plans for `goals` by the numbers of replicas, without executing the plan. A drain follows such
    /// a plan, and a rebalance follows [`crate::Balancing::rebalance_plan`]. Only the
    /// controller knows log sizes, so on other nodes the plan has no byte counts. Planning a large
    /// cluster is slow: call this on a thread that may block.
    pub fn placement_plan(&self, goals: &Goals) -> Plan {
        let state = self.cluster_state();
        plan_for(&state, goals, &self.log_sizes().snapshot(&state, 0))
    }

    /// The progress of draining and rebalancing.
    pub fn placement_status(&self) -> PlacementStatus {
        let state = self.cluster_state();
        let replicas = |broker: BrokerId| state.partitions_of(broker).count();
        let draining = state.draining().filter_map(|id| state.broker(*id));
        PlacementStatus {
            draining: draining
                .map(|b| (b.info.name.clone(), replicas(b.id)))
                .collect(),
            rebalancing: state.is_rebalancing(),
            reassigning: state.reassignments().count(),
            under_min_isr: state.partitions().filter(|p| p.is_under_min_isr()).count(),
            not_preferred: led_by_another(&state).count(),
        }
    }

    /// Whether no draining broker has replicas left.
    pub fn is_drained(&self) -> bool {
        still_draining(&self.cluster_state()).is_empty()
    }

    /// Starts or stops draining a broker. The controller moves its replicas to other brokers in the
    /// background. If the broker is fenced, its replicas count as lost, and their replacements are
    /// copied from the other replicas.
    ///
    /// # Errors
    /// [`CoordinatorError::InvalidRequest`] if no broker has this name. Nothing changed.
    pub async fn set_draining(
        &self,
        name: &NodeName,
        draining: bool,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let broker = self.broker_named(name)?;
        let command = PlacementCommand::SetDraining { broker, draining };
        self.place(command, deadline).await.map(drop)
    }

    /// Starts or stops a rebalance of replicas and leaders. Moves in progress are completed either
    /// way.
    ///
    /// # Errors
    /// After [`CoordinatorError::Propose`] the command may still be applied. Retrying is safe.
    pub async fn rebalance(
        &self,
        rebalancing: bool,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let command = PlacementCommand::SetRebalancing { rebalancing };
        self.place(command, deadline).await.map(drop)
    }

    /// Elects the preferred replica of every partition where it is in sync. Returns the number of
    /// leader changes.
    ///
    /// # Errors
    /// After [`CoordinatorError::Propose`] the command may still be applied. Retrying is safe.
    pub async fn elect_preferred(&self, deadline: Duration) -> Result<u32, CoordinatorError> {
        let state = self.cluster_state();
        let partitions: Vec<PartitionId> = led_by_another(&state)
            .map(|partition| partition.id)
            .take(limits::MAX_PARTITIONS_PER_REQUEST)
            .collect();
        if partitions.is_empty() {
            return Ok(0);
        }
        let command = PlacementCommand::ElectPreferred { partitions };
        self.place(command, deadline).await
    }

    pub(crate) fn broker_named(&self, name: &NodeName) -> Result<BrokerId, CoordinatorError> {
        let state = self.cluster_state();
        let found = state.broker_by_name(name).map(|broker| broker.id);
        found.ok_or_else(|| {
            let known: Vec<&str> = state.brokers().map(broker_name).collect();
            let known = known.join(", ");
            CoordinatorError::InvalidRequest(format!(
                "no node is called {name}; there are: {known}"
            ))
        })
    }

    pub(crate) async fn place(
        &self,
        command: PlacementCommand,
        deadline: Duration,
    ) -> Result<u32, CoordinatorError> {
        let command = Command::Place(command);
        let committed = self.proposer().commit(&command, deadline).await?;
        match committed.result {
            CommandResult::Placed { partitions_changed } => Ok(partitions_changed),
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }
}

fn broker_name(broker: &BrokerRecord) -> &str {
    broker.info.name.as_str()
}
