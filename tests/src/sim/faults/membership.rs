//! Membership changes. An uninitialized node joins as a learner. Another node is drained, stopped
//! and removed, and a learner becomes a voter in its place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_coordinator::{ClusterNode, MemberRole};
use rivven_core_types::{NodeName, Rng};
use tokio::time::timeout;

use super::lifecycle::{crash, start};
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;

/// How long one request may take.
const DEADLINE: Duration = Duration::from_secs(5);
/// How long a node may take to drain before the removal is abandoned.
const DRAIN_MILLIS: u64 = 60_000;
/// The expected number of voters.
const VOTERS: usize = 3;

/// Changes the members of a cluster that has one node more than it needs.
pub(crate) struct MembershipChanger {
    ctx: Arc<RunContext>,
    rng: Rng,
}

impl MembershipChanger {
    pub(crate) fn new(ctx: Arc<RunContext>) -> Self {
        Self {
            rng: ctx.fork_rng(),
            ctx,
        }
    }

    /// Runs until the faults have ended, and finishes the change that is in progress then.
    pub(crate) async fn run(mut self) {
        loop {
            let pause = 2_000 + self.rng.below(15_000);
            tokio::time::sleep(Duration::from_millis(pause)).await;
            if self.is_over() {
                return;
            }
            let (out, nodes) = {
                let cluster = self.ctx.cluster();
                let out = cluster.nodes.iter().position(|node| !node.in_service);
                (out, u64::try_from(cluster.nodes.len()).unwrap_or(1))
            };
            match out {
                Some(n) => self.join(n).await,
                None => {
                    let n = usize::try_from(self.rng.below(nodes)).unwrap_or(0);
                    self.leave(n).await;
                }
            }
        }
    }

    fn is_over(&self) -> bool {
        self.ctx.healing.load(Ordering::Relaxed)
    }

