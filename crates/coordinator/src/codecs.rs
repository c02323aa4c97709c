//! The codecs of Kafka clients' record batches, for this crate's client, log compaction, the Kafka
//! port and the command line.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use rivven_core_types::{Compression, RecordCodecs};
use rivven_isr::CleanerConfig;
use rivven_metadata::TopicOptions;

/// The base-2 logarithm of the largest zstd window, that of the default level. A high level would
/// otherwise take ten times the size of a large batch in memory.
const ZSTD_WINDOW_LOG: u32 = 21;
/// The magic bytes of a standard LZ4 frame.
const LZ4_MAGIC: &[u8] = b"\x04\x22\x4d\x18";
/// An uncompressed LZ4 block without content, and the mark that ends a frame.
const LZ4_EMPTY_BLOCK: &[u8] = &[0, 0, 0, 0x80];
const LZ4_END_MARK: &[u8] = &[0; 4];
/// The magic bytes of xerial's Snappy framing. Java clients write this header and then several
/// blocks. librdkafka writes a single block without it.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// Size of the xerial header: the magic bytes, a version and the minimum compatible version.
const XERIAL_HEADER_BYTES: usize = 16;
/// Snappy's maximum compression ratio: a 3-byte copy instruction expands to 64 bytes.
const MAX_SNAPPY_RATIO: usize = 22;

/// Lets the log cleaner compact compressed batches.
pub(crate) fn with_codecs(mut config: CleanerConfig) -> CleanerConfig {
    config.codecs = Some(Arc::new(Codecs));
    config
}

#[derive(Debug)]
pub(crate) struct Codecs;

impl RecordCodecs for Codecs {
    fn decompress(&self, codec: Compression, payload: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
        decompress(codec, payload, max_bytes).ok()
    }

    fn compress(&self, codec: Compression, plain: &[u8]) -> Option<Vec<u8>> {
        compress(codec, plain, &TopicOptions::default())
    }
}

/// Compresses at the level in `options`. The LZ4 encoder has only one level.
pub fn compress(codec: Compression, plain: &[u8], options: &TopicOptions) -> Option<Vec<u8>> {
    match codec {
        Compression::None => Some(plain.to_vec()),
        Compression::Gzip => {
            let level = u32::try_from(options.gzip_level).map(flate2::Compression::new);
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level.unwrap_or_default());
            encoder.write_all(plain).ok()?;
            encoder.finish().ok()
        }
        // One block without a header, which every client reads.
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(plain).ok(),
        Compression::Lz4 => {
            // Kafka's own block size. The blocks are independent, as Java clients require.
            let info =
                lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
            encoder.write_all(plain).ok()?;
            encoder.finish().ok()
        }
        Compression::Zstd => {
            let mut encoder = zstd::bulk::Compressor::new(options.zstd_level).ok()?;
            let window = zstd::zstd_safe::CParameter::WindowLog(ZSTD_WINDOW_LOG);
            encoder.set_parameter(window).ok()?;
            encoder.compress(plain).ok()
        }
        Compression::Unknown(_) => None,
    }
}

/// Why a batch cannot be decompressed. Nothing changed, and a retry will fail again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompressionError {
    /// A codec number that no Kafka version defines.
    #[error(
        "compression codec {0} is unknown; the supported codecs are gzip, snappy, lz4 and zstd"
    )]
    UnknownCodec(u8),
    /// The bytes are not valid for the codec.
    #[error("the records are not valid {0}")]
    Corrupt(&'static str),
    /// The decompressed size exceeds the limit.
    #[error("the decompressed records exceed the limit of {0} bytes")]
    TooLong(usize),
}

