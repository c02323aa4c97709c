//! Compresses outgoing bodies and decompresses incoming ones.

use bytes::Bytes;
use rivven_core_types::Lane;

use super::memory::{Memory, Reservation};
use crate::compression::{declared_length, decompress};
use crate::config::Compression;
use crate::driver::shared::Shared;
use crate::error::FrameError;
use crate::frame::Frame;
use crate::handshake::Abilities;

/// Bodies above this size are compressed and decompressed on a blocking thread, because that takes
/// about a millisecond.
const MAX_INLINE_BYTES: usize = 256 * 1024;

impl Shared {
    /// Whether bodies on this lane are compressed for a peer.
    pub(crate) fn compresses(&self, lane: Lane, peer: Abilities) -> bool {
        self.config.compression != Compression::None && lane != Lane::Control && peer.reads_zstd()
    }
}

/// Whether [`outgoing_body`] would try to compress this body.
pub(crate) const fn is_compressed_first(body: &Bytes, compress: bool) -> bool {
    #[cfg(feature = "compression")]
    return compress && body.len() >= crate::compression::COMPRESS_FROM_BYTES;
    #[cfg(not(feature = "compression"))]
    {
        let _never = (body, compress);
        false
    }
}

/// Returns the body to send, and whether it is compressed.
pub(crate) async fn outgoing_body(body: Bytes, compress: bool) -> (Bytes, bool) {
    #[cfg(feature = "compression")]
    if compress && body.len() >= crate::compression::COMPRESS_FROM_BYTES {
        let plain = body.clone();
        let compressed = if body.len() > MAX_INLINE_BYTES {
            let compressing =
                tokio::task::spawn_blocking(move || crate::compression::compress(&plain));
            compressing.await.unwrap_or_default()
        } else {
            crate::compression::compress(&plain)
        };
        return compressed.map_or((body, false), |compressed| (compressed, true));
    }
    #[cfg(not(feature = "compression"))]
    let _never = compress;
    (body, false)
}

/// The result of decompressing a received body.
pub(crate) enum Received {
    /// The frame with its uncompressed body, and any additional memory reserved for it.
    Plain(Frame, Option<Reservation>),
    /// There is no memory for the uncompressed body.
    NoMemory,
}

/// Decompresses the body of a received frame if needed. The result has at most `max` bytes.
pub(crate) async fn received_body(
    frame: Frame,
    memory: &Memory,
    max: usize,
) -> Result<Received, FrameError> {
    if !frame.header.compressed {
        return Ok(Received::Plain(frame, None));
    }
    let length = declared_length(&frame.body, max)?;
    let Some(reservation) = memory.try_reserve(length) else {
        return Ok(Received::NoMemory);
    };
    let frame = decompressed(frame, length).await?;
    Ok(Received::Plain(frame, Some(reservation)))
}

/// Decompresses a frame's body to its declared `length`, for which the caller has reserved memory.
pub(crate) async fn decompressed(frame: Frame, length: usize) -> Result<Frame, FrameError> {
    let Frame {
        mut header,
        meta,
        body,
    } = frame;
    header.compressed = false;
    let body = if length > MAX_INLINE_BYTES {
        let plain = tokio::task::spawn_blocking(move || decompress(body, length));
        plain
            .await
            .unwrap_or(Err(FrameError::Compression("failed")))?
    } else {
        decompress(body, length)?
    };
    Ok(Frame { header, meta, body })
}
