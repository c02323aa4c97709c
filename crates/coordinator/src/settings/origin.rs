//! Builds errors that name the file, line and key of a value.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use super::error::ConfigError;

/// Where the values of a configuration came from. Empty unless it was loaded from YAML.
#[derive(Clone, Default)]
pub(super) struct Origin {
    pub(super) path: Option<PathBuf>,
    /// Every scalar of the YAML text, in order.
    pub(super) scalars: Vec<Scalar>,
}

/// One value in the YAML text.
#[derive(Clone)]
#[cfg_attr(
    not(feature = "yaml"),
    allow(dead_code, reason = "only the YAML loader creates it")
)]
pub(super) struct Scalar {
    /// The full key. The items of a list share the key of the list.
    pub(super) key: String,
    /// The value, unless it may be spelled in several ways, as a number or a boolean may.
    pub(super) text: Option<String>,
    /// The line and column.
    pub(super) position: (u64, u64),
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl Origin {
    /// Resolves a path relative to the directory of the configuration file.
    pub(super) fn resolve_path(&self, path: &Path) -> PathBuf {
        let directory = self.path.as_deref().and_then(Path::parent);
        directory.map_or_else(|| path.to_owned(), |directory| directory.join(path))
    }

    /// Builds the error for an invalid value. The error has no position if the program changed the
    /// value after loading it. If a list has the same value twice, the position is that of the
    /// last.
    pub(super) fn invalid(
        &self,
        value: impl Display,
        key: &'static str,
        reason: impl Display,
    ) -> ConfigError {
        let value = value.to_string();
        let is_value = |text: &String| {
            text.eq_ignore_ascii_case(&value)
                || self.resolve_path(Path::new(text)) == Path::new(&value)
        };
        let mut scalars = self.scalars.iter();
        let found = scalars.rfind(|s| s.key == key && s.text.as_ref().is_none_or(is_value));
        ConfigError::Invalid {
            path: found.and_then(|_| self.path.clone()),
            position: found.map(|scalar| scalar.position),
            key,
            reason: reason.to_string(),
        }
    }

    pub(super) fn missing(&self, key: &'static str, reason: impl Display) -> ConfigError {
        ConfigError::Missing {
            path: self.path.clone(),
            key,
            reason: reason.to_string(),
        }
    }
}
