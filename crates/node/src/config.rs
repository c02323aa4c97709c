//! Loads the configuration file of a node.
//!
//! `rivven-coordinator` parses and validates the file. This module adds the settings of the Kafka and
//! admin ports. Every error names the file, the line and the key, and says what is allowed.

mod error;
mod limits;
mod options;

pub use error::ConfigError;
pub use options::{AdminOptions, NodeOptions, QuicOptions, SecretFiles};

pub(crate) use limits::{LogFormat, NodeLimits};

use std::path::Path;

use rivven_cluster::types::Address;
use rivven_coordinator::settings::{self, ClusterConfig, Host};

/// Reads and validates the file at `path`. Opens no socket and does not touch the data directory.
pub fn load(path: &Path) -> Result<NodeOptions, ConfigError> {
    load_with_limits(path).map(|(options, _)| options)
}

pub(crate) fn load_with_limits(path: &Path) -> Result<(NodeOptions, NodeLimits), ConfigError> {
    let memory = settings::detect_memory_limit();
    ClusterConfig::load(path)
        .and_then(|config| resolve(&config, memory))
        .map_err(|error| ConfigError::in_file(error, path))
}

/// Something that the operator should know about a valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Notice {
    Info(String),
    Warning(String),
}

impl Notice {
    pub(crate) fn log(&self) {
        match self {
            Self::Info(text) => tracing::info!("{text}"),
            Self::Warning(text) => tracing::warn!("{text}"),
        }
    }
}

pub(crate) fn load_for_start(
    path: &Path,
) -> Result<((NodeOptions, NodeLimits), Vec<Notice>), ConfigError> {
    Ok((load_with_limits(path)?, Vec::new()))
}

/// Validates the text of a configuration file. Errors name `path`, and relative paths are relative
/// to its directory. Unlike [`load`], it does not lower the default limits to fit the memory of
/// this machine.
pub fn parse(text: &str, path: &Path) -> Result<NodeOptions, ConfigError> {
    parse_with_limits(text, path, None).map(|(options, _)| options)
}

/// The addresses at which a command on this machine reaches the node of the file at `path`: its
/// admin port, if it has one, and its Kafka port.
pub(crate) fn addresses(path: &Path) -> Result<(Option<Address>, Address), ConfigError> {
    load(path).map(|options| (options.admin.listen, options.client_listen))
}

fn parse_with_limits(
    text: &str,
    path: &Path,
    memory: Option<u64>,
) -> Result<(NodeOptions, NodeLimits), ConfigError> {
    ClusterConfig::from_yaml_at(text, path)
        .and_then(|config| resolve(&config, memory))
        .map_err(|error| ConfigError::in_file(error, path))
}

fn resolve(
    config: &ClusterConfig,
    memory: Option<u64>,
) -> Result<(NodeOptions, NodeLimits), settings::ConfigError> {
    let resolved = config.resolve(Host::Broker, memory)?;
    let limits = NodeLimits {
        memory_bytes: resolved.memory_bytes,
        state: resolved.state_limits,
        transport: resolved.transport_limits,
        log_format: LogFormat::default(),
        max_labelled_series: limits::DEFAULT_LABELLED_SERIES,
    };
    let options = NodeOptions {
        coordinator: resolved.coordinator,
        security: resolved.security,
        secrets: resolved.secrets.map(SecretFiles),
        cluster_listen: resolved.cluster_listen,
        client_listen: resolved.client_listen,
        kafka: limits::kafka(&config.clients, limits.memory_bytes),
        quic: resolved.quic.map(|quic| QuicOptions {
            listen: quic.listen,
            advertised: quic.advertised,
            early_data: quic.early_data,
        }),
        compression: resolved.compression,
        admin: AdminOptions {
            listen: resolved.admin_listen,
        },
    };
    Ok((options, limits))
}

#[cfg(test)]
mod tests;
