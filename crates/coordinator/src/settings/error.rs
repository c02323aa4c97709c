//! Errors in a configuration.

use std::path::{Path, PathBuf};

/// Why a configuration was rejected. Nothing was started.
///
/// `path` is `None` if the configuration or the value did not come from a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file exceeds the size limit.
    #[error("the configuration {} is {length} bytes; at most {max} are allowed", path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
        /// Its length in bytes.
        length: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The text is not YAML, or has an unknown key or a value of the wrong type.
    #[error("{}{reason}", prefix(path.as_deref(), None))]
    Malformed {
        /// The file.
        path: Option<PathBuf>,
        /// The problem, with its line, its column and an excerpt.
        reason: String,
    },
    /// A value is invalid.
    #[error("{}{key}: {reason}", prefix(path.as_deref(), *position))]
    Invalid {
        /// The file.
        path: Option<PathBuf>,
        /// The line and column, both from 1, if the value came from YAML text.
        position: Option<(u64, u64)>,
        /// The full key, such as `cluster.raft.voters`.
        key: &'static str,
        /// What is wrong and what is allowed.
        reason: String,
    },
    /// A required key is missing.
    #[error("{}{key} is missing: {reason}", prefix(path.as_deref(), None))]
    Missing {
        /// The file.
        path: Option<PathBuf>,
        /// The full key, such as `cluster.security`.
        key: &'static str,
        /// What to add.
        reason: String,
    },
    /// Two or more settings are missing or invalid. The message has one line for each.
    #[error("the configuration has {} problems:{}", .0.len(), list(.0))]
    Several(Vec<Self>),
}

fn prefix(path: Option<&Path>, position: Option<(u64, u64)>) -> String {
    match (path.map(Path::display), position) {
        (Some(path), Some((line, column))) => format!("{path}:{line}:{column}: "),
        (Some(path), None) => format!("{path}: "),
        (None, Some((line, column))) => format!("line {line}, column {column}: "),
        (None, None) => String::new(),
    }
}

fn list(errors: &[ConfigError]) -> String {
    let lines = errors.iter().map(|error| format!("\n- {error}"));
    lines.collect()
}
