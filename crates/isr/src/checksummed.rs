//! The encoding of small stored values: a version byte, the value, and a big-endian CRC-32C of both.

use std::io;

use rivven_core_types::wire;
use serde::Serialize;
use serde::de::DeserializeOwned;

const VERSION: u8 = 1;
const MAX_BYTES: usize = 64 << 20;

pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let encoded = wire::encode(VERSION, value, MAX_BYTES);
    let mut bytes = Vec::from(encoded.map_err(io::Error::other)?);
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    Ok(bytes)
}

/// Fails with [`io::ErrorKind::InvalidData`] if the bytes are corrupt.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
    match bytes.split_last_chunk() {
        Some((body, crc)) if crc32c::crc32c(body) == u32::from_be_bytes(*crc) => {
            wire::decode(VERSION, body, MAX_BYTES).map_err(|error| invalid(error.to_string()))
        }
        _ => Err(invalid("the saved state fails its checksum".to_owned())),
    }
}

/// Entry points for the fuzzer. Its inputs have no checksum, because nearly every mutation would
/// fail that check.
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing {
    use super::{DeserializeOwned, Serialize, decode, encode};

    /// Whether `bytes` decode, as they are or followed by their checksum.
    pub(crate) fn decodes<T: DeserializeOwned>(bytes: &[u8]) -> bool {
        let stored = [bytes, &crc32c::crc32c(bytes).to_be_bytes()].concat();
        decode::<T>(bytes).is_ok() || decode::<T>(&stored).is_ok()
    }

    /// The encoding of `value` without its checksum.
    pub(crate) fn sample(value: &impl Serialize) -> Option<Vec<u8>> {
        Some(encode(value).ok()?.split_last_chunk::<4>()?.0.to_vec())
    }
}
