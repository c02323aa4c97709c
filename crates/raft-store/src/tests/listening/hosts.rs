//! Hosts for nodes with a listener. Each node binds port 0 on loopback, and a table maps the
//! addresses in member lists, such as `a:1`, to the bound ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{BindError, BoxFuture, ClusterId, OsEntropy};
use rivven_transport::Listener;

use crate::cluster::bootstrap::Request;
use crate::cluster::forward;
use crate::network::messages::{decode_entries, decode_request};
use crate::runtime::guard;
use crate::schema::switch;
use crate::storage::applied::committed;
use crate::tests::support::{self, DEADLINE};
use crate::{
    Address, Bind, Endpoint, InitialMember, NodeName, PeerIdentity, PeerRpc, RaftNode,
    RaftNodeBuilder, RaftNodeConfig, RaftNodeOptions, RpcError, RpcHandler, RpcKind, RpcRequest,
    RpcResponse,
};

pub(super) const ABC: &str = "a=a:1,b=b:1,c=c:1";
pub(super) const SECRET: &str = "the secret of these tests";

pub(super) fn config(node: &str, members: &str) -> RaftNodeConfig {
    RaftNodeConfig {
        initial_members: InitialMember::parse_list(members).unwrap(),
        // Long enough that a loaded machine does not depose a leader.
        heartbeat_interval_ms: 100,
        election_timeout_min_ms: 400,
        election_timeout_max_ms: 600,
        ..support::config(node)
    }
}

pub(super) fn options(vfs: &MemVfs) -> RaftNodeOptions {
    let mut options = support::options(vfs, 1);
    options.entropy = Arc::new(OsEntropy);
    options.limits.logs_kept_behind_snapshot = 0;
    options.limits.purge_batch_entries = 1;
    options
}

/// Waits until the error of `ready` contains all of `expected`.
pub(super) async fn not_ready(node: &RaftNode, expected: &[&str]) {
    let start = Instant::now();
    loop {
        let error = node.ready(Duration::from_millis(300)).await.unwrap_err();
        let error = error.to_string();
        if expected.iter().all(|text| error.contains(text)) {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "{error}");
    }
}

#[derive(Clone, Default)]
pub(super) struct Hosts {
    bound: Arc<Mutex<BTreeMap<Address, SocketAddr>>>,
    disks: Arc<Mutex<BTreeMap<String, MemVfs>>>,
    pub(super) lose_propose_responses: Arc<AtomicBool>,
    /// Makes every peer respond to `Hello` as a build that does not know it.
    pub(super) refuse_hello: Arc<AtomicBool>,
    pub(super) lost: Arc<AtomicU32>,
    /// A node that responds to `StateVersion` as a release that does not know it.
    pub(super) released: Arc<Mutex<Option<NodeName>>>,
    /// The number of small appends with an entry of a switch.
    pub(super) switch_appends: Arc<AtomicU32>,
    /// How many more bytes of large appends are delivered. `None` for no limit.
    pub(super) large_append_bytes: Arc<Mutex<Option<usize>>>,
    pub(super) append_refused: Arc<tokio::sync::Notify>,
}

impl Hosts {
    pub(super) fn disk(&self, node: &str) -> MemVfs {
        let mut disks = guard(&self.disks);
        let disk = disks.entry(node.to_owned()).or_default();
        disk.clone()
    }

    pub(super) fn is_bound(&self, address: &str) -> bool {
        guard(&self.bound).contains_key(&address.parse().unwrap())
    }

    /// The error with which an upgrade test wants this request to fail, if any.
    fn intercept(&self, peer: &NodeName, request: &RpcRequest) -> Option<RpcError> {
        if request.kind == RpcKind::RAFT_PROPOSE
            && guard(&self.released).as_ref() == Some(peer)
            && let Ok(forward::Request::StateVersion { .. }) = decode_request(request)
        {
            return Some(RpcError::Malformed("no such variant".to_owned()));
        }
        if request.kind != RpcKind::RAFT_APPEND {
            return None;
        }
        let bytes = request.body.len();
        if bytes <= 4096 {
            let entries = decode_entries(&request.body).unwrap();
            let mut commands = entries.iter().filter_map(committed);
            let is_switch = commands.any(|entry| switch::Entry::is(&entry.command));
            self.switch_appends
                .fetch_add(is_switch.into(), Ordering::SeqCst);
            return None;
        }
        let mut left = guard(&self.large_append_bytes);
        let left = left.as_mut()?;
        *left = left.saturating_sub(bytes);
        (*left == 0).then(|| {
            self.append_refused.notify_one();
            RpcError::ConnectionLost { peer: peer.clone() }
        })
    }

