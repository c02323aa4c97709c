//! [`TransportBuilder`], and the settings that it shares with [`Listener`](super::Listener).

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    Address, Arrange as _, ClusterId, Incarnation, NodeName, OsEntropy, PeerIdentity,
};
use tokio::time::timeout;

use super::link::resolve::resolve;
use super::shared::TransportRuntimes;
use super::transport::Transport;
use crate::config::{Compression, Security, TransportConfig, TransportLimits};
use crate::error::TransportError;

/// The sockets that a transport listens on.
#[derive(Debug, Clone)]
pub(super) enum Sockets {
    Tcp,
    #[cfg(feature = "quic")]
    Quic(crate::quic::QuicConfig),
    #[cfg(feature = "quic")]
    TcpAndQuic(crate::quic::QuicListen),
}

/// All settings of a transport except its identity. Names and addresses are parsed by [`Self::bind`].
#[derive(Debug, Clone)]
pub(super) struct Settings {
    listen: String,
    security: Security,
    pub(super) sockets: Sockets,
    pub(super) compression: Compression,
    pub(super) limits: TransportLimits,
    pub(super) runtimes: Option<TransportRuntimes>,
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) peers: Vec<(String, String)>,
}

/// Defines the option methods of a type that has a field `settings` of type [`Settings`].
macro_rules! transport_options {
    () => {
        /// Uses QUIC instead of TCP: the listen address is a UDP address, and all peers must use QUIC
        /// too. Requires [`Security::MutualTls`].
        #[cfg(feature = "quic")]
        #[must_use]
        pub fn quic(mut self, config: $crate::QuicConfig) -> Self {
            self.settings.sockets = $crate::driver::builder::Sockets::Quic(config);
            self
        }

        /// Listens on TCP, and on the UDP address in `quic` as well. Peers are added with their TCP
        /// address. They switch to QUIC if they support it, and fall back to TCP where UDP is blocked.
        /// Requires [`Security::MutualTls`].
        #[cfg(feature = "quic")]
        #[must_use]
        pub fn tcp_and_quic(mut self, quic: $crate::QuicListen) -> Self {
            self.settings.sockets = $crate::driver::builder::Sockets::TcpAndQuic(quic);
            self
        }

        /// Sets whether large bodies are compressed. The default is no compression.
        #[must_use]
        pub const fn compression(mut self, compression: $crate::Compression) -> Self {
            self.settings.compression = compression;
            self
        }

        /// Replaces the default timeouts, queue lengths and memory budgets.
        #[must_use]
        pub const fn limits(mut self, limits: $crate::TransportLimits) -> Self {
            self.settings.limits = limits;
            self
        }

        /// Sets the tokio runtimes that run the connections. The default is the runtime that binds the
        /// transport.
        #[must_use]
        pub fn runtimes(mut self, runtimes: $crate::TransportRuntimes) -> Self {
            self.settings.runtimes = Some(runtimes);
            self
        }

        /// Makes the node a member of `cluster`. It then refuses peers of other clusters. From
        /// peers without a cluster id it accepts only bootstrap requests, which form or join a
        /// cluster. By default a node has no cluster id and serves every authenticated peer.
        #[must_use]
        pub const fn cluster_id(mut self, cluster: $crate::ClusterId) -> Self {
            self.settings.cluster_id = Some(cluster);
            self
        }

        /// Adds the peer `name` at `address` (`host:port`) to the address book. The first call to the
        /// peer resolves the address and connects.
        #[must_use]
        pub fn peer(mut self, name: impl ToString, address: impl ToString) -> Self {
            let peer = (name.to_string(), address.to_string());
            self.settings.peers.push(peer);
            self
        }

        /// Adds each `(name, address)` pair as [`peer`](Self::peer) does. The list may include this node.
        #[must_use]
        pub fn peers(
            self,
            peers: impl IntoIterator<Item = (impl ToString, impl ToString)>,
        ) -> Self {
            let peers = peers.into_iter();
            peers.fold(self, |this, (name, address)| this.peer(name, address))
        }
    };
}
pub(super) use transport_options;

/// The settings of a [`Transport`] that is not bound yet. [`Transport::builder`] creates it.
#[derive(Debug, Clone)]
pub struct TransportBuilder {
    name: String,
    incarnation: Option<Incarnation>,
    settings: Settings,
}

impl Transport {
    /// Starts to configure the transport of the node `name`, which listens on `listen` over TCP.
    ///
    /// `name` consists of letters, digits, `.`, `_` and `-`. `listen` is `host:port`, and port 0 selects
    /// a free port. For a host name, the transport binds the first address that is available on this
    /// machine, IPv4 before IPv6. [`TransportBuilder::bind`] reports invalid values.
    pub fn builder(
        name: impl ToString,
        listen: impl ToString,
        security: Security,
    ) -> TransportBuilder {
        TransportBuilder {
            name: name.to_string(),
            incarnation: None,
            settings: Settings::new(listen.to_string(), security),
        }
    }
}

impl TransportBuilder {
    transport_options!();

    /// Sets the incarnation that peers see, which identifies the node's data directory. The default is a
    /// new random one. A node that keeps state across restarts should store it with that state.
    #[must_use]
    pub const fn incarnation(mut self, incarnation: Incarnation) -> Self {
        self.incarnation = Some(incarnation);
        self
    }

