//! Reads a YAML file into a tree that keeps the position and the spelling of every value.

use std::fmt;
use std::io::Read as _;
use std::path::Path;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Error as YamlError, NonFiniteFloatPolicy, Spanned};

use super::ConfigError;

/// Maximum size of a configuration file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// A YAML value and its position. Public for `rivven-node`.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct YamlNode {
    /// The line and column, both from 1.
    pub position: (u64, u64),
    /// The value.
    pub value: YamlValue,
}

/// A YAML value. Public for `rivven-node`.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum YamlValue {
    /// No value.
    Null,
    /// A scalar as it is spelled, so that `007` and `no` can be names.
    Text(String),
    /// A sequence.
    List(Vec<YamlNode>),
    /// The entries of a mapping: the name, its position, and the value.
    Map(Vec<(String, (u64, u64), YamlNode)>),
}

impl YamlNode {
    /// Reads a file of at most 1 MiB, in UTF-8 or in UTF-16 with a byte order mark.
    pub fn read_text(path: &Path) -> Result<String, ConfigError> {
        let unreadable = |source| ConfigError::Unreadable {
            path: path.to_owned(),
            source,
        };
        let file = std::fs::File::open(path).map_err(unreadable)?;
        let mut bytes = Vec::new();
        let read = (&file).take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes);
        let length = read.map_err(unreadable)? as u64;
        if length > MAX_FILE_BYTES {
            return Err(ConfigError::TooLong {
                path: path.to_owned(),
                length: file.metadata().map_err(unreadable)?.len().max(length),
                max: MAX_FILE_BYTES,
            });
        }
        decode(bytes).ok_or_else(|| {
            let reason = "it is not UTF-8 text; save it as UTF-8";
            unreadable(std::io::Error::new(std::io::ErrorKind::InvalidData, reason))
        })
    }

    /// Parses a text with one YAML document. Empty documents are skipped. Errors name `path`.
    pub fn parse(text: &str, path: Option<&Path>) -> Result<Self, ConfigError> {
        let text = text.trim_start_matches('\u{feff}');
        let malformed = |reason| ConfigError::Malformed {
            path: path.map(Path::to_owned),
            reason,
        };
        // A name such as `12e4567` would overflow as a number.
        let options = serde_saphyr::options! {
            non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        };
        let documents = serde_saphyr::from_multiple_with_options(text, options);
        let documents = documents.map_err(|error| malformed(explain(&error, text)))?;
        let mut documents = documents.into_iter().map(|root| Self::new(root, text));
        match (documents.next(), documents.next()) {
            (Some(_), Some(second)) => Err(malformed(format!(
                "line {}: a second YAML document begins; a configuration has only one",
                second.position.0
            ))),
            (first, _) => Ok(first.unwrap_or(Self {
                position: (1, 1),
                value: YamlValue::Null,
            })),
        }
    }

    fn new(node: Spanned<Parsed>, text: &str) -> Self {
        let value = match node.value {
            Parsed::Null => YamlValue::Null,
            Parsed::Text(text) => YamlValue::Text(text),
            Parsed::Typed(canonical) => {
                let spelling = spelling(node.defined.span(), text);
                YamlValue::Text(spelling.map_or(canonical, str::to_owned))
            }
            Parsed::List(items) => {
                YamlValue::List(items.into_iter().map(|i| Self::new(i, text)).collect())
            }
            Parsed::Map(entries) => {
                let entries = entries.into_iter().map(|(name, value)| {
                    let position = (name.referenced.line(), name.referenced.column());
                    (name.value, position, Self::new(value, text))
                });
                YamlValue::Map(entries.collect())
            }
        };
        let position = (node.referenced.line(), node.referenced.column());
        Self { position, value }
    }
}

/// The text of an unquoted scalar.
fn spelling(span: serde_saphyr::Span, text: &str) -> Option<&str> {
    let start = usize::try_from(span.byte_offset()?).ok()?;
    let length = usize::try_from(span.byte_len()?).ok()?;
    let found = text.get(start..start.checked_add(length)?)?.trim();
    (!found.is_empty() && !found.starts_with(['"', '\''])).then_some(found)
}

fn decode(bytes: Vec<u8>) -> Option<String> {
    let unit = match bytes.as_slice() {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).ok(),
    };
    let (pairs, []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let characters = char::decode_utf16(pairs.iter().copied().map(unit));
    characters.collect::<Result<_, _>>().ok()
}

/// Describes a syntax error in terms of the file, since the parser's advice is for programmers.
fn explain(error: &YamlError, text: &str) -> String {
    let Some(location) = error.location() else {
        return error.to_string();
    };
    let (number, column) = (location.line(), location.column());
    let index = usize::try_from(number.saturating_sub(1)).unwrap_or(usize::MAX);
    let line = text.lines().nth(index).unwrap_or_default();
    let reason = match error.without_snippet() {
        YamlError::DuplicateMappingKey { key, .. } => {
            let key = key.as_deref().unwrap_or("this key");
            format!("{key} is set twice; remove one of them")
        }
        _ if has_bare_ipv6(line) => {
            "YAML takes an IPv6 address for a list; put it in quotes, as in \"[::1]:9092\"".into()
        }
        _ if line.contains("${") && line.contains(['[', ',']) => {
            "inside [...] or {...}, a value with ${VARIABLE} must be in quotes".into()
        }
        _ if line.starts_with('\t') => "YAML is indented with spaces, not with tabs".into(),
        _ => return error.to_string(),
    };
    format!("line {number}, column {column}: {reason}")
}

fn has_bare_ipv6(line: &str) -> bool {
    let before = line.split_once("]:").and_then(|(a, _)| a.rsplit_once('['));
    before.is_some_and(|(before, host)| host.contains(':') && !before.ends_with(['"', '\'']))
}

/// Any YAML value, as the parser reports it.
enum Parsed {
    Null,
    Text(String),
    /// A number or a boolean, in its canonical spelling.
    Typed(String),
    List(Vec<Spanned<Self>>),
    Map(Vec<(Spanned<String>, Spanned<Self>)>),
}

impl<'de> Deserialize<'de> for Parsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ParsedVisitor)
    }
}

struct ParsedVisitor;

impl<'de> Visitor<'de> for ParsedVisitor {
    type Value = Parsed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Parsed, E> {
        Ok(Parsed::Text(value.to_owned()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Parsed, E> {
        Ok(Parsed::Typed(value.to_string()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Parsed, E> {
        Ok(Parsed::Typed(value.to_string()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Parsed, E> {
        Ok(Parsed::Typed(value.to_string()))
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Parsed, E> {
        Ok(Parsed::Typed(value.to_string()))
    }

    fn visit_unit<E: Error>(self) -> Result<Parsed, E> {
        Ok(Parsed::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Parsed, E> {
        Ok(Parsed::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Parsed, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Parsed::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Parsed, A::Error> {
        let entries = std::iter::from_fn(|| map.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Parsed::Map)
    }
}
