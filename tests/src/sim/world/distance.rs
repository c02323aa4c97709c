//! Long links between the nodes, and the settings that an operator would choose for them.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_coordinator::CoordinatorConfig;
use rivven_core_types::{
    BoxFuture, Datagram, NodeName, PeerIdentity, Reply, RpcHandler, RpcRequest, Unpoisoned,
};

/// The node that is alone in its region, if one is.
const FAR_NODE: &str = "node-3";
/// The most that is added to the delay of each message.
pub(crate) const JITTER_MICROS: u64 = 10_000;

#[derive(Debug, Clone)]
pub(crate) struct Distance {
    one_way: Duration,
    /// Whether all links are long, or only those of [`FAR_NODE`].
    is_everywhere: bool,
    uses_preset: bool,
    far_address: Arc<Mutex<Option<SocketAddr>>>,
}

impl Distance {
    /// Seeds take turns: 80 ms of round trip with the default settings or 300 ms with the `wan`
    /// preset, on all links or on those of one node.
    pub(crate) fn of(seed: u64) -> Self {
        let uses_preset = seed % 2 == 1;
        Self {
            one_way: Duration::from_millis(if uses_preset { 150 } else { 40 }),
            is_everywhere: seed % 4 < 2,
            uses_preset,
            far_address: Arc::default(),
        }
    }

    /// A `fetch_max_bytes` for which the clients' load is heavy, so that followers pipeline their polls.
    ///
    /// A follower gets no more per round trip, and must outrun the clients to catch up. They write faster if two nodes are near.
    pub(crate) const fn small_fetch_bytes(&self) -> usize {
        if self.is_everywhere {
            16 << 10
        } else {
            64 << 10
        }
    }

    pub(crate) fn configure(&self, config: &mut CoordinatorConfig) {
        if self.uses_preset {
            config.raft = config.raft.clone().wan();
            config.swim = config.swim.clone().wan();
            config.session = config.session.clone().wan();
            config.replication = config.replication.clone().wan();
        }
    }

    /// Delays the requests that the node `own` serves, and their responses.
    pub(crate) fn delay_requests(
        &self,
        own: &NodeName,
        handler: Arc<dyn RpcHandler>,
    ) -> Arc<dyn RpcHandler> {
        Arc::new(Delayed::new(self, own, handler))
    }

    /// Delays the datagrams that the node `own` sends.
    pub(crate) fn delay_datagrams(
        &self,
        own: &NodeName,
        socket: Arc<dyn Datagram>,
    ) -> Arc<dyn Datagram> {
        if own.as_str() == FAR_NODE {
            *self.far_address() = socket.local_addr().ok();
        }
        Arc::new(Delayed::new(self, own, socket))
    }

    fn far_address(&self) -> std::sync::MutexGuard<'_, Option<SocketAddr>> {
        (self.far_address.lock()).unpoisoned()
    }
}

/// One node's end of its links.
struct Delayed<T> {
    distance: Distance,
    has_only_long_links: bool,
    inner: T,
}

impl<T> Delayed<T> {
    fn new(distance: &Distance, own: &NodeName, inner: T) -> Self {
        Self {
            has_only_long_links: distance.is_everywhere || own.as_str() == FAR_NODE,
            distance: distance.clone(),
            inner,
        }
    }
}

impl RpcHandler for Delayed<Arc<dyn RpcHandler>> {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        if !self.has_only_long_links && peer.name.as_str() != FAR_NODE {
            return self.inner.handle(peer, request);
        }
        let (handler, peer) = (Arc::clone(&self.inner), peer.clone());
        let one_way = self.distance.one_way;
        Reply::Later(Box::pin(async move {
            tokio::time::sleep(one_way).await;
            let response = match handler.handle(&peer, request) {
                Reply::Now(response) => response,
                Reply::Later(response) => response.await,
            };
            tokio::time::sleep(one_way).await;
            response
        }))
    }
}

impl Datagram for Delayed<Arc<dyn Datagram>> {
    fn send_to<'a>(&'a self, payload: &'a [u8], to: SocketAddr) -> BoxFuture<'a, io::Result<()>> {
        if !self.has_only_long_links && *self.distance.far_address() != Some(to) {
            return self.inner.send_to(payload, to);
        }
        let (socket, payload) = (Arc::clone(&self.inner), payload.to_vec());
        let one_way = self.distance.one_way;
        drop(tokio::spawn(async move {
            tokio::time::sleep(one_way).await;
            // It fails if the sender has died meanwhile, and is then a lost datagram.
            drop(socket.send_to(&payload, to).await);
        }));
        Box::pin(async { Ok(()) })
    }

    fn recv_from<'a>(
        &'a self,
        buffer: &'a mut [u8],
    ) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>> {
        self.inner.recv_from(buffer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}
