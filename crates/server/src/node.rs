//! Assembles a node: two runtimes, the coordinator, the Kafka port, the admin port and signal
//! handling.

mod certificates;
mod checks;
mod client_ports;
mod lifecycle;
mod reload;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rivven_cluster::coordinator::mirroring::Mirroring;
use rivven_cluster::coordinator::{ClusterCoordinator, Jobs};
use rivven_cluster::metrics::PrometheusHandle;
use rivven_cluster::transport::TransportRuntimes;
use rivven_cluster::types::{Address, BoxFuture};
use rivven_health::{ClientPort, Monitor};
use rivven_kafka::Traffic;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;

use self::certificates::Certificates;
use self::client_ports::ClientPorts;
use crate::admin::Admin;
use crate::config::Loaded;
use crate::error::NodeError;
use crate::incidents::INCIDENTS;
use crate::telemetry::{self, AuditLog, Exporter};

const LOG: &str = "rivven_node::node";

/// How long tasks may take to end after the shutdown.
const RUNTIME_GRACE: Duration = Duration::from_secs(2);

/// Runs a node until it receives a stop signal or fails permanently.
pub(crate) fn run(
    loaded: Loaded,
    metrics: PrometheusHandle,
    audit: &AuditLog,
) -> Result<(), NodeError> {
    let [control, data] = loaded.resolved.runtimes().map_err(NodeError::Runtime)?;
    let outcome = control.block_on(serve(loaded, metrics, audit, data.handle()));
    data.shutdown_timeout(RUNTIME_GRACE);
    control.shutdown_timeout(RUNTIME_GRACE);
    outcome
}

