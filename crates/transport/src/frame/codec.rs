//! Encoding and decoding of frames, without copying large bodies.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes, BytesMut};
use rivven_core_types::{Lane, limits};

use super::header::{FrameHeader, FrameType, HEADER_BYTES};
use super::mac::{FrameSeal, SEAL_BYTES};
use crate::error::FrameError;

/// A receive buffer grows by at most this much ahead of the bytes that have arrived.
#[doc(hidden)]
pub const GROWTH_STEP_BYTES: usize = 256 * 1024;
/// Maximum body length of one frame. A longer body is sent in parts of this length, and other
/// frames can go between the parts.
///
/// Measured on one shared connection, the 99th percentile of a heartbeat's wait is 12 ms (27 ms
/// with TLS) behind bodies of 1 MiB, and 2 ms (2.7 ms) behind parts of this length.
#[doc(hidden)]
pub const PART_BYTES: usize = 64 * 1024;
/// The usual minimum of free space in a receive buffer, so that one read takes many small frames.
const READ_BUFFER_BYTES: usize = 32 * 1024;
/// Bodies up to this length are copied next to their header. A longer body gets its own slice in
/// the vectored write.
const COPY_BODY_BYTES: usize = 8 * 1024;
/// Maximum number of slices in one vectored write.
#[doc(hidden)]
pub const MAX_SLICES: usize = 64;

/// The maximum size of a request or response on `lane`: `meta` plus `body`, in bytes. The frame
/// header and the authentication tag do not count.
pub const fn lane_limit(lane: Lane) -> usize {
    match lane {
        Lane::Control => limits::MAX_CONTROL_FRAME_BYTES,
        Lane::Rpc => limits::MAX_RPC_FRAME_BYTES,
        Lane::Bulk => limits::MAX_BULK_FRAME_BYTES,
    }
}

/// A received frame. `meta` and `body` share memory with the receive buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Frame {
    /// The header.
    pub header: FrameHeader,
    /// The postcard-encoded message.
    pub meta: Bytes,
    /// The body.
    pub body: Bytes,
}

/// Splits a byte stream into frames.
#[derive(Debug)]
#[doc(hidden)]
pub struct FrameDecoder {
    version: u8,
    max_payload: usize,
    seal: Option<FrameSeal>,
}

impl FrameDecoder {
    /// Creates a decoder for frames of `version` whose message and body total at most `max_payload`
    /// bytes. Frames must have an authentication tag if `seal` is given, and must not have one
    /// otherwise.
    pub const fn new(version: u8, max_payload: usize, seal: Option<FrameSeal>) -> Self {
        Self {
            version,
            max_payload,
            seal,
        }
    }

    /// Removes the next frame from `buffer`. Returns `None` if it is not complete yet. After an
    /// error the connection must be closed.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let Some(header) = self.header(buffer)? else {
            return Ok(None);
        };
        let Some(head) = buffer.first_chunk::<HEADER_BYTES>().copied() else {
            return Ok(None);
        };
        let (meta_len, body_len) = lengths_here(&header);
        let tag_len = if header.sealed { SEAL_BYTES } else { 0 };
        if buffer.len() < HEADER_BYTES + meta_len + body_len + tag_len {
            return Ok(None);
        }
        buffer.advance(HEADER_BYTES);
        let meta = take_bytes(buffer, meta_len);
        let body = take_bytes(buffer, body_len);
        if let Some(seal) = &mut self.seal {
            let mut found = [0; SEAL_BYTES];
            buffer.copy_to_slice(&mut found);
            seal.check(&head, &meta, &body, &found)?;
        }
        Ok(Some(Frame { header, meta, body }))
    }

    /// How many bytes to reserve before the next read. The result is at most [`GROWTH_STEP_BYTES`],
    /// whatever length the header declares.
    pub fn room(&self, buffer: &BytesMut) -> usize {
        let mut least = READ_BUFFER_BYTES;
        let missing = match self.header(buffer) {
            Ok(Some(header)) => {
                if header.frame_type == FrameType::Part {
                    // More parts follow, so let one read take several.
                    least = GROWTH_STEP_BYTES;
                }
                let (meta_len, body_len) = lengths_here(&header);
                (HEADER_BYTES + meta_len + body_len + SEAL_BYTES).saturating_sub(buffer.len())
            }
            Ok(None) | Err(_) => 0,
        };
        let least = least.min(self.max_payload + HEADER_BYTES + SEAL_BYTES);
        missing.clamp(least, GROWTH_STEP_BYTES.max(least))
    }

    /// Decodes the header at the front of `buffer`, and checks it against the connection's version,
    /// security mode and size limits.
    fn header(&self, buffer: &BytesMut) -> Result<Option<FrameHeader>, FrameError> {
        let Some(bytes) = buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let header = FrameHeader::decode(bytes)?;
        if header.version != self.version {
            return Err(FrameError::Version {
                found: header.version,
                expected: self.version,
            });
        }
        if header.sealed != self.seal.is_some() {
            return Err(FrameError::Flags(u16::from(header.sealed)));
        }
        let (meta_len, body_len) = lengths(&header);
        check_lengths(meta_len, body_len, self.max_payload)?;
        check_part(lengths_here(&header).1)?;
        Ok(Some(header))
    }
}

