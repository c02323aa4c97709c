//! `/livez`, `/readyz` and `/status`: the state of this node.

use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::http::StatusCode;
use rivven_cluster::coordinator::HealthState;
use rivven_cluster::metadata::MetadataLevel;
use rivven_cluster::types::{BrokerId, NodeEpoch};
use rivven_health::model::{Staleness, Verdict};
use serde::Serialize;
use tokio::runtime::Handle;

use super::Admin;
use super::reply::{Reply, json, render};

/// `GET /livez`. The control runtime responds, so the probe fails if Raft's thread is stuck.
pub(super) async fn liveness(control: Handle) -> Result<&'static str, StatusCode> {
    let response = control.spawn(async { "ok\n" }).await;
    response.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}

/// `GET /readyz`. It needs no login, so it holds only fixed text: no name, count or address. It does
/// not queue behind other responses that are being rendered.
pub(super) async fn readiness(State(admin): State<Admin>) -> (StatusCode, String) {
    let health = admin.coordinator.health();
    let session = admin.coordinator.session();
    let has_failed = admin.coordinator.watch_failure().borrow().is_some();
    let checks = [
        ("controller known", health.has_controller),
        ("registered", session.local.is_some()),
        ("not fenced", !session.fenced),
        (
            "clients served",
            admin.takes_clients.load(Ordering::Relaxed),
        ),
        ("logs sound", health.failed_local_logs == 0),
        ("no failure", !has_failed),
    ];
    let lines = checks.map(|(name, ok)| format!("[{}] {name}\n", if ok { '+' } else { '-' }));
    if checks.iter().all(|(_, ok)| *ok) {
        (StatusCode::OK, lines.concat())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, lines.concat())
    }
}

/// Why this node's metadata may be out of date.
///
/// The monitor notices a lost quorum first. Its view can be one refresh old, so the coordinator
/// decides when the view of a starting node becomes current.
pub(super) fn staleness(admin: &Admin) -> Option<Staleness> {
    let known = admin.monitor.snapshot().overview().stale.clone();
    let known = known.filter(|_| !admin.monitor.is_on_demand());
    if admin.coordinator.health().has_controller {
        return known.filter(|stale| stale.since_ms.is_some());
    }
    Some(
        known.unwrap_or_else(|| Staleness::new("it has no contact with a quorum".to_owned(), None)),
    )
}

#[derive(Serialize)]
struct Status {
    node: String,
    broker: Option<BrokerId>,
    node_epoch: Option<NodeEpoch>,
    cluster: Option<String>,
    health: Verdict,
    controller: Option<String>,
    term: u64,
    applied: u64,
    metadata_hash: String,
    brokers: usize,
    active_brokers: usize,
    topics: usize,
    partitions: usize,
    offline_partitions: usize,
    under_replicated_partitions: usize,
    under_min_isr_partitions: usize,
    fenced: bool,
    metadata_level: MetadataLevel,
    levels: Option<[MetadataLevel; 2]>,
    stale: Option<Staleness>,
}

/// `GET /status`.
pub(super) async fn status(State(admin): State<Admin>) -> Reply {
    render(move || {
        let coordinator = &admin.coordinator;
        let (health, raft) = (coordinator.health(), coordinator.raft_status());
        let state = coordinator.cluster_state();
        let local = coordinator.session().local;
        let levels = local.map(|local| state.levels_of(local.id));
        let stale = staleness(&admin);
        json(&Status {
            node: coordinator.config().node.name.to_string(),
            broker: local.map(|local| local.id),
            node_epoch: local.map(|local| local.node_epoch),
            cluster: state.cluster_id().map(|id| id.to_string()),
            health: match health.state {
                _ if stale.is_some() => Verdict::Unhealthy,
                HealthState::Healthy => Verdict::Healthy,
                HealthState::Degraded => Verdict::Degraded,
                HealthState::Unhealthy => Verdict::Unhealthy,
            },
            controller: raft.leader.map(|leader| leader.to_string()),
            term: raft.term.get(),
            applied: state.applied().get(),
            metadata_hash: format!("{:016x}", state.hash()),
            brokers: health.node_count,
            active_brokers: health.healthy_nodes,
            topics: health.topic_count,
            partitions: health.partition_count,
            offline_partitions: health.offline_partitions,
            under_replicated_partitions: health.under_replicated_partitions,
            under_min_isr_partitions: health.under_min_isr_partitions,
            fenced: !health.is_active,
            metadata_level: state.level(),
            levels: levels.map(|levels| [levels.min, levels.max]),
            stale,
        })
    })
    .await
}
