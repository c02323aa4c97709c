//! The codecs of Kafka's record batches.

use std::io::{self, Read, Write as _};

use rivven_cluster::types::Compression;

/// Maximum size of a decompressed batch, in bytes. The Kafka port accepts no larger one.
const MAX_PLAIN_BYTES: usize = 32 << 20;
/// Java clients write Snappy as blocks after this magic and two version numbers (xerial framing).
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// A codec, with its number in a batch's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Codec {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

pub(super) fn compress(codec: Codec, plain: &[u8]) -> io::Result<Vec<u8>> {
    match codec {
        Codec::None => Ok(plain.to_vec()),
        Codec::Gzip => {
            let level = flate2::Compression::default();
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), level);
            encoder.write_all(plain)?;
            encoder.finish()
        }
        Codec::Snappy => Ok(snap::raw::Encoder::new().compress_vec(plain)?),
        Codec::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(plain)?;
            Ok(encoder.finish()?)
        }
        Codec::Zstd => zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL),
    }
}

pub(super) fn decompress(codec: Compression, bytes: &[u8]) -> io::Result<Vec<u8>> {
    match codec {
        Compression::None => Ok(bytes.to_vec()),
        Compression::Gzip => read(flate2::bufread::MultiGzDecoder::new(bytes)),
        Compression::Snappy => snappy(bytes),
        Compression::Lz4 => read(lz4_flex::frame::FrameDecoder::new(bytes)),
        Compression::Zstd => zstd::stream::read::Decoder::with_buffer(bytes).and_then(read),
        Compression::Unknown(codec) => Err(io::Error::other(format!("unknown codec {codec}"))),
    }
}

fn read(decoder: impl Read) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut limited = decoder.take(MAX_PLAIN_BYTES as u64 + 1);
    check_size(limited.read_to_end(&mut plain)?)?;
    Ok(plain)
}

fn snappy(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut blocks = Vec::new();
    if bytes.starts_with(XERIAL_MAGIC) {
        let truncated = io::ErrorKind::UnexpectedEof;
        let mut rest = bytes.get(XERIAL_HEADER_BYTES..).ok_or(truncated)?;
        while !rest.is_empty() {
            let (length, after) = rest.split_first_chunk().ok_or(truncated)?;
            let split = after.split_at_checked(u32::from_be_bytes(*length) as usize);
            let (block, after) = split.ok_or(truncated)?;
            blocks.push(block);
            rest = after;
        }
    } else {
        blocks.push(bytes);
    }
    let mut plain = Vec::new();
    for block in blocks {
        check_size(snap::raw::decompress_len(block)?.saturating_add(plain.len()))?;
        plain.extend(snap::raw::Decoder::new().decompress_vec(block)?);
    }
    Ok(plain)
}

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes > MAX_PLAIN_BYTES {
        let reason = format!("the records exceed {MAX_PLAIN_BYTES} bytes");
        return Err(io::Error::other(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snappy_framing_of_java_clients_is_read() {
        let mut framed = [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        for part in ["first ", "second"] {
            let block = compress(Codec::Snappy, part.as_bytes()).unwrap();
            framed.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
            framed.extend(block);
        }
        let plain = decompress(Compression::Snappy, &framed).unwrap();
        assert_eq!(plain, b"first second");
        assert!(decompress(Compression::Snappy, &framed[..framed.len() - 1]).is_err());
    }
}
