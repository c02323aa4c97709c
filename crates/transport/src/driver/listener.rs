//! [`Listener`]: the settings of a transport that another crate binds.

use std::net::SocketAddr;
use std::sync::Arc;

use rivven_core_types::{
    Address, Bind, BindError, BoxFuture, ClusterId, Endpoint, NodeName, OsEntropy, PeerIdentity,
    RpcHandler,
};

use super::transport::{Transport, TransportRuntimes};
use crate::config::{Compression, Security, TransportConfig, TransportLimits};
use crate::error::TransportError;
use crate::secret::Secret;

/// A listen address and a security mode, for a component that binds its own transport.
#[derive(Debug, Clone)]
pub struct Listener {
    listen: String,
    security: Security,
}

impl Listener {
    /// Listens on `listen` (`ip:port`) over TCP.
    pub fn new(listen: impl ToString, security: Security) -> Self {
        let listen = listen.to_string();
        Self { listen, security }
    }

    /// Listens on `listen` (`ip:port`) over TCP and authenticates peers with a shared secret.
    ///
    /// # Errors
    /// The secret is too short or too long; see [`Secret::new`].
    pub fn with_secret(
        listen: impl ToString,
        secret: impl AsRef<[u8]>,
    ) -> Result<Self, TransportError> {
        let security = Security::SharedSecret(Secret::new(secret)?);
        Ok(Self::new(listen, security))
    }
}

impl Bind for Listener {
    fn bind(
        &self,
        identity: PeerIdentity,
    ) -> BoxFuture<'static, Result<Arc<dyn Endpoint>, BindError>> {
        let Self { listen, security } = self.clone();
        Box::pin(async move {
            let config = TransportConfig {
                name: identity.name,
                incarnation: identity.incarnation,
                cluster_id: identity.cluster,
                listen: listen.parse()?,
                security,
                compression: Compression::None,
                limits: TransportLimits::default(),
            };
            let runtimes = TransportRuntimes::current();
            let transport = Transport::bind(config, runtimes, Arc::new(OsEntropy)).await?;
            Ok(Arc::new(transport) as Arc<dyn Endpoint>)
        })
    }
}

impl Endpoint for Transport {
    fn serve(&self, handler: Arc<dyn RpcHandler>) {
        Self::serve(self, handler);
    }

    fn add_peer(&self, name: NodeName, address: Address) {
        Self::add_peer(self, name, address);
    }

    fn set_cluster_id(&self, cluster: ClusterId) {
        Self::set_cluster_id(self, cluster);
    }

    fn local_addr(&self) -> SocketAddr {
        Self::local_addr(self)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let transport = self.clone();
        Box::pin(async move { Self::shutdown(&transport).await })
    }
}