    async fn join(&mut self, n: usize) {
        self.ctx.cluster().enlist(n);
        self.ctx.log(format!("node {} joins", n + 1));
        start(&self.ctx, n).await;
        while !self.is_over() && !self.is_member(n) {
            // The operator waits until the node has joined before requesting anything else.
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.ctx.mark(Mark::NodeJoined);
        if let Ok(name) = name_of(n) {
            // A node that was a member before is still marked as draining.
            self.stop_draining(&name).await;
        }
    }

    /// Drains, stops and removes a node.
    async fn leave(&mut self, n: usize) {
        let Ok(name) = name_of(n) else { return };
        self.ctx.log(format!("node {} is to leave", n + 1));
        if !self.drain(&name).await {
            self.stop_draining(&name).await;
            return;
        }
        while !self.may_stop_for_good(n) {
            if self.is_over() {
                return self.stop_draining(&name).await;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let votes = self.votes(&name);
        self.ctx.cluster().nodes[n].in_service = false;
        crash(&self.ctx, n, false);
        while self.ctx.violation().is_none() {
            if let Some(node) = self.random_node() {
                let asked = node.coordinator.remove_node(name.clone(), false, DEADLINE);
                if let Ok(Ok(())) = timeout(DEADLINE, asked).await {
                    break;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.ctx.log(format!("node {} is removed", n + 1));
        self.drain_late_replicas(&name).await;
        self.ctx.mark(Mark::NodeLeft);
        if votes {
            while self.ctx.violation().is_none() {
                if self.voters() >= VOTERS {
                    self.ctx.mark(Mark::VoterReplaced);
                    return;
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// Whether the cluster can do without node `n` now.
    fn may_stop_for_good(&self, n: usize) -> bool {
        let Some(lost) = self.ctx.node_with_lost_data() else {
            return true;
        };
        // With another restored voter, two of three would have lost their Raft logs.
        if lost != n {
            return false;
        }
        // The other nodes may have been restored too, and then they wait for this one.
        let running = self.ctx.running();
        let mut others = running.iter().filter(|node| node.number != n);
        others.any(|node| node.coordinator.health().is_active)
    }

    /// Returns whether the node was drained in time.
    async fn drain(&mut self, name: &NodeName) -> bool {
        let until = self.ctx.millis() + DRAIN_MILLIS;
        let mut asked = false;
        while self.ctx.millis() < until && !self.is_over() {
            if let Some(node) = self.random_node() {
                if !asked {
                    let draining = node.coordinator.set_draining(name, true, DEADLINE);
                    asked = matches!(timeout(DEADLINE, draining).await, Ok(Ok(())));
                } else if is_empty(&node, name) {
                    return true;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        false
    }

    /// Moves away replicas that a delayed request assigned to the removed node after it was
    /// drained.
    async fn drain_late_replicas(&mut self, name: &NodeName) {
        while self.ctx.violation().is_none() {
            let running = self.ctx.running();
            if !running.is_empty() && running.iter().all(|node| is_empty(node, name)) {
                return;
            }
            if let Some(node) = self.random_node() {
                let draining = node.coordinator.set_draining(name, true, DEADLINE);
                drop(timeout(DEADLINE, draining).await);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Ends the draining of a node.
    async fn stop_draining(&mut self, name: &NodeName) {
        let until = self.ctx.millis() + DRAIN_MILLIS;
        while self.ctx.millis() < until && self.ctx.violation().is_none() {
            if let Some(node) = self.random_node() {
                let stays = node.coordinator.set_draining(name, false, DEADLINE);
                if let Ok(Ok(())) = timeout(DEADLINE, stays).await {
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    fn votes(&mut self, name: &NodeName) -> bool {
        let mut members = self.members().into_iter();
        members.any(|node| node.name == *name && is_voter(&node))
    }

    /// Whether the node is a member and has registered.
    fn is_member(&mut self, n: usize) -> bool {
        let name = name_of(n);
        let mut members = self.members().into_iter();
        members
            .any(|node| name.as_ref() == Ok(&node.name) && has_role(&node) && node.broker.is_some())
    }

    fn voters(&mut self) -> usize {
        self.members().iter().filter(|node| is_voter(node)).count()
    }

    /// The members of the cluster, according to a random node.
    fn members(&mut self) -> Vec<ClusterNode> {
        let asked = self.random_node();
        let nodes = asked.and_then(|node| node.coordinator.nodes().ok());
        nodes.unwrap_or_default()
    }

    fn random_node(&mut self) -> Option<Node> {
        let mut running = self.ctx.running();
        let count = u64::try_from(running.len()).unwrap_or(0);
        if count == 0 {
            return None;
        }
        let at = usize::try_from(self.rng.below(count)).unwrap_or(0);
        Some(running.swap_remove(at))
    }
}

/// Whether the node is a member. Former brokers stay listed, without a role.
const fn has_role(node: &ClusterNode) -> bool {
    !matches!(node.role, MemberRole::None)
}

const fn is_voter(node: &ClusterNode) -> bool {
    matches!(node.role, MemberRole::Voter | MemberRole::Leader)
}

/// Whether a node is gone for good and may still count as a voter.
pub(super) fn is_voter_gone(ctx: &RunContext) -> bool {
    let is_any_out = ctx.cluster().nodes.iter().any(|node| !node.in_service);
    is_any_out && (ctx.running().is_empty() || !is_membership_settled(ctx))
}

/// Whether every node lists three voters and no node that has left.
pub(crate) fn is_membership_settled(ctx: &RunContext) -> bool {
    let running = ctx.running();
    let cluster = ctx.cluster();
    let is_left = |node: &ClusterNode| {
        let nodes = cluster.nodes.iter().enumerate();
        let mut left = nodes.filter(|(_, known)| !known.in_service);
        has_role(node) && left.any(|(n, _)| name_of(n).is_ok_and(|name| name == node.name))
    };
    running.iter().all(|node| {
        let members = node.coordinator.nodes().unwrap_or_default();
        members.iter().filter(|node| is_voter(node)).count() >= VOTERS
            && !members.iter().any(is_left)
    })
}

/// Whether `node` reports that `name` is draining and has no replicas left.
fn is_empty(node: &Node, name: &NodeName) -> bool {
    let status = node.coordinator.placement_status();
    let mut draining = status.draining.into_iter();
    draining.any(|(drained, replicas)| drained == *name && replicas == 0)
}

fn name_of(n: usize) -> Result<NodeName, rivven_core_types::InvalidId> {
    NodeName::new(format!("node-{}", n + 1))
}