/// Splits off the first `length` bytes of `buffer`. An empty result does not refer to the buffer,
/// because every reference keeps its memory in use.
fn take_bytes(buffer: &mut BytesMut, length: usize) -> Bytes {
    match length {
        0 => Bytes::new(),
        _ => buffer.split_to(length).freeze(),
    }
}

fn lengths(header: &FrameHeader) -> (usize, usize) {
    let wide = |n: u32| usize::try_from(n).unwrap_or(usize::MAX);
    (wide(header.meta_len), wide(header.body_len))
}

/// The lengths of the message and the body in this frame itself. A body that follows in `Part`
/// frames counts as zero.
fn lengths_here(header: &FrameHeader) -> (usize, usize) {
    let (meta, body) = lengths(header);
    (meta, if header.in_parts { 0 } else { body })
}

const fn check_part(length: usize) -> Result<(), FrameError> {
    if length > PART_BYTES {
        let max = PART_BYTES;
        return Err(FrameError::TooLong { length, max });
    }
    Ok(())
}

fn check_lengths(meta: usize, body: usize, max_payload: usize) -> Result<(), FrameError> {
    let too_long = |length, max| Err(FrameError::TooLong { length, max });
    if meta > limits::MAX_RPC_META_BYTES {
        return too_long(meta, limits::MAX_RPC_META_BYTES);
    }
    let length = meta.saturating_add(body);
    if length > max_payload {
        return too_long(length, max_payload);
    }
    Ok(())
}

/// Encodes frames. An authentication tag depends on the frame's position in the stream, so frames
/// must be written in the order in which they are encoded.
#[derive(Debug)]
#[doc(hidden)]
pub struct FrameEncoder {
    version: u8,
    max_payload: usize,
    seal: Option<FrameSeal>,
}

impl FrameEncoder {
    /// The counterpart of [`FrameDecoder::new`].
    pub const fn new(version: u8, max_payload: usize, seal: Option<FrameSeal>) -> Self {
        Self {
            version,
            max_payload,
            seal,
        }
    }

    /// Checks that `meta` and `body` are within the size limits, without encoding them.
    pub fn check(&self, meta: &Bytes, body: &Bytes) -> Result<(), FrameError> {
        check_lengths(meta.len(), body.len(), self.max_payload)
    }

    /// Appends a frame to `batch`, filling in the header's version, authentication flag and
    /// lengths. A body longer than [`PART_BYTES`] must be sent in parts; see [`Self::announce`]. On
    /// an error, nothing is appended.
    pub fn encode(
        &mut self,
        mut header: FrameHeader,
        meta: &Bytes,
        body: Bytes,
        batch: &mut WriteBatch,
    ) -> Result<(), FrameError> {
        check_part(body.len())?;
        header.in_parts = false;
        self.append(header, meta, body.len(), body, batch)
    }

    /// Appends a frame that announces a body of `body_len` bytes. The body must follow in order, in
    /// [`FrameType::Part`] frames with the same correlation id. Other frames may go between them.
    pub fn announce(
        &mut self,
        mut header: FrameHeader,
        meta: &Bytes,
        body_len: usize,
        batch: &mut WriteBatch,
    ) -> Result<(), FrameError> {
        header.in_parts = true;
        self.append(header, meta, body_len, Bytes::new(), batch)
    }

