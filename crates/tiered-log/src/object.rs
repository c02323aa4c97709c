//! The format of an object: the header's size as a little-endian `u32`, the header as a document, and
//! the batches.
//!
//! A header summarizes all earlier objects of its chain, in spans of 1, 64, 4,096 and so on. The header
//! of a span's last object divides that span into smaller ones. A search through a million objects
//! therefore reads at most five headers, and no object is ever rewritten.

use rivven_core_types::BatchHeader;
use serde::{Deserialize, Serialize};

use crate::{
    AbortedTransaction, BlobError, Bytes, Chain, LeaderEpoch, ObjectId, Offset, StoredObject,
    document,
};

/// So many spans of one level become one of the next.
const FANOUT: usize = if cfg!(test) { 4 } else { 64 };
const SIZE_BYTES: usize = 4;

/// Consecutive objects. Each figure is the maximum over them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    level: u8,
    pub(crate) last: ObjectId,
    /// The size of the last object's header. That header itself stores 0.
    pub(crate) header_bytes: u32,
    /// The bytes of the chain's batches up to the end of the span.
    pub(crate) written_bytes: u64,
    pub(crate) last_epoch: LeaderEpoch,
    pub(crate) max_timestamp: i64,
    /// The time from which retention counts.
    pub(crate) newest: i64,
}

/// Whole batches that are read together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub(crate) end: Offset,
    pub(crate) bytes: usize,
    /// It also covers the offsets and epochs, which a batch's own checksum does not.
    pub(crate) crc: u32,
    pub(crate) max_timestamp: i64,
    pub(crate) aborted: Vec<AbortedTransaction>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) earlier: Vec<Span>,
    pub(crate) own: Span,
    pub(crate) chunks: Vec<Chunk>,
    /// Each leader epoch, with its first offset in this object.
    pub(crate) epochs: Vec<(LeaderEpoch, Offset)>,
}

impl Chunk {
    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.bytes && crc32c::crc32c(bytes) == self.crc
    }
}

impl Header {
    /// Encodes the header, and notes its size.
    pub(crate) fn encode(&mut self) -> Result<Bytes, BlobError> {
        let document = document::encode(self)?;
        self.own.header_bytes = u32::try_from(SIZE_BYTES + document.len()).unwrap_or(u32::MAX);
        Ok([&self.own.header_bytes.to_le_bytes()[..], &document]
            .concat()
            .into())
    }

    /// Decodes the header at the start of `bytes`.
    pub(crate) fn decode(object: &StoredObject, bytes: &[u8]) -> Result<Self, BlobError> {
        let size = bytes
            .first_chunk()
            .map_or(0, |size| u32::from_le_bytes(*size));
        let (name, document) = (object.name(), bytes.get(SIZE_BYTES..size as usize));
        let mut header: Self = document::decode(&name, document.unwrap_or_default())?;
        header.own.header_bytes = size;
        // Every search relies on these to end.
        let is_sound = header.own.last == object.id
            && header
                .chunks
                .last()
                .is_some_and(|last| last.end == object.id.end)
            && header
                .earlier
                .iter()
                .all(|span| span.last.end < object.id.end);
        is_sound.then_some(header).ok_or(BlobError::Damaged(name))
    }

    /// Decodes the header of a whole object, and checks all its bytes.
    pub(crate) fn verify(object: &StoredObject, bytes: &[u8]) -> Result<Self, BlobError> {
        let header = Self::decode(object, bytes)?;
        let rest = header.chunks.iter().try_fold(
            &bytes[header.own.header_bytes as usize..],
            |rest, chunk| {
                let (own, rest) = rest.split_at_checked(chunk.bytes)?;
                chunk.matches(own).then_some(rest)
            },
        );
        rest.is_some_and(<[u8]>::is_empty)
            .then_some(header)
            .ok_or_else(|| BlobError::Damaged(object.name()))
    }

    /// The empty header of the next object.
    pub(crate) fn successor(&self) -> Self {
        let mut earlier = self.earlier.clone();
        earlier.push(self.own);
        while let Some(at) = earlier.len().checked_sub(FANOUT)
            && earlier[at].level == earlier[at + FANOUT - 1].level
        {
            let mut merged = Span {
                level: earlier[at].level + 1,
                ..self.own
            };
            for span in earlier.drain(at..) {
                merged.max_timestamp = merged.max_timestamp.max(span.max_timestamp);
                merged.newest = merged.newest.max(span.newest);
            }
            earlier.push(merged);
        }
        Self {
            earlier,
            ..Self::default()
        }
    }

    /// Makes this object the last of `chain`.
    pub(crate) fn become_head(&self, chain: &mut Chain) {
        let own = &self.own;
        (chain.head, chain.head_header_bytes, chain.end) =
            (own.last, own.header_bytes, own.last.end);
        (chain.last_epoch, chain.written_bytes) = (own.last_epoch, own.written_bytes);
        chain.max_timestamp = chain.max_timestamp.max(own.max_timestamp);
    }

    /// The bytes of the chain's batches before this object.
    pub(crate) fn bytes_before(&self) -> u64 {
        self.earlier.last().map_or(0, |span| span.written_bytes)
    }

    /// The bytes of this object's first `count` chunks.
    pub(crate) fn chunk_bytes(&self, count: usize) -> u64 {
        self.chunks[..count]
            .iter()
            .map(|chunk| chunk.bytes as u64)
            .sum()
    }

    /// The index of the first chunk that ends above `offset`.
    pub(crate) fn chunk_at(&self, offset: Offset) -> usize {
        self.chunks.partition_point(|chunk| chunk.end <= offset)
    }
}

/// The headers of checked batches, each with its position.
pub(crate) fn batches(bytes: &[u8]) -> impl Iterator<Item = (usize, BatchHeader)> {
    let parse = |at: usize| {
        let header = BatchHeader::parse(bytes.get(at..)?).ok()?;
        (at + header.total_bytes <= bytes.len()).then_some((at, header))
    };
    std::iter::successors(parse(0), move |(at, header)| parse(at + header.total_bytes))
}
