//! A record, and its form in JSON.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A key, a value or a part of a header. In JSON it is a string if it is UTF-8, and otherwise
/// `{"base64": "..."}`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Data(pub Bytes);

impl Data {
    /// Copies `bytes`.
    pub fn copy(bytes: impl AsRef<[u8]>) -> Self {
        Self(Bytes::copy_from_slice(bytes.as_ref()))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = "expected a string or {\"base64\": \"...\"}")]
enum Json<T> {
    Text(T),
    Binary { base64: String },
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let binary = |_| Json::Binary {
            base64: BASE64_STANDARD.encode(&self.0),
        };
        let json = str::from_utf8(&self.0).map_or_else(binary, Json::Text);
        json.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(match Json::<String>::deserialize(deserializer)? {
            Json::Text(text) => text.into(),
            Json::Binary { base64 } => {
                let bytes = BASE64_STANDARD.decode(base64);
                bytes.map_err(D::Error::custom)?.into()
            }
        }))
    }
}

/// A header of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Header {
    /// The key, which may occur in several headers.
    pub key: Data,
    /// The value.
    pub value: Option<Data>,
}

/// A record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Record {
    /// In Unix milliseconds.
    pub timestamp: i64,
    /// The key.
    pub key: Option<Data>,
    /// `None` is a tombstone.
    pub value: Option<Data>,
    /// The headers, in their order.
    pub headers: Vec<Header>,
}

impl Header {
    /// A header with a value.
    pub fn new(key: &str, value: &str) -> Self {
        Self {
            key: Data::copy(key),
            value: Some(Data::copy(value)),
        }
    }
}

impl Record {
    /// A record without headers.
    pub const fn new(timestamp: i64, key: Option<Data>, value: Option<Data>) -> Self {
        Self {
            timestamp,
            key,
            value,
            headers: Vec::new(),
        }
    }

    /// An upper bound on its size in a batch, in bytes.
    pub fn size(&self) -> usize {
        /// The most bytes that a varint of 32 bits takes.
        const VARINT_BYTES: usize = 5;
        let field = |data: Option<&Data>| VARINT_BYTES + data.map_or(0, |data| data.0.len());
        let header = |header: &Header| field(Some(&header.key)) + field(header.value.as_ref());
        // Five varints bound the fields besides the attributes byte: the length, the offset delta,
        // the header count, and two for a timestamp delta of 64 bits.
        let fixed = 1 + 5 * VARINT_BYTES;
        let headers: usize = self.headers.iter().map(header).sum();
        fixed + field(self.key.as_ref()) + field(self.value.as_ref()) + headers
    }
}
