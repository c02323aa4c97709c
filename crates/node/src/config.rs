//! The configuration file: reading, checking, and turning it into the options of the parts.
//!
//! Every complaint names the file, the line and the key, and says what would be right.

mod error;
mod limits;
mod model;
mod secret_file;
mod security;
mod transport;
mod validate;

pub use error::ConfigError;
pub use secret_file::SecretFiles;
pub use transport::QuicOptions;
pub use validate::{AdminOptions, NodeOptions};

pub(crate) use limits::NodeLimits;
pub(crate) use secret_file::Secrets;

use std::path::Path;

use crate::memory_limit;

/// Longest configuration file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Reads and validates the file at `path`. Touches nothing else: no socket, no data directory.
pub fn load(path: &Path) -> Result<NodeOptions, ConfigError> {
    load_with_limits(path).map(|(options, _)| options)
}

pub(crate) fn load_with_limits(path: &Path) -> Result<(NodeOptions, NodeLimits), ConfigError> {
    let unreadable = |source| ConfigError::Unreadable {
        path: path.to_owned(),
        source,
    };
    let length = std::fs::metadata(path).map_err(unreadable)?.len();
    if length > MAX_FILE_BYTES {
        return Err(ConfigError::TooLong {
            path: path.to_owned(),
            length,
            max: MAX_FILE_BYTES,
        });
    }
    let text = std::fs::read_to_string(path).map_err(unreadable)?;
    parse_with_limits(&text, path, memory_limit::detect())
}

/// Validates the text of a configuration file; `path` is named in errors and is the base of the
/// relative paths in it. Unlike [`load`], it does not lower budgets to the memory of this machine.
pub fn parse(text: &str, path: &Path) -> Result<NodeOptions, ConfigError> {
    parse_with_limits(text, path, None).map(|(options, _)| options)
}

fn parse_with_limits(
    text: &str,
    path: &Path,
    memory: Option<u64>,
) -> Result<(NodeOptions, NodeLimits), ConfigError> {
    let mut file: model::File =
        serde_saphyr::from_str(text).map_err(|e| ConfigError::Malformed {
            path: path.to_owned(),
            reason: e.to_string(),
        })?;
    let section = std::mem::take(&mut file.cluster.limits);
    let clients = file.cluster.clients.clone();
    let mut options = validate::validate(file, path)?;
    let limits = limits::limits(
        &validate::Place { path },
        (section, &clients),
        memory,
        &mut options,
    )?;
    Ok((options, limits))
}

#[cfg(test)]
mod tests;
