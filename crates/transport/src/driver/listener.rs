//! [`Listener`]: the settings of a transport that another crate binds.

use std::net::SocketAddr;
use std::sync::Arc;

use rivven_core_types::{
    Address, Bind, BindError, BoxFuture, ClusterId, Endpoint, NodeName, PeerIdentity, RpcHandler,
};

use super::builder::{Settings, transport_options};
use super::transport::Transport;
use crate::config::Security;
use crate::error::TransportError;

/// The settings of a transport for a component that binds it itself, such as a Raft node.
///
/// It has the options of [`TransportBuilder`](crate::TransportBuilder), but the component supplies the
/// node's name and incarnation through [`Bind::bind`]. That call reports the errors of
/// [`TransportBuilder::bind`](crate::TransportBuilder::bind) as a boxed [`TransportError`]. It also
/// fails if the component has a cluster id that differs from [`cluster_id`](Self::cluster_id). Leave
/// that option unset for a component that forms a cluster and chooses the id itself.
#[derive(Debug, Clone)]
pub struct Listener {
    settings: Settings,
}

impl Listener {
    /// Listens on `listen` (`host:port`) over TCP. [`Transport::builder`] describes the address.
    pub fn new(listen: impl ToString, security: Security) -> Self {
        let settings = Settings::new(listen.to_string(), security);
        Self { settings }
    }

    /// Listens on `listen` (`host:port`) over TCP and authenticates peers with a shared secret.
    ///
    /// # Errors
    /// The secret is too short or too long; see [`Security::shared_secret`].
    pub fn with_secret(
        listen: impl ToString,
        secret: impl AsRef<[u8]>,
    ) -> Result<Self, TransportError> {
        Ok(Self::new(listen, Security::shared_secret(secret)?))
    }

    transport_options!();
}

impl Bind for Listener {
    fn bind(
        &self,
        identity: PeerIdentity,
    ) -> BoxFuture<'static, Result<Arc<dyn Endpoint>, BindError>> {
        let settings = self.settings.clone();
        Box::pin(async move { Ok(Arc::new(settings.bind(identity).await?) as Arc<dyn Endpoint>) })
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
