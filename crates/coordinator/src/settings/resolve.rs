//! Validates a [`ClusterConfig`] and converts it into the options of the node's components.

use rivven_core_types::{Address, NodeInfo, NodeName, RackId};
use rivven_metadata::MAX_PARTITIONS;
use rivven_swim::SwimConfig;
use rivven_transport::{Compression, Security, TransportLimits};

use super::addresses::Endpoint;
use super::secret_file::SecretFiles;
use super::{ClusterConfig, CompressionKind, ConfigError, security, tuning};
use crate::config::{ClusterMode, CoordinatorConfig, StateLimits};

const DEFAULT_DATA_DIR: &str = "/var/lib/rivven";
const MIB: usize = 1024 * 1024;
/// The smallest memory size from which the default limits on buffers, caches and replicated state
/// are derived.
const MIN_MEMORY_BYTES: usize = 512 * MIB;
/// The memory per partition that the default partition limit assumes.
const BYTES_PER_PARTITION: usize = 32 * 1024;

/// The kind of program that runs the node.
#[doc(hidden)]
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Host<'a> {
    /// `rivven-node`, which also listens on the client address.
    Broker,
    /// Any other program.
    Embedded {
        /// A shared secret that the program supplies in place of the `security` section.
        secret: Option<&'a [u8]>,
    },
}

/// A validated configuration. Public for `rivven-node`.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Resolved {
    /// The options of the coordinator.
    pub coordinator: CoordinatorConfig,
    /// How peers authenticate.
    pub security: Security,
    /// The secret files to reload while the node runs.
    pub secrets: Option<SecretFiles>,
    /// The address to listen on for peers.
    pub cluster_listen: Address,
    /// The address to listen on for clients.
    pub client_listen: Address,
    /// The address of the admin port.
    pub admin_listen: Option<Address>,
    /// The QUIC settings, if QUIC is enabled.
    pub quic: Option<ResolvedQuic>,
    /// Compression between nodes.
    pub compression: Compression,
    /// The memory size from which the default limits were derived, in bytes.
    pub memory_bytes: usize,
    /// Limits on the replicated state.
    pub state_limits: StateLimits,
    /// Limits of the transport.
    pub transport_limits: TransportLimits,
}

/// Validated QUIC settings.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ResolvedQuic {
    /// The address to listen on.
    pub listen: Address,
    /// The address to publish.
    pub advertised: Address,
    /// Whether read-only requests may be sent as 0-RTT data.
    pub early_data: bool,
}

impl ClusterConfig {
    /// Validates the configuration and fills in the defaults. `memory` is the memory limit of the
    /// process in bytes. The default limits on buffers, caches and replicated state are lowered to
    /// fit it.
    #[doc(hidden)]
    pub fn resolve(&self, host: Host<'_>, memory: Option<u64>) -> Result<Resolved, ConfigError> {
        let name = self.name()?;
        let is_embedded = matches!(host, Host::Embedded { .. });
        // Check these independently, so that one error names everything that has to be added.
        let mut errors = Vec::new();
        let cluster = self.cluster_endpoint(is_embedded);
        let client = match &cluster {
            _ if !is_embedded => keep(self.client_endpoint(), &mut errors),
            Ok(cluster) => keep(self.embedded_client_endpoint(cluster), &mut errors),
            Err(_) => None,
        };
        let cluster = keep(cluster, &mut errors);
        let is_local = |endpoint: &Option<Endpoint>| {
            let endpoint = endpoint.as_ref();
            endpoint.is_some_and(|e| e.listen.is_loopback() && e.advertised.is_loopback())
        };
        let is_private =
            self.mode == ClusterMode::Standalone && is_local(&client) && is_local(&cluster);
        let chosen = keep(security::choose(self, host, is_private, &name), &mut errors);
        let quic = cluster.as_ref().map(|cluster| self.quic(cluster));
        let quic = quic.and_then(|quic| keep(quic, &mut errors));
        let own_address = cluster.as_ref().map(|cluster| &cluster.advertised);
        let members = keep(self.members(&name, own_address), &mut errors);
        let (Some(client), Some(cluster), Some(chosen), Some(quic), Some(members)) =
            (client, cluster, chosen, quic, members)
        else {
            return Err(match <[_; 1]>::try_from(errors) {
                Ok([error]) => error,
                Err(errors) => ConfigError::Several(errors),
            });
        };
        let node = NodeInfo::new(name, client.advertised, cluster.advertised);
        let mut coordinator = self.coordinator_config(node)?;
        coordinator.members = members;
        coordinator.swim = SwimConfig {
            security: chosen.swim,
            ..coordinator.swim
        };
        let (memory_bytes, state_limits) = self.state_limits(memory)?;
        let mut transport_limits = TransportLimits::default();
        lower(&mut transport_limits.max_node_bytes, memory_bytes / 8);
        // Each of the two Raft groups has its own cache of recent log entries of this size.
        let cache = &mut coordinator.raft.limits.tail_cache_bytes;
        lower(cache, memory_bytes / 64);
        let admin = self.admin_addr.as_deref();
        let admin = admin.map(|text| self.address(text, "cluster.admin_addr"));
        Ok(Resolved {
            coordinator,
            security: chosen.security,
            secrets: chosen.secrets,
            cluster_listen: cluster.listen,
            client_listen: client.listen,
            admin_listen: admin.transpose()?,
            quic,
            compression: self.transport_compression()?,
            memory_bytes,
            state_limits,
            transport_limits,
        })
    }

