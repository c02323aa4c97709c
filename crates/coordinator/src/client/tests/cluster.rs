//! Whole nodes on an in-memory network and file system, with tokio's paused clock.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::test_util::{MemVfs, SeededEntropy};
use rivven_core_types::{
    Address, BoxFuture, BrokerId, Clock, ClusterId, MonoTime, NodeInfo, NodeName, PeerIdentity,
    PeerRpc, RpcError, RpcHandler, RpcRequest, RpcResponse, UnixMillis,
};
use rivven_raft_store::{InlineExecutor, NodeScope, RuntimeHooks};
use rivven_transport::{MemoryHost, MemoryNetwork};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::broker::logs::ApplicationStore;
use crate::{
    BoundNetwork, ClusterCoordinator, ClusterMember, ClusterMode, ClusterNetwork,
    CoordinatorConfig, CoordinatorError, CoordinatorPorts, NetworkFactory, NetworkIdentity,
    TopicDefaults,
};

/// Generous: the clock is paused.
pub(super) const DEADLINE: Duration = Duration::from_secs(30);

pub(super) struct Cluster {
    pub(super) network: MemoryNetwork,
    pub(super) nodes: Vec<ClusterCoordinator>,
}

pub(super) fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 17_600 + u16::try_from(n).unwrap()))
}

impl Cluster {
    pub(super) async fn start(size: usize) -> Self {
        let cluster = Self::launch(size).await;
        for node in &cluster.nodes {
            node.wait_for_brokers(size, DEADLINE).await.unwrap();
        }
        cluster
    }

    /// Starts the nodes, and does not wait for them to form the cluster.
    pub(super) async fn launch(size: usize) -> Self {
        Self::launch_with(size, |_| None).await
    }

    /// Like [`Self::launch`], with the log store of each node.
    pub(super) async fn launch_with(
        size: usize,
        store: impl Fn(usize) -> Option<ApplicationStore>,
    ) -> Self {
        let (network, mut nodes) = (MemoryNetwork::new(1), Vec::new());
        let clock = Arc::new(PausedClock(Instant::now()));
        for n in 0..size {
            let ports = CoordinatorPorts {
                vfs: Arc::new(MemVfs::new()),
                clock: clock.clone(),
                entropy: Arc::new(SeededEntropy::new(n as u64)),
                io: Arc::new(InlineExecutor),
                network: Arc::new(Host(network.host(address(n)))),
                control: Handle::current(),
                runtime: RuntimeHooks::Simulated(NodeScope::new(n as u64)),
                data: Handle::current(),
            };
            let node = ClusterCoordinator::start_boxed(
                config(n, size),
                ports,
                Default::default(),
                store(n),
            );
            nodes.push(node.await.unwrap());
        }
        Self { network, nodes }
    }

    /// Starts a crashed node again, on the same disk.
    pub(super) async fn restart(&mut self, n: usize) {
        self.restart_with(n, None).await.unwrap();
    }

    pub(super) async fn restart_with(
        &mut self,
        n: usize,
        store: Option<ApplicationStore>,
    ) -> Result<(), CoordinatorError> {
        self.restart_with_limits(n, store, Default::default()).await
    }

    pub(super) async fn restart_with_limits(
        &mut self,
        n: usize,
        store: Option<ApplicationStore>,
        limits: crate::StateLimits,
    ) -> Result<(), CoordinatorError> {
        let ports = CoordinatorPorts {
            network: Arc::new(Host(self.network.host(address(n)))),
            ..self.nodes[n].ports().clone()
        };
        let config = self.nodes[n].config().clone();
        let node = ClusterCoordinator::start_boxed(config, ports, limits, store);
        self.nodes[n] = node.await?;
        Ok(())
    }

    pub(super) fn broker(&self, n: usize) -> BrokerId {
        self.nodes[n].session().local.unwrap().id
    }

    pub(super) fn index_of(&self, broker: BrokerId) -> usize {
        let mut indexes = 0..self.nodes.len();
        indexes.find(|n| self.broker(*n) == broker).unwrap()
    }

    pub(super) async fn crash(&self, n: usize) {
        self.network.kill(address(n));
        self.nodes[n].abandon().await;
    }
}

fn config(n: usize, size: usize) -> CoordinatorConfig {
    let name = |n| NodeName::new(format!("node-{n}")).unwrap();
    let member = |n| ClusterMember {
        name: Some(name(n)),
        address: address(n).into(),
    };
    CoordinatorConfig {
        node: NodeInfo::new(name(n), address(n).into(), address(n).into()),
        mode: match size {
            1 => ClusterMode::Standalone,
            _ => ClusterMode::Cluster,
        },
        data_dir: "/data".into(),
        members: (0..size).filter(|m| *m != n).map(member).collect(),
        raft: Default::default(),
        swim: Default::default(),
        replication: Default::default(),
        max_open_log_files: None,
        log_journal_bytes: Some(1 << 20),
        session: Default::default(),
        groups: Default::default(),
        topic_defaults: TopicDefaults {
            replication_factor: u32::try_from(size).unwrap(),
            ..Default::default()
        },
        placement: Default::default(),
        move_limits: Default::default(),
    }
}

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.0.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1_700_000_000_000 + i64::try_from(self.0.elapsed().as_millis()).unwrap())
    }
}

#[derive(Clone)]
struct Host(MemoryHost);

impl NetworkFactory for Host {
    fn bind(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>> {
        let datagram = self.0.bind(PeerIdentity {
            name: identity.name,
            incarnation: identity.incarnation,
            cluster: identity.cluster,
        });
        Box::pin(std::future::ready(Ok(BoundNetwork {
            rpc: Arc::new(self.clone()),
            datagram: Arc::new(datagram.unwrap()),
        })))
    }
}

impl PeerRpc for Host {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        self.0.call(peer, request)
    }
}

impl ClusterNetwork for Host {
    fn serve(&self, handler: Arc<dyn RpcHandler>) {
        self.0.serve(handler);
    }

    fn add_peer(&self, _name: NodeName, _address: Address) {}

    fn set_cluster_id(&self, cluster: ClusterId) {
        self.0.set_cluster_id(cluster);
    }

    fn call_address(
        &self,
        address: &Address,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<(PeerIdentity, RpcResponse), RpcError>> {
        self.0.call_address(address, request)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.0.shutdown();
        Box::pin(async {})
    }
}
