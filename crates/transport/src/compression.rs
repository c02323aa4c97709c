//! Compression of bodies with zstd (RFC 8878).
//!
//! A compressed body consists of its uncompressed length (u32, big-endian) and a zstd frame. The
//! receiver allocates only the declared length, which must be within the lane's limit.

use bytes::Bytes;
#[cfg(feature = "compression")]
use rivven_core_types::compression::{compress_into, decompress as decompress_block};

use crate::error::FrameError;

/// Minimum length of a body that is compressed, in bytes.
pub const COMPRESS_FROM_BYTES: usize = 4 * 1024;
/// Maximum ratio of a body's uncompressed length to its compressed length. The receiver rejects a
/// higher ratio as a decompression bomb.
pub const MAX_COMPRESSION_RATIO: usize = 1000;
/// Size of the length field that precedes the zstd frame.
const PREFIX_BYTES: usize = 4;

/// Compresses `body`. Returns `None` unless that saves at least an eighth.
#[cfg(feature = "compression")]
pub(crate) fn compress(body: &Bytes) -> Option<Bytes> {
    if body.len() < COMPRESS_FROM_BYTES {
        return None;
    }
    let length = u32::try_from(body.len()).ok()?;
    let most = body.len() - body.len() / 8;
    let mut out = vec![0; most];
    let (prefix, room) = out.split_at_mut_checked(PREFIX_BYTES)?;
    prefix.copy_from_slice(&length.to_be_bytes());
    // The buffer holds seven eighths of the body, so compression fails if it saves less.
    let written = compress_into(body, room)?;
    if body.len() > written.saturating_mul(MAX_COMPRESSION_RATIO) {
        // The peer would reject the body as a decompression bomb.
        return None;
    }
    out.truncate(PREFIX_BYTES + written);
    Some(Bytes::from(out))
}

/// Reads and checks the uncompressed length that a compressed body declares, without allocating.
pub(crate) fn declared_length(body: &[u8], max: usize) -> Result<usize, FrameError> {
    let prefix = body.first_chunk::<PREFIX_BYTES>();
    let prefix = prefix.ok_or(FrameError::Compression("no length"))?;
    let length = usize::try_from(u32::from_be_bytes(*prefix)).unwrap_or(usize::MAX);
    if length > max {
        return Err(FrameError::TooLong { length, max });
    }
    let compressed = body.len() - PREFIX_BYTES;
    if length > compressed.saturating_mul(MAX_COMPRESSION_RATIO) {
        return Err(FrameError::Compression("a bomb"));
    }
    Ok(length)
}

/// Decompresses a body whose [`declared_length`] is `length`.
#[cfg(feature = "compression")]
pub(crate) fn decompress(body: Bytes, length: usize) -> Result<Bytes, FrameError> {
    let block = body.get(PREFIX_BYTES..);
    let plain = block.and_then(|block| decompress_block(block, length));
    plain
        .map(Bytes::from)
        .ok_or(FrameError::Compression("not what it declares"))
}

/// Always fails: this build cannot decompress, and told the peer so in the handshake.
#[cfg(not(feature = "compression"))]
pub(crate) fn decompress(_body: Bytes, _length: usize) -> Result<Bytes, FrameError> {
    Err(FrameError::Compression(
        "this build lacks the feature `compression`",
    ))
}

#[cfg(all(test, feature = "compression"))]
mod tests;
