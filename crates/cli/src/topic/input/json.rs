//! Reads records in JSON: those of `consume --json` and of `kcat -J`.
//!
//! `serde_json::Value` is unsuitable for two reasons. A value that is JSON itself must be sent as it
//! was written, with the order of its members and the digits of its numbers. And kcat writes bytes that
//! are not UTF-8 into strings. So this module finds the parts of a record, and leaves only those to
//! serde.

use std::fmt;

use rivven_cluster::types::text::{self, BYTE_ORDER_MARK};
use rivven_kafka_client::{Data, Header, Record};
use serde::Deserializer as _;
use serde::de::{IgnoredAny, Visitor};

use super::Piece;

/// The fields that say where a record was, or how kcat decoded it.
const IGNORED: [&str; 7] = [
    "topic",
    "partition",
    "offset",
    "broker",
    "tstype",
    "key_schema_id",
    "value_schema_id",
];
const OTHER_JSON: &str = "a record has the form {\"key\": ..., \"value\": ...}. To send each line as \
                          a value, leave out --from-json";

/// Tracks whether a byte of JSON is part of a string.
#[derive(Debug, Default)]
struct Strings {
    is_inside: bool,
    is_escaped: bool,
}

impl Strings {
    fn contain(&mut self, byte: u8) -> bool {
        let was_inside = self.is_inside;
        self.is_inside ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = was_inside && !self.is_escaped && byte == b'\\';
        was_inside || self.is_inside
    }
}

/// Splits the input into objects. They may span lines, and be the elements of arrays.
#[derive(Debug, Default)]
pub(super) struct Objects {
    /// The bytes of the pending text that are scanned.
    scanned: usize,
    /// Where the current object starts.
    start: usize,
    depth: usize,
    strings: Strings,
    /// The last byte that was neither white space nor within a string.
    last: u8,
    is_in_array: bool,
    follows_cr: bool,
    /// The line ends before the current object, and those within it.
    lines: (u64, u64),
}

impl Objects {
    /// The line on which the current object begins.
    pub(super) const fn line(&self) -> u64 {
        self.lines.0 + 1
    }

    /// Finds the first object of `text`. The content is empty if only the separators between objects
    /// have arrived. An object that cannot be valid ends early, so that [`parse`] names its fault.
    pub(super) fn split(&mut self, text: &[u8], has_ended: bool) -> Result<Option<Piece>, String> {
        while let Some(&byte) = text.get(self.scanned) {
            let rest = &text[self.scanned..];
            let line_ends = u64::from(byte == b'\r' || byte == b'\n' && !self.follows_cr);
            self.follows_cr = byte == b'\r';
            if self.depth > 0 {
                self.lines.1 += line_ends;
                self.scanned += 1;
                if self.ends_object(byte) {
                    return Ok(Some(self.take()));
                }
            } else if rest.starts_with(BYTE_ORDER_MARK) {
                self.scanned += BYTE_ORDER_MARK.len();
            } else if !byte.is_ascii() && rest.len() < BYTE_ORDER_MARK.len() && !has_ended {
                return Ok(None);
            } else {
                self.lines = (self.lines.0 + self.lines.1 + line_ends, 0);
                self.between_objects(rest)?;
                self.start = self.scanned;
                self.scanned += 1;
            }
        }
        match self.depth {
            0 if self.scanned > 0 => Ok(Some(Piece {
                content: 0..0,
                consumed: std::mem::take(&mut self.scanned),
            })),
            0 if has_ended && self.is_in_array => Err("the array does not end with ]".to_owned()),
            1.. if has_ended => Ok(Some(self.take())),
            _ => Ok(None),
        }
    }

    fn take(&mut self) -> Piece {
        let end = std::mem::take(&mut self.scanned);
        self.depth = 0;
        Piece {
            content: self.start..end,
            consumed: end,
        }
    }

    fn between_objects(&mut self, rest: &[u8]) -> Result<(), String> {
        match (rest[0], self.is_in_array, self.last) {
            (b' ' | b'\t' | b'\r' | b'\n', ..) => return Ok(()),
            (b'{', ..) => self.depth = 1,
            (b'[', false, _) | (b']', true, _) => self.is_in_array ^= true,
            (b',', true, b'}') => {}
            _ => {
                let found = invisible_at(rest).unwrap_or_else(|| "no JSON object".to_owned());
                return Err(format!("it has {found}; {OTHER_JSON}"));
            }
        }
        self.last = rest[0];
        Ok(())
    }

