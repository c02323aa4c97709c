//! Every route of the admin port, and the right that a request needs.

use axum::extract::State;
use axum::http::Method;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use axum::routing::{MethodRouter, get, post};
use rivven_kafka::security::Operation;
use tokio::runtime::Handle;

use super::reply::{Reply, render};
use super::{Admin, api, cluster, guard, page, placement, plan, probes, replication_factor};

/// The paths that need no right.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// A right on the cluster resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    Describe,
    Alter,
}

impl Right {
    /// The right that a request needs; `None` for a probe.
    ///
    /// It does not depend on the routes below, so a new route, an unknown path and an unknown method
    /// are all protected.
    pub(super) fn needed(method: &Method, path: &str) -> Option<Self> {
        match *method {
            Method::GET | Method::HEAD if PROBES.contains(&path) => None,
            Method::GET | Method::HEAD => Some(Self::Describe),
            _ => Some(Self::Alter),
        }
    }
}

impl From<Right> for Operation {
    fn from(right: Right) -> Self {
        match right {
            Right::Describe => Self::Describe,
            Right::Alter => Self::Alter,
        }
    }
}

/// A path with its handler.
pub(super) type Route = (&'static str, MethodRouter<Admin>);

/// The routes for GET and HEAD. They must change nothing. `control` is the control runtime.
pub(super) fn reads(control: Handle) -> Vec<Route> {
    let mut routes = vec![
        ("/livez", get(move || probes::liveness(control))),
        ("/readyz", get(probes::readiness)),
        ("/status", get(probes::status)),
        ("/metrics", get(metrics)),
        ("/cluster", get(cluster::show)),
        ("/placement", get(placement::show)),
        ("/placement/plan", get(plan::show)),
        ("/placement/replicas", get(replication_factor::show)),
        ("/api/whoami", get(guard::whoami)),
    ];
    routes.extend(api::routes());
    routes.extend(page::routes());
    routes
}

/// The routes for POST.
pub(super) fn changes() -> Vec<Route> {
    vec![
        ("/cluster/remove-node", post(cluster::remove_node)),
        ("/cluster/transfer", post(cluster::transfer)),
        ("/placement/drain", post(placement::drain)),
        ("/placement/rebalance", post(placement::rebalance)),
        ("/placement/elect-preferred", post(placement::elect)),
        ("/placement/reassign", post(placement::reassign)),
        ("/placement/add-partitions", post(placement::add_partitions)),
        ("/placement/set-replicas", post(replication_factor::set)),
    ]
}

async fn metrics(State(admin): State<Admin>) -> Reply {
    let kind = [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    admin.monitor.current().await;
    render(move || Ok((kind, admin.metrics.render()).into_response())).await
}
