//! Checks the addresses of this node and of its peers.

use rivven_core_types::{Address, NodeName};

use super::resolve::ResolvedQuic;
use super::{ClusterConfig, ConfigError, SecurityKind, TransportKind};
use crate::config::{ClusterMember, ClusterMode};

const DEFAULT_CLIENT_ADDR: &str = "127.0.0.1:9092";
const DEFAULT_CLUSTER_ADDR: &str = "127.0.0.1:9093";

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
        let invalid = |reason: String| self.origin.invalid(text, key, reason);
        let address = text.parse::<Address>();
        let address = address.map_err(|e| invalid(e.to_string()))?;
        if address.port() == 0 {
            let reason = "peers cannot connect to port 0; choose a port";
            return Err(invalid(reason.to_owned()));
        }
        Ok(address)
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

    /// The other nodes that form the cluster. `own_address` is `None` if it is invalid or missing.
    pub(super) fn members(
        &self,
        own: &NodeName,
        own_address: Option<&Address>,
    ) -> Result<Vec<ClusterMember>, ConfigError> {
        let origin = &self.origin;
        if self.mode == ClusterMode::Standalone {
            if let Some(seed) = self.seeds.first() {
                let reason =
                    "a standalone node has no peers; remove the seeds, or use mode: cluster";
                return Err(origin.invalid(seed, "cluster.seeds", reason));
            }
            return Ok(Vec::new());
        }
        let mut members = self.named_members(own)?;
        if members.is_empty() {
            for seed in &self.seeds {
                let address = self.address(seed, "cluster.seeds")?;
                // A list that all nodes share includes this node.
                if Some(&address) != own_address && members.iter().all(|m| m.address != address) {
                    let name = None;
                    members.push(ClusterMember { name, address });
                }
            }
        }
        if members.is_empty() {
            let reason = "name the other nodes here (or set mode: standalone)";
            return Err(origin.missing("cluster.seeds", reason));
        }
        Ok(members)
    }

    /// `initial_members` without this node.
    fn named_members(&self, own: &NodeName) -> Result<Vec<ClusterMember>, ConfigError> {
        let origin = &self.origin;
        let mut members: Vec<ClusterMember> = Vec::new();
        let mut is_listed = self.initial_members.is_empty();
        for member in &self.initial_members {
            let (id, key) = (&member.node_id, "cluster.initial_members.node_id");
            let name = NodeName::new(id).map_err(|e| origin.invalid(id, key, e))?;
            let address =
                self.address(&member.cluster_addr, "cluster.initial_members.cluster_addr")?;
            if name == *own {
                is_listed = true;
            } else if members.iter().any(|m| m.name.as_ref() == Some(&name)) {
                return Err(origin.invalid(id, key, "this name is listed twice"));
            } else {
                let name = Some(name);
                members.push(ClusterMember { name, address });
            }
        }
        if !is_listed {
            let reason = "lists other nodes, but not this one";
            return Err(origin.missing("cluster.initial_members", reason));
        }
        Ok(members)
    }
}