    fn append(
        &mut self,
        mut header: FrameHeader,
        meta: &Bytes,
        body_len: usize,
        body: Bytes,
        batch: &mut WriteBatch,
    ) -> Result<(), FrameError> {
        check_lengths(meta.len(), body_len, self.max_payload)?;
        let narrow = |n: usize| {
            u32::try_from(n).map_err(|_| FrameError::TooLong {
                length: n,
                max: self.max_payload,
            })
        };
        header.meta_len = narrow(meta.len())?;
        header.body_len = narrow(body_len)?;
        header.version = self.version;
        header.sealed = self.seal.is_some();
        let head = header.encode();
        let seal = self.seal.as_mut().map(|seal| seal.seal(&head, meta, &body));
        let tag_len = if seal.is_some() { SEAL_BYTES } else { 0 };
        batch.pending += HEADER_BYTES + meta.len() + body.len() + tag_len;
        batch.small.extend_from_slice(&head);
        batch.small.extend_from_slice(meta);
        batch.push_body(body);
        if let Some(seal) = seal {
            batch.small.extend_from_slice(&seal);
        }
        Ok(())
    }
}

/// Bytes waiting for one or more vectored writes.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct WriteBatch {
    segments: VecDeque<Bytes>,
    small: BytesMut,
    pending: usize,
}

impl WriteBatch {
    fn push_body(&mut self, body: Bytes) {
        if body.len() <= COPY_BODY_BYTES {
            self.small.extend_from_slice(&body);
        } else {
            self.close_segment();
            self.segments.push_back(body);
        }
    }

    /// Makes everything appended so far visible to [`Self::slices`].
    pub fn close_segment(&mut self) {
        if !self.small.is_empty() {
            self.segments.push_back(self.small.split().freeze());
        }
    }

    /// Whether everything appended before the last `close_segment` has been written.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Bytes appended and not yet written.
    pub const fn pending(&self) -> usize {
        self.pending
    }

