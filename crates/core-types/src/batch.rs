//! Kafka's record batch v2, with the same bytes on the wire and on disk (KIP-98; "Record Batch" in
//! the protocol guide).
//!
//! The CRC does not cover the base offset and the partition leader epoch, so that a leader can set
//! them in place. Code that reads or appends a batch must therefore check both against the log and
//! its epoch table.

use bytes::{BufMut, Bytes, BytesMut};

use crate::cluster::epochs::{LeaderEpoch, Offset};
use crate::cluster::ids::{ProducerEpoch, ProducerId};
use crate::limits::{MAX_LARGE_BATCH_BYTES, MAX_RECORD_BATCH_BYTES, MAX_RECORDS_PER_BATCH};

mod builder;
mod compacted;
mod partitioner;
mod records;
mod rewritten;

pub use builder::BatchBuilder;
pub use compacted::split_stored_batches;
pub use partitioner::partition_for_key;
pub use records::{Record, RecordIter};

/// Length of the fixed header, in bytes.
pub const HEADER_BYTES: usize = 61;
/// Combined size of the base offset and batch length fields, in bytes. Reading this prefix is
/// enough to know a batch's size.
pub const LENGTH_PREFIX_BYTES: usize = 12;
/// Position of the first byte that the CRC-32C covers.
const CRC_COVERS_FROM: usize = 21;
/// Position of the maximum timestamp in the header.
const MAX_TIMESTAMP_AT: usize = 35;
/// Attribute bit of a batch whose timestamp type is `LogAppendTime` (KIP-32).
const LOG_APPEND_TIME: u16 = 0x08;
/// The attribute bit of a batch that belongs to a transaction.
const TRANSACTIONAL: u16 = 0x10;
/// The attribute bit of a control batch.
const CONTROL: u16 = 0x20;
/// The attribute bit of a batch whose transactional bit a cleaner has cleared. Kafka does not use it.
const SETTLED: u16 = 0x4000;
/// Minimum size of a record: one byte each for its length, attributes, two deltas, key and value
/// lengths, and header count.
const MIN_RECORD_BYTES: usize = 7;

/// Why bytes are not a valid record batch. Nothing changed, and a retry will fail again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The bytes end inside the batch.
    #[error("the batch needs {needed} bytes, but only {available} are there")]
    Truncated {
        /// The number of bytes that the batch needs.
        needed: usize,
        /// The number of bytes available.
        available: usize,
    },
    /// The batch is longer than the limit, by default [`MAX_RECORD_BATCH_BYTES`], or
    /// shorter than a header.
    #[error("batch length {length} is outside {min}..={max}")]
    BadLength {
        /// The batch's length, in bytes.
        length: i64,
        /// The minimum length, in bytes.
        min: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// The magic byte is not 2. The message sets of Kafka before 0.11 are not supported.
    #[error("magic byte {0}; only record batches v2 are supported")]
    Magic(i8),
    /// The checksum does not match the bytes.
    #[error("CRC-32C mismatch: stored {stored:#010x}, computed {computed:#010x}")]
    Crc {
        /// The checksum in the header.
        stored: u32,
        /// The checksum computed from the bytes.
        computed: u32,
    },
    /// The record count, the last offset delta and the records are inconsistent.
    #[error("the batch contradicts itself: {0}")]
    Inconsistent(&'static str),
    /// The records of a new batch could not be compressed.
    #[error("the {0:?} encoder failed")]
    Codec(Compression),
}

/// How the records of a batch are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// No compression.
    None,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    Lz4,
    /// Zstandard (KIP-110).
    Zstd,
    /// A codec number that no Kafka version defines.
    Unknown(u8),
}

