//! A client's compression of record batches. It shares no code with the broker's.

use std::io::{Read, Write as _};

use bytes::Bytes;
use rivven_core_types::{Compression, HEADER_BYTES, RecordBatch, RecordCodecs};

/// Maximum size of a batch's decompressed records, in bytes.
const MAX_PLAIN_BYTES: usize = 1 << 24;
/// Positions in a batch header. The CRC covers everything from the attributes on.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;

/// Kafka's four codecs.
#[derive(Debug, Clone, Copy)]
pub struct Codecs;

impl Codecs {
    /// Each codec, at the index of its number in a batch's attributes.
    pub const ALL: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];
}

impl RecordCodecs for Codecs {
    fn decompress(&self, codec: Compression, payload: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
        let read = |reader: &mut dyn Read| {
            let mut plain = Vec::new();
            reader.read_to_end(&mut plain).ok().map(|_| plain)
        };
        let plain = match codec {
            Compression::None => Some(payload.to_vec()),
            Compression::Gzip => read(&mut flate2::read::GzDecoder::new(payload)),
            Compression::Snappy => snap::raw::Decoder::new().decompress_vec(payload).ok(),
            Compression::Lz4 => read(&mut lz4_flex::frame::FrameDecoder::new(payload)),
            Compression::Zstd => zstd::decode_all(payload).ok(),
            Compression::Unknown(_) => None,
        };
        plain.filter(|plain| plain.len() <= max_bytes)
    }

    fn compress(&self, codec: Compression, plain: &[u8]) -> Option<Vec<u8>> {
        match codec {
            Compression::None => Some(plain.to_vec()),
            Compression::Gzip => {
                let level = flate2::Compression::fast();
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder.write_all(plain).ok()?;
                encoder.finish().ok()
            }
            Compression::Snappy => snap::raw::Encoder::new().compress_vec(plain).ok(),
            Compression::Lz4 => {
                let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
                encoder.write_all(plain).ok()?;
                encoder.finish().ok()
            }
            Compression::Zstd => zstd::bulk::compress(plain, 1).ok(),
            Compression::Unknown(_) => None,
        }
    }
}

/// The records of a batch, for [`RecordBatch::records_of`].
pub fn decompressed(batch: &RecordBatch) -> Option<Vec<u8>> {
    let codec = batch.header().compression();
    Codecs.decompress(codec, batch.payload(), MAX_PLAIN_BYTES)
}

/// Compresses an uncompressed batch.
pub fn compressed(batch: &RecordBatch, codec: Compression) -> Option<RecordBatch> {
    let mut bytes = batch.bytes().get(..HEADER_BYTES)?.to_vec();
    bytes.extend(Codecs.compress(codec, batch.payload())?);
    let length = u32::try_from(bytes.len() - LENGTH_AT - 4).ok()?;
    bytes[LENGTH_AT..][..4].copy_from_slice(&length.to_be_bytes());
    let number = Codecs::ALL.iter().position(|known| *known == codec)?;
    bytes[ATTRIBUTES_AT + 1] |= u8::try_from(number).ok()?;
    let crc = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
    bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    RecordBatch::split_from(&mut Bytes::from(bytes)).ok()
}
