//! Compression of request and response bodies with zstd (RFC 8878).
//!
//! A compressed body consists of its uncompressed length (u32, big-endian) and a zstd frame. The
//! receiver allocates only the declared length, which must be within the connection's message size
//! limit.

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
    let (prefix, space) = out.split_at_mut_checked(PREFIX_BYTES)?;
    prefix.copy_from_slice(&length.to_be_bytes());
    // The buffer holds seven eighths of the body, so compression fails if it saves less.
    let written = compress_into(body, space)?;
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

#[cfg(feature = "compression")]
#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX: usize = 16 << 20;

    #[test]
    fn what_does_not_shrink_is_left_alone() {
        assert!(compress(&Bytes::from(vec![0; COMPRESS_FROM_BYTES - 1])).is_none());
        let mut noise = 1u64;
        let noise: Vec<u8> = (0..100_000)
            .map(|_| {
                noise = noise
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                noise.to_be_bytes()[0]
            })
            .collect();
        assert!(compress(&Bytes::from(noise)).is_none());
    }

    #[test]
    fn a_bomb_is_refused_from_its_declaration() {
        // 16 MiB of zeros compress to a few hundred bytes. The transport itself never sends such a
        // ratio.
        let nothing = Bytes::from(vec![0; MAX]);
        assert!(compress(&nothing).is_none());
        let mut bomb = u32::try_from(MAX).unwrap().to_be_bytes().to_vec();
        let mut block = vec![0; 16 * 1024];
        let length = compress_into(&nothing, &mut block).unwrap();
        bomb.extend(&block[..length]);
        assert!(bomb.len() < 16 * 1024);
        assert_eq!(
            declared_length(&bomb, MAX),
            Err(FrameError::Compression("a bomb"))
        );
        assert!(matches!(
            declared_length(&bomb, MAX - 1),
            Err(FrameError::TooLong { .. })
        ));
        assert!(declared_length(&bomb[..3], MAX).is_err());
        // The declared length is too small: decoding fails and allocates no more than was declared.
        let mut liar = bomb.clone();
        liar[..4].copy_from_slice(&5000u32.to_be_bytes());
        assert_eq!(declared_length(&liar, MAX), Ok(5000));
        assert!(decompress(Bytes::from(liar), 5000).is_err());
    }

    proptest! {
        #[test]
        fn what_is_compressed_comes_back(word in proptest::collection::vec(any::<u8>(), 1..50), times in 200usize..2000) {
            let plain = Bytes::from(word.repeat(times));
            if let Some(short) = compress(&plain) {
                prop_assert!(short.len() <= plain.len() - plain.len() / 8);
                if let Ok(length) = declared_length(&short, MAX) {
                    prop_assert_eq!(decompress(short, length).unwrap(), plain);
                }
            }
        }

        #[test]
        fn arbitrary_bytes_are_an_error_and_no_more(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            if let Ok(length) = declared_length(&bytes, 1 << 20) {
                let _outcome = decompress(Bytes::from(bytes), length).is_ok();
            }
        }
    }
}