/// Decompresses a batch's records, up to `max_bytes` bytes whatever size they declare.
pub fn decompress(
    codec: Compression,
    compressed: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, CompressionError> {
    match codec {
        Compression::None => Ok(compressed.to_vec()),
        Compression::Gzip => read(
            flate2::bufread::MultiGzDecoder::new(compressed),
            "gzip",
            max_bytes,
        ),
        Compression::Snappy => snappy(compressed, max_bytes),
        Compression::Lz4 => lz4(compressed, max_bytes).or_else(|error| {
            // Earlier releases took an empty block for the end mark, and have stored such frames.
            let blocks = compressed.strip_suffix(LZ4_EMPTY_BLOCK).ok_or(error)?;
            lz4(&[blocks, LZ4_END_MARK].concat(), max_bytes)
        }),
        Compression::Zstd => {
            let decoder = zstd::stream::read::Decoder::with_buffer(compressed);
            read(
                decoder.map_err(|_| CompressionError::Corrupt("zstd"))?,
                "zstd",
                max_bytes,
            )
        }
        Compression::Unknown(codec) => Err(CompressionError::UnknownCodec(codec)),
    }
}

/// Like [`decompress`], but refuses the forms that not every client can read.
pub fn decompress_produced(
    codec: Compression,
    compressed: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, CompressionError> {
    match codec {
        // librdkafka silently skips the records after the first member.
        Compression::Gzip => {
            let mut rest = compressed;
            let decoder = flate2::bufread::GzDecoder::new(&mut rest);
            let plain = read(decoder, "gzip", max_bytes)?;
            if !rest.is_empty() {
                return Err(CompressionError::Corrupt("gzip with a single member"));
            }
            Ok(plain)
        }
        Compression::Lz4 if compressed.starts_with(LZ4_MAGIC) => lz4(compressed, max_bytes),
        Compression::Lz4 => Err(CompressionError::Corrupt("lz4")),
        _ => decompress(codec, compressed, max_bytes),
    }
}

fn read(
    decoder: impl std::io::Read,
    codec: &'static str,
    max_bytes: usize,
) -> Result<Vec<u8>, CompressionError> {
    let mut plain = Vec::new();
    let limit = max_bytes as u64 + 1;
    let read = decoder.take(limit).read_to_end(&mut plain);
    read.map_err(|_| CompressionError::Corrupt(codec))?;
    if plain.len() > max_bytes {
        return Err(CompressionError::TooLong(max_bytes));
    }
    Ok(plain)
}

/// Decompresses an LZ4 frame and rejects a truncated one. `lz4_flex` accepts the end of input
/// as the end of a legacy frame. An impossible block length is therefore appended to the
/// input. The decoder reaches it only if the frame is incomplete.
fn lz4(compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>, CompressionError> {
    let mut input = compressed.chain(&[0xff; 4][..]);
    let plain = read(
        lz4_flex::frame::FrameDecoder::new(&mut input),
        "lz4",
        max_bytes,
    )?;
    let is_complete = input.get_ref().0.is_empty();
    is_complete
        .then_some(plain)
        .ok_or(CompressionError::Corrupt("lz4"))
}

fn snappy(compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>, CompressionError> {
    const CORRUPT: CompressionError = CompressionError::Corrupt("snappy");
    let mut plain = Vec::new();
    if !compressed.starts_with(XERIAL_MAGIC) {
        snappy_block(compressed, &mut plain, max_bytes)?;
        return Ok(plain);
    }
    let mut remaining = compressed.get(XERIAL_HEADER_BYTES..).ok_or(CORRUPT)?;
    while !remaining.is_empty() {
        let (length, after) = remaining.split_first_chunk().ok_or(CORRUPT)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| CORRUPT)?;
        let (block, after) = after.split_at_checked(length).ok_or(CORRUPT)?;
        snappy_block(block, &mut plain, max_bytes)?;
        remaining = after;
    }
    Ok(plain)
}

/// Decompresses one block and appends it to `plain`. The block's declared length is allocated only
/// if a block of this size can expand to it.
fn snappy_block(
    block: &[u8],
    plain: &mut Vec<u8>,
    max_bytes: usize,
) -> Result<(), CompressionError> {
    const CORRUPT: CompressionError = CompressionError::Corrupt("snappy");
    let length = snap::raw::decompress_len(block).map_err(|_| CORRUPT)?;
    if length > block.len().saturating_mul(MAX_SNAPPY_RATIO) {
        return Err(CORRUPT);
    }
    let before = plain.len();
    if before + length > max_bytes {
        return Err(CompressionError::TooLong(max_bytes));
    }
    plain.resize(before + length, 0);
    let output = plain.get_mut(before..).unwrap_or_default();
    let written = snap::raw::Decoder::new().decompress(block, output);
    written.map(drop).map_err(|_| CORRUPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_codec_reads_what_it_wrote_within_the_limit() {
        let plain = b"0123456789".repeat(100);
        for codec in [
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            let packed = Codecs.compress(codec, &plain).unwrap();
            assert!(packed.len() < plain.len(), "{codec:?}");
            assert_eq!(Codecs.decompress(codec, &packed, 1_000).unwrap(), plain);
            assert_eq!(Codecs.decompress(codec, &packed, 999), None);
        }
    }
}
