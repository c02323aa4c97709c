//! Checks the addresses of this node and of its peers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rivven_core_types::{Address, NodeName};

use super::checker::Checker;
use super::resolve::ResolvedQuic;
use super::{ClusterConfig, ConfigError, SecurityKind, TransportKind};
use crate::config::{ClusterMember, ClusterMode};

/// The default of `client_addr` in `rivven-node`.
#[doc(hidden)]
pub const DEFAULT_CLIENT_ADDR: &str = "127.0.0.1:9092";
const DEFAULT_CLUSTER_ADDR: &str = "127.0.0.1:9093";
/// The port of a peer that is listed without one.
const DEFAULT_PEER_PORT: u16 = 9093;

const CLIENT: &str = "cluster.client_addr";
const ADVERTISED_CLIENT: &str = "cluster.advertised_client_addr";
const CLUSTER: &str = "cluster.cluster_addr";
const ADVERTISED_CLUSTER: &str = "cluster.advertised_cluster_addr";
const QUIC: &str = "cluster.quic_addr";
const ADVERTISED_QUIC: &str = "cluster.advertised_quic_addr";
const UNUSED: &str = "only transport: quic uses it; remove it, or choose that";

/// The address to listen on, and the address to publish.
#[derive(Debug, Clone)]
pub(super) struct Endpoint {
    pub(super) listen: Address,
    pub(super) advertised: Address,
}

impl ClusterConfig {
    pub(super) fn address(&self, text: &str, key: &'static str) -> Result<Address, ConfigError> {
        parse_address(text).map_err(|reason| self.origin.invalid(text, key, reason))
    }

    /// The address of another node, whose port may be left out.
    fn peer_address(&self, text: &str, key: &'static str) -> Result<Address, ConfigError> {
        let address = parse_peer_address(text);
        address.map_err(|reason| self.origin.invalid(text, key, reason))
    }

    /// Reports TCP listeners that would compete for one port.
    pub(super) fn check_ports_differ(
        &self,
        check: &Checker<'_>,
        client: Option<&Address>,
        cluster: Option<&Address>,
        admin: Option<&Address>,
    ) {
        let client = (client, CLIENT, &self.client_addr);
        let cluster = (cluster, CLUSTER, &self.cluster_addr);
        let admin = (admin, "cluster.admin_addr", &self.admin_addr);
        for (a, b) in [(client, cluster), (client, admin), (cluster, admin)] {
            // Blame a key that is set.
            let (other, blamed) = if b.2.is_some() { (a, b) } else { (b, a) };
            if let ((Some(taken), owner, _), (Some(address), key, Some(text))) = (other, blamed)
                && overlap(taken, address)
            {
                let reason = format!("{owner} ({taken}) has the same port; choose another one");
                check.invalid(text, key, reason);
            }
        }
    }

