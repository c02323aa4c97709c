//! The network between simulated nodes: the transport's in-memory network, plus a trace of every
//! message.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_coordinator::{
    BoundNetwork, ClusterNetwork, CoordinatorError, NetworkFactory, NetworkIdentity, NodeScope,
};
use rivven_core_types::{
    Address, BoxFuture, ClusterId, Datagram, NodeName, PeerIdentity, PeerRpc, Reply, RpcError,
    RpcHandler, RpcKind, RpcRequest, RpcResponse, Unpoisoned,
};
use rivven_transport::{MemoryEvent, MemoryHost, MemoryNetwork};
pub use rivven_transport::{Traffic, Weather};

use super::distance::{Distance, JITTER_MICROS};
use super::trace::{Event, Trace};

/// How many requests of a kind have reached a receiver.
type Delivered = Arc<Mutex<BTreeMap<(RpcKind, SocketAddr), u64>>>;

/// The nodes whose large responses are lost.
type Narrow = Arc<Mutex<BTreeSet<NodeName>>>;

/// The largest response of such a node that arrives.
const NARROW_BYTES: usize = 1_400;

/// The network between simulated nodes. Clones share it.
#[derive(Debug, Clone)]
pub struct SimNetwork {
    network: MemoryNetwork,
    delivered: Delivered,
    trace: Trace,
    uses_address_books: Arc<AtomicBool>,
    narrow: Narrow,
    /// No weather has a lower latency than this.
    latency_micros: u64,
    pub(crate) distance: Option<Distance>,
}

/// A node's address as a value for the trace.
fn trace_id(address: SocketAddr) -> u64 {
    u64::from(address.port())
}

fn digest(bytes: &[u8]) -> u64 {
    u64::from(crc32c::crc32c(bytes))
}

fn note(
    trace: &Trace,
    delivered: &Delivered,
    (from, to): (SocketAddr, SocketAddr),
    event: &MemoryEvent<'_>,
) {
    let (from_id, to_id) = (trace_id(from), trace_id(to));
    let message = |request: &RpcRequest| {
        let (meta, body) = (digest(&request.meta), digest(&request.body));
        [from_id, to_id, u64::from(request.kind.0), meta, body]
    };
    match event {
        MemoryEvent::Sent(request) => trace.note(Event::Request, &message(request)),
        MemoryEvent::Delivered(request) => {
            trace.note(Event::Delivery, &message(request));
            *locked(delivered).entry((request.kind, to)).or_default() += 1;
        }
        MemoryEvent::Answered(request, response) => {
            let content = response.as_ref().map_or([0; 2], |response| {
                [digest(&response.meta), digest(&response.body)]
            });
            trace.note(Event::Response, &message(request));
            trace.note(Event::Response, &content);
        }
        MemoryEvent::Datagram(payload) => {
            trace.note(Event::Datagram, &[from_id, to_id, digest(payload)]);
        }
        // The enum is non-exhaustive. Other events are not traced.
        _ => {}
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}

impl SimNetwork {
    /// An empty network whose latencies depend on `seed`.
    pub fn new(seed: u64) -> Self {
        let (delivered, trace) = (Delivered::default(), Trace::new());
        let (counts, notes) = (Arc::clone(&delivered), trace.clone());
        let network = MemoryNetwork::new(seed).observed(Arc::new(move |from, to, event| {
            note(&notes, &counts, (from, to), &event);
        }));
        Self {
            network,
            delivered,
            trace,
            uses_address_books: Arc::default(),
            narrow: Narrow::default(),
            latency_micros: 0,
            distance: None,
        }
    }

    /// The network factory for one process instance at `address`. [`Self::kill`] or the next
    /// factory for that address invalidates it. Request handlers run in `scope`.
    pub fn factory(&self, address: SocketAddr, scope: NodeScope) -> Arc<dyn NetworkFactory> {
        Arc::new(SimRpc {
            host: self.network.host(address),
            scope,
            name: None,
            distance: self.distance.clone(),
            address_book: Arc::default(),
            uses_address_book: Arc::clone(&self.uses_address_books),
            narrow: Arc::clone(&self.narrow),
        })
    }

    /// From now on a process reaches a peer only at the address that it has learnt, as in the real transport.
    /// Until then every name has one address, and the network resolves it.
    pub(crate) fn use_address_books(&self) {
        self.uses_address_books.store(true, Ordering::Relaxed);
    }

    /// Disconnects the node at `address`. Calls in flight get no response.
    pub fn kill(&self, address: SocketAddr) {
        self.network.kill(address);
    }

    /// Cuts or restores the link between two nodes, in both directions.
    pub fn set_link(&self, a: SocketAddr, b: SocketAddr, up: bool) {
        self.network.set_link(a, b, up);
    }

    /// Cuts or restores the direction from `from` to `to`.
    pub fn set_way(&self, from: SocketAddr, to: SocketAddr, up: bool) {
        self.network.set_way(from, to, up);
    }

    /// Holds back messages from and to the paused process at `address`.
    pub fn pause(&self, address: SocketAddr) {
        self.network.pause(address);
    }

    /// Releases the messages of the process at `address`.
    pub fn resume(&self, address: SocketAddr) {
        self.network.resume(address);
    }

    /// Loses the large responses of these nodes, as a wrong MTU would.
    pub(crate) fn set_narrow(&self, nodes: impl IntoIterator<Item = NodeName>) {
        *locked(&self.narrow) = BTreeSet::from_iter(nodes);
    }

    /// Restores all links.
    pub fn restore_links(&self) {
        self.network.restore_links();
    }

    /// Sets how the links behave from now on.
    pub fn set_weather(&self, weather: Weather) {
        self.network.set_weather(Weather {
            latency_spread_micros: weather.latency_spread_micros.max(self.latency_micros),
            ..weather
        });
    }

    /// Gives all links a one-way latency of up to `micros` in any weather. Call it before cloning.
    pub(crate) fn set_latency(&mut self, micros: u64) {
        self.latency_micros = micros;
        self.set_weather(Weather::default());
    }

    /// Makes links long, with jitter. Call it before cloning.
    pub(crate) fn set_distance(&mut self, distance: Distance) {
        self.distance = Some(distance);
        self.set_latency(JITTER_MICROS);
    }

    /// Limits the bandwidth of each lane of each link, or lifts the limit.
    pub fn set_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) {
        self.network.set_bandwidth(bytes_per_second);
    }

    /// How many messages have waited behind another one because of the bandwidth limit.
    pub fn queued_messages(&self) -> u64 {
        self.network.queued_messages()
    }

    /// What the network has done so far.
    pub fn traffic(&self) -> Traffic {
        self.network.traffic()
    }

    /// How many requests of a kind have reached their receiver.
    pub(crate) fn delivered(&self, kind: RpcKind) -> u64 {
        let delivered = locked(&self.delivered);
        let counts = delivered.iter().filter(|((k, _), _)| *k == kind);
        counts.map(|(_, count)| count).sum()
    }

    /// How many requests of a kind have reached `to`.
    pub(crate) fn delivered_to(&self, kind: RpcKind, to: SocketAddr) -> u64 {
        let delivered = locked(&self.delivered);
        delivered.get(&(kind, to)).copied().unwrap_or_default()
    }

    pub(crate) fn trace(&self) -> Trace {
        self.trace.clone()
    }
}

