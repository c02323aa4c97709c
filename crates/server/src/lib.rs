#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

mod admin;
mod blocking;
mod bucket;
pub mod client_settings;
pub mod compat;
pub mod config;
mod descriptors;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod incidents;
mod metrics;
mod mirror_source;
mod node;
mod oauth;
mod telemetry;

pub use self::metrics::{METRICS, catalogue as metrics_catalogue};
pub use error::NodeError;

use std::path::Path;

/// Loads the configuration at `path` and runs a node until it receives SIGTERM or SIGINT, or fails
/// permanently. SIGHUP reloads the secret and certificate files, and reopens the audit file.
///
/// It blocks the calling thread and creates its own tokio runtimes. It installs a global Prometheus
/// recorder, and a log subscriber unless one is already set.
pub fn run(path: &Path) -> Result<(), NodeError> {
    start(config::Input::of_process(Some(path))?.load()?)
}

/// Like [`run`], with a configuration that is already loaded. Its notices are logged first.
pub fn start(loaded: config::Loaded) -> Result<(), NodeError> {
    let (node, access) = (&loaded.resolved.coordinator.node.name, &loaded.access);
    let file = access.audit_file.as_deref();
    let audit = telemetry::AuditLog::start(node.as_str(), file, access.audit_max_bytes);
    let audit = audit.map_err(|source| match file {
        Some(path) => NodeError::AuditFile {
            path: path.to_owned(),
            source,
        },
        None => NodeError::Runtime(source),
    })?;
    telemetry::install_logging(loaded.log_format, &audit);
    loaded.notices.iter().for_each(config::Notice::log);
    let metrics = metrics::install().map_err(NodeError::Metrics)?;
    let outcome = node::run(loaded, metrics, &audit);
    rivven_kafka::audit::flush();
    audit.flush();
    outcome
}
