//! Batches as log compaction leaves them.
//!
//! A *sparse* batch has lost some of its records, and an *empty* batch all of them. Both keep their
//! base offset and last offset delta, so the batches of a log stay contiguous. A *gap* is an empty
//! batch without a producer, and stands for any number of removed batches of one leader epoch.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    BatchError, BatchHeader, CRC_COVERS_FROM, HEADER_BYTES, RecordBatch, SETTLED, TRANSACTIONAL,
};
use crate::cluster::epochs::Offset;
use crate::limits::MAX_LARGE_BATCH_BYTES;

/// The producer epoch of a [`RecordBatch::lost`] gap. Clients ignore it in a batch without a producer.
const LOST_EPOCH: i16 = -2;
/// That of a [`RecordBatch::salvaged`] gap.
const SALVAGED_EPOCH: i16 = -3;

impl BatchHeader {
    /// Whether the batch has a record at each of its offsets, as a producer's batch must.
    pub const fn is_dense(&self) -> bool {
        self.record_count > 0 && self.record_count - 1 == self.last_offset_delta
    }

    /// Whether the batch only stands for offsets whose batches compaction has removed.
    pub const fn is_gap(&self) -> bool {
        self.record_count == 0 && self.producer_id < 0
    }

    /// Whether compaction has taken the batch out of its committed transaction.
    pub const fn is_settled(&self) -> bool {
        self.attributes & SETTLED != 0
    }

    /// Whether the batch is from [`RecordBatch::lost`].
    pub const fn is_lost(&self) -> bool {
        self.is_gap() && self.producer_epoch == LOST_EPOCH
    }

    /// Whether the batch is from [`RecordBatch::salvaged`].
    pub const fn is_salvaged(&self) -> bool {
        self.is_gap() && self.producer_epoch == SALVAGED_EPOCH
    }

    /// The header of a gap with the offsets and the leader epoch of this batch.
    pub(crate) const fn as_gap(&self) -> Self {
        Self {
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            ..*self
        }
    }
}

impl RecordBatch {
    /// Like [`RecordBatch::split_from`], for a batch that was read from a log. It may have up to
    /// [`MAX_LARGE_BATCH_BYTES`], and compaction may have removed some or all of its records.
    /// Continue reading at [`BatchHeader::end_offset`], not after the last record.
    pub fn split_stored(bytes: &mut Bytes) -> Result<Self, BatchError> {
        Self::split(bytes, MAX_LARGE_BATCH_BYTES, true)
    }

    /// A gap that begins at `base` and has no leader epoch. It ends at `end`, or after 2^31 offsets
    /// if that is earlier. Returns `None` if `end` is not above `base`.
    pub fn gap(base: Offset, end: Offset) -> Option<Self> {
        let delta = end.since(base).checked_sub(1)?;
        let header = BatchHeader {
            base_offset: base.get(),
            total_bytes: HEADER_BYTES,
            leader_epoch: -1,
            crc: 0,
            attributes: 0,
            last_offset_delta: i32::try_from(delta).unwrap_or(i32::MAX),
            base_timestamp: -1,
            max_timestamp: -1,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            record_count: 0,
        };
        Some(Self::assemble(header, &[]))
    }

    /// Like [`Self::gap`], for offsets whose batches are lost. Unlike those that compaction removes, they may have
    /// had the marker of an earlier record.
    pub fn lost(base: Offset, end: Offset) -> Option<Self> {
        let header = BatchHeader {
            producer_epoch: LOST_EPOCH,
            ..Self::gap(base, end)?.header
        };
        Some(Self::assemble(header, &[]))
    }

    /// Like [`Self::gap`], for offsets that a salvage has given up. They may have had whole transactions, but
    /// not the marker of a record that remains.
    pub fn salvaged(base: Offset, end: Offset) -> Option<Self> {
        let header = BatchHeader {
            producer_epoch: SALVAGED_EPOCH,
            ..Self::gap(base, end)?.header
        };
        Some(Self::assemble(header, &[]))
    }

    /// If this is a gap that contains `offset`, returns its part from there on.
    pub fn gap_from(&self, offset: Offset) -> Option<Self> {
        let (base, end) = (self.header.base()?, self.header.end_offset()?);
        if !self.header.is_gap() || !(base..end).contains(&offset) {
            return None;
        }
        Some(Self::empty(&BatchHeader {
            base_offset: offset.get(),
            last_offset_delta: i32::try_from(end.since(offset) - 1).ok()?,
            ..self.header
        }))
    }

    /// A batch without records that has the offsets, the epoch and the producer of `header`.
    pub(crate) fn empty(header: &BatchHeader) -> Self {
        let header = BatchHeader {
            attributes: 0,
            base_timestamp: -1,
            max_timestamp: -1,
            record_count: 0,
            ..*header
        };
        Self::assemble(header, &[])
    }

    /// This batch with only `count` of its records. `payload` holds them in the batch's codec, and
    /// `max_timestamp` is their greatest timestamp. Returns `None` if the result is too large.
    pub(crate) fn sparse(&self, payload: &[u8], count: i32, max_timestamp: i64) -> Option<Self> {
        let mut header = self.header;
        header.record_count = count;
        if header.append_time().is_none() {
            header.max_timestamp = max_timestamp;
        }
        let fits = HEADER_BYTES + payload.len() <= MAX_LARGE_BATCH_BYTES;
        fits.then(|| Self::assemble(header, payload))
    }

    /// This batch without the transactional bit, so that it no longer depends on a marker.
    pub(crate) fn without_transaction(&self) -> Self {
        let mut header = self.header;
        header.attributes = header.attributes & !TRANSACTIONAL | SETTLED;
        Self::assemble(header, self.payload())
    }

    /// Encodes a batch, and computes its length and CRC.
    pub(super) fn assemble(mut header: BatchHeader, payload: &[u8]) -> Self {
        header.total_bytes = HEADER_BYTES + payload.len();
        let mut bytes = BytesMut::with_capacity(header.total_bytes);
        bytes.put_i64(header.base_offset);
        bytes.put_i32(i32::try_from(header.total_bytes - 12).unwrap_or(i32::MAX));
        bytes.put_i32(header.leader_epoch);
        bytes.put_i8(2);
        bytes.put_u32(0);
        bytes.put_u16(header.attributes);
        bytes.put_i32(header.last_offset_delta);
        bytes.put_i64(header.base_timestamp);
        bytes.put_i64(header.max_timestamp);
        bytes.put_i64(header.producer_id);
        bytes.put_i16(header.producer_epoch);
        bytes.put_i32(header.base_sequence);
        bytes.put_i32(header.record_count);
        bytes.put_slice(payload);
        header.crc = crc32c::crc32c(&bytes[CRC_COVERS_FROM..]);
        bytes[CRC_COVERS_FROM - 4..CRC_COVERS_FROM].copy_from_slice(&header.crc.to_be_bytes());
        let bytes = bytes.freeze();
        Self { header, bytes }
    }
}

/// Splits bytes that were read from a log into validated batches. See
/// [`RecordBatch::split_stored`].
pub fn split_stored_batches(mut bytes: Bytes) -> Result<Vec<RecordBatch>, BatchError> {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        batches.push(RecordBatch::split_stored(&mut bytes)?);
    }
    Ok(batches)
}
