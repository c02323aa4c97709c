//! `/placement/maintenance`: planned work on a node.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::{Balancing, CoordinatorError};
use rivven_cluster::types::{BrokerId, NodeName, PartitionState};

use super::Admin;
use super::names::Names;
use super::parameters::Parameters;
use super::reply::{Reply, done, json};

/// The deadline of a request to the controller. It is shorter than the timeouts of the admin port.
const DEADLINE: Duration = Duration::from_secs(4);

/// `POST /placement/maintenance?node=N&seconds=S`.
pub(super) async fn set(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (parameters, is_json) = Parameters::of_change(&uri, &["node", "seconds"])?;
    let name: NodeName = parameters.required("node")?;
    let seconds: u64 = parameters.required("seconds")?;
    let limit = (seconds > 0).then(|| Duration::from_secs(seconds));
    let node = &admin.coordinator;
    if let Err(error) = Balancing::of(node)
        .set_maintenance(&name, limit, DEADLINE)
        .await
    {
        let status = match error {
            CoordinatorError::InvalidRequest(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        return Err(Names::of(node).refusal(status, &error));
    }
    match limit {
        Some(_) => done(is_json, format!("{name} is in maintenance")),
        None => done(is_json, format!("{name} is not in maintenance")),
    }
}

/// `GET /placement/maintenance?node=N`.
pub(super) async fn show(State(admin): State<Admin>, uri: Uri) -> Reply {
    let name: NodeName = Parameters::lenient(&uri)?.required("node")?;
    let obstacle = Balancing::of(&admin.coordinator).stop_obstacle(&name).await;
    let state = admin.coordinator.cluster_state();
    let stopped = state.broker_by_name(&name).map_or(0, |broker| {
        let is_needed = |it: &&PartitionState| {
            let is_tight =
                |set: &[BrokerId]| set.contains(&broker.id) && set.len() <= it.effective_min_isr();
            is_tight(&it.isr)
                || state
                    .reassignment(&it.id)
                    .is_some_and(|moving| is_tight(&moving.target))
        };
        state.partitions_of(broker.id).filter(is_needed).count()
    });
    let voters = admin.coordinator.raft_status().voters;
    let stops_quorum = voters.len() <= 2 && voters.iter().any(|it| it.name == name);
    json(
        &serde_json::json!({"obstacle": obstacle, "stopped_partitions": stopped, "stops_quorum": stops_quorum}),
    )
}
