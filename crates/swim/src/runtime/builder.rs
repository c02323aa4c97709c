//! Starts a [`Membership`] from a name, an address, a secret and seeds.

use std::fmt::Display;
use std::path::PathBuf;

use bytes::Bytes;
use rivven_core_types::{Address, NodeInfo, NodeName, RackId};
use tokio::sync::watch;

use crate::config::{ClusterTag, SharedSecret, SwimConfig, SwimSecurity};
use crate::encryption::SwimEncryption;
use crate::error::SwimError;
use crate::runtime::membership::{
    Membership, SwimPorts, check_seed_count, parse_seeds, resolve_and_bind,
};

/// Configures and starts a [`Membership`]. Created by [`Membership::builder`].
///
/// Either [`secret`](Self::secret) or [`insecure`](Self::insecure) is required. The setters never
/// fail: [`start`](Self::start) reports invalid values.
#[derive(Debug)]
#[must_use = "a builder does nothing until `start` is awaited"]
pub struct MembershipBuilder {
    name: String,
    addr: String,
    advertise: Option<String>,
    rack: Option<String>,
    seeds: Vec<String>,
    config: SwimConfig,
    // These override `config`, whatever the order of the calls.
    security: Option<Result<SwimSecurity, SwimError>>,
    encryption: Option<SwimEncryption>,
    cluster: Option<ClusterTag>,
    metadata: Option<Bytes>,
    state_file: Option<PathBuf>,
}

impl MembershipBuilder {
    pub(crate) fn new(name: String, addr: String) -> Self {
        Self {
            name,
            addr,
            advertise: None,
            rack: None,
            seeds: Vec::new(),
            config: SwimConfig::default(),
            security: None,
            encryption: None,
            cluster: None,
            metadata: None,
            state_file: None,
        }
    }