    fn ends_object(&mut self, byte: u8) -> bool {
        if self.strings.contain(byte) {
            self.last = b'"';
            return byte == b'\n';
        }
        match byte {
            b' ' | b'\t' | b'\r' | b'\n' => return false,
            // The next record begins, so this one lacks its end.
            b'{' if !b":,[".contains(&self.last) => return true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        self.last = byte;
        self.depth == 0
    }
}

fn invisible_at(bytes: &[u8]) -> Option<String> {
    text::invisible(bytes.utf8_chunks().next()?.valid().chars().next()?)
}

/// Fills `record` from one object.
pub(super) fn parse(object: &[u8], record: &mut Record) -> Result<(), String> {
    serde_json::from_slice::<IgnoredAny>(object).map_err(|error| explain(&error, object))?;
    let mut seen = Vec::new();
    for &[name, json] in parts(object).as_chunks::<2>().0 {
        let name = serde_json::from_slice::<String>(name);
        let name = name.map_err(|_| "the name of a field is not UTF-8")?;
        let in_field = |reason: String| format!("field `{name}`: {reason}");
        let field = match name.as_str() {
            "key" => data(json).map(|key| record.key = key).map(|()| "key"),
            "value" | "payload" => data(json).map(|v| record.value = v).map(|()| "value"),
            "headers" => headers(json)
                .map(|h| record.headers = h)
                .map(|()| "headers"),
            "timestamp" | "ts" => match serde_json::from_slice::<Option<i64>>(json) {
                Ok(time) => {
                    // kcat prints -1 for a record without a timestamp.
                    let time = time.filter(|time| name != "ts" || *time >= 0);
                    record.timestamp = time.unwrap_or(record.timestamp);
                    Ok("timestamp")
                }
                Err(_) => Err("expected milliseconds since 1970".to_owned()),
            },
            other if IGNORED.contains(&other) => continue,
            other => return Err(format!("unknown field `{other}`; {OTHER_JSON}")),
        };
        let field = field.map_err(in_field)?;
        if seen.contains(&field) {
            return Err(format!("duplicate field `{field}`"));
        }
        seen.push(field);
    }
    // Only an explicit null is a tombstone.
    if !seen.contains(&"value") {
        return Err("missing field `value`".to_owned());
    }
    Ok(())
}

fn explain(error: &serde_json::Error, object: &[u8]) -> String {
    let message = error.to_string();
    let reason = message.split(" at line ").next().unwrap_or_default();
    let line = object
        .split(|byte| *byte == b'\n')
        .nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
    let reason = match rest.and_then(invisible_at) {
        Some(found) => format!("it has {found}"),
        None => reason.to_owned(),
    };
    match (error.line(), error.column()) {
        (..=1, column) => format!("{reason} at column {column}"),
        (line, column) => format!("{reason} in line {line} of this record, at column {column}"),
    }
}

/// The elements of a valid array, or in turn the names and values of a valid object.
fn parts(json: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (Vec::new(), json);
    // Each part follows a bracket, a comma or a colon.
    while let [b'{' | b'[' | b',' | b':', next @ ..] = rest.trim_ascii_start() {
        let next = next.trim_ascii_start();
        let mut values = serde_json::Deserializer::from_slice(next).into_iter::<IgnoredAny>();
        if !matches!(values.next(), Some(Ok(_))) {
            break;
        }
        let part;
        (part, rest) = next.split_at(values.byte_offset());
        parts.push(part);
    }
    parts
}

/// The bytes of a string, those that `{"base64": ...}` encodes, or any other JSON without its layout.
fn data(json: &[u8]) -> Result<Option<Data>, String> {
    let is_base64 = || matches!(parts(json)[..], [b"\"base64\"", [b'"', ..]]);
    let parsed = match json {
        b"null" => return Ok(None),
        [b'"', ..] => serde_json::Deserializer::from_slice(json).deserialize_bytes(AnyBytes),
        [b'{', ..] if is_base64() => serde_json::from_slice(json),
        _ => {
            let (mut strings, mut compact) = (Strings::default(), json.to_vec());
            compact.retain(|byte| strings.contain(*byte) || !byte.is_ascii_whitespace());
            Ok(Data::copy(compact))
        }
    };
    parsed.map(Some).map_err(|error| error.to_string())
}

struct AnyBytes;

impl Visitor<'_> for AnyBytes {
    type Value = Data;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Data, E> {
        Ok(Data::copy(bytes))
    }
}

/// A list of `{"key": ..., "value": ...}`, a list of keys and values in turn, or an object.
fn headers(json: &[u8]) -> Result<Vec<Header>, String> {
    let parts = parts(json);
    let one = |pair: &[&[u8]]| {
        let mut header = Header::new("", "");
        header.key = data(pair[0])?.ok_or("a header's key is null")?;
        header.value = data(pair[1])?;
        Ok(header)
    };
    match (json, parts.first()) {
        (b"null", _) => Ok(Vec::new()),
        ([b'[', ..], Some([b'{', ..])) => serde_json::from_slice(json).map_err(|e| e.to_string()),
        ([b'[' | b'{', ..], _) if parts.len().is_multiple_of(2) => {
            parts.chunks(2).map(one).collect()
        }
        _ => Err("expected a list of {\"key\": ..., \"value\": ...}".to_owned()),
    }
}
