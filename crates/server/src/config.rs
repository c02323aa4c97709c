//! Loads the configuration of a node.
//!
//! A value comes from a flag, else from the variable `RIVVEN_<KEY>`, else from the file, else from
//! its default. This module merges those layers and reads units and variables in them.
//! `rivven-coordinator` validates the result. One error reports all problems, each with its source.

mod access;
pub mod admin_user;
mod bucket;
mod effective;
mod environment;
mod error;
mod file_value;
mod host;
pub mod keys;
mod layers;
mod limits;
mod listener_list;
mod listeners;
mod oauth;
mod options;
mod port_tls;
mod ports;
mod resolve;
mod restart;
mod shared;
mod value;

pub use effective::Effective;
pub use environment::{CONFIG_VARIABLE, Environment};
pub use error::ConfigError;
pub use options::{AdminOptions, NodeOptions, QuicOptions, SecretFiles};
pub use ports::Port;

pub(crate) use access::{AdminAccess, ClientAccess};
pub(crate) use limits::LogFormat;
pub(crate) use listeners::KafkaListener;
pub(crate) use port_tls::{PortTls, verify};

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rivven_cluster::coordinator::CoordinatorConfig;
use rivven_coordinator::settings::{self, ClusterConfig, Resolved, YamlNode};
use rivven_kafka::KafkaConfig;

use layers::Layers;

const LOG: &str = "rivven_node::config";

/// Reads and validates the file at `path`, with the `RIVVEN_*` variables of this process applied.
/// Binds no socket and changes nothing in the data directory.
pub fn check(path: &Path) -> Result<(), ConfigError> {
    Input::of_process(Some(path))?.load().map(drop)
}

/// The options of the cluster node that the file at `path` configures.
pub fn coordinator(path: &Path) -> Result<CoordinatorConfig, ConfigError> {
    Ok(Input::of_process(Some(path))?.load()?.resolved.coordinator)
}

/// Validates the text of a configuration file. Errors name `path`, and relative paths are relative
/// to its directory. It expands `${NAME}` like [`check`], but applies no `RIVVEN_*` variables and does
/// not lower the default limits to fit the memory of this machine.
///
/// [`NodeOptions`] describe open ports. A file with `listeners`, ACLs or a protected admin port is
/// therefore refused.
pub fn parse(text: &str, path: &Path) -> Result<NodeOptions, ConfigError> {
    load_text(text, path, None)?.into_options(path)
}

fn load_text(text: &str, path: &Path, memory: Option<u64>) -> Result<Loaded, ConfigError> {
    let input = Input {
        file: Some((path.to_owned(), text.to_owned())),
        environment: Environment::of_process(),
        memory,
        ..Input::default()
    };
    input.load()
}

/// How a command on this machine reaches the node of the file at `path`: its admin port, if it has
/// one, and the Kafka listener that it registers. Reads no secret.
pub fn ports(path: &Path) -> Result<(Option<Port>, Port), ConfigError> {
    ports::find(Layers::read(&Input::of_process(Some(path))?)?)
}

/// Everything that a configuration is made from.
#[derive(Default)]
pub struct Input {
    /// The path and the text of the file.
    pub file: Option<(PathBuf, String)>,
    /// The variables of the process.
    pub environment: Environment,
    /// Whether the `RIVVEN_*` variables apply.
    has_overrides: bool,
    /// The values of the flags, by the name of their key.
    pub flags: BTreeMap<&'static str, String>,
    /// The memory limit of the process, in bytes.
    memory: Option<u64>,
}

impl Input {
    /// The file at `path`, with the environment and the memory limit of this process.
    pub fn of_process(path: Option<&Path>) -> Result<Self, ConfigError> {
        let read = |path: &Path| match YamlNode::read_text(path) {
            Ok(text) => Ok((path.to_owned(), text)),
            Err(error) => Err(ConfigError::in_file(error, path)),
        };
        Ok(Self {
            file: path.map(read).transpose()?,
            environment: Environment::of_process(),
            has_overrides: true,
            flags: BTreeMap::new(),
            memory: settings::detect_memory_limit(),
        })
    }

    /// Merges the layers and validates the result.
    pub fn load(&self) -> Result<Loaded, ConfigError> {
        let mut loaded = resolve::resolve(Layers::read(self)?, self.memory)?;
        loaded.restart = restart::RestartCheck::new(self, &loaded);
        Ok(loaded)
    }
}

/// A validated configuration, with the sources of its values.
#[derive(Debug)]
pub struct Loaded {
    /// The settings of the cluster node.
    pub(crate) resolved: Resolved,
    pub(crate) kafka: KafkaConfig,
    pub(crate) access: ClientAccess,
    pub(crate) bucket: Option<rivven_coordinator::bucket::BucketOptions>,
    pub(crate) log_format: LogFormat,
    /// The bound on the series of one metric that are labelled with a topic or a group.
    pub(crate) max_labelled_series: usize,
    /// What the operator should know about it.
    pub notices: Vec<Notice>,
    pub(crate) restart: restart::RestartCheck,
    config: ClusterConfig,
    /// The source of each key that is set.
    sources: BTreeMap<&'static str, String>,
    /// The secrets that came from variables.
    hidden: Vec<&'static keys::Secret>,
}

impl Loaded {
    /// The values that a node in this process would use. Like a node, it raises the limit on open files.
    pub fn into_effective(mut self) -> Effective {
        self.fit_open_files();
        Effective::new(&self)
    }

    pub(crate) fn lifecycle(&self) -> settings::LifecycleSettings {
        self.config.lifecycle.clone()
    }

    /// The file with the CAs of the certificates between nodes.
    pub(crate) fn cluster_ca_file(&self) -> Option<PathBuf> {
        self.config.security.as_ref()?.ca_file.clone()
    }

    /// Raises the limit on open files, and divides it between clients and partition logs.
    pub(crate) fn fit_open_files(&mut self) {
        let log_files = &mut self.resolved.coordinator.max_open_log_files;
        crate::descriptors::apply_limit(&mut self.kafka, log_files);
    }
}

/// Something that the operator should know about a valid configuration.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case", tag = "level", content = "message")]
#[non_exhaustive]
pub enum Notice {
    /// The node has made a choice.
    Info(String),
    /// The setting is probably not what was meant.
    Warning(String),
}

impl Notice {
    pub(crate) fn log(&self) {
        match self {
            Self::Info(text) => tracing::info!(target: LOG, "{text}"),
            Self::Warning(text) => tracing::warn!(target: LOG, "{text}"),
        }
    }
}

impl std::fmt::Display for Notice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Info(text) => write!(f, "note: {text}"),
            Self::Warning(text) => write!(f, "warning: {text}"),
        }
    }
}

#[cfg(test)]
mod tests;