    /// Authenticates datagrams with a secret of 16 to 4,096 bytes that all members share.
    ///
    /// Use random bytes: an attacker can guess a password offline from one captured datagram. To
    /// start with several secrets during a rotation, set [`SwimConfig::security`] instead.
    pub fn secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        let secret = SharedSecret::new(secret.as_ref());
        self.security = Some(secret.map(SwimSecurity::SharedSecret));
        self
    }

    /// Sets whether datagrams are encrypted, with a key derived from the secret. Default: off.
    pub const fn encryption(mut self, encryption: SwimEncryption) -> Self {
        self.encryption = Some(encryption);
        self
    }

    /// Runs without authentication. Any host that can reach the socket can then change the
    /// membership, so use this only for development.
    pub fn insecure(mut self) -> Self {
        self.security = Some(Ok(SwimSecurity::InsecureDev));
        self
    }

    /// Adds the addresses (`host:port`) of members to join through, at most 64 in total.
    ///
    /// Every node can use the same list: a node ignores its own address, and retries seeds that are
    /// down or do not resolve yet.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item: Display>) -> Self {
        let seeds = seeds.into_iter().map(|seed| seed.to_string());
        self.seeds.extend(seeds);
        self
    }

    /// Sets the address (`host:port`) that other members send to. Default: the bound address.
    ///
    /// Required when binding a wildcard such as `0.0.0.0`. Port 0 stands for the bound port.
    pub fn advertise(mut self, addr: impl Display) -> Self {
        self.advertise = Some(addr.to_string());
        self
    }

    /// Names the cluster. Members drop datagrams from clusters with another name, or with none.
    pub fn cluster_name(mut self, name: impl AsRef<str>) -> Self {
        self.cluster = Some(ClusterTag::from_name(name.as_ref()));
        self
    }

    /// Sets this node's rack. Indirect probes go through members in different racks if possible.
    pub fn rack(mut self, rack: impl AsRef<str>) -> Self {
        self.rack = Some(rack.as_ref().to_owned());
        self
    }

    /// Sets up to 512 bytes of application data that others read as
    /// [`Member::metadata`](crate::Member::metadata).
    pub fn metadata(mut self, metadata: impl Into<Bytes>) -> Self {
        self.metadata = Some(metadata.into());
        self
    }

    /// Persists the boot id and the last known members in a file, whose directory must exist.
    ///
    /// A restarted node can then rejoin when its seeds are gone or the wall clock went backwards.
    pub fn state_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.state_file = Some(path.into());
        self
    }

    /// Replaces the default timing and limits.
    ///
    /// The other setters take precedence over the same fields of `config`. Its `bind_addr` must be
    /// `None`, because [`Membership::builder`] takes the address to bind.
    pub fn config(mut self, config: SwimConfig) -> Self {
        self.config = config;
        self
    }

    /// Binds the socket and starts the protocol on the current tokio runtime.
    ///
    /// Returns without waiting for a seed, so nodes can start in any order. Use
    /// [`Membership::wait_for_members`] to wait for the cluster.
    ///
    /// # Errors
    /// - [`SwimError::InvalidConfig`]: a value is invalid, neither a secret nor
    ///   [`insecure`](Self::insecure) was chosen, or a wildcard address has no advertised address.
    /// - [`SwimError::UnusableAddress`]: the advertised address is a wildcard.
    /// - [`SwimError::InvalidSeed`]: a seed is not `host:port`.
    /// - [`SwimError::Bind`]: the address does not resolve or cannot be bound.
    /// - [`SwimError::State`]: the state file cannot be read or written.
    pub async fn start(self) -> Result<Membership, SwimError> {
        let addr = parse_address("addr", &self.addr)?;
        let node = self.node(&addr)?;
        let mut seeds = parse_seeds(&self.seeds)?;
        seeds.retain(|seed| *seed != node.cluster_addr);
        check_seed_count(&seeds)?;
        let config = self.into_config()?;
        config.validate_for(&node)?;

        let datagram = resolve_and_bind(&addr).await?;
        // The sender is dropped at once, which does not signal shutdown. The node stops when its
        // last handle is dropped.
        let (_, shutdown) = watch::channel(false);
        let ports = SwimPorts::system(datagram);
        let membership = Membership::with_ports(node, config, ports, shutdown).await?;
        drop(membership.contact(seeds).await?);
        Ok(membership)
    }

    fn node(&self, addr: &Address) -> Result<NodeInfo, SwimError> {
        let name = NodeName::new(&self.name).map_err(|error| invalid("name", &self.name, error))?;
        let advertised = match &self.advertise {
            Some(advertised) => parse_address("advertise", advertised)?,
            None if addr.is_unspecified() => {
                let reason = format!(
                    "other members cannot send to the wildcard address {addr}: call \
                     .advertise(\"host:port\") with an address that they can reach"
                );
                return Err(SwimError::config("advertise", reason));
            }
            None => addr.clone(),
        };
        // The wire format requires a client address. Port 0 marks it as absent.
        let no_client = Address::new(advertised.host(), 0);
        let no_client =
            no_client.map_err(|error| invalid("advertise", advertised.host(), error))?;
        let mut node = NodeInfo::new(name, no_client, advertised);
        if let Some(rack) = &self.rack {
            node.rack = Some(RackId::new(rack).map_err(|error| invalid("rack", rack, error))?);
        }
        Ok(node)
    }

    fn into_config(self) -> Result<SwimConfig, SwimError> {
        let mut config = self.config;
        if let Some(bind_addr) = config.bind_addr {
            let reason = format!("pass {bind_addr} to Membership::builder and leave this unset");
            return Err(SwimError::config("bind_addr", reason));
        }
        let encryption = self
            .encryption
            .unwrap_or_else(|| config.security.encryption());
        config.security = self.security.transpose()?.unwrap_or(config.security);
        if matches!(config.security, SwimSecurity::Unconfigured) {
            let reason = "call .secret(..) with at least 16 bytes that all members share, or \
                          .insecure() to run without authentication";
            return Err(SwimError::config("security", reason));
        }
        config.security = config.security.with_encryption(encryption)?;
        config.cluster = self.cluster.unwrap_or(config.cluster);
        config.metadata = self.metadata.unwrap_or(config.metadata);
        config.state_file = self.state_file.or(config.state_file);
        Ok(config)
    }
}

fn parse_address(field: &'static str, text: &str) -> Result<Address, SwimError> {
    text.parse().map_err(|error| invalid(field, text, error))
}

fn invalid(field: &'static str, value: &str, error: impl Display) -> SwimError {
    SwimError::config(field, format!("{value:?} is not valid: {error}"))
}
