//! The settings of a node: [`ClusterConfig`] and its sections.
//!
//! The fields have the names and units of the keys in the YAML file that `rivven-node` reads. A field
//! that is `None` takes its default, which docs/reference/node-config.md lists. Unknown keys are
//! errors, so a misspelt setting is never ignored.

mod addresses;
mod bucket;
mod checker;
mod client_access;
mod declare;
mod deserialize;
#[cfg(feature = "yaml")]
mod document;
mod error;
pub mod keys;
mod lenient;
mod listeners;
mod memory_limit;
mod origin;
mod presets;
mod resolve;
mod secret_file;
mod sections;
mod security;
#[cfg(test)]
#[cfg(feature = "yaml")]
mod tests;
mod tuning;
#[cfg(feature = "yaml")]
mod yaml;

use std::path::PathBuf;

use crate::config::ClusterMode;

#[doc(hidden)]
pub use addresses::{DEFAULT_CLIENT_ADDR, parse_address, parse_peer_address};
pub use bucket::BucketSettings;
pub use client_access::{
    AccessSettings, AclMode, AdminSettings, AuditSettings, ClientAuthKind, ListenerProtocol,
    ListenerSettings, OauthSettings, TlsSettings,
};
#[cfg(feature = "yaml")]
#[doc(hidden)]
pub use document::{YamlNode, YamlValue};
pub use error::ConfigError;
#[doc(hidden)]
pub use memory_limit::detect as detect_memory_limit;
#[doc(hidden)]
pub use resolve::{Host, Resolved, ResolvedQuic};
#[doc(hidden)]
pub use secret_file::{SecretFiles, SecretVariables, Secrets};
pub use sections::{
    ClientSettings, CompressionKind, GossipEncryptionKind, GroupSettings, LifecycleSettings,
    LimitSettings, LogFormatKind, MemberSettings, MetricsSettings, PlacementSettings, Preset,
    RaftConfig, ReplicationSettings, SecurityKind, SecuritySettings, SessionSettings, SwimSettings,
    TopicSettings, TransactionSettings, TransportKind,
};

