//! The admin port: probes, metrics, the status page with its API, and changes to the cluster.
//!
//! Liveness never depends on the cluster. Otherwise an orchestrator would kill the surviving nodes
//! when the quorum is lost. `routes.rs` declares the routes.

mod access;
mod api;
mod balancer;
mod bucket;
mod cluster;
mod connections;
mod details;
mod guard;
mod hosts;
mod in_sync;
mod listing;
mod maintenance;
mod mirrors;
mod names;
mod page;
mod parameters;
mod passwords;
mod placement;
mod plan;
mod probes;
mod records;
mod replication_factor;
mod reply;
mod routes;
mod security;
mod sites;
#[cfg(test)]
mod tests;
mod time_lag;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_kafka::security::SecurityState;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::config::AdminAccess;
use crate::telemetry::Exporter;
use access::Gate;
#[cfg(feature = "fuzzing")]
pub(crate) use access::decode_basic;
use connections::Port;
use guard::Guard;
use rivven_health::Monitor;
use sites::Sites;

const LOG: &str = "rivven_node::admin";

/// The state that the admin port serves.
#[derive(Clone, Debug)]
pub(crate) struct Admin {
    pub(crate) coordinator: ClusterCoordinator,
    pub(crate) metrics: Exporter,
    /// Whether the Kafka port is open.
    pub(crate) takes_clients: Arc<AtomicBool>,
    pub(crate) caught_up: in_sync::CaughtUp,
    pub(crate) monitor: Monitor,
    pub(crate) access: AdminAccess,
    /// The data runtime.
    pub(crate) data: Handle,
}

impl Admin {
    /// Serves requests until aborted. Spawn it on the control runtime.
    pub(crate) async fn serve(self, listener: TcpListener) {
        let (coordinator, tls) = (self.coordinator.clone(), self.access.tls.clone());
        let is_loaded = Arc::new(AtomicBool::new(false));
        let guard = self.guard(&listener, Arc::clone(&is_loaded));
        let routes = routes::reads(Handle::current()).into_iter();
        let add = |router: Router<Self>, (path, handler)| router.route(path, handler);
        let router = routes.chain(routes::changes()).fold(Router::new(), add);
        let has_tls = tls.is_some();
        let port = Port::new(guard.protect(router.with_state(self)), tls);
        let load = async {
            coordinator.wait_for_security().await;
            is_loaded.store(true, Ordering::Release);
        };
        let serve = async {
            if !has_tls {
                port.serve(listener).await;
            } else if let Err(error) = serve_on_own_thread(port, listener).await {
                tracing::error!(target: LOG, %error, "cannot serve the admin port");
            }
        };
        tokio::join!(load, serve);
    }

    fn guard(&self, listener: &TcpListener, is_loaded: Arc<AtomicBool>) -> Guard {
        let mut own_hosts = self.access.own_hosts.clone();
        own_hosts.push(rustix::system::uname().nodename().to_string_lossy().into());
        let sites = Sites {
            has_tls: self.access.tls.is_some(),
            is_loopback: listener.local_addr().is_ok_and(|a| a.ip().is_loopback()),
            own_hosts,
            allowed_hosts: self.access.allowed_hosts.clone(),
        };
        let coordinator = self.coordinator.clone();
        let gate = Gate::new(&self.access, move || {
            let current = || SecurityState::clone(&coordinator.security());
            is_loaded.load(Ordering::Acquire).then(current)
        });
        Guard { sites, gate }
    }
}

/// Serves `port` until the future is dropped. TLS handshakes then delay neither Raft and SWIM on
/// the control runtime nor the Kafka clients on the data runtime.
async fn serve_on_own_thread(port: Port, listener: TcpListener) -> io::Result<()> {
    let listener = listener.into_std()?;
    let (mut done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("rivven-admin".to_owned());
    thread.spawn(move || {
        let serve = async {
            let listener = TcpListener::from_std(listener)?;
            tokio::select! {
                () = port.serve(listener) => {}
                () = done.closed() => {}
            }
            Ok(())
        };
        let runtime = Builder::new_current_thread().enable_all().build();
        let outcome = runtime.and_then(|runtime| runtime.block_on(serve));
        drop(done.send(outcome));
    })?;
    // The thread has panicked if it sends nothing. The job's runner must learn of that.
    let outcome = result.await;
    outcome.unwrap_or_else(|lost| std::panic::resume_unwind(Box::new(lost)))
}
