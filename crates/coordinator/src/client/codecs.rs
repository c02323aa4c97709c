//! Decompresses the record batches of Kafka clients. The Kafka port stores them as they arrive.

use std::io::{self, Read};

use rivven_core_types::Compression;

/// Maximum size of a decompressed batch, in bytes. The Kafka port accepts no larger one.
const MAX_PLAIN_BYTES: usize = 32 << 20;
/// Java clients write Snappy as blocks after this magic and two version numbers (xerial framing).
/// librdkafka writes one block without a header.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

pub(super) fn decompress(codec: Compression, compressed: &[u8]) -> Result<Vec<u8>, String> {
    let plain = match codec {
        Compression::None => read(compressed),
        Compression::Gzip => read(flate2::bufread::MultiGzDecoder::new(compressed)),
        Compression::Snappy => snappy(compressed),
        Compression::Lz4 => read(lz4_flex::frame::FrameDecoder::new(compressed)),
        Compression::Zstd => zstd::stream::read::Decoder::with_buffer(compressed).and_then(read),
        Compression::Unknown(_) => Err(io::Error::other("the codec is not supported")),
    };
    plain.map_err(|error| format!("cannot decompress the batch ({codec:?}): {error}"))
}

fn read(decoder: impl Read) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut limited = decoder.take(MAX_PLAIN_BYTES as u64 + 1);
    check_size(limited.read_to_end(&mut plain)?)?;
    Ok(plain)
}

fn snappy(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut plain = Vec::new();
    let mut add = |block: &[u8]| {
        check_size(snap::raw::decompress_len(block)?.saturating_add(plain.len()))?;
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

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes > MAX_PLAIN_BYTES {
        let reason = format!("the records exceed {MAX_PLAIN_BYTES} bytes");
        return Err(io::Error::other(reason));
    }
    Ok(())
}
