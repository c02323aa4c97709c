//! Reports how far a node has started, and what it is waiting for.

use std::time::Duration;

use rivven_core_types::{Address, FencedState, NodeName};
use rivven_metadata::{BrokerRecord, LevelRange};

use super::ClusterCoordinator;
use crate::error::CoordinatorError;

/// How often a waiting caller checks again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CoordinatorState {
    /// The node is not yet a member of a cluster.
    Starting,
    /// The node is a member, but its broker is not active: it is unregistered, fenced, or has lost
    /// contact with the controller.
    Joining,
    /// The broker is active, and another node is the controller.
    Follower,
    /// The broker is active, and this node is the controller (the leader of the metadata Raft group).
    Leader,
    /// The node is shutting down and hands over its leaderships.
    Leaving,
    /// The node no longer takes part in the cluster after a shutdown.
    Stopped,
    /// The node has failed permanently. [`ClusterCoordinator::watch_failure`] has the cause.
    Failed,
}

impl ClusterCoordinator {
    /// Returns the lifecycle state of this node.
    pub fn state(&self) -> CoordinatorState {
        let inner = &self.inner;
        if inner.lifecycle.is_stopped() {
            CoordinatorState::Stopped
        } else if inner.lifecycle.is_leaving() {
            CoordinatorState::Leaving
        } else if inner.lifecycle.failure().is_some() {
            CoordinatorState::Failed
        } else if !inner.context.rafts.metadata().is_initialized() {
            CoordinatorState::Starting
        } else if !self.session().is_active() {
            CoordinatorState::Joining
        } else if inner.context.rafts.metadata().is_leader() {
            CoordinatorState::Leader
        } else {
            CoordinatorState::Follower
        }
    }

    /// Waits until this node can serve requests: the cluster has a controller and a group coordinator,
    /// and this broker is registered and active.
    ///
    /// In a newly formed cluster it also waits until all founding brokers are active, so that a topic
    /// can be placed on all of them. After a restart or a join it does not wait for other brokers,
    /// since some may be down. Use [`Self::wait_for_brokers`] for that.
    ///
    /// # Errors
    /// [`CoordinatorError::NotReady`] after `timeout`, with the peers that the node waits for and why.
    /// The node keeps trying, so the call can be repeated. [`CoordinatorError::Failed`] and
    /// [`CoordinatorError::Shutdown`] are returned at once.
    ///
    /// If no call has succeeded, a failed or cancelled one makes the node stop with its last handle.
    pub async fn ready(&self, timeout: Duration) -> Result<(), CoordinatorError> {
        self.wait_for_brokers(1, timeout).await
    }

    /// Like [`Self::ready`], and also waits until at least `count` brokers are active.
    pub async fn wait_for_brokers(
        &self,
        count: usize,
        timeout: Duration,
    ) -> Result<(), CoordinatorError> {
        self.owner.iter().for_each(|owner| owner.awaits_readiness());
        let wait = async {
            loop {
                self.check_running()?;
                if self.waiting_for(count).is_empty() && self.group_coordinator().await.is_some() {
                    self.inner.bootstrapper.forget_founders();
                    self.owner.iter().for_each(|owner| owner.saw_readiness());
                    return Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if let Ok(outcome) = tokio::time::timeout(timeout, wait).await {
            return outcome;
        }
        self.check_running()?;
        let mut reasons = self.waiting_for(count);
        if reasons.is_empty() {
            reasons.push("no coordinator of the consumer groups is known".to_owned());
        }
        Err(CoordinatorError::NotReady {
            name: self.inner.context.name().clone(),
            timeout,
            reasons,
        })
    }

    fn check_running(&self) -> Result<(), CoordinatorError> {
        if let Some(cause) = self.inner.lifecycle.failure() {
            return Err(CoordinatorError::Failed(cause));
        }
        match self.state() {
            CoordinatorState::Leaving | CoordinatorState::Stopped => {
                Err(CoordinatorError::Shutdown)
            }
            _ => Ok(()),
        }
    }

    /// Describes the first step of start-up that is incomplete. Empty if there is none.
    fn waiting_for(&self, brokers: usize) -> Vec<String> {
        let inner = &self.inner;
        if !inner.context.rafts.metadata().is_initialized() {
            let mut reasons = vec!["it is not in a cluster yet".to_owned()];
            reasons.extend(inner.bootstrapper.waiting_for());
            return reasons;
        }
        let Some(reason) = self.why_inactive() else {
            return self.inactive_brokers(brokers);
        };
        let mut reasons = vec![reason];
        reasons.extend(inner.generations.unresponsive_peers());
        reasons
    }

    /// What this node waits for, if it is not in a cluster yet.
    pub(crate) fn why_not_joined(&self) -> Option<Vec<String>> {
        let is_member = self.context().rafts.metadata().is_initialized();
        (!is_member).then(|| self.inner.bootstrapper.waiting_for())
    }

    pub(crate) fn awaited_by_restore(&self) -> Vec<NodeName> {
        self.inner.generations.restore().awaited()
    }

    pub(crate) fn seeds_awaited_by_restore(&self) -> Vec<Address> {
        self.inner.generations.restore().awaited_seeds()
    }

    /// Why this member's broker is not active, if it is not.
    pub(crate) fn why_inactive(&self) -> Option<String> {
        let inner = &self.inner;
        if let Some(reason) = inner.generations.quarantine_reason() {
            return Some(reason);
        }
        let (status, session, state) = (self.raft_status(), self.session(), self.cluster_state());
        let voters: Vec<_> = status.voters.iter().map(|v| v.name.as_str()).collect();
        let majority = format!("a majority of the voters [{}]", voters.join(", "));
        let Some(controller) = &status.leader else {
            return Some(format!("no controller is elected, which needs {majority}"));
        };
        let Some(local) = session.local else {
            let build = state.check_build(inner.context.name(), LevelRange::SUPPORTED);
            return Some(match build {
                Err(rejection) => format!("the cluster rejects its registration: {rejection}"),
                Ok(()) => format!(
                    "it is not registered with the controller {controller}, which needs {majority} \
                     and the recovery of the local logs"
                ),
            });
        };
        if session.is_lost {
            return Some(format!(
                "the controller {controller} does not respond to heartbeats; it needs {majority}"
            ));
        }
        (session.fenced || !state.is_active(local.id)).then(|| {
            format!(
                "the controller {controller} keeps it fenced until it has the current metadata and a \
                 working disk"
            )
        })
    }

    /// Describes the inactive brokers among those that formed the cluster. If there are none but
    /// fewer than `count` brokers are active, describes all inactive brokers.
    fn inactive_brokers(&self, count: usize) -> Vec<String> {
        let state = self.cluster_state();
        let describe = |name: &NodeName| match state.broker_by_name(name) {
            None => Some(format!("{name} has not registered")),
            Some(b) if b.is_active() || b.state == FencedState::Removed => None,
            Some(b) => Some(format!("{name} ({}) is fenced", b.info.cluster_addr)),
        };
        let founders = self.inner.bootstrapper.founders();
        let mut reasons: Vec<_> = founders.iter().filter_map(describe).collect();
        let active = state.brokers().filter(|b| b.is_active()).count();
        if reasons.is_empty() && active < count {
            reasons.push(format!("{active} of {count} brokers are active"));
            let inactive = |broker: &BrokerRecord| describe(&broker.info.name);
            reasons.extend(state.brokers().filter_map(inactive));
        }
        reasons
    }
}
