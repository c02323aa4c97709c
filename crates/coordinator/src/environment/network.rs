//! The network interface of the coordinator, and its implementation on TCP and UDP.

mod sockets;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use rivven_core_types::{
    Address, BoxFuture, ClusterId, Datagram, Entropy, Incarnation, NodeName, OsEntropy,
    PeerIdentity, PeerRpc, RpcError, RpcHandler, RpcRequest, RpcResponse,
};
use rivven_swim::{SwimError, UdpDatagram};
use rivven_transport::{
    Compression, Security, Transport, TransportConfig, TransportLimits, TransportRuntimes,
};

use crate::error::CoordinatorError;
use sockets::Sockets;

/// How many more ports are tried when the listen address has port 0.
const PORT_RETRIES: usize = 8;

/// A node's connections to its peers.
pub trait ClusterNetwork: PeerRpc {
    /// Starts passing the requests of peers to `handler`.
    fn serve(&self, handler: Arc<dyn RpcHandler>);
    /// Adds a peer to the address book, or updates its address.
    fn add_peer(&self, name: NodeName, address: Address);
    /// Sets the cluster that this node belongs to. Existing connections are dropped.
    fn set_cluster_id(&self, cluster: ClusterId);
    /// Calls the node at `address`, whose name need not be known yet.
    fn call_address(
        &self,
        address: &Address,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<(PeerIdentity, RpcResponse), RpcError>>;
    /// Closes all connections after a short grace period.
    fn shutdown(&self) -> BoxFuture<'static, ()>;
    /// Reads the certificate files again, if the network uses any. It blocks. After an error the old
    /// certificates stay in use.
    fn reload_certificates(&self) -> Result<(), CoordinatorError> {
        Ok(())
    }
    /// When this node's certificate expires, if the network uses one.
    fn certificate_expiry(&self) -> Option<SystemTime> {
        None
    }
}

/// The identity of the node whose network is being bound.
#[derive(Debug, Clone)]
pub struct NetworkIdentity {
    /// The node's name.
    pub name: NodeName,
    /// The random id that the node's data directory got when it was created.
    pub incarnation: Incarnation,
    /// The node's cluster, if it has joined one.
    pub cluster: Option<ClusterId>,
}

/// A bound network: RPC, and datagrams for SWIM.
#[derive(Clone)]
pub struct BoundNetwork {
    /// Calls to and from peers.
    pub rpc: Arc<dyn ClusterNetwork>,
    /// The socket for SWIM.
    pub datagram: Arc<dyn Datagram>,
}

impl std::fmt::Debug for BoundNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BoundNetwork")
    }
}

/// Binds a node's network after its identity has been read from disk.
pub trait NetworkFactory: Send + Sync + 'static {
    /// Binds the sockets. The error names the address that could not be bound.
    fn bind(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>>;
}

/// A network on real sockets: TCP for RPC and UDP for SWIM on the same port, and optionally QUIC on
/// another port.
///
/// Create it with [`SocketNetwork::new`], not with a struct literal. The field `quic` exists only
/// with the feature `quic`. Cargo unifies features, so any other crate in the build can turn that
/// feature on and break a literal that omits the field. [`crate::ClusterCoordinator::builder`] does
/// not need this type.
#[derive(Debug, Clone)]
pub struct SocketNetwork {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// Enables QUIC in addition to TCP.
    #[cfg(feature = "quic")]
    pub quic: Option<rivven_transport::QuicListen>,
    /// How peers authenticate.
    pub security: Security,
    /// Compression of large messages.
    pub compression: Compression,
    /// Limits of the transport.
    pub limits: TransportLimits,
    /// The runtimes for the transport's connections: one for control traffic and one for records.
    pub runtimes: TransportRuntimes,
    /// The source of nonces.
    pub entropy: SharedEntropy,
}

