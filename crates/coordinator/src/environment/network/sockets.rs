//! The bound sockets of a node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwapOption;
use rivven_core_types::{
    Address, BoxFuture, ClusterId, Datagram, NodeName, PeerIdentity, PeerRpc, RpcError, RpcHandler,
    RpcRequest, RpcResponse,
};
use rivven_swim::UdpDatagram;
use rivven_transport::Transport;

use super::{BoundNetwork, ClusterNetwork};
use crate::error::CoordinatorError;

/// How long a shutdown waits for SWIM to stop using the UDP socket, and how often it checks.
const RELEASE_DEADLINE: Duration = Duration::from_secs(2);
const RELEASE_INTERVAL: Duration = Duration::from_millis(5);

/// A transport and a UDP socket that close together. A node can thus restart on the same port while
/// the program still holds a handle to the stopped one.
pub(super) struct Sockets {
    transport: Transport,
    /// `None` after the shutdown.
    udp: ArcSwapOption<UdpDatagram>,
}

impl Sockets {
    pub(super) fn network(transport: Transport, udp: UdpDatagram) -> BoundNetwork {
        let udp = ArcSwapOption::from_pointee(udp);
        let sockets = Arc::new(Self { transport, udp });
        BoundNetwork {
            rpc: Arc::clone(&sockets) as Arc<dyn ClusterNetwork>,
            datagram: sockets,
        }
    }

    fn udp(&self) -> io::Result<Arc<UdpDatagram>> {
        let udp = self.udp.load_full();
        udp.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl Datagram for Sockets {
    fn send_to<'a>(&'a self, payload: &'a [u8], to: SocketAddr) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.udp()?.send_to(payload, to).await })
    }

    fn recv_from<'a>(
        &'a self,
        buffer: &'a mut [u8],
    ) -> BoxFuture<'a, io::Result<(usize, SocketAddr)>> {
        Box::pin(async move {
            match self.udp() {
                Ok(udp) => udp.recv_from(buffer).await,
                // An error would make the receive loop spin.
                Err(_) => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.udp()?.local_addr()
    }
}

impl PeerRpc for Sockets {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        PeerRpc::call(&self.transport, peer, request)
    }

    fn call_on(
        &self,
        peer: &NodeName,
        connection: u8,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        self.transport.call_on(peer, connection, request)
    }
}

impl ClusterNetwork for Sockets {
    fn serve(&self, handler: Arc<dyn RpcHandler>) {
        ClusterNetwork::serve(&self.transport, handler);
    }

    fn add_peer(&self, name: NodeName, address: Address) {
        ClusterNetwork::add_peer(&self.transport, name, address);
    }

    fn set_cluster_id(&self, cluster: ClusterId) {
        ClusterNetwork::set_cluster_id(&self.transport, cluster);
    }

    fn call_address(
        &self,
        address: &Address,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<(PeerIdentity, RpcResponse), RpcError>> {
        ClusterNetwork::call_address(&self.transport, address, request)
    }

    fn reload_certificates(&self) -> Result<(), CoordinatorError> {
        ClusterNetwork::reload_certificates(&self.transport)
    }

    fn certificate_expiry(&self) -> Option<SystemTime> {
        ClusterNetwork::certificate_expiry(&self.transport)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let (transport, udp) = (self.transport.clone(), self.udp.swap(None));
        Box::pin(async move {
            transport.shutdown().await;
            let end = tokio::time::Instant::now() + RELEASE_DEADLINE;
            while udp.as_ref().is_some_and(|udp| Arc::strong_count(udp) > 1)
                && tokio::time::Instant::now() < end
            {
                tokio::time::sleep(RELEASE_INTERVAL).await;
            }
            drop(udp);
        })
    }
}
