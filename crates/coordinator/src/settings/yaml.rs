//! Loads a [`ClusterConfig`] from YAML and records the position of every value.

use std::path::Path;

use serde_saphyr::Error as YamlError;

use super::deserialize::File;
use super::origin::{Origin, Scalar};
use super::{ClusterConfig, ConfigError, YamlNode, YamlValue};

impl ClusterConfig {
    /// Parses a YAML document with a top-level `cluster` key, and checks names and numeric ranges.
    /// Relative paths are relative to the working directory.
    ///
    /// Addresses, peers and security are checked by [`Self::validate`] and when the node starts, so
    /// the program can still supply them after loading.
    ///
    /// # Errors
    /// The text is malformed or a value is invalid. The error names the line and the key.
    #[inline]
    pub fn from_yaml(text: &str) -> Result<Self, ConfigError> {
        parse(text, None)
    }

    /// Like [`Self::from_yaml`], for text that was read from the file at `path`. Errors name that
    /// file, and relative paths are relative to its directory.
    pub fn from_yaml_at(text: &str, path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        parse(text, Some(path.as_ref()))
    }

    /// Reads a YAML file of at most 1 MiB and parses it with [`Self::from_yaml_at`].
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        parse(&YamlNode::read_text(path)?, Some(path))
    }
}

/// Inline, so that only a crate that calls it compiles the YAML deserializer for every section.
/// `rivven-node` does not call it. Its callers here must be inline or generic too.
#[inline]
fn parse(text: &str, path: Option<&Path>) -> Result<ClusterConfig, ConfigError> {
    // The first pass finds the positions, which keeps the parser's types out of the public structs.
    let mut scalars = Vec::new();
    collect("", YamlNode::parse(text, path)?, &mut scalars);
    let path = path.map(Path::to_owned);
    let malformed = |reason| ConfigError::Malformed {
        path: path.clone(),
        reason,
    };
    // Templates often put numbers and booleans in quotes.
    let options = serde_saphyr::options! { coerce_quoted_scalars: true };
    let text = text.trim_start_matches('\u{feff}');
    let files = serde_saphyr::from_multiple_with_options::<File>(text, options);
    let file = files.map_err(|e| malformed(explain(&e, &scalars)))?.pop();
    let empty = || malformed("it is empty; a configuration begins with `cluster:`".to_owned());
    let mut config = file.ok_or_else(empty)?.cluster;
    let origin = Origin { path, scalars };
    for (_, path) in config.paths_mut() {
        *path = origin.resolve_path(path);
    }
    config.origin = origin;
    config.check_values()?;
    Ok(config)
}

/// Names the key of a value that has the wrong type.
fn explain(error: &YamlError, scalars: &[Scalar]) -> String {
    if let YamlError::InvalidScalar { ty, location } = error.without_snippet()
        && let (line, column) = (location.line(), location.column())
        && let Some(Scalar { key, .. }) = scalars.iter().find(|s| s.position == (line, column))
    {
        let expected = match *ty {
            "u32" => "a whole number below 2^32",
            "u64" | "usize" => "a whole number without a unit; the key's name gives the unit",
            other => other,
        };
        return format!("line {line}, column {column}: {key}: expected {expected}");
    }
    error.to_string()
}

fn collect(key: &str, node: YamlNode, scalars: &mut Vec<Scalar>) {
    match node.value {
        YamlValue::Null => {}
        YamlValue::Text(text) => {
            let is_plain = text.parse::<u64>().is_ok() || !may_be_typed(&text);
            scalars.push(Scalar {
                key: key.trim_start_matches('.').to_owned(),
                text: is_plain.then_some(text),
                position: node.position,
            });
        }
        YamlValue::List(items) => {
            for item in items {
                collect(key, item, scalars);
            }
        }
        YamlValue::Map(entries) => {
            for (name, _, value) in entries {
                collect(&format!("{key}.{name}"), value, scalars);
            }
        }
    }
}

/// Whether `text` looks like a number such as `1_000` or `0x10`, or like a boolean such as `yes`.
fn may_be_typed(text: &str) -> bool {
    let is_number = text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains([':', '/']);
    let words = ["yes", "no", "on", "off", "y", "n"];
    is_number || words.iter().any(|word| text.eq_ignore_ascii_case(word))
}