    /// Checks everything but addresses, peers and security, which a program may supply after loading.
    #[cfg(feature = "yaml")]
    pub(super) fn check_values(&self) -> Result<(), ConfigError> {
        let unused = Address::from(std::net::SocketAddr::from(([0; 4], 0)));
        self.coordinator_config(NodeInfo::new(self.name()?, unused.clone(), unused))?;
        self.state_limits(None).map(drop)
    }

    fn name(&self) -> Result<NodeName, ConfigError> {
        let id = &self.node_id;
        NodeName::new(id).map_err(|e| self.origin.invalid(id, "cluster.node_id", e))
    }

    /// The options of the coordinator, without members and SWIM security.
    fn coordinator_config(&self, mut node: NodeInfo) -> Result<CoordinatorConfig, ConfigError> {
        let origin = &self.origin;
        if let Some(rack) = &self.rack {
            let rack = RackId::new(rack).map_err(|e| origin.invalid(rack, "cluster.rack", e))?;
            node = node.with_rack(rack);
        }
        tuning::check_clients(origin, &self.clients)?;
        let raft = tuning::raft(origin, &self.raft)?;
        let data_dir = self.data_dir.clone();
        Ok(CoordinatorConfig {
            node,
            mode: self.mode,
            data_dir: data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.into()),
            members: Vec::new(),
            swim: tuning::swim(origin, &self.swim)?,
            max_open_log_files: tuning::open_files(origin, self.replication.max_open_log_files)?,
            log_journal_bytes: None,
            replication: tuning::replication(origin, &self.replication)?,
            groups: tuning::groups(origin, &self.groups)?,
            session: tuning::session(origin, &self.session, raft.election_timeout_max_ms)?,
            raft,
            topic_defaults: tuning::topic_defaults(origin, &self.topic_defaults, self.mode)?,
            move_limits: tuning::move_limits(origin, &self.placement)?,
            placement: tuning::placement(origin, &self.placement)?,
        })
    }

    /// The memory to budget for, and the limits on the replicated state that follow from it.
    fn state_limits(&self, detected: Option<u64>) -> Result<(usize, StateLimits), ConfigError> {
        let (origin, given) = (&self.origin, &self.limits);
        let detected = detected.and_then(|bytes| usize::try_from(bytes).ok());
        let memory = origin.in_range(
            given.memory_bytes,
            "cluster.limits.memory_bytes",
            MIN_MEMORY_BYTES..=usize::MAX,
            detected.map_or(usize::MAX, |bytes| bytes.max(MIN_MEMORY_BYTES)),
        )?;
        let default = StateLimits::default();
        let limits = StateLimits {
            max_partitions: origin.in_range(
                given.max_partitions,
                "cluster.limits.max_partitions",
                1..=MAX_PARTITIONS as usize,
                default.max_partitions.min(memory / BYTES_PER_PARTITION),
            )?,
            max_group_state_bytes: origin.in_range(
                given.max_group_state_bytes,
                "cluster.limits.max_group_state_bytes",
                MIB..=usize::MAX,
                default.max_group_state_bytes.min(memory / 16),
            )?,
        };
        Ok((memory, limits))
    }

    fn transport_compression(&self) -> Result<Compression, ConfigError> {
        match self.compression {
            Some(CompressionKind::None) | None => Ok(Compression::None),
            #[cfg(feature = "compression")]
            Some(CompressionKind::Zstd) => Ok(Compression::Zstd),
            #[cfg(not(feature = "compression"))]
            Some(CompressionKind::Zstd) => {
                let reason = "this build has no zstd; enable the feature `compression` of rivven-coordinator";
                Err(self.origin.invalid("zstd", "cluster.compression", reason))
            }
        }
    }
}

fn keep<T>(result: Result<T, ConfigError>, errors: &mut Vec<ConfigError>) -> Option<T> {
    result.map_err(|error| errors.push(error)).ok()
}

fn lower(budget: &mut usize, max: usize) {
    *budget = (*budget).min(max);
}
