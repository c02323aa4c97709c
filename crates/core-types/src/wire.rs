//! The encoding of every message and every small persistent record: one version byte, followed by
//! postcard.
//!
//! Postcard is positional. Fields and enum variants may only be added at the end, and any other
//! change requires a new version. Trailing bytes are an error, so that a message from a later
//! version is never silently truncated.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why a value could not be encoded or decoded. Nothing changed, and a retry will fail again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The encoding exceeds the caller's limit.
    #[error("{length} bytes exceed the limit of {max}")]
    TooLong {
        /// The encoding's length, in bytes.
        length: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The input is empty, so it has no version byte.
    #[error("empty message")]
    Empty,
    /// The message has a version that this build does not support.
    #[error("version {found} is not supported; this build reads version {supported}")]
    Version {
        /// The message's version.
        found: u8,
        /// The supported version.
        supported: u8,
    },
    /// The message is invalid.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// Bytes are left after the message.
    #[error("{0} bytes left over after the message")]
    TrailingBytes(usize),
}

/// Encodes `value` with the given version. Fails if the result exceeds `max` bytes.
pub fn encode<T: Serialize>(version: u8, value: &T, max: usize) -> Result<Bytes, WireError> {
    let bytes = encode_into(version, value, Vec::new())?;
    if bytes.len() > max {
        return Err(WireError::TooLong {
            length: bytes.len(),
            max,
        });
    }
    Ok(Bytes::from(bytes))
}

/// Encodes `value` with the given version directly into `sink`, without buffering it.
pub fn encode_into<T: Serialize, S: Extend<u8>>(
    version: u8,
    value: &T,
    mut sink: S,
) -> Result<S, WireError> {
    sink.extend([version]);
    postcard::to_extend(value, &mut sink).map_err(|e| WireError::Malformed(e.to_string()))?;
    Ok(sink)
}

/// Decodes a message of the given version from at most `max` bytes. A forged collection length
/// cannot cause a large allocation, because postcard reserves no more than the remaining input.
pub fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8], max: usize) -> Result<T, WireError> {
    if bytes.len() > max {
        return Err(WireError::TooLong {
            length: bytes.len(),
            max,
        });
    }
    let (found, rest) = bytes.split_first().ok_or(WireError::Empty)?;
    if *found != version {
        return Err(WireError::Version {
            found: *found,
            supported: version,
        });
    }
    let (value, left) =
        postcard::take_from_bytes(rest).map_err(|e| WireError::Malformed(e.to_string()))?;
    if !left.is_empty() {
        return Err(WireError::TrailingBytes(left.len()));
    }
    Ok(value)
}

/// FNV-1a (64 bit) over the bytes that are written to it.
struct Fnv(u64);

impl Extend<u8> for Fnv {
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        self.0 = bytes.into_iter().fold(self.0, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
    }
}

/// Returns the hash of one record: FNV-1a over its encoding, followed by the SplitMix64 finalizer
/// because a sum needs well-mixed terms. It detects accidents, not attacks.
///
/// `kind` tells apart records that have the same bytes. Snapshots store sums of these hashes.
pub fn hash<T: Serialize>(kind: u8, record: &T) -> u64 {
    let fnv = Fnv(0xcbf2_9ce4_8422_2325);
    // postcard can encode every record. If it could not, every node would still compute the same
    // value.
    let hash = encode_into(kind, record, fnv).map_or(0, |fnv| fnv.0);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_invalid_envelope_has_its_own_error() {
        let bytes = encode(3, &(7u32, "abc"), 100).unwrap();
        assert_eq!(
            decode::<(u32, String)>(3, &bytes, 100),
            Ok((7, "abc".to_owned()))
        );
        assert_eq!(
            decode::<(u32, String)>(4, &bytes, 100),
            Err(WireError::Version {
                found: 3,
                supported: 4
            })
        );
        assert_eq!(
            decode::<u32>(3, &bytes, 100),
            Err(WireError::TrailingBytes(4))
        );
        assert_eq!(decode::<u32>(3, &[], 100), Err(WireError::Empty));
        assert_eq!(
            decode::<u32>(3, &bytes, 2),
            Err(WireError::TooLong { length: 6, max: 2 })
        );
        assert!(matches!(
            encode(3, &vec![0u8; 64], 10),
            Err(WireError::TooLong { .. })
        ));
    }

    #[test]
    fn a_huge_claimed_length_allocates_nothing() {
        // A vector that claims 2^60 items and has none.
        let lie = [1, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10];
        assert!(matches!(
            decode::<Vec<u64>>(1, &lie, 100),
            Err(WireError::Malformed(_))
        ));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _outcome = decode::<(u8, Vec<String>, Option<Vec<u64>>)>(1, &bytes, 200);
        }
    }
}