/// Runs on the control runtime.
async fn serve(
    mut loaded: Loaded,
    metrics: PrometheusHandle,
    audit: &AuditLog,
    data: &Handle,
) -> Result<(), NodeError> {
    let mut stop = StopSignals::install()?;
    let hangup = signal(SignalKind::hangup()).map_err(NodeError::Runtime)?;
    let mut tasks = JoinSet::new();
    // Boxed, so that tokio's task code is compiled once for all of them.
    let mut spawn = |task: BoxFuture<'static, ()>| drop(tasks.spawn(task));
    spawn(Box::pin(telemetry::report_suppressed_lines()));
    loaded.fit_open_files();
    let lifecycle = loaded.lifecycle();
    let (settings, cluster_ca) = (loaded.shared_settings(), loaded.cluster_ca_file());
    let (mut resolved, access) = (loaded.resolved, loaded.access);
    let admin_listener = match &resolved.admin_listen {
        Some(address) => Some(listen(resolve(address).await?).await?),
        None => None,
    };
    let client_ports = ClientPorts::reserve(access.clone()).await?;
    let client_port = client_ports.registered();
    // SIGHUP reloads them too, so the node must not poll them itself.
    let secrets = resolved.secrets.take();
    let name = &resolved.coordinator.node.name;
    let certificates = Certificates::new(&access, name, &mut resolved.security);
    let started = resolved.clone().start(TransportRuntimes {
        control: Handle::current(),
        data: data.clone(),
    });
    let coordinator = started.await.map_err(NodeError::of_start)?;
    let jobs = || Jobs::of(&coordinator);
    let vital = |name, job| Jobs::run_vital(&coordinator, name, job);
    let check = move || loaded.restart.clone().watch(INCIDENTS.clone());
    spawn(jobs().run("the check of the configuration files", check));
    Mirroring::of(&coordinator).start(Arc::new(crate::mirror_source::open));
    if let Some(bucket) = loaded.bucket {
        rivven_coordinator::bucket::Bucket::of(&coordinator).start(bucket);
    }
    if let Some(tokens) = access.tokens.clone() {
        let data_dir = resolved.coordinator.data_dir.clone();
        let reported = jobs();
        let count = crate::metrics::keys_read;
        let read = move || {
            tokens
                .clone()
                .keep_current(data_dir.clone(), count, reported.clone())
        };
        // It ends with that runtime.
        data.spawn(jobs().run(crate::oauth::JOB, read));
    }
    let takes_clients = Arc::new(AtomicBool::new(false));
    let traffic = Traffic::default();
    let admin_listen = admin_listener.as_ref().and_then(|l| l.local_addr().ok());
    let announce = client_ports.announce(&coordinator, admin_listen)?;
    spawn(vital("the report of the open ports", Box::pin(announce)));
    let node = coordinator.clone();
    spawn(jobs().run("the audit of members", move || {
        telemetry::audit_members(node.clone())
    }));
    let monitor = monitor(&coordinator, client_port, traffic.clone())
        .with_listeners(client_ports.described(cluster_ca.as_deref()))
        .with_settings(settings)
        .with_incidents(INCIDENTS.clone());
    let diagnosis = monitor.clone();
    spawn(jobs().run("the diagnosis", move || diagnosis.clone().run()));
    let sources = (coordinator.clone(), metrics.clone(), traffic.clone());
    spawn(jobs().run("the update of the metrics", move || {
        let (node, metrics, traffic) = sources.clone();
        telemetry::feed(node, metrics, traffic)
    }));
    let files = (certificates, audit.clone());
    let reload = reload::run(
        hangup,
        secrets,
        resolved.security,
        files,
        coordinator.clone(),
    );
    spawn(vital("the handling of SIGHUP", Box::pin(reload)));
    if let Some(listener) = admin_listener {
        if let Some(tls) = access.admin.tls.clone() {
            spawn(vital(
                "the admin port",
                Box::pin(async move { tls.watch().await }),
            ));
        }
        let max_series = loaded.max_labelled_series;
        let metrics = Exporter::new(
            metrics,
            coordinator.clone(),
            monitor.clone(),
            traffic.clone(),
            max_series,
        );
        let admin = Admin {
            coordinator: coordinator.clone(),
            metrics,
            takes_clients: Arc::clone(&takes_clients),
            caught_up: Default::default(),
            monitor,
            access: access.admin,
            data: data.clone(),
        };
        spawn(vital("the admin port", Box::pin(admin.serve(listener))));
    }
    tracing::info!(
        target: LOG,
        node = %coordinator.config().node.name,
        clients = %client_port.listen,
        peers = %resolved.cluster_listen,
        memory_bytes = resolved.memory_bytes,
        data_threads = resolved.data_threads,
        max_partitions = resolved.state_limits.max_partitions,
        max_group_state_bytes = resolved.state_limits.max_group_state_bytes,
        "started"
    );
    let mut kafka = None;
    let serve_clients = async {
        let server = client_ports
            .serve(&coordinator, loaded.kafka, traffic, data)
            .await?;
        takes_clients.store(true, Ordering::Relaxed);
        kafka.insert(server).failed().await;
        let text = "the Kafka port has panicked, which is a bug; restart the node, and report the panic in its log";
        Err::<(), _>(NodeError::Failed(text.to_owned()))
    };
    let mut outcome = tokio::select! {
        () = stop.recv() => Ok(()),
        error = failure(&coordinator) => Err(error),
        Err(error) = serve_clients => Err(error),
    };
    if outcome.is_ok() {
        tracing::info!(target: LOG, "stopping");
        tokio::select! {
            () = async {
                lifecycle::wait_for_turn(&lifecycle, &coordinator).await;
                // Stop the `ClusterCoordinator` first. It moves the leaderships away while the
                // Kafka port still responds, so clients need a metadata refresh instead of a
                // reconnect.
                coordinator.shutdown().await;
                if let Some(kafka) = kafka {
                    kafka.shutdown().await;
                }
            } => {}
            () = stop.recv() => tracing::warn!(target: LOG, "second signal: stopping at once"),
        }
    } else if lifecycle::rejoins(&lifecycle, &coordinator) {
        outcome = lifecycle::leave(&coordinator, kafka, stop.recv()).await;
    }
    tasks.abort_all();
    tracing::info!(target: LOG, "stopped");
    outcome
}

fn monitor(coordinator: &ClusterCoordinator, client_port: ClientPort, traffic: Traffic) -> Monitor {
    Monitor::new(coordinator.clone(), client_port, move || {
        let total = traffic.total();
        (total.bytes_in, total.bytes_out)
    })
}

async fn failure(coordinator: &ClusterCoordinator) -> NodeError {
    let mut failure = coordinator.watch_failure();
    let error = match failure.wait_for(Option::is_some).await {
        Ok(error) => (*error).as_ref().map(ToString::to_string),
        Err(_) => None,
    };
    NodeError::Failed(error.unwrap_or_else(|| "the coordinator has stopped".to_owned()))
}

async fn resolve(address: &Address) -> Result<SocketAddr, NodeError> {
    let unresolved = |reason: String| NodeError::Resolve {
        address: address.clone(),
        reason,
    };
    let mut found = tokio::net::lookup_host((address.host(), address.port()))
        .await
        .map_err(|e| unresolved(e.to_string()))?;
    found
        .next()
        .ok_or_else(|| unresolved("the name has no address".to_owned()))
}

async fn listen(address: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| NodeError::Listen { address, source })
}

/// SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn install() -> Result<Self, NodeError> {
        let install = |kind| signal(kind).map_err(NodeError::Runtime);
        Ok(Self {
            terminate: install(SignalKind::terminate())?,
            interrupt: install(SignalKind::interrupt())?,
        })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