    /// Binds the socket. The transport can call peers at once, and accepts their calls after
    /// [`Transport::serve`].
    ///
    /// # Errors
    /// - [`TransportError::InvalidSetting`]: a name or an address is invalid, a peer has two addresses,
    ///   or the listen address does not resolve within `connect_timeout`.
    /// - [`TransportError::AddressInUse`], [`TransportError::Bind`]: the address cannot be bound.
    /// - [`TransportError::Certificate`]: a certificate is unusable, or QUIC is used without mutual TLS.
    /// - [`TransportError::Limit`]: a limit is out of range.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub async fn bind(self) -> Result<Transport, TransportError> {
        let random = || Incarnation::random(&OsEntropy);
        let identity = PeerIdentity {
            name: parse_name("node name", &self.name)?,
            incarnation: self.incarnation.unwrap_or_else(random),
            cluster: None,
        };
        self.settings.bind(identity).await
    }
}

impl Settings {
    pub(super) fn new(listen: String, security: Security) -> Self {
        Self {
            listen,
            security,
            sockets: Sockets::Tcp,
            compression: Compression::None,
            limits: TransportLimits::default(),
            runtimes: None,
            cluster_id: None,
            peers: Vec::new(),
        }
    }

    /// Checks the settings and binds a transport that presents `identity`.
    pub(super) async fn bind(self, identity: PeerIdentity) -> Result<Transport, TransportError> {
        self.limits.validate()?;
        if let (Some(configured), Some(stored)) = (self.cluster_id, identity.cluster)
            && configured != stored
        {
            let reason = format!("node {} belongs to cluster {stored}", identity.name);
            return Err(invalid("cluster id", configured, reason));
        }
        let peers = self.address_book()?;
        let mut error = invalid(LISTEN, &self.listen, "the host name has no address");
        for listen in listen_addresses(&self.listen, self.limits.connect_timeout).await? {
            match self.bind_at(listen, &identity).await {
                Ok(transport) => {
                    for (name, address) in peers {
                        transport.add_peer(name, address);
                    }
                    return Ok(transport);
                }
                // This address cannot be bound, but the host name's next one may belong to this
                // machine. `AddressInUse` is not retried, because two processes would otherwise
                // listen under the same name and port.
                Err(unavailable @ TransportError::Bind { .. }) => error = unavailable,
                Err(other) => return Err(other),
            }
        }
        Err(error)
    }

    fn address_book(&self) -> Result<BTreeMap<NodeName, Address>, TransportError> {
        let mut book = BTreeMap::new();
        for (name, address) in &self.peers {
            let parsed = parse_address("peer address", address)?;
            let earlier = book.insert(parse_name("peer name", name)?, parsed.clone());
            if let Some(earlier) = earlier.filter(|earlier| *earlier != parsed) {
                let reason = format!("peer {name} already has the address {earlier}");
                return Err(invalid("peer address", address, reason));
            }
        }
        if book.len() > self.limits.max_peers {
            return Err(TransportError::Limit {
                name: "max_peers",
                requirement: "at least the number of configured peers",
            });
        }
        Ok(book)
    }

    async fn bind_at(
        &self,
        listen: SocketAddr,
        identity: &PeerIdentity,
    ) -> Result<Transport, TransportError> {
        let config = TransportConfig {
            name: identity.name.clone(),
            incarnation: identity.incarnation,
            cluster_id: identity.cluster.or(self.cluster_id),
            listen,
            security: self.security.clone(),
            compression: self.compression,
            limits: self.limits.clone(),
        };
        let runtimes = self.runtimes.clone();
        let runtimes = runtimes.unwrap_or_else(TransportRuntimes::current);
        let entropy = Arc::new(OsEntropy);
        match &self.sockets {
            Sockets::Tcp => Transport::bind(config, runtimes, entropy).await,
            #[cfg(feature = "quic")]
            Sockets::Quic(quic) => {
                Transport::bind_quic(config, quic.clone(), runtimes, entropy).await
            }
            #[cfg(feature = "quic")]
            Sockets::TcpAndQuic(quic) => {
                Transport::bind_beside_quic(config, quic.clone(), runtimes, entropy).await
            }
        }
    }
}

const LISTEN: &str = "listen address";

/// The socket addresses of `listen`. IPv4 comes first, so that `localhost` is reachable at 127.0.0.1.
async fn listen_addresses(
    listen: &str,
    limit: Duration,
) -> Result<Vec<SocketAddr>, TransportError> {
    if let Ok(literal) = listen.parse() {
        return Ok(vec![literal]);
    }
    let address = parse_address(LISTEN, listen)?;
    let reason = match timeout(limit, resolve(&address)).await {
        Ok(Ok(mut found)) => {
            found.arrange_by_key(SocketAddr::is_ipv6);
            return Ok(found);
        }
        Ok(Err(error)) => format!("cannot resolve the host name: {error}"),
        Err(_) => format!("the host name was not resolved within {limit:?}"),
    };
    Err(invalid(LISTEN, listen, reason))
}

fn parse_name(setting: &'static str, name: &str) -> Result<NodeName, TransportError> {
    NodeName::new(name).map_err(|error| invalid(setting, name, error))
}

fn parse_address(setting: &'static str, address: &str) -> Result<Address, TransportError> {
    let expected = "expected host:port, such as node-1:9093, 10.0.0.1:9093 or [::1]:9093";
    address
        .parse()
        .map_err(|_| invalid(setting, address, expected))
}

fn invalid(setting: &'static str, value: impl Display, reason: impl Display) -> TransportError {
    TransportError::InvalidSetting {
        setting,
        value: value.to_string(),
        reason: reason.to_string(),
    }
}