declare::cluster_config! {
    /// The configuration of one node: the `cluster` section of a YAML file.
    ///
    /// Load it from YAML, deserialize it with serde from any self-describing format, or set the fields
    /// of [`ClusterConfig::default`]. Then pass it to [`crate::ClusterCoordinator::from_config`], or
    /// complete it in code with [`ClusterConfig::into_builder`].
    ///
    /// `Deserialize` accepts the section itself, and also a document whose only key is `cluster`.
    /// `Serialize` writes the section itself. The struct holds the paths of secret files but never a
    /// secret, so it is safe to print and to serialize.
    ///
    /// ```
    /// use rivven_coordinator::{ClusterConfig, ClusterMode};
    ///
    /// let mut config = ClusterConfig::default();
    /// config.node_id = "node-1".into();
    /// config.mode = ClusterMode::Standalone;
    /// config.raft.snapshot_threshold = Some(50_000);
    /// config.validate()?;
    /// # Ok::<(), rivven_coordinator::ConfigError>(())
    /// ```
    keys {
        /// The name of this node, unique in the cluster and fixed for a data directory. Required. Range: 1
        /// to 128 letters, digits, `.`, `_` or `-`.
        node_id: String, Text, "The node's name; fixed for a data directory";
        /// Whether the node has peers. In `cluster` mode it needs `seeds` or `initial_members`. A
        /// `standalone` node has the same durability, and must have no seeds.
        #[serde(default, deserialize_with = "lenient::choice_or_default")]
        mode: ClusterMode, Choice(&["cluster", "standalone"]), "Whether the node has peers";
        /// The failure domain of this node, for rack-aware placement and follower reads. Range: 1 to 128
        /// letters, digits, `.`, `_` or `-`.
        rack: Option<String>, Text, "The rack, for placement and follower reads";
        /// The capacity of this node relative to the others. A node of weight 200 gets twice the
        /// replicas, bytes and traffic of a node of weight 100. A node of weight 0 gets no new replicas.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        weight: Option<u32>, Count, "The node's capacity relative to the others",
            within 0..=10_000, sets coordinator.node.weight;
        /// The one directory for metadata and records, for one process at a time. Join several disks with
        /// RAID or LVM. Default: `/var/lib/rivven`.
        #[serde(default, deserialize_with = "lenient::one_directory")]
        data_dir: Option<PathBuf>, Path, "The data directory";
        /// The TCP address on which `rivven-node` listens for Kafka clients, without TLS or login. It is
        /// the short form of one `plaintext` listener named `default`. An embedded node only publishes it,
        /// and publishes its cluster address if it is not set. Default: `127.0.0.1:9092`, or none with
        /// `listeners`.
        client_addr: Option<String>, Address, "Listens for Kafka clients, without TLS or login";
        /// The address on which the node listens for peers, over TCP, and over UDP for SWIM. An embedded
        /// standalone node may use port 0. Default: `127.0.0.1:9093`.
        cluster_addr: Option<String>, Address, "Listens for peers, over TCP and UDP";
        /// The address at which clients reach this node. It is never a wildcard. If `client_addr` is one,
        /// `rivven-node` uses the host's name or address, and an embedded node uses the host that peers
        /// connect to. Default: `client_addr`.
        advertised_client_addr: Option<String>, Address, "The address given to clients";
        /// The address at which peers reach this node. It is never a wildcard. If `cluster_addr` is one,
        /// `rivven-node` uses the host's name or address, and an embedded node requires this key. Default:
        /// `cluster_addr`.
        advertised_cluster_addr: Option<String>, Address, "The address given to peers";
        /// Up to 16 Kafka listeners of `rivven-node`. A node with this key opens only those, and refuses
        /// `client_addr` and `advertised_client_addr`. An embedded node refuses the key.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        #[serde(default, deserialize_with = "lenient::or_default")]
        listeners: Vec<ListenerSettings>, Listeners,
            "Named Kafka listeners with TLS and SASL, in place of client_addr";
        /// The address of the admin HTTP port of `rivven-node`. An embedded node ignores it.
        admin_addr: Option<String>, Address, "Listens for admin HTTP: status page, metrics and commands";
        /// The protocol between nodes. `quic` needs the security mode `mutual_tls`. Default: `tcp`.
        #[serde(default, deserialize_with = "lenient::optional_choice")]
        transport: Option<TransportKind>, Choice(&["tcp", "quic"]), "The protocol between nodes";
        /// The UDP address for QUIC. It must differ from `cluster_addr`. Default: `cluster_addr` with the
        /// next higher port.
        quic_addr: Option<String>, Address, "Listens for QUIC";
        /// The address at which peers reach this node over QUIC. Default: `quic_addr` if set, otherwise
        /// the advertised cluster address with the next higher port.
        advertised_quic_addr: Option<String>, Address, "The QUIC address given to peers";
        /// Whether read-only requests may be sent as 0-RTT data when reconnecting. Default: false.
        quic_early_data: Option<bool>, Switch, "Allows 0-RTT for read-only requests";
        /// Compression of large messages between nodes. Default: `none`.
        #[serde(default, deserialize_with = "lenient::optional_choice")]
        compression: Option<CompressionKind>, Choice(&["none", "zstd"]), "Compression of messages between nodes";
        /// The cluster addresses of the nodes that form the cluster, or of members of the cluster to
        /// join. The list may include this node, so that all nodes can share one list. A host
        /// without a port means port 9093.
        #[serde(default, deserialize_with = "lenient::addresses")]
        seeds: Vec<String>, Addresses, "Cluster addresses of other nodes; may include this node's";
        /// The nodes that form the cluster, with their names and including this node. Overrides `seeds`.
        #[serde(default, deserialize_with = "lenient::or_default")]
        initial_members: Vec<MemberSettings>, Members, "The nodes that form the cluster, including this one";
        /// The defaults of `swim`, `raft`, `replication` and `session`: `wan` is for nodes in different
        /// regions, and `large` for many nodes. A key that is set overrides the preset. Default: `lan`.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[serde(default, deserialize_with = "lenient::optional_choice")]
        preset: Option<Preset>, Choice(&["lan", "wan", "large"]),
            "The defaults of Raft, SWIM, sessions and replication; wan is for distant nodes, large for many";
        /// The format of the log of `rivven-node`; `json` writes one object per line. An embedded node
        /// ignores it. Default: `text`.
        // Not written by default, so that older builds can read what this one serializes.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[serde(default, deserialize_with = "lenient::optional_choice")]
        log_format: Option<LogFormatKind>, Choice(&["text", "json"]), "The format of log lines";
    }
    sections {
        /// How peers authenticate. Required, except for a standalone node on loopback addresses.
        security: Option<SecuritySettings>;
        /// The certificate that `rivven-node` shows to clients. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        tls: TlsSettings;
        /// What the clients of `rivven-node` may do. An embedded node refuses ACLs and an admin user.
        #[serde(skip_serializing_if = "is_default")]
        access: AccessSettings;
        /// Who may use the admin port of `rivven-node`. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        admin: AdminSettings;
        /// The audit log of `rivven-node`. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        audit: AuditSettings;
        /// The tokens that `rivven-node` accepts. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        oauth: OauthSettings;
        /// The bucket of `rivven-node`. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        bucket: BucketSettings;
        /// SWIM failure detection.
        swim: SwimSettings;
        /// Raft consensus.
        raft: RaftConfig;
        /// Sessions between brokers and the controller.
        session: SessionSettings;
        /// Replication of partitions.
        replication: ReplicationSettings;
        /// Consumer groups.
        groups: GroupSettings;
        /// Transactions.
        #[serde(skip_serializing_if = "is_default")]
        transactions: TransactionSettings;
        /// Defaults for new topics.
        topic_defaults: TopicSettings;
        /// Placement and movement of replicas.
        placement: PlacementSettings;
        /// Limits of the Kafka port of `rivven-node`. An embedded node ignores them.
        clients: ClientSettings;
        /// Limits on memory and on the replicated state.
        limits: LimitSettings;
        /// The metrics of `rivven-node`. An embedded node ignores them.
        #[serde(skip_serializing_if = "is_default")]
        metrics: MetricsSettings;
        /// How `rivven-node` stops and rejoins. An embedded node ignores it.
        #[serde(skip_serializing_if = "is_default")]
        lifecycle: LifecycleSettings;
    }
}

fn is_default<T: Default + PartialEq>(section: &T) -> bool {
    *section == T::default()
}

impl ClusterConfig {
    /// Checks that a node can start from this configuration. Reads the secret and certificate files,
    /// but opens no socket and does not touch the data directory.
    ///
    /// # Errors
    /// A value is invalid, or required settings are missing. The error names every missing setting.
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.resolve(Host::Embedded { secret: None }, None)
            .map(drop)
    }

    /// The paths that are set, with their keys. Public for `rivven-node`.
    #[doc(hidden)]
    pub fn paths_mut(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let mut paths = Vec::new();
        declare::Declared::paths(self, &mut paths);
        paths.into_iter()
    }
}