/// A shared source of randomness that implements `Debug`.
#[derive(Clone)]
pub struct SharedEntropy(pub Arc<dyn Entropy>);

impl std::fmt::Debug for SharedEntropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy")
    }
}

impl SocketNetwork {
    /// Listens on `listen` over TCP and UDP, with default limits and without compression or QUIC.
    pub fn new(listen: SocketAddr, security: Security, runtimes: TransportRuntimes) -> Self {
        Self {
            listen,
            #[cfg(feature = "quic")]
            quic: None,
            security,
            compression: Compression::None,
            limits: TransportLimits::default(),
            runtimes,
            entropy: SharedEntropy(Arc::new(OsEntropy)),
        }
    }

    /// Sets the compression of large messages.
    #[must_use]
    pub const fn with_compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the limits of the transport.
    #[must_use]
    pub const fn with_limits(mut self, limits: TransportLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Enables QUIC in addition to TCP.
    #[cfg(feature = "quic")]
    #[must_use]
    pub fn with_quic(mut self, quic: rivven_transport::QuicListen) -> Self {
        self.quic = Some(quic);
        self
    }

    fn bind_once(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>> {
        let this = self.clone();
        Box::pin(async move {
            let config = TransportConfig {
                name: identity.name,
                incarnation: identity.incarnation,
                cluster_id: identity.cluster,
                listen: this.listen,
                security: this.security,
                compression: this.compression,
                limits: this.limits,
            };
            let (runtimes, entropy) = (this.runtimes, this.entropy.0);
            #[cfg(feature = "quic")]
            let transport = match this.quic {
                Some(quic) => Transport::bind_beside_quic(config, quic, runtimes, entropy).await?,
                None => Transport::bind(config, runtimes, entropy).await?,
            };
            #[cfg(not(feature = "quic"))]
            let transport = Transport::bind(config, runtimes, entropy).await?;
            let address = transport.local_addr();
            let unbound = |source| SwimError::Bind {
                address: format!("the UDP address {address}"),
                source,
            };
            let datagram = match UdpDatagram::bind(address).await {
                Ok(datagram) => datagram,
                Err(error) => {
                    transport.shutdown().await;
                    return Err(unbound(error).into());
                }
            };
            Ok(Sockets::network(transport, datagram))
        })
    }
}

impl NetworkFactory for SocketNetwork {
    fn bind(
        &self,
        identity: NetworkIdentity,
    ) -> BoxFuture<'static, Result<BoundNetwork, CoordinatorError>> {
        let this = self.clone();
        Box::pin(async move {
            // With port 0, the TCP port that the system picks may be in use for UDP.
            let retries = if this.listen.port() == 0 {
                PORT_RETRIES
            } else {
                0
            };
            for _ in 0..retries {
                match this.bind_once(identity.clone()).await {
                    Err(CoordinatorError::Swim(SwimError::Bind { .. })) => {}
                    outcome => return outcome,
                }
            }
            this.bind_once(identity).await
        })
    }
}

impl ClusterNetwork for Transport {
    fn serve(&self, handler: Arc<dyn RpcHandler>) {
        Self::serve(self, handler);
    }

    fn add_peer(&self, name: NodeName, address: Address) {
        Self::add_peer(self, name, address);
    }

    fn set_cluster_id(&self, cluster: ClusterId) {
        Self::set_cluster_id(self, cluster);
    }

    fn call_address(
        &self,
        address: &Address,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<(PeerIdentity, RpcResponse), RpcError>> {
        Self::call_address(self, address, request)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let transport = self.clone();
        Box::pin(async move { Self::shutdown(&transport).await })
    }

    #[cfg(feature = "tls")]
    fn reload_certificates(&self) -> Result<(), CoordinatorError> {
        Ok(Self::reload_certificates(self)?)
    }

    #[cfg(feature = "tls")]
    fn certificate_expiry(&self) -> Option<SystemTime> {
        Self::certificate_expiry(self)
    }
}
