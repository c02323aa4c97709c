//! Errors in a configuration file.

use std::path::{Path, PathBuf};

use rivven_coordinator::settings;

/// Why a configuration was rejected. Nothing was started.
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
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The problem, with its line, its column and an excerpt.
        reason: String,
    },
    /// A value is invalid.
    #[error("{}:{line}:{column}: {key}: {reason}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// Line, from 1.
        line: u64,
        /// Column, from 1.
        column: u64,
        /// The full key, such as `cluster.raft.voters`.
        key: &'static str,
        /// What is wrong and what is allowed.
        reason: String,
    },
    /// A required key is missing.
    #[error("{}: {key} is missing: {reason}", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// The full key, such as `cluster.security`.
        key: &'static str,
        /// What to add.
        reason: String,
    },
}

impl ConfigError {
    /// Converts an error in the file at `path`. Of several errors it keeps the first.
    pub(super) fn in_file(error: settings::ConfigError, path: &Path) -> Self {
        use settings::ConfigError as Source;
        let path = path.to_owned();
        match error {
            Source::Unreadable { source, .. } => Self::Unreadable { path, source },
            Source::TooLong { length, max, .. } => Self::TooLong { path, length, max },
            Source::Malformed { reason, .. } => Self::Malformed { path, reason },
            Source::Invalid {
                position: Some((line, column)),
                key,
                reason,
                ..
            } => Self::Invalid {
                path,
                line,
                column,
                key,
                reason,
            },
            Source::Missing { key, reason, .. } => Self::Missing { path, key, reason },
            Source::Several(mut errors) if !errors.is_empty() => {
                Self::in_file(errors.remove(0), &path)
            }
            other => {
                let reason = other.to_string();
                Self::Malformed { path, reason }
            }
        }
    }
}
