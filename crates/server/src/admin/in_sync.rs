//! `/readyz?in_sync=true`: the readiness by which a supervisor may go on to stop the next node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::IntoResponse as _;
use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::types::BrokerId;

use super::parameters::Parameters;
use super::reply::{Reply, internal};
use super::{Admin, probes};

/// Remembers whether this process has caught up once.
#[derive(Clone, Debug, Default)]
pub(crate) struct CaughtUp(Arc<AtomicBool>);

impl CaughtUp {
    /// Whether the check passes. A controller that falls behind later still passes, so that lagging
    /// replicas on all nodes cannot take every node out of a load balancer.
    fn passes(&self, is_in_sync: bool, is_controller: bool) -> bool {
        let was_in_sync = self.0.fetch_or(is_in_sync, Ordering::Relaxed);
        is_in_sync || (was_in_sync && is_controller)
    }
}

/// `GET /readyz`. With `in_sync=true`, the node's replicas must also be in their ISRs.
pub(super) async fn readiness(State(admin): State<Admin>, uri: Uri) -> Reply {
    let wants_in_sync = Parameters::lenient(&uri)?.optional("in_sync")?;
    let (status, text) = probes::readiness(State(admin.clone())).await;
    if wants_in_sync != Some(true) {
        return Ok((status, text).into_response());
    }
    let node = admin.coordinator.clone();
    // The check reads every partition of this node, so it stays off the thread of Raft and SWIM.
    let is_in_sync = admin.data.spawn_blocking(move || is_in_sync(&node)).await;
    let (leader, own) = (
        admin.coordinator.raft_status().leader,
        &admin.coordinator.config().node.name,
    );
    let is_controller = leader.as_ref() == Some(own);
    let (status, mark) =
        match (admin.caught_up).passes(is_in_sync.map_err(internal)?, is_controller) {
            true => (status, '+'),
            false => (StatusCode::SERVICE_UNAVAILABLE, '-'),
        };
    Ok((status, format!("{text}[{mark}] replicas in sync\n")).into_response())
}

fn is_in_sync(node: &ClusterCoordinator) -> bool {
    let (state, Some(own)) = (node.cluster_state(), node.session().local) else {
        return false;
    };
    // Metadata from before this registration shows the ISRs of the previous process.
    let record = state.broker(own.id);
    let is_current = record.is_some_and(|r| r.node_epoch == own.node_epoch && r.is_active());
    is_current
        && state.partitions_of(own.id).all(|partition| {
            let moving = state.reassignment(&partition.id);
            let settled = moving.map_or(&partition.replicas, |moving| &moving.original);
            !lags(own.id, settled, &partition.isr)
        })
}

/// Whether a partition misses the replica `own`. A new replica of a reassignment is not missed yet.
/// With an empty ISR, the partition has no leader to catch up with.
fn lags(own: BrokerId, settled: &[BrokerId], isr: &[BrokerId]) -> bool {
    settled.contains(&own) && !isr.is_empty() && !isr.contains(&own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_settled_replica_of_a_partition_with_a_leader_lags() {
        let [own, other] = [1, 2].map(BrokerId::new);
        assert!(lags(own, &[own, other], &[other]));
        assert!(!lags(own, &[own, other], &[own]));
        assert!(!lags(own, &[own, other], &[]));
        assert!(!lags(own, &[other], &[other]));
    }

    #[test]
    fn a_controller_may_lag_only_after_it_has_caught_up() {
        let caught_up = CaughtUp::default();
        let as_controller = |is_in_sync| caught_up.passes(is_in_sync, true);
        assert_eq!([false, true, false].map(as_controller), [false, true, true]);
        let as_follower = |is_in_sync| caught_up.passes(is_in_sync, false);
        assert_eq!([false, true].map(as_follower), [false, true]);
    }
}