/// The fixed header of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: i64,
    /// Length of the whole batch, in bytes.
    pub total_bytes: usize,
    /// Epoch of the leader that appended the batch, or `-1` in a client's request.
    pub leader_epoch: i32,
    /// CRC-32C of all bytes after this field.
    pub crc: u32,
    /// Codec, timestamp type, transactional and control bits.
    pub attributes: u16,
    /// Offset of the last record, relative to the first.
    pub last_offset_delta: i32,
    /// Timestamp of the first record, in Unix milliseconds.
    pub base_timestamp: i64,
    /// Greatest timestamp in the batch, in Unix milliseconds.
    pub max_timestamp: i64,
    /// The idempotent producer's id, or `-1`.
    pub producer_id: i64,
    /// The producer's epoch, or `-1`.
    pub producer_epoch: i16,
    /// The sequence number of the first record, or `-1`.
    pub base_sequence: i32,
    /// Number of records.
    pub record_count: i32,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. Checks the length and the magic byte, but not the
    /// CRC. The batch may have up to [`MAX_LARGE_BATCH_BYTES`].
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        Self::parse_within(bytes, MAX_LARGE_BATCH_BYTES)
    }

    fn parse_within(bytes: &[u8], max: usize) -> Result<Self, BatchError> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk().ok_or(BatchError::Truncated {
            needed: HEADER_BYTES,
            available: bytes.len(),
        })?;
        let batch_length = i32::from_be_bytes(field(header, 8));
        let total = i64::from(batch_length) + 12;
        let total_bytes = usize::try_from(total)
            .ok()
            .filter(|t| (HEADER_BYTES..=max).contains(t))
            .ok_or(BatchError::BadLength {
                length: total,
                min: HEADER_BYTES,
                max,
            })?;
        let magic = i8::from_be_bytes(field(header, 16));
        if magic != 2 {
            return Err(BatchError::Magic(magic));
        }
        Ok(Self {
            base_offset: i64::from_be_bytes(field(header, 0)),
            total_bytes,
            leader_epoch: i32::from_be_bytes(field(header, 12)),
            crc: u32::from_be_bytes(field(header, 17)),
            attributes: u16::from_be_bytes(field(header, 21)),
            last_offset_delta: i32::from_be_bytes(field(header, 23)),
            base_timestamp: i64::from_be_bytes(field(header, 27)),
            max_timestamp: i64::from_be_bytes(field(header, MAX_TIMESTAMP_AT)),
            producer_id: i64::from_be_bytes(field(header, 43)),
            producer_epoch: i16::from_be_bytes(field(header, 51)),
            base_sequence: i32::from_be_bytes(field(header, 53)),
            record_count: i32::from_be_bytes(field(header, 57)),
        })
    }

    /// The codec of the records.
    pub const fn compression(&self) -> Compression {
        match self.attributes & 0x07 {
            0 => Compression::None,
            1 => Compression::Gzip,
            2 => Compression::Snappy,
            3 => Compression::Lz4,
            4 => Compression::Zstd,
            _ => Compression::Unknown((self.attributes & 0x07) as u8),
        }
    }

    /// Whether the batch is part of a transaction.
    pub const fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    /// Whether the batch holds a transaction marker.
    pub const fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// The producer id, producer epoch and first sequence number, if the batch is idempotent.
    pub fn producer(&self) -> Option<(ProducerId, ProducerEpoch, i32)> {
        (self.producer_id >= 0).then(|| {
            (
                ProducerId::new(self.producer_id),
                ProducerEpoch::new(self.producer_epoch),
                self.base_sequence,
            )
        })
    }

    /// The offset after the last record, or `None` if the base offset or the delta is invalid.
    pub fn end_offset(&self) -> Option<Offset> {
        let records = u64::try_from(self.last_offset_delta).ok()?.checked_add(1)?;
        Offset::new(self.base_offset).ok()?.checked_add(records)
    }

    /// The offset of the first record, or `None` if it is negative.
    pub fn base(&self) -> Option<Offset> {
        Offset::new(self.base_offset).ok()
    }

    /// The leader epoch, or `None` if it is negative, as in a client's batch.
    pub fn epoch(&self) -> Option<LeaderEpoch> {
        (self.leader_epoch >= 0).then(|| LeaderEpoch::new(self.leader_epoch))
    }
}