    /// Pairs `listen` with the advertised address, which defaults to `listen` unless that is a wildcard.
    fn endpoint(
        &self,
        (listen, listen_key): (Address, &'static str),
        (advertised, key): (Option<&str>, &'static str),
    ) -> Result<Endpoint, ConfigError> {
        let advertised = match advertised {
            Some(text) => {
                let address = self.address(text, key)?;
                if address.is_unspecified() {
                    let reason = "must be an address that others can connect to, not a wildcard";
                    return Err(self.origin.invalid(text, key, reason));
                }
                address
            }
            None if listen.is_unspecified() => {
                let reason = format!(
                    "{listen_key} listens on every interface ({listen}), so say where others reach this node"
                );
                return Err(self.origin.missing(key, reason));
            }
            None => listen.clone(),
        };
        Ok(Endpoint { listen, advertised })
    }

    /// The addresses on which this node listens for peers and at which they reach it. An embedded
    /// standalone node may use port 0, since it has no peers.
    pub(super) fn cluster_endpoint(&self, is_embedded: bool) -> Result<Endpoint, ConfigError> {
        let text = self.cluster_addr.as_deref().unwrap_or(DEFAULT_CLUSTER_ADDR);
        let allows_port_0 = is_embedded && self.mode == ClusterMode::Standalone && !self.has_quic();
        let listen = match text.parse() {
            Ok(address) if allows_port_0 => address,
            _ => self.address(text, CLUSTER)?,
        };
        let advertised = self.advertised_cluster_addr.as_deref();
        self.endpoint((listen, CLUSTER), (advertised, ADVERTISED_CLUSTER))
    }

    /// The addresses of the Kafka port.
    pub(super) fn client_endpoint(&self) -> Result<Endpoint, ConfigError> {
        let text = self.client_addr.as_deref().unwrap_or(DEFAULT_CLIENT_ADDR);
        let advertised = self.advertised_client_addr.as_deref();
        let listen = self.address(text, CLIENT)?;
        self.endpoint((listen, CLIENT), (advertised, ADVERTISED_CLIENT))
    }

    /// The client addresses of an embedded node, which publishes them in the metadata but does not
    /// listen on them. Whatever is not set is taken from `cluster`, the addresses for peers.
    pub(super) fn embedded_client_endpoint(
        &self,
        cluster: &Endpoint,
    ) -> Result<Endpoint, ConfigError> {
        if self.advertised_client_addr.is_some() {
            return self.client_endpoint();
        }
        let Some(text) = &self.client_addr else {
            return Ok(cluster.clone());
        };
        let listen = self.address(text, CLIENT)?;
        let advertised = if listen.is_unspecified() {
            Address::new(cluster.advertised.host(), listen.port())
                .map_err(|e| self.origin.invalid(text, CLIENT, e))?
        } else {
            listen.clone()
        };
        Ok(Endpoint { listen, advertised })
    }

    fn has_quic(&self) -> bool {
        self.transport == Some(TransportKind::Quic)
    }

    /// The QUIC addresses, if QUIC is enabled. They default to the TCP addresses with the next higher
    /// port, because SWIM uses the UDP port with the same number.
    pub(super) fn quic(&self, cluster: &Endpoint) -> Result<Option<ResolvedQuic>, ConfigError> {
        let origin = &self.origin;
        if !self.has_quic() {
            let early_data = self.quic_early_data.map(|value| value.to_string());
            let keys = [
                (QUIC, &self.quic_addr),
                (ADVERTISED_QUIC, &self.advertised_quic_addr),
                ("cluster.quic_early_data", &early_data),
            ];
            let mut unused = keys.into_iter();
            let unused = unused.find_map(|(key, value)| Some((key, value.as_ref()?)));
            return unused.map_or(Ok(None), |(key, v)| Err(origin.invalid(v, key, UNUSED)));
        }
        let refuse = |reason| Err(origin.invalid("quic", "cluster.transport", reason));
        if !cfg!(feature = "quic") {
            return refuse(
                "this build has no QUIC; enable the feature `quic` of rivven-coordinator",
            );
        }
        if self.security.as_ref().map(|s| s.mode) != Some(SecurityKind::MutualTls) {
            return refuse(
                "quic is encrypted and proves peers by certificates: it needs security: { mode: \
                 mutual_tls, .. }",
            );
        }
        let next_port = |address: &Address, key, of: &str| {
            let port = address.port().checked_add(1);
            let next = port.and_then(|port| Address::new(address.host(), port).ok());
            next.ok_or_else(|| origin.missing(key, format!("there is no port above that of {of}")))
        };
        let listen = match &self.quic_addr {
            Some(text) => self.address(text, QUIC)?,
            None => next_port(&cluster.listen, QUIC, "cluster_addr")?,
        };
        let advertised = match (&self.quic_addr, self.advertised_quic_addr.as_deref()) {
            (None, None) => {
                let of = "advertised_cluster_addr";
                next_port(&cluster.advertised, ADVERTISED_QUIC, of)?
            }
            (_, text) => {
                let endpoint = self.endpoint((listen.clone(), QUIC), (text, ADVERTISED_QUIC))?;
                endpoint.advertised
            }
        };
        if let Some(text) = self.quic_addr.as_ref().filter(|_| listen == cluster.listen) {
            let reason = "is cluster_addr, whose UDP port belongs to the failure detector; choose another port";
            return Err(origin.invalid(text, QUIC, reason));
        }
        Ok(Some(ResolvedQuic {
            listen,
            advertised,
            early_data: self.quic_early_data.unwrap_or(false),
        }))
    }

    /// The other nodes that form the cluster. `own` and `own_address` are `None` if they are invalid.
    pub(super) fn members(
        &self,
        check: &Checker<'_>,
        own: Option<&NodeName>,
        own_address: Option<&Address>,
    ) -> Vec<ClusterMember> {
        if self.mode == ClusterMode::Standalone {
            if let Some(seed) = self.seeds.first() {
                let reason =
                    "a standalone node has no peers; remove the seeds, or use mode: cluster";
                check.invalid(seed, "cluster.seeds", reason);
            }
            return Vec::new();
        }
        let before = check.count();
        let mut members = self.named_members(check, own);
        if members.is_empty() {
            let seeds = self.seeds.iter();
            for address in seeds.filter_map(|s| check.keep(self.peer_address(s, "cluster.seeds"))) {
                // A list that all nodes share includes this node.
                if Some(&address) != own_address && members.iter().all(|m| m.address != address) {
                    let name = None;
                    members.push(ClusterMember { name, address });
                }
            }
        }
        if members.is_empty() && check.count() == before {
            let reason = "name the other nodes here (or set mode: standalone)";
            check.missing("cluster.seeds", reason);
        }
        members
    }

    /// `initial_members` without this node.
    fn named_members(&self, check: &Checker<'_>, own: Option<&NodeName>) -> Vec<ClusterMember> {
        let mut members: Vec<ClusterMember> = Vec::new();
        for member in &self.initial_members {
            let (id, key) = (&member.node_id, "cluster.initial_members.node_id");
            let name = check.keep(NodeName::new(id).map_err(|e| self.origin.invalid(id, key, e)));
            let address_key = "cluster.initial_members.cluster_addr";
            let address = check.keep(self.peer_address(&member.cluster_addr, address_key));
            let (Some(name), Some(address)) = (name, address) else {
                continue;
            };
            if members.iter().any(|m| m.name.as_ref() == Some(&name)) {
                check.invalid(id, key, format!("{id:?} is listed twice"));
            } else if Some(&name) != own {
                let name = Some(name);
                members.push(ClusterMember { name, address });
            }
        }
        let is_listed = self
            .initial_members
            .iter()
            .any(|m| m.node_id == self.node_id);
        if own.is_some() && !self.initial_members.is_empty() && !is_listed {
            let reason = "lists other nodes, but not this one";
            check.missing("cluster.initial_members", reason);
        }
        members
    }
}

fn has_port(text: &str) -> bool {
    text.contains(':') && !text.ends_with(']')
}

/// Like [`parse_address`], but the port may be left out.
#[doc(hidden)]
pub fn parse_peer_address(text: &str) -> Result<Address, String> {
    if has_port(text) || text.parse::<u16>().is_ok() {
        return parse_address(text);
    }
    parse_address(&format!("{text}:{DEFAULT_PEER_PORT}"))
}

/// Parses `host:port`. The error says which part is wrong. Public for `rivven-node`.
#[doc(hidden)]
pub fn parse_address(text: &str) -> Result<Address, String> {
    let wrong = |reason: &str| format!("{text:?} {reason}");
    if text.contains("://") {
        return Err(wrong("is a URL; write only host:port"));
    }
    let Some((host, port)) = text.rsplit_once(':').filter(|_| has_port(text)) else {
        return Err(wrong(match text.parse::<u16>() {
            Ok(_) => "is only a port; write host:port",
            Err(_) => "has no port; write host:port",
        }));
    };
    if host.is_empty() {
        return Err(wrong("has no host; 0.0.0.0 means every interface"));
    }
    if host.contains(':') && !host.starts_with('[') {
        return Err(wrong("needs brackets if it is IPv6, as in \"[::1]:9092\""));
    }
    if port.parse::<u16>().is_err() {
        return Err(wrong("has no port from 1 to 65535"));
    }
    let address = text.parse::<Address>().map_err(|e| e.to_string())?;
    if address.port() == 0 {
        return Err(wrong(
            "has port 0, to which peers cannot connect; choose a port",
        ));
    }
    let host = address.host();
    // The resolver also accepts short forms such as `127.1`.
    let labels = || host.split('.');
    let is_numeric = host.bytes().all(|b| b == b'.' || b.is_ascii_digit());
    let is_bad_label = |label: &str| label.parse::<u8>().is_err();
    if is_numeric && (labels().count() > 4 || labels().count() == 4 && labels().any(is_bad_label)) {
        return Err(wrong(
            "is not an IPv4 address, which has four numbers from 0 to 255",
        ));
    }
    let without_zone = host.split('%').next().unwrap_or(host);
    if host.contains(':') && without_zone.parse::<Ipv6Addr>().is_err() {
        return Err(wrong("is not an IPv6 address"));
    }
    Ok(address)
}

/// Whether two listeners cannot both be bound.
pub(super) fn overlap(a: &Address, b: &Address) -> bool {
    let ip = |address: &Address| address.host().parse::<IpAddr>().ok();
    let covers = |wide: &Address, other: &Address| match ip(wide) {
        Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)) => ip(other).is_some_and(|ip| ip.is_ipv4()),
        Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED)) => true,
        _ => false,
    };
    a.port() == b.port() && (a.host() == b.host() || covers(a, b) || covers(b, a))
}
