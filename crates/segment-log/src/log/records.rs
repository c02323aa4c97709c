//! Record-level, blocking access to a log that is used without replication.

use std::collections::VecDeque;

use bytes::Bytes;
use rivven_core_types::{
    Appended, BatchBuilder, BatchError, Clock, Compression, LeaderEpoch, LogError, Offset,
    RecordBatch, ReplicaLog, SystemClock, split_batches,
};

use crate::log::SegmentLog;
use crate::recovery::corrupt;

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

impl SegmentLog {
    /// Appends one record with the current time as its timestamp, and returns its offset. The
    /// record is durable after [`SegmentLog::flush`].
    pub fn append(&mut self, key: Option<&[u8]>, value: &[u8]) -> Result<Offset, RecordError> {
        let now = SystemClock::default().wall().0;
        let batch = BatchBuilder::new(now).record(now, key, Some(value));
        Ok(self.append_batch(&batch.build()?)?.base)
    }

    /// Appends a batch at the log end, in the log's last leader epoch. A log without an epoch
    /// starts epoch 0. After a crash, the log has either all of the batch's records or none.
    pub fn append_batch(&mut self, batch: &RecordBatch) -> Result<Appended, LogError> {
        let last = self.last_epoch();
        let epoch = last.unwrap_or(LeaderEpoch::new(0));
        if last.is_none() {
            self.assign_epoch(epoch, self.end())?;
        }
        self.append_as_leader(epoch, batch)
    }

    /// Blocks until all appended records are durable, and returns the log end offset.
    ///
    /// # Errors
    /// Fails if the sync fails, which poisons the log, or if the log is already poisoned.
    pub fn flush(&mut self) -> Result<Offset, LogError> {
        self.alive()?;
        if let Some(ticket) = self.begin_flush() {
            self.finish_flush(ticket.end, ticket.generation, ticket.job.run())?;
        }
        Ok(self.durable_end)
    }

    /// Iterates over the records from offset `from` to the log end, including records that have
    /// not been flushed. The iterator ends after its first error, which is
    /// [`LogError::OutOfRange`] if `from` is below the log start or above the log end.
    pub fn records(&self, from: Offset) -> Records<'_> {
        Records {
            log: self,
            next: Some(from),
            batches: VecDeque::new(),
            decoded: VecDeque::new(),
        }
    }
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

impl Records<'_> {
    /// Decodes the batch that contains `from`. Returns the offset after it, or `None` at the log
    /// end.
    fn decode_batch(&mut self, from: Offset) -> Result<Option<Offset>, RecordError> {
        if self.batches.is_empty() {
            let slice = self.log.read(from, self.log.log_end(), READ_BYTES)?;
            self.batches = split_batches(slice.bytes)?.into();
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
