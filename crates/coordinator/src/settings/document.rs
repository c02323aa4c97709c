//! Reads a YAML file into a tree that keeps the position and the spelling of every value.

use std::fmt;
use std::path::Path;

use rivven_core_types::text::{self, TextError};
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
    /// Reads a file of at most 1 MiB, in UTF-8 or UTF-16.
    pub fn read_text(path: &Path) -> Result<String, ConfigError> {
        text::read(path, MAX_FILE_BYTES).map_err(|error| match (path.to_owned(), error) {
            (path, TextError::TooLong { length, max }) => {
                ConfigError::TooLong { path, length, max }
            }
            (path, other) => ConfigError::Unreadable {
                path,
                source: other.into(),
            },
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
        let explained = |error| invisible_character(text).unwrap_or_else(|| explain(&error, text));
        let documents = documents.map_err(|error| malformed(explained(error)))?;
        let mut documents = documents.into_iter().map(|root| Self::new(root, text));
        match (documents.next(), documents.next()) {
            (Some(_), Some(second)) => Err(malformed(format!(
                "line {}: a second YAML document begins; a configuration has only one",
                second.position.0
            ))),
            (Some(root), None) if root.is_misread() => match invisible_character(text) {
                Some(reason) => Err(malformed(reason)),
                None => Ok(root),
            },
            (first, _) => Ok(first.unwrap_or(Self {
                position: (1, 1),
                value: YamlValue::Null,
            })),
        }
    }

    /// Whether an invisible character has taken the place of a space that YAML needs, so that it is
    /// part of a key, or a key and its value have become one text.
    fn is_misread(&self) -> bool {
        let is_invisible = |character| text::invisible(character).is_some();
        match &self.value {
            YamlValue::Null => false,
            YamlValue::Text(text) => {
                let mut after_colons = text.split(':').skip(1).chain(text.strip_prefix('-'));
                after_colons.any(|rest| rest.starts_with(is_invisible))
                    || text.chars().all(is_invisible) && !text.is_empty()
            }
            YamlValue::List(items) => items.iter().any(Self::is_misread),
            YamlValue::Map(entries) => (entries.iter())
                .any(|(key, _, value)| key.contains(is_invisible) || value.is_misread()),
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

/// Names the first invisible character outside quotes and comments. The parser takes it for a letter,
/// and blames something else.
fn invisible_character(text: &str) -> Option<String> {
    text.lines().zip(1..).find_map(|(line, number)| {
        let code = line.split(['#', '"', '\'']).next().unwrap_or_default();
        code.chars().zip(1..).find_map(|(character, column)| {
            let name = text::invisible(character)?;
            Some(format!(
                "line {number}, column {column}: this is {name}; replace it with a plain space, or delete it"
            ))
        })
    })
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

    fn visit_u128<E: Error>(self, value: u128) -> Result<Parsed, E> {
        Ok(Parsed::Typed(value.to_string()))
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Parsed, E> {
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