    /// Fills `room` with the slices of the next vectored write, and returns the filled ones.
    pub fn slices<'a, 'room>(
        &'a self,
        room: &'room mut [IoSlice<'a>; MAX_SLICES],
    ) -> &'room [IoSlice<'a>] {
        let mut filled = 0;
        for (slot, segment) in room.iter_mut().zip(&self.segments) {
            *slot = IoSlice::new(segment);
            filled += 1;
        }
        room.get(..filled).unwrap_or_default()
    }

    /// Discards the first `written` bytes.
    pub fn advance(&mut self, mut written: usize) {
        self.pending = self.pending.saturating_sub(written);
        while let Some(front) = self.segments.front_mut() {
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.segments.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: [u8; 32] = [9; 32];

    fn request(correlation: u32) -> FrameHeader {
        FrameHeader {
            kind: 7,
            correlation,
            budget_ms: 100,
            ..FrameHeader::new(0, FrameType::Request)
        }
    }

    fn encoder(sealed: bool) -> FrameEncoder {
        FrameEncoder::new(1, 1 << 20, sealed.then(|| FrameSeal::new(&KEY)))
    }

    fn decoder(sealed: bool) -> FrameDecoder {
        FrameDecoder::new(1, 1 << 20, sealed.then(|| FrameSeal::new(&KEY)))
    }

    /// The bytes on the wire, written in vectored writes of odd lengths.
    fn wire(encoder: &mut FrameEncoder, frames: &[(Bytes, Bytes)]) -> Vec<u8> {
        let mut batch = WriteBatch::default();
        for (i, (meta, body)) in frames.iter().enumerate() {
            let correlation = u32::try_from(i).unwrap();
            encoder
                .encode(request(correlation), meta, body.clone(), &mut batch)
                .unwrap();
        }
        batch.close_segment();
        let mut out = Vec::new();
        while !batch.is_empty() {
            let mut written = 0;
            let mut room = [IoSlice::new(&[]); MAX_SLICES];
            for slice in batch.slices(&mut room) {
                let take = slice.len().min(1777 - written);
                out.extend_from_slice(&slice[..take]);
                written += take;
            }
            batch.advance(written);
        }
        out
    }

    fn header_of(meta_len: u32, body_len: u32, sealed: bool) -> BytesMut {
        let header = FrameHeader {
            version: 1,
            meta_len,
            body_len,
            sealed,
            ..request(1)
        };
        BytesMut::from(header.encode().as_slice())
    }

    #[test]
    fn a_frame_bomb_is_refused_from_its_header() {
        for (meta, body) in [
            (u32::MAX, 0),
            (0, u32::MAX),
            (u32::MAX, u32::MAX),
            (0, 1 << 21),
            // Too long for a single frame, although a body in parts may have this length.
            (0, 64 * 1024 + 1),
        ] {
            let mut buffer = header_of(meta, body, false);
            let capacity = buffer.capacity();
            assert!(matches!(
                decoder(false).decode(&mut buffer),
                Err(FrameError::TooLong { .. })
            ));
            assert_eq!(buffer.capacity(), capacity);
        }
        // For a length within the limit, the decoder reserves one growth step, not the whole frame.
        let buffer = header_of(64 * 1024, 64 * 1024, false);
        assert!(decoder(false).room(&buffer) <= GROWTH_STEP_BYTES);
        let strict = FrameDecoder::new(1, limits::MAX_UNAUTHENTICATED_FRAME_BYTES, None);
        assert!(strict.room(&BytesMut::new()) < 1100);
    }

    #[test]
    fn a_missing_or_unexpected_tag_is_refused() {
        let unsealed = wire(&mut encoder(false), &[(Bytes::new(), Bytes::new())]);
        let sealed = wire(&mut encoder(true), &[(Bytes::new(), Bytes::new())]);
        let flags = |r| matches!(r, Err(FrameError::Flags(_)));
        assert!(flags(
            decoder(true).decode(&mut BytesMut::from(&unsealed[..]))
        ));
        assert!(flags(
            decoder(false).decode(&mut BytesMut::from(&sealed[..]))
        ));
    }

    #[test]
    fn a_replayed_dropped_or_reordered_frame_has_a_wrong_tag() {
        let mut e = encoder(true);
        let frame = [(Bytes::from_static(b"meta"), Bytes::from_static(b"body"))];
        let first = wire(&mut e, &frame);
        let second = wire(&mut e, &frame);
        let decode_all = |parts: &[&[u8]]| {
            let mut d = decoder(true);
            let mut buffer = BytesMut::from(parts.concat().as_slice());
            parts
                .iter()
                .map(|_| d.decode(&mut buffer))
                .collect::<Result<Vec<_>, _>>()
        };
        assert!(decode_all(&[&first, &second]).is_ok());
        for parts in [[&first, &first], [&second, &first]] {
            let parts = parts.map(Vec::as_slice);
            assert_eq!(decode_all(&parts), Err(FrameError::Seal));
        }
        assert_eq!(decode_all(&[&second]), Err(FrameError::Seal));
    }

    proptest! {
        #[test]
        fn frames_survive_any_fragmentation(
            parts in proptest::collection::vec((0usize..200, 0usize..20_000), 1..6),
            sealed in any::<bool>(),
            chunk in 1usize..9_000,
        ) {
            let frames: Vec<(Bytes, Bytes)> = parts
                .iter()
                .map(|(m, b)| (Bytes::from(vec![1; *m]), Bytes::from(vec![2; *b])))
                .collect();
            let bytes = wire(&mut encoder(sealed), &frames);
            let mut d = decoder(sealed);
            let mut buffer = BytesMut::new();
            let mut found = Vec::new();
            for chunk in bytes.chunks(chunk) {
                buffer.extend_from_slice(chunk);
                while let Some(frame) = d.decode(&mut buffer).unwrap() {
                    found.push((frame.meta, frame.body));
                }
            }
            prop_assert!(buffer.is_empty());
            prop_assert_eq!(found, frames);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), plausible in any::<bool>(), sealed in any::<bool>()) {
            let mut bytes = bytes;
            if plausible && bytes.len() >= HEADER_BYTES {
                let (meta, body) = (u32::from(bytes[0]), u32::from(bytes[1]));
                bytes[..HEADER_BYTES].copy_from_slice(&header_of(meta, body, sealed));
            }
            let mut d = decoder(sealed);
            let mut buffer = BytesMut::from(bytes.as_slice());
            while let Ok(Some(_)) = d.decode(&mut buffer) {}
            prop_assert!(d.room(&buffer) <= GROWTH_STEP_BYTES);
        }

        #[test]
        fn every_flipped_bit_of_a_sealed_frame_is_noticed(at in 0usize..(HEADER_BYTES + 8 + SEAL_BYTES), bit in 0u8..8) {
            let mut bytes = wire(&mut encoder(true), &[(Bytes::from_static(b"meta"), Bytes::from_static(b"body"))]);
            bytes[at] ^= 1 << bit;
            let outcome = decoder(true).decode(&mut BytesMut::from(bytes.as_slice()));
            // If the flip increases a length, the decoder waits for more bytes or fails.
            prop_assert!(matches!(outcome, Err(_) | Ok(None)), "{:?}", outcome);
        }
    }
}