impl NetworkFactory for SimRpc {
    fn bind(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>> {
        let mut rpc = self.clone();
        rpc.name = Some(identity.name.clone());
        Box::pin(async move {
            let datagram = rpc.host.bind(PeerIdentity {
                name: identity.name.clone(),
                incarnation: identity.incarnation,
                cluster: identity.cluster,
            });
            let dead =
                |_| CoordinatorError::InvalidRequest("the simulated process is dead".to_owned());
            let mut datagram: Arc<dyn Datagram> = Arc::new(datagram.map_err(dead)?);
            if let Some(distance) = &rpc.distance {
                datagram = distance.delay_datagrams(&identity.name, datagram);
            }
            Ok(BoundNetwork {
                datagram,
                rpc: Arc::new(rpc),
            })
        })
    }
}

/// A host, adapted to the coordinator's network interfaces.
#[derive(Clone)]
struct SimRpc {
    host: MemoryHost,
    scope: NodeScope,
    /// Known once it is bound.
    name: Option<NodeName>,
    distance: Option<Distance>,
    address_book: Arc<Mutex<BTreeMap<NodeName, SocketAddr>>>,
    uses_address_book: Arc<AtomicBool>,
    narrow: Narrow,
}

/// Forwards to `handler`, and holds back deferred responses while the node is paused.
struct Paused {
    handler: Arc<dyn RpcHandler>,
    scope: NodeScope,
}

impl RpcHandler for Paused {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        match self.handler.handle(peer, request) {
            Reply::Later(response) => Reply::Later(Box::pin(self.scope.hold(response))),
            now @ Reply::Now(_) => now,
        }
    }
}

impl PeerRpc for SimRpc {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        if !locked(&self.narrow).contains(peer) {
            return self.send(peer, request);
        }
        let waited = request.deadline;
        let timeout = tokio::time::sleep(waited);
        let response = self.send(peer, request);
        let peer = peer.clone();
        Box::pin(async move {
            let response = response.await?;
            if response.meta.len() + response.body.len() <= NARROW_BYTES {
                return Ok(response);
            }
            timeout.await;
            Err(RpcError::Timeout { peer, waited })
        })
    }
}

impl SimRpc {
    fn send(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        if !self.uses_address_book.load(Ordering::Relaxed) {
            return self.host.call(peer, request);
        }
        let Some(address) = locked(&self.address_book).get(peer).copied() else {
            let peer = peer.clone();
            return Box::pin(async { Err(RpcError::UnknownPeer { peer }) });
        };
        self.host.call_at(peer, address, request)
    }
}

impl ClusterNetwork for SimRpc {
    fn serve(&self, mut handler: Arc<dyn RpcHandler>) {
        if let (Some(distance), Some(name)) = (&self.distance, &self.name) {
            handler = distance.delay_requests(name, handler);
        }
        let scope = self.scope.clone();
        self.host.serve(Arc::new(Paused { handler, scope }));
    }

    fn add_peer(&self, name: NodeName, address: Address) {
        if let Ok(address) = address.to_string().parse() {
            locked(&self.address_book).insert(name, address);
        }
    }

    fn set_cluster_id(&self, cluster: ClusterId) {
        self.host.set_cluster_id(cluster);
    }

    fn call_address(
        &self,
        address: &Address,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<(PeerIdentity, RpcResponse), RpcError>> {
        self.host.call_address(address, request)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.host.shutdown();
        Box::pin(async {})
    }
}
