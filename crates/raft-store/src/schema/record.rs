//! The encoding of a typed command or state, with the application's version of its type.
//!
//! ```text
//! plain:     1 | postcard value
//! extended:  2 | version u32 | header length u32 | header | plain record
//! ```
//!
//! A record of version 1 without a header is always plain, which is all that the first releases
//! read. Integers are little-endian.

use bytes::Bytes;
use rivven_core_types::wire::{self, WireError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The first byte of a plain record, and of outputs, queries and headers.
pub(crate) const PLAIN: u8 = 1;
const EXTENDED: u8 = 2;
/// The version of a type whose application has declared none.
pub(crate) const FIRST_VERSION: u32 = 1;

/// A record, split into its parts.
pub(crate) struct Record<'a> {
    pub(crate) header: &'a [u8],
    pub(crate) value: Encoded<'a>,
}

/// A state or a command as a build with another version of its type has encoded it; see
/// [`ReplicatedState::migrate_state`](crate::ReplicatedState::migrate_state).
#[derive(Debug, Clone, Copy)]
pub struct Encoded<'a> {
    version: u32,
    pub(crate) plain: &'a [u8],
}

impl<'a> Encoded<'a> {
    pub(crate) const fn new(version: u32, plain: &'a [u8]) -> Self {
        Self { version, plain }
    }

    /// The version that the writing build declared.
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Decodes the value as `T`, which must be the type of that version.
    ///
    /// # Errors
    /// The reason why the bytes are not a `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, String> {
        wire::decode(PLAIN, self.plain, usize::MAX).map_err(|error| {
            let name = std::any::type_name::<T>();
            let cause = super::shape::Shapes::of::<T>().unsupported();
            let cause = cause.as_deref().unwrap_or(
                "the type has changed without a new version, or does not read what it writes",
            );
            let version = self.version;
            format!("version {version} does not decode as {name} ({error}): {cause}")
        })
    }
}

impl<'a> Record<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        let record = |version, header, plain| Self {
            header,
            value: Encoded { version, plain },
        };
        match bytes.split_first().ok_or(WireError::Empty)? {
            (&PLAIN, _) => Ok(record(FIRST_VERSION, &[], bytes)),
            (&EXTENDED, rest) => {
                let parts = || {
                    let (version, rest) = rest.split_first_chunk()?;
                    let (length, rest) = rest.split_first_chunk()?;
                    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
                    let (header, plain) = rest.split_at_checked(length)?;
                    Some(record(u32::from_le_bytes(*version), header, plain))
                };
                parts().ok_or_else(|| WireError::Malformed("the record is cut short".to_owned()))
            }
            (&found, _) => Err(WireError::Version {
                found,
                supported: EXTENDED,
            }),
        }
    }
}

/// The version of an extended record. `None` for any other bytes.
pub(crate) fn extended_version(bytes: &[u8]) -> Option<u32> {
    let record = Record::parse(bytes).ok();
    let record = record.filter(|_| bytes.first() == Some(&EXTENDED));
    record.map(|record| record.value.version)
}

/// The bytes that precede the plain record.
pub(crate) fn prefix(version: u32, header: &[u8]) -> Vec<u8> {
    if version == FIRST_VERSION && header.is_empty() {
        return Vec::new();
    }
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    let (version, length) = (version.to_le_bytes(), length.to_le_bytes());
    [&[EXTENDED][..], &version, &length, header].concat()
}

pub(crate) fn join(version: u32, header: &[u8], plain: Bytes) -> Bytes {
    let mut bytes = prefix(version, header);
    if bytes.is_empty() {
        return plain;
    }
    bytes.extend_from_slice(&plain);
    bytes.into()
}

/// Encodes a plain record. Fails if serde leaves a field out, since the bytes would then decode as
/// another value or not at all.
pub(crate) fn plain<T: Serialize>(value: &T, max: usize) -> Result<Bytes, WireError> {
    super::omitted::check(value).map_err(WireError::Malformed)?;
    wire::encode(PLAIN, value, max)
}
