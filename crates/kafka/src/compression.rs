//! Compressed record batches: stored and served as they came, and looked into once, when a client
//! writes them, so that no lie about their records reaches a log.
//!
//! What is decompressed is bounded, by batch and by request, whatever a batch says of itself.

use std::io::Read as _;

use rivven_core_types::{Compression, RecordBatch};

/// Longest plain form of a batch, in bytes: 32 times the longest batch. Producers bound the plain form
/// too, by a request's length, which is 1 MiB unless it was raised.
pub(crate) const MAX_PLAIN_BYTES: usize = 32 * 1024 * 1024;
/// Most that is decompressed for one request, in bytes: its batches are looked into one after the other.
pub(crate) const MAX_PLAIN_REQUEST_BYTES: usize = 8 * MAX_PLAIN_BYTES;

/// What xerial's stream begins with: the Java clients write Snappy in blocks behind it, librdkafka
/// as one block without it.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
/// The magic, a version and the least version that reads it.
const XERIAL_HEADER_BYTES: usize = 16;
/// Snappy's best: a copy of 3 bytes stands for 64.
const MAX_SNAPPY_RATIO: usize = 22;

/// Why the records of a batch cannot be read. Nothing changed; trying again cannot help.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CompressionError {
    /// A codec that no Kafka version has.
    #[error("compression codec {0} is unknown; there are gzip, snappy, lz4 and zstd")]
    UnknownCodec(u8),
    /// The bytes are not what the codec writes.
    #[error("the records are not valid {0}")]
    Broken(&'static str),
    /// More than this port decompresses.
    #[error("decompressed, the records are longer than the {0} bytes that there is room for")]
    TooLong(usize),
}

/// The plain records of a compressed batch, of at most `most` bytes.
pub(crate) fn decompress(batch: &RecordBatch, most: usize) -> Result<Vec<u8>, CompressionError> {
    let compressed = batch.payload();
    match batch.header().compression() {
        Compression::None => Ok(compressed.to_vec()),
        Compression::Gzip => read(
            flate2::bufread::MultiGzDecoder::new(compressed),
            "gzip",
            most,
        ),
        Compression::Snappy => snappy(compressed, most),
        Compression::Lz4 => lz4(compressed, most),
        Compression::Zstd => {
            let decoder = zstd::stream::read::Decoder::with_buffer(compressed);
            read(
                decoder.map_err(|_| CompressionError::Broken("zstd"))?,
                "zstd",
                most,
            )
        }
        Compression::Unknown(codec) => Err(CompressionError::UnknownCodec(codec)),
    }
}

fn read(
    decoder: impl std::io::Read,
    codec: &'static str,
    most: usize,
) -> Result<Vec<u8>, CompressionError> {
    let mut plain = Vec::new();
    let limit = most as u64 + 1;
    let read = decoder.take(limit).read_to_end(&mut plain);
    read.map_err(|_| CompressionError::Broken(codec))?;
    if plain.len() > most {
        return Err(CompressionError::TooLong(most));
    }
    Ok(plain)
}

/// The decoder takes the end of the input for the end of a frame, which other decoders do not: behind the
/// frame stands the length of a block that cannot be, and a whole frame leaves it unread.
fn lz4(compressed: &[u8], most: usize) -> Result<Vec<u8>, CompressionError> {
    let mut input = compressed.chain(&[0xff; 4][..]);
    let plain = read(lz4_flex::frame::FrameDecoder::new(&mut input), "lz4", most)?;
    let is_whole = input.get_ref().0.is_empty();
    is_whole
        .then_some(plain)
        .ok_or(CompressionError::Broken("lz4"))
}

fn snappy(compressed: &[u8], most: usize) -> Result<Vec<u8>, CompressionError> {
    const BROKEN: CompressionError = CompressionError::Broken("snappy");
    let mut plain = Vec::new();
    if !compressed.starts_with(XERIAL_MAGIC) {
        snappy_block(compressed, &mut plain, most)?;
        return Ok(plain);
    }
    let mut rest = compressed.get(XERIAL_HEADER_BYTES..).ok_or(BROKEN)?;
    while !rest.is_empty() {
        let (length, behind) = rest.split_first_chunk().ok_or(BROKEN)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| BROKEN)?;
        let (block, behind) = behind.split_at_checked(length).ok_or(BROKEN)?;
        snappy_block(block, &mut plain, most)?;
        rest = behind;
    }
    Ok(plain)
}

/// Decompresses one block behind what is in `plain`. The length that the block claims is reserved only
/// if so few bytes can stand for it.
fn snappy_block(block: &[u8], plain: &mut Vec<u8>, most: usize) -> Result<(), CompressionError> {
    const BROKEN: CompressionError = CompressionError::Broken("snappy");
    let length = snap::raw::decompress_len(block).map_err(|_| BROKEN)?;
    if length > block.len().saturating_mul(MAX_SNAPPY_RATIO) {
        return Err(BROKEN);
    }
    let before = plain.len();
    if before + length > most {
        return Err(CompressionError::TooLong(most));
    }
    plain.resize(before + length, 0);
    let room = plain.get_mut(before..).unwrap_or_default();
    let written = snap::raw::Decoder::new().decompress(block, room);
    written.map(drop).map_err(|_| BROKEN)
}
