//! The codecs of Kafka clients' record batches, for this crate's client and for log compaction.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rivven_core_types::{Compression, RecordCodecs};
use rivven_isr::{CleanerConfig, ReplicationManager};

/// Maximum size of a decompressed batch, in bytes. The Kafka port accepts no larger one.
const MAX_PLAIN_BYTES: usize = 32 << 20;
/// Java clients write Snappy as blocks after this magic and two version numbers (xerial framing).
/// librdkafka writes one block without a header.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// Lets the log cleaner compact compressed batches.
pub(crate) fn give_to_cleaner(replication: &ReplicationManager) {
    let mut config = CleanerConfig::default();
    config.codecs = Some(Arc::new(Codecs));
    if let Err(error) = replication.set_cleaner(config) {
        tracing::error!(%error, "compressed batches will not be compacted");
    }
}

#[derive(Debug)]
struct Codecs;

impl RecordCodecs for Codecs {
    fn decompress(&self, codec: Compression, payload: &[u8], max_bytes: usize) -> Option<Vec<u8>> {
        decode(codec, payload, max_bytes).ok()
    }

    fn compress(&self, codec: Compression, plain: &[u8]) -> Option<Vec<u8>> {
        match codec {
            Compression::None => Some(plain.to_vec()),
            Compression::Gzip => {
                let level = flate2::Compression::default();
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
                encoder
                    .write_all(plain)
                    .and_then(|()| encoder.finish())
                    .ok()
            }
            // One block without a header, which every client reads.
            Compression::Snappy => snap::raw::Encoder::new().compress_vec(plain).ok(),
            Compression::Lz4 => {
                // Kafka's own block size. The blocks are independent, as Java clients require.
                let info = lz4_flex::frame::FrameInfo::new()
                    .block_size(lz4_flex::frame::BlockSize::Max64KB);
                let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
                encoder.write_all(plain).ok()?;
                encoder.finish().ok()
            }
            Compression::Zstd => zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL).ok(),
            Compression::Unknown(_) => None,
        }
    }
}

pub(super) fn decompress(codec: Compression, compressed: &[u8]) -> Result<Vec<u8>, String> {
    let plain = decode(codec, compressed, MAX_PLAIN_BYTES);
    plain.map_err(|error| format!("cannot decompress the batch ({codec:?}): {error}"))
}

fn decode(codec: Compression, compressed: &[u8], max: usize) -> io::Result<Vec<u8>> {
    match codec {
        Compression::None => read(compressed, max),
        Compression::Gzip => read(flate2::bufread::MultiGzDecoder::new(compressed), max),
        Compression::Snappy => snappy(compressed, max),
        Compression::Lz4 => read(lz4_flex::frame::FrameDecoder::new(compressed), max),
        Compression::Zstd => read(zstd::stream::read::Decoder::with_buffer(compressed)?, max),
        Compression::Unknown(_) => Err(io::Error::other("the codec is not supported")),
    }
}

fn read(decoder: impl Read, max: usize) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut limited = decoder.take((max as u64).saturating_add(1));
    check_size(limited.read_to_end(&mut plain)?, max)?;
    Ok(plain)
}

fn snappy(compressed: &[u8], max: usize) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut add = |block: &[u8]| {
        check_size(
            snap::raw::decompress_len(block)?.saturating_add(plain.len()),
            max,
        )?;
        plain.extend(snap::raw::Decoder::new().decompress_vec(block)?);
        io::Result::Ok(())
    };
    if compressed.starts_with(XERIAL_MAGIC) {
        let truncated = io::ErrorKind::UnexpectedEof;
        let mut rest = compressed.get(XERIAL_HEADER_BYTES..).ok_or(truncated)?;
        while !rest.is_empty() {
            let (length, after) = rest.split_first_chunk().ok_or(truncated)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (block, after) = after.split_at_checked(length).ok_or(truncated)?;
            add(block)?;
            rest = after;
        }
    } else {
        add(compressed)?;
    }
    Ok(plain)
}

fn check_size(bytes: usize, max: usize) -> io::Result<()> {
    if bytes > max {
        return Err(io::Error::other(format!("the records exceed {max} bytes")));
    }
    Ok(())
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
