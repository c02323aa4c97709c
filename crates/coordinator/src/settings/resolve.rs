//! Validates a [`ClusterConfig`] and converts it into the options of the node's components.

use rivven_core_types::{Address, NodeName};
use rivven_swim::SwimConfig;
use rivven_transport::{Compression, Security, TransportLimits};

use super::addresses::Endpoint;
use super::checker::Checker;
use super::secret_file::{SecretFiles, SecretVariables};
use super::tuning::Tuning;
use super::{ClusterConfig, CompressionKind, ConfigError, ListenerSettings, security};
use crate::config::{ClusterMode, CoordinatorConfig, StateLimits};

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
    /// `rivven-node`, with secrets that it found in its environment.
    BrokerWith(&'a SecretVariables),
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
    /// The address to listen on and the advertised address of each entry of `listeners`, or of
    /// `client_addr` if there are none.
    pub listeners: Vec<(Address, Address)>,
    /// The address of the admin port.
    pub admin_listen: Option<Address>,
    /// The QUIC settings, if QUIC is enabled.
    pub quic: Option<ResolvedQuic>,
    /// Compression between nodes.
    pub compression: Compression,
    /// The memory size from which the default limits were derived, in bytes.
    pub memory_bytes: usize,
    /// The worker threads of the data runtime.
    pub data_threads: usize,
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
        let check = Checker::new(&self.origin);
        let resolved = self.check_all(&check, host, memory);
        check.finish(resolved)
    }

    /// Refuses a list like Kafka's `log.dirs`. A directory that exists may have any name.
    fn check_data_dir(&self, check: &Checker<'_>) {
        let Some(dir) = &self.data_dir else { return };
        let missing = dir.ancestors().take_while(|dir| !dir.exists());
        let mut names = missing.filter_map(std::path::Path::file_name);
        if names.any(|name| name.to_string_lossy().contains(',')) {
            let advice = super::lenient::ONE_DIRECTORY;
            let reason =
                format!("{advice}. If the comma is part of the name, create the directory");
            check.invalid(dir.display(), "cluster.data_dir", reason);
        }
    }

    /// Runs every check, also after one has failed.
    fn check_all(
        &self,
        check: &Checker<'_>,
        host: Host<'_>,
        memory: Option<u64>,
    ) -> Option<Resolved> {
        let name = check.keep(self.name());
        self.check_data_dir(check);
        let is_embedded = matches!(host, Host::Embedded { .. });
        let cluster = self.cluster_endpoint(is_embedded);
        let admin = self.admin_addr.as_deref();
        let admin = admin.map(|text| self.address(text, "cluster.admin_addr"));
        let listeners = match &cluster {
            _ if !is_embedded => {
                let peers = cluster.as_ref().ok().map(|cluster| &cluster.listen);
                let admin = admin.as_ref().and_then(|admin| admin.as_ref().ok());
                self.listener_endpoints(check, [("cluster_addr", peers), ("admin_addr", admin)])
            }
            Ok(cluster) => check
                .keep(self.embedded_client_endpoint(cluster))
                .map(|only| vec![only]),
            Err(_) => None,
        };
        let registered = ListenerSettings::registered(&self.listeners);
        let client = listeners
            .as_ref()
            .and_then(|all| all.get(registered).cloned());
        let cluster = check.keep(cluster);
        let admin = admin.and_then(|admin| check.keep(admin));
        if is_embedded {
            self.refuse_client_access(check);
        } else {
            let short_form = client.as_ref().filter(|_| self.listeners.is_empty());
            self.check_broker(check, short_form, cluster.as_ref(), admin.as_ref());
        }
        // An invalid address is reported already, and is no reason to ask for security.
        let mut endpoints = listeners.iter().flatten().chain(&cluster);
        let is_private = self.mode == ClusterMode::Standalone
            && endpoints.all(|e| e.listen.is_loopback() && e.advertised.is_loopback());
        let chosen = check.keep(security::choose(self, host, is_private, name.as_ref()));
        let quic = cluster.as_ref().map(|cluster| self.quic(cluster));
        let quic = quic.and_then(|quic| check.keep(quic));
        let own_address = cluster.as_ref().map(|cluster| &cluster.advertised);
        let members = self.members(check, name.as_ref(), own_address);
        let compression = check.keep(self.transport_compression());
        let Tuning {
            mut coordinator,
            memory_bytes,
            data_threads,
            state_limits,
        } = self.tuning(check, name, memory)?;

        let (client, cluster, chosen) = (client?, cluster?, chosen?);
        coordinator.node.client_addr = client.advertised;
        coordinator.node.cluster_addr = cluster.advertised;
        coordinator.members = members;
        coordinator.swim = SwimConfig {
            security: chosen.swim,
            ..coordinator.swim
        };
        let mut transport_limits = TransportLimits::default();
        let preset = self.preset.unwrap_or_default();
        preset.complete(&mut coordinator, &mut transport_limits);
        lower(&mut transport_limits.max_node_bytes, memory_bytes / 8);
        // Each of the two Raft groups has its own cache of recent log entries of this size.
        let cache = &mut coordinator.raft.limits.tail_cache_bytes;
        lower(cache, memory_bytes / 64);
        Some(Resolved {
            coordinator,
            security: chosen.security,
            secrets: chosen.secrets,
            cluster_listen: cluster.listen,
            client_listen: client.listen,
            listeners: listeners?
                .into_iter()
                .map(|e| (e.listen, e.advertised))
                .collect(),
            admin_listen: admin,
            quic: quic?,
            compression: compression?,
            memory_bytes,
            data_threads,
            state_limits,
            transport_limits,
        })
    }

    /// The checks that apply only to `rivven-node`.
    fn check_broker(
        &self,
        check: &Checker<'_>,
        client: Option<&Endpoint>,
        cluster: Option<&Endpoint>,
        admin: Option<&Address>,
    ) {
        let [client, cluster] = [client, cluster].map(|endpoint| Some(&endpoint?.listen));
        self.check_ports_differ(check, client, cluster, admin);
        let factor = self.topic_defaults.replication_factor;
        if let (ClusterMode::Standalone, Some(factor @ 2..=15)) = (self.mode, factor) {
            let reason = format!(
                "mode: standalone has one node, so a topic cannot have {factor} replicas; remove \
                 the key or set it to 1"
            );
            check.invalid(factor, "cluster.topic_defaults.replication_factor", reason);
        }
    }

    /// Checks everything but addresses, peers and security, which a program may supply after loading.
    #[cfg(feature = "yaml")]
    pub(super) fn check_values(&self) -> Result<(), ConfigError> {
        let check = Checker::new(&self.origin);
        let tuning = self.tuning(&check, check.keep(self.name()), None);
        check.finish(tuning).map(drop)
    }

    fn name(&self) -> Result<NodeName, ConfigError> {
        let id = &self.node_id;
        NodeName::new(id).map_err(|e| self.origin.invalid(id, "cluster.node_id", e))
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

fn lower(budget: &mut usize, max: usize) {
    *budget = (*budget).min(max);
}
