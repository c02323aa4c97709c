//! The types for record-level, blocking access to a log that is used without replication.

use std::collections::VecDeque;

use bytes::Bytes;
use rivven_core_types::{
    BatchError, Compression, LogError, Offset, RecordBatch, ReplicaLog, split_stored_batches,
};

use crate::disk::errors::corrupt;
use crate::log::SegmentLog;

/// Number of bytes that [`Records`] reads from the log at a time.
const READ_BYTES: usize = 256 << 10;

/// Why a record could not be appended or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The log rejected the operation, or has failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The record is too large for a batch, or a stored batch has malformed records.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// A stored batch is compressed, and this crate has no codecs. [`ReplicaLog::read`] returns
    /// its bytes.
    #[error("the batch with offset {at} is compressed with {codec:?}; read it with `read`")]
    Compressed {
        /// The offset that could not be read.
        at: Offset,
        /// The batch's codec.
        codec: Compression,
    },
}

/// A record read from a log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp, in Unix milliseconds.
    pub timestamp: i64,
    /// The key, if the record has one.
    pub key: Option<Bytes>,
    /// The value. `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// The iterator returned by [`SegmentLog::records`].
#[derive(Debug)]
pub struct Records<'a> {
    log: &'a SegmentLog,
    /// The first offset that has not been decoded. `None` once the iterator has ended.
    next: Option<Offset>,
    batches: VecDeque<RecordBatch>,
    decoded: VecDeque<StoredRecord>,
}

impl<'a> Records<'a> {
    pub(super) const fn new(log: &'a SegmentLog, from: Offset) -> Self {
        Self {
            log,
            next: Some(from),
            batches: VecDeque::new(),
            decoded: VecDeque::new(),
        }
    }

    /// Decodes the batch that contains `from`. Returns the offset after it, or `None` at the log
    /// end.
    fn decode_batch(&mut self, from: Offset) -> Result<Option<Offset>, RecordError> {
        if self.batches.is_empty() {
            let slice = self.log.read(from, self.log.log_end(), READ_BYTES)?;
            self.batches = split_stored_batches(slice.bytes)?.into();
        }
        let Some(batch) = self.batches.pop_front() else {
            return Ok(None);
        };
        let codec = batch.header().compression();
        if codec != Compression::None {
            return Err(RecordError::Compressed { at: from, codec });
        }
        let share = |part| batch.bytes().slice_ref(part);
        for record in batch.records() {
            let record = record?;
            let offset = Offset::new(record.offset).map_err(|e| corrupt(from, &e.to_string()))?;
            if offset >= from {
                self.decoded.push_back(StoredRecord {
                    offset,
                    timestamp: record.timestamp,
                    key: record.key.map(share),
                    value: record.value.map(share),
                });
            }
        }
        Ok(batch.header().end_offset())
    }
}

impl Iterator for Records<'_> {
    type Item = Result<StoredRecord, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.decoded.is_empty() {
            let from = self.next.take()?;
            match self.decode_batch(from) {
                Ok(next) => self.next = next,
                Err(error) => {
                    self.decoded.clear();
                    return Some(Err(error));
                }
            }
        }
        self.decoded.pop_front().map(Ok)
    }
}
