//! Emits an audit event when a node joins the cluster or is removed from it.

use std::collections::BTreeMap;

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{Address, BrokerId, FencedState, Gather as _, NodeName};
use rivven_kafka::audit::TARGET;

/// A node that comes back after its removal has a new id.
type Members = BTreeMap<BrokerId, (NodeName, Address)>;

/// Follows the metadata until aborted. Every node emits the events, so the record of a member does
/// not depend on that member's own log.
pub(crate) async fn audit_members(coordinator: ClusterCoordinator) {
    // The log that a restarting node replays has been audited before.
    coordinator.wait_for_metadata().await;
    let mut states = coordinator.watch_cluster_state();
    let mut known = members(&coordinator.cluster_state());
    while states.changed().await.is_ok() {
        let current = members(&coordinator.cluster_state());
        emit("remove_member", &known, &current);
        emit("join_member", &current, &known);
        known = current;
    }
}

fn members(state: &ClusterState) -> Members {
    let brokers = state.brokers().filter(|b| b.state != FencedState::Removed);
    brokers
        .map(|b| (b.id, (b.info.name.clone(), b.info.cluster_addr.clone())))
        .gather()
}

/// Emits `operation` for each of `members` that `others` lacks.
fn emit(operation: &str, members: &Members, others: &Members) {
    for (id, (name, address)) in members.iter().filter(|(id, _)| !others.contains_key(id)) {
        tracing::info!(
            target: TARGET,
            event = "change",
            operation,
            resource = format!("Node:{name}"),
            outcome = "succeeded",
            detail = format!("broker {id} at {address}"),
        );
    }
}