    pub(super) fn wipe(&self, node: &str) {
        guard(&self.disks).remove(node);
    }

    pub(super) fn host(&self, address: &str, secret: &str) -> impl Bind {
        Host {
            hosts: self.clone(),
            address: address.parse().unwrap(),
            listener: Listener::with_secret("127.0.0.1:0", secret).unwrap(),
        }
    }

    pub(super) fn builder(
        &self,
        node: &str,
        members: &str,
        address: &str,
        secret: &str,
    ) -> RaftNodeBuilder {
        let host = self.host(address, secret);
        let builder = RaftNode::builder(config(node, members));
        builder.options(options(&self.disk(node))).listen(host)
    }

    pub(super) async fn start(&self, node: &str, members: &str) -> RaftNode {
        let builder = self.builder(node, members, &format!("{node}:1"), SECRET);
        builder.start().await.unwrap()
    }

    pub(super) async fn start_three(&self) -> Vec<RaftNode> {
        let mut nodes = Vec::new();
        for node in ["a", "b", "c"] {
            nodes.push(self.start(node, ABC).await);
        }
        nodes
    }
}

#[derive(Clone)]
struct Host {
    hosts: Hosts,
    address: Address,
    listener: Listener,
}

impl Bind for Host {
    fn bind(
        &self,
        identity: PeerIdentity,
    ) -> BoxFuture<'static, Result<Arc<dyn Endpoint>, BindError>> {
        let host = self.clone();
        Box::pin(async move {
            let inner = host.listener.bind(identity).await?;
            guard(&host.hosts.bound).insert(host.address.clone(), inner.local_addr());
            let peers = Mutex::default();
            Ok(Arc::new(Mapped { host, inner, peers }) as Arc<dyn Endpoint>)
        })
    }
}

struct Mapped {
    host: Host,
    inner: Arc<dyn Endpoint>,
    peers: Mutex<BTreeMap<NodeName, Address>>,
}

impl PeerRpc for Mapped {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let (hosts, peer) = (self.host.hosts.clone(), peer.clone());
        let address = guard(&self.peers).get(&peer).cloned();
        let Some(bound) = address.and_then(|at| guard(&hosts.bound).get(&at).copied()) else {
            let reason = "the host is down".to_owned();
            return Box::pin(async { Err(RpcError::Unreachable { peer, reason }) });
        };
        if hosts.refuse_hello.load(Ordering::SeqCst)
            && request.kind == RpcKind::RAFT_BOOTSTRAP
            && matches!(decode_request(&request), Ok(Request::Hello { .. }))
        {
            return Box::pin(async { Err(RpcError::Malformed("no such variant".to_owned())) });
        }
        if let Some(error) = hosts.intercept(&peer, &request) {
            return Box::pin(async { Err(error) });
        }
        self.inner.add_peer(peer.clone(), bound.into());
        let is_proposal = request.kind == RpcKind::RAFT_PROPOSE;
        let call = self.inner.call(&peer, request);
        Box::pin(async move {
            let response = call.await;
            if is_proposal && hosts.lose_propose_responses.load(Ordering::SeqCst) {
                hosts.lost.fetch_add(1, Ordering::SeqCst);
                return Err(RpcError::ConnectionLost { peer });
            }
            response
        })
    }
}

impl Endpoint for Mapped {
    fn serve(&self, handler: Arc<dyn RpcHandler>) {
        self.inner.serve(handler);
    }

    fn add_peer(&self, name: NodeName, address: Address) {
        guard(&self.peers).insert(name, address);
    }

    fn set_cluster_id(&self, cluster: ClusterId) {
        self.inner.set_cluster_id(cluster);
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        guard(&self.host.hosts.bound).remove(&self.host.address);
        self.inner.shutdown()
    }
}
