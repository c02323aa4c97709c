//! Starts a node on real sockets, files and threads.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rivven_core_types::{Address, BoxFuture, SharedIoExecutor};
use rivven_transport::TransportRuntimes;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::broker::logs::ApplicationStore;
use crate::environment::CoordinatorPorts;
use crate::environment::network::{BoundNetwork, NetworkFactory, NetworkIdentity, SocketNetwork};
use crate::environment::spare_threads::SpareThreads;
use crate::error::CoordinatorError;
use crate::jobs::Job;
use crate::node::ClusterCoordinator;
use crate::node::custody::{self, Place};
use crate::node::jobs::Runner;
use crate::node::secret_reload;
use crate::settings::Resolved;

/// Worker threads of the control runtime, which runs Raft, SWIM, broker sessions, and the
/// connections between nodes that carry no records.
const CONTROL_THREADS: usize = 1;

/// Runtimes that were created for one node.
#[derive(Default)]
struct OwnedRuntimes(Vec<Runtime>);

impl Resolved {
    /// Creates the control runtime and the data runtime of the node, in that order.
    pub fn runtimes(&self) -> io::Result<[Runtime; 2]> {
        let build = |name: &str, threads| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(threads).thread_name(name);
            builder.enable_all().build()
        };
        let control = build("rivven-control", CONTROL_THREADS)?;
        match build("rivven-data", self.data_threads) {
            Ok(data) => Ok([control, data]),
            Err(error) => {
                control.shutdown_background();
                Err(error)
            }
        }
    }

    /// Starts the node, as [`crate::CoordinatorBuilder::start`] does. Await the result on the
    /// control runtime. The node polls the files in `secrets`, unless the caller has taken them.
    // Boxed, so that its body is compiled only in this crate.
    #[inline(never)]
    pub fn start(
        self,
        runtimes: TransportRuntimes,
    ) -> BoxFuture<'static, Result<ClusterCoordinator, CoordinatorError>> {
        let (place, control) = (Place::of(&self.coordinator), runtimes.control.clone());
        let io = Arc::new(SpareThreads::default());
        let start = Box::pin(start_here(self, runtimes, Arc::default(), None, io));
        Box::pin(custody::start(place, control, start))
    }
}

impl Drop for OwnedRuntimes {
    fn drop(&mut self) {
        // A plain drop blocks, which panics inside an async task.
        self.0.drain(..).for_each(Runtime::shutdown_background);
    }
}

/// Keeps the runtimes alive for as long as the node holds its network factory.
struct HostedNetwork {
    sockets: SocketNetwork,
    _runtimes: Arc<OwnedRuntimes>,
}

impl NetworkFactory for HostedNetwork {
    fn bind(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>> {
        self.sockets.bind(identity)
    }
}

/// Starts a node on `runtimes`, or on new ones.
pub(super) async fn start(
    resolved: Resolved,
    runtimes: Option<TransportRuntimes>,
    store: Option<ApplicationStore>,
) -> Result<ClusterCoordinator, CoordinatorError> {
    let mut owned = OwnedRuntimes::default();
    let runtimes = match runtimes {
        Some(runtimes) => runtimes,
        None => {
            let both = resolved.runtimes().map_err(CoordinatorError::Runtime)?;
            let [control, data] = both.each_ref().map(|runtime| runtime.handle().clone());
            owned.0.extend(both);
            TransportRuntimes { control, data }
        }
    };
    let (place, control) = (Place::of(&resolved.coordinator), runtimes.control.clone());
    let start = start_on_control(resolved, runtimes, Arc::new(owned), store);
    custody::start(place, control, Box::pin(start)).await
}

async fn start_on_control(
    resolved: Resolved,
    runtimes: TransportRuntimes,
    owned: Arc<OwnedRuntimes>,
    store: Option<ApplicationStore>,
) -> Result<ClusterCoordinator, CoordinatorError> {
    let (done, outcome) = oneshot::channel();
    // Raft spawns its tasks on the current runtime, so the node must start on the control runtime.
    runtimes.control.clone().spawn(async move {
        // No spare thread may outlast the shutdown of an embedded node.
        let io = Arc::new(rivven_raft_store::ThreadExecutor);
        let started = start_here(resolved, runtimes, Arc::clone(&owned), store, io).await;
        // The receiver outlives a cancelled caller, and ends only with this runtime.
        drop(done.send(started));
    });
    let lost = |_| io::Error::other("the control runtime stopped while the node started");
    outcome.await.map_err(|e| CoordinatorError::Task(lost(e)))?
}

async fn start_here(
    resolved: Resolved,
    runtimes: TransportRuntimes,
    owned: Arc<OwnedRuntimes>,
    store: Option<ApplicationStore>,
    io: SharedIoExecutor,
) -> Result<ClusterCoordinator, CoordinatorError> {
    let listen = lookup(&resolved.cluster_listen).await?;
    let sockets = SocketNetwork::new(listen, resolved.security.clone(), runtimes.clone())
        .with_compression(resolved.compression)
        .with_limits(resolved.transport_limits);
    #[cfg(feature = "quic")]
    let sockets = match resolved.quic {
        Some(quic) => sockets.with_quic(rivven_transport::QuicListen {
            listen: lookup(&quic.listen).await?,
            advertised: Some(quic.advertised),
            config: rivven_transport::QuicConfig {
                early_data: quic.early_data,
                ..rivven_transport::QuicConfig::default()
            },
        }),
        None => sockets,
    };
    let network = HostedNetwork {
        sockets,
        _runtimes: owned,
    };
    let ports = CoordinatorPorts {
        io,
        ..CoordinatorPorts::production(network, runtimes.control, runtimes.data)
    };
    let (config, limits) = (resolved.coordinator, resolved.state_limits);
    let node = ClusterCoordinator::open_and_serve(config, ports, limits, store).await?;
    if let Some(files) = resolved.secrets {
        let reload = move |node| files.clone().reload(resolved.security.clone(), node);
        Runner::control(&node).start(Job::new(secret_reload::JOB), reload);
    }
    Ok(node)
}

async fn lookup(address: &Address) -> Result<SocketAddr, CoordinatorError> {
    let found = tokio::net::lookup_host((address.host(), address.port())).await;
    let none = || io::Error::other("the name has no address");
    let first = found.and_then(|mut found| found.next().ok_or_else(none));
    first.map_err(|source| CoordinatorError::Resolve {
        address: address.clone(),
        source,
    })
}