fn field<const N: usize>(header: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(&header[at..at + N]);
    bytes
}

/// A record batch whose length, magic byte, CRC and counts have been validated. Clones share the
/// bytes, so they are cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordBatch {
    header: BatchHeader,
    bytes: Bytes,
}

impl RecordBatch {
    /// Removes the first batch from `bytes` and validates it. Checks the length, the magic byte and
    /// the CRC-32C, and that the record count matches the last offset delta and fits the length. It
    /// does not decode the records.
    ///
    /// These are the rules for a producer's batch of up to [`MAX_RECORD_BATCH_BYTES`]. For bytes
    /// from a log, use [`RecordBatch::split_stored`].
    pub fn split_from(bytes: &mut Bytes) -> Result<Self, BatchError> {
        Self::split(bytes, MAX_RECORD_BATCH_BYTES, false)
    }

    /// Like [`RecordBatch::split_from`], for a batch of up to `max_bytes` (a topic's
    /// `max.message.bytes`), but never more than [`MAX_LARGE_BATCH_BYTES`].
    pub fn split_within(bytes: &mut Bytes, max_bytes: usize) -> Result<Self, BatchError> {
        Self::split(bytes, max_bytes.min(MAX_LARGE_BATCH_BYTES), false)
    }

    fn split(bytes: &mut Bytes, max_bytes: usize, is_stored: bool) -> Result<Self, BatchError> {
        let header = BatchHeader::parse_within(bytes, max_bytes)?;
        if bytes.len() < header.total_bytes {
            return Err(BatchError::Truncated {
                needed: header.total_bytes,
                available: bytes.len(),
            });
        }
        let batch = Self {
            header,
            bytes: bytes.slice(..header.total_bytes),
        };
        batch.check(is_stored)?;
        *bytes = bytes.slice(header.total_bytes..);
        Ok(batch)
    }

    fn check(&self, is_stored: bool) -> Result<(), BatchError> {
        let covered = self.bytes.get(CRC_COVERS_FROM..).unwrap_or_default();
        let computed = crc32c::crc32c(covered);
        if computed != self.header.crc {
            return Err(BatchError::Crc {
                stored: self.header.crc,
                computed,
            });
        }
        let count = usize::try_from(self.header.record_count)
            .ok()
            .filter(|c| (usize::from(!is_stored)..=MAX_RECORDS_PER_BATCH).contains(c))
            .ok_or(BatchError::Inconsistent(
                "record count is not positive or beyond the limit",
            ))?;
        let is_compacted = is_stored && self.header.record_count <= self.header.last_offset_delta;
        if !self.header.is_dense() && !is_compacted {
            return Err(BatchError::Inconsistent(
                "last offset delta is not record count - 1",
            ));
        }
        let payload = self.payload().len();
        if self.header.compression() == Compression::None && payload / MIN_RECORD_BYTES < count {
            return Err(BatchError::Inconsistent(
                "more records than the bytes can hold",
            ));
        }
        Ok(())
    }

    /// The header.
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The bytes of the whole batch.
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The encoded records, without the header.
    pub fn payload(&self) -> &[u8] {
        self.bytes.get(HEADER_BYTES..).unwrap_or_default()
    }

    /// Number of records. Only in a compacted batch is it less than the number of offsets.
    pub fn record_count(&self) -> u64 {
        u64::try_from(self.header.record_count).unwrap_or(0)
    }

    /// Returns the start of the header with the given base offset and leader epoch, and the
    /// unchanged remainder of the batch. Writing the two in sequence avoids copying the records.
    pub fn stamped(&self, base: Offset, epoch: LeaderEpoch) -> ([u8; CRC_COVERS_FROM], Bytes) {
        let mut head = [0u8; CRC_COVERS_FROM];
        head.copy_from_slice(
            self.bytes
                .get(..CRC_COVERS_FROM)
                .unwrap_or(&[0; CRC_COVERS_FROM]),
        );
        head[..8].copy_from_slice(&base.get().to_be_bytes());
        head[12..16].copy_from_slice(&epoch.get().to_be_bytes());
        (head, self.bytes.slice(CRC_COVERS_FROM..))
    }

