//! Loads a [`ClusterConfig`] from YAML and records the position of every value.

use std::fmt;
use std::path::Path;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::Spanned;

use super::deserialize::File;
use super::origin::{Origin, Scalar};
use super::{ClusterConfig, ConfigError};

/// Maximum size of a configuration file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

impl ClusterConfig {
    /// Parses a YAML document with a top-level `cluster` key, and checks names and numeric ranges.
    /// Relative paths are relative to the working directory.
    ///
    /// Addresses, peers and security are checked by [`Self::validate`] and when the node starts, so
    /// the program can still supply them after loading.
    ///
    /// # Errors
    /// The text is malformed or a value is invalid. The error names the line and the key.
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
        parse(&text, Some(path))
    }
}

fn parse(text: &str, path: Option<&Path>) -> Result<ClusterConfig, ConfigError> {
    let path = path.map(Path::to_owned);
    let file: File = serde_saphyr::from_str(text).map_err(|e| ConfigError::Malformed {
        path: path.clone(),
        reason: e.to_string(),
    })?;
    // A second pass finds the positions, which keeps the parser's types out of the public structs.
    let mut scalars = Vec::new();
    if let Ok(root) = serde_saphyr::from_str::<Spanned<Node>>(text) {
        collect("", root, &mut scalars);
    }
    let mut config = file.cluster;
    config.origin = Origin { path, scalars };
    let security = config.security.iter_mut().flat_map(|s| s.files_mut());
    for path in security.chain([&mut config.data_dir]).flatten() {
        *path = config.origin.resolve_path(path);
    }
    config.check_values()?;
    Ok(config)
}

fn collect(key: &str, node: Spanned<Node>, scalars: &mut Vec<Scalar>) {
    match node.value {
        Node::Scalar(text) => scalars.push(Scalar {
            key: key.trim_start_matches('.').to_owned(),
            text,
            position: (node.referenced.line(), node.referenced.column()),
        }),
        Node::List(items) => {
            for item in items {
                collect(key, item, scalars);
            }
        }
        Node::Map(entries) => {
            for (name, value) in entries {
                collect(&format!("{key}.{name}"), value, scalars);
            }
        }
    }
}

/// Any YAML value.
enum Node {
    Scalar(Option<String>),
    List(Vec<Spanned<Self>>),
    Map(Vec<(String, Spanned<Self>)>),
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(Some(value.to_owned())))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(Some(value.to_string())))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar((value >= 0).then(|| value.to_string())))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Node, E> {
        Ok(Node::Scalar(None))
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Node, E> {
        Ok(Node::Scalar(None))
    }

    fn visit_unit<E: Error>(self) -> Result<Node, E> {
        Ok(Node::List(Vec::new()))
    }

    fn visit_none<E: Error>(self) -> Result<Node, E> {
        self.visit_unit()
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Node, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let entries = std::iter::from_fn(|| map.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Node::Map)
    }
}
