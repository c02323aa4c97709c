//! The admin port: probes, metrics, the status page with its API, and changes to the cluster.
//!
//! Liveness never depends on the cluster. Otherwise an orchestrator would kill the surviving nodes
//! when the quorum is lost. docs/admin-api.md lists the routes.

mod api;
mod cluster;
mod connections;
mod guard;
mod listing;
mod names;
mod page;
mod parameters;
mod placement;
mod plan;
mod probes;
mod reply;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::routing::{get, post};
use axum::{Router, middleware};
use rivven_cluster::coordinator::ClusterCoordinator;
use tokio::net::TcpListener;

use crate::health::Monitor;
use crate::telemetry::Exporter;
use reply::{Refusal, Reply, render};

/// The state that the admin port serves.
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    pub(crate) coordinator: ClusterCoordinator,
    pub(crate) metrics: Exporter,
    /// Whether the Kafka port is open.
    pub(crate) takes_clients: Arc<AtomicBool>,
    pub(crate) monitor: Monitor,
}

impl Admin {
    /// Serves requests until aborted.
    pub(crate) async fn serve(self, listener: TcpListener) {
        connections::serve(listener, self.router()).await;
    }

    fn router(self) -> Router {
        Router::new()
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(probes::readiness))
            .route("/status", get(probes::status))
            .route("/metrics", get(metrics))
            .route("/cluster", get(cluster::show))
            .route("/cluster/remove-node", post(cluster::remove_node))
            .route("/cluster/transfer", post(cluster::transfer))
            .route("/placement", get(placement::show))
            .route("/placement/plan", get(plan::show))
            .route("/placement/drain", post(placement::drain))
            .route("/placement/rebalance", post(placement::rebalance))
            .route("/placement/elect-preferred", post(placement::elect))
            .route("/placement/reassign", post(placement::reassign))
            .route("/placement/add-partitions", post(placement::add_partitions))
            .merge(api::routes().with_state(self.monitor.clone()))
            .merge(page::routes())
            .method_not_allowed_fallback(guard::wrong_method)
            .fallback(async || {
                Refusal::not_found(
                    "try /, /livez, /readyz, /status, /metrics, /cluster, /placement or /api/overview",
                )
            })
            .layer(middleware::from_fn(guard::check))
            .with_state(self)
    }
}

async fn metrics(State(admin): State<Admin>) -> Reply {
    let kind = [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    render(move || Ok((kind, admin.metrics.render()).into_response())).await
}