    /// Returns a copy with the given base offset and leader epoch.
    pub fn restamped(&self, base: Offset, epoch: LeaderEpoch) -> Self {
        let (head, rest) = self.stamped(base, epoch);
        let mut bytes = BytesMut::with_capacity(self.bytes.len());
        bytes.put_slice(&head);
        bytes.put_slice(&rest);
        let header = BatchHeader {
            base_offset: base.get(),
            leader_epoch: epoch.get(),
            ..self.header
        };
        Self {
            header,
            bytes: bytes.freeze(),
        }
    }

    /// Returns the batch with this maximum timestamp in its header, and an updated CRC. The bytes
    /// are copied only if the timestamp changes.
    #[must_use]
    pub fn with_max_timestamp(self, max_timestamp: i64) -> Self {
        if self.header.max_timestamp == max_timestamp {
            return self;
        }
        let mut bytes = BytesMut::from(self.bytes.as_ref());
        bytes[MAX_TIMESTAMP_AT..][..8].copy_from_slice(&max_timestamp.to_be_bytes());
        let crc = crc32c::crc32c(&bytes[CRC_COVERS_FROM..]);
        bytes[CRC_COVERS_FROM - 4..CRC_COVERS_FROM].copy_from_slice(&crc.to_be_bytes());
        Self {
            header: BatchHeader {
                crc,
                max_timestamp,
                ..self.header
            },
            bytes: bytes.freeze(),
        }
    }

    /// Iterates over the records of an uncompressed batch, and validates each one. A compressed
    /// batch yields a single [`BatchError::Inconsistent`].
    pub fn records(&self) -> RecordIter<'_> {
        RecordIter::new(self)
    }

    /// Iterates over the records of a compressed batch. `plain` is its decompressed
    /// [`payload`](Self::payload).
    pub fn records_of<'a>(&'a self, plain: &'a [u8]) -> RecordIter<'a> {
        RecordIter::of_plain(self, plain)
    }
}

