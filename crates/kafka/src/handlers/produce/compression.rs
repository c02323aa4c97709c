//! Compressed record batches. They are stored and served unchanged. The server decompresses each
//! batch once, when it is produced, so that no batch with invalid records reaches a log.
//!
//! The decompressed size is limited per batch and per request, regardless of the sizes that a batch
//! declares.

use std::io::Read as _;

use rivven_core_types::{Compression, RecordBatch};

/// Maximum decompressed size of a batch, in bytes: 32 times the maximum batch size. Producers also
/// limit the uncompressed size, to their maximum request size, which is 1 MiB by default.
pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 32 * 1024 * 1024;
/// Maximum total decompressed size of one request, in bytes. Its batches are decompressed one at a
/// time.
pub(crate) const MAX_DECOMPRESSED_REQUEST_BYTES: usize = 8 * MAX_DECOMPRESSED_BYTES;

/// The magic bytes of xerial's Snappy framing. Java clients write this header and then several
/// blocks. librdkafka writes a single block without it.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// Size of the xerial header: the magic bytes, a version and the minimum compatible version.
const XERIAL_HEADER_BYTES: usize = 16;
/// Snappy's maximum compression ratio: a 3-byte copy instruction expands to 64 bytes.
const MAX_SNAPPY_RATIO: usize = 22;

/// Why a batch cannot be decompressed. Nothing changed, and a retry will fail again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CompressionError {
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

/// Decompresses a batch's records, up to `max_bytes` bytes.
pub(crate) fn decompress(
    batch: &RecordBatch,
    max_bytes: usize,
) -> Result<Vec<u8>, CompressionError> {
    let compressed = batch.payload();
    match batch.header().compression() {
        Compression::None => Ok(compressed.to_vec()),
        Compression::Gzip => read(
            flate2::bufread::MultiGzDecoder::new(compressed),
            "gzip",
            max_bytes,
        ),
        Compression::Snappy => snappy(compressed, max_bytes),
        Compression::Lz4 => lz4(compressed, max_bytes),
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

/// Decompresses an LZ4 frame and rejects a truncated one. Unlike other decoders, `lz4_flex` accepts
/// the end of input as the end of a frame. An impossible block length is therefore appended to the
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