/// Splits `bytes` into validated batches.
pub fn split_batches(mut bytes: Bytes) -> Result<Vec<RecordBatch>, BatchError> {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        batches.push(RecordBatch::split_from(&mut bytes)?);
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample() -> RecordBatch {
        BatchBuilder::new(1_000)
            .producer(ProducerId::new(7), ProducerEpoch::new(0), 5)
            .record(1_000, Some(b"AA"), Some(b"first"))
            .record(1_250, None, None)
            .build()
            .unwrap()
    }

    /// Recomputes the CRC after `edit`, so that only the edited field is wrong.
    fn forged(edit: impl FnOnce(&mut [u8])) -> Bytes {
        let mut bytes = sample().bytes().to_vec();
        edit(&mut bytes);
        let crc = crc32c::crc32c(&bytes[CRC_COVERS_FROM..]);
        bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        Bytes::from(bytes)
    }

    #[test]
    fn a_batch_gives_back_what_was_put_in() {
        let batch = sample();
        let records: Vec<_> = batch.records().collect::<Result<_, _>>().unwrap();
        assert_eq!(records.len(), 2);
        assert_eq!(
            (records[0].key, records[0].value),
            (Some(&b"AA"[..]), Some(&b"first"[..]))
        );
        assert_eq!(
            (records[1].offset, records[1].timestamp, records[1].value),
            (1, 1_250, None)
        );
        assert_eq!(
            batch.header().producer(),
            Some((ProducerId::new(7), ProducerEpoch::new(0), 5))
        );
        assert_eq!(batch.header().max_timestamp, 1_250);
    }

    #[test]
    fn stamping_does_not_touch_what_the_crc_covers() {
        let stamped = sample().restamped(Offset::new(42).unwrap(), LeaderEpoch::new(3));
        let mut bytes = stamped.bytes().clone();
        let again = RecordBatch::split_from(&mut bytes).unwrap();
        assert_eq!(again, stamped);
        assert_eq!(again.header().end_offset(), Some(Offset::new(44).unwrap()));
        assert_eq!(again.header().epoch(), Some(LeaderEpoch::new(3)));
    }

    #[test]
    fn lies_about_count_and_length_are_refused() {
        let count = forged(|b| b[57..61].copy_from_slice(&i32::MAX.to_be_bytes()));
        assert!(matches!(
            split_batches(count),
            Err(BatchError::Inconsistent(_))
        ));
        let both = forged(|b| {
            b[57..61].copy_from_slice(&1_000_000i32.to_be_bytes());
            b[23..27].copy_from_slice(&999_999i32.to_be_bytes());
        });
        assert!(matches!(
            split_batches(both),
            Err(BatchError::Inconsistent(_))
        ));
        let none = forged(|b| {
            b[57..61].copy_from_slice(&0i32.to_be_bytes());
            b[23..27].copy_from_slice(&(-1i32).to_be_bytes());
        });
        assert!(matches!(
            split_batches(none),
            Err(BatchError::Inconsistent(_))
        ));
        let long = forged(|b| b[8..12].copy_from_slice(&i32::MAX.to_be_bytes()));
        assert!(matches!(
            split_batches(long),
            Err(BatchError::BadLength { .. })
        ));
        let negative = forged(|b| b[8..12].copy_from_slice(&(-1i32).to_be_bytes()));
        assert!(matches!(
            split_batches(negative),
            Err(BatchError::BadLength { .. })
        ));
        let magic = forged(|b| b[16] = 1);
        assert!(matches!(split_batches(magic), Err(BatchError::Magic(1))));
        // One record more in the header than in the bytes, though the bytes could hold it.
        let one_more = forged(|b| {
            b[57..61].copy_from_slice(&3i32.to_be_bytes());
            b[23..27].copy_from_slice(&2i32.to_be_bytes());
        });
        let batch = RecordBatch::split_from(&mut { one_more }).unwrap();
        assert!(matches!(
            batch.records().verify(),
            Err(BatchError::Inconsistent(_))
        ));
        let one_less = forged(|b| {
            b[57..61].copy_from_slice(&1i32.to_be_bytes());
            b[23..27].copy_from_slice(&0i32.to_be_bytes());
        });
        let batch = RecordBatch::split_from(&mut { one_less }).unwrap();
        assert!(matches!(
            batch.records().verify(),
            Err(BatchError::Inconsistent(_))
        ));
    }

    proptest! {
        #[test]
        fn one_flipped_bit_is_found(position in 12usize..61 + 20, bit in 0u8..8) {
            let mut bytes = sample().bytes().to_vec();
            prop_assume!(position < bytes.len());
            bytes[position] ^= 1 << bit;
            // Bytes 12..16 are the leader epoch, outside the CRC: the log checks it, not the batch.
            let outcome = split_batches(Bytes::from(bytes));
            prop_assert_eq!(outcome.is_err(), position >= 16);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _outcome = split_batches(Bytes::from(bytes));
        }

        #[test]
        fn arbitrary_records_never_panic(payload in proptest::collection::vec(any::<u8>(), 7..100)) {
            let mut bytes = sample().bytes()[..HEADER_BYTES].to_vec();
            bytes.extend_from_slice(&payload);
            let length = i32::try_from(bytes.len() - 12).unwrap();
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
            let crc = crc32c::crc32c(&bytes[CRC_COVERS_FROM..]);
            bytes[17..21].copy_from_slice(&crc.to_be_bytes());
            if let Ok(batch) = RecordBatch::split_from(&mut Bytes::from(bytes)) {
                let _outcome = batch.records().verify();
            }
        }
    }
}
