//! Reads fetched batches. The records of `kafka-protocol` do not fit: they drop repeated header keys,
//! and reject header keys that are not UTF-8.

use bytes::Bytes;
use rivven_core_types::{BatchError, Compression, RecordBatch};

use crate::record::{Data, Header, Record};

/// Decompresses a batch's records, or says why it cannot.
pub type Decompress = fn(Compression, &[u8]) -> Result<Vec<u8>, String>;

/// Removes the first batch from `bytes`. `None` if they hold no whole batch; a fetch may end in a part.
pub fn next_batch(bytes: &mut Bytes) -> Result<Option<RecordBatch>, String> {
    match RecordBatch::split_stored(bytes) {
        Ok(batch) => Ok(Some(batch)),
        Err(BatchError::Truncated { .. }) => Ok(None),
        Err(BatchError::Crc { .. }) => Err("the batch does not match its CRC-32C".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// The offsets of a partition that are still to be read.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Position {
    pub(crate) next: i64,
    /// The offset to stop at.
    pub(crate) stop: i64,
    /// The first record of this time or later is the stop.
    pub(crate) until: Option<i64>,
}

impl Position {
    /// The offsets from `next` on and below `stop`.
    pub const fn new(next: i64, stop: i64) -> Self {
        Self {
            next,
            stop,
            until: None,
        }
    }

    pub(crate) const fn is_at_stop(&self) -> bool {
        self.next >= self.stop
    }

    /// Returns the wanted records of `batch` with their offsets, and advances past them. After compaction
    /// its offsets have gaps, and it may have no records. A transaction marker yields none.
    pub fn read(
        &mut self,
        batch: &RecordBatch,
        decompress: Decompress,
    ) -> Result<Vec<(i64, Record)>, String> {
        let (header, mut records) = (batch.header(), Vec::new());
        if header.record_count > 0 && !header.is_control() {
            let plain = decompress(header.compression(), batch.payload());
            let plain = Bytes::from(plain.map_err(|e| format!("cannot decompress: {e}"))?);
            let data = |part| Data(plain.slice_ref(part));
            for read in batch.records_of(&plain) {
                let read = read.map_err(|_| "a record is malformed")?;
                let is_wanted = (self.next..self.stop).contains(&read.offset);
                if is_wanted && self.until.is_some_and(|until| read.timestamp >= until) {
                    self.stop = read.offset;
                } else if is_wanted {
                    let mut record =
                        Record::new(read.timestamp, read.key.map(data), read.value.map(data));
                    record
                        .headers
                        .extend(read.headers().map(|(key, value)| Header {
                            key: data(key),
                            value: value.map(data),
                        }));
                    records.push((read.offset, record));
                }
            }
        }
        self.skip(batch);
        Ok(records)
    }

    /// Advances past `batch`.
    pub(crate) fn skip(&mut self, batch: &RecordBatch) {
        let header = batch.header();
        let span = i64::from(header.last_offset_delta) + 1;
        self.next = self
            .next
            .max(header.base_offset.saturating_add(span).min(self.stop));
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{BatchBuilder, HEADER_BYTES};

    use super::*;

    /// A batch for the offsets `base..=base + last` of which compaction left those at `deltas`.
    fn compacted(base: i64, last: i32, deltas: &[u8]) -> Vec<u8> {
        let one = BatchBuilder::new(0).record(0, None, None).build().unwrap();
        let mut batch = one.bytes()[..HEADER_BYTES].to_vec();
        for delta in deltas {
            batch.extend([14, 0, 0, delta * 2, 1, 2, b'v', 0]);
        }
        let length = i32::try_from(batch.len() - 12).unwrap();
        let count = i32::try_from(deltas.len()).unwrap();
        batch[..8].copy_from_slice(&base.to_be_bytes());
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[23..27].copy_from_slice(&last.to_be_bytes());
        batch[57..61].copy_from_slice(&count.to_be_bytes());
        let crc = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        batch
    }

    #[test]
    fn gaps_and_batches_without_records_are_passed() {
        let read = |next, stop| {
            let log = [
                compacted(0, 4, &[1, 3]),
                compacted(5, 2, &[]),
                compacted(20, 9, &[0, 2]),
                compacted(30, 4, &[]),
            ];
            let (mut log, mut offsets) = (log.concat().into(), Vec::new());
            let mut position = Position::new(next, stop);
            while let Some(batch) = next_batch(&mut log).unwrap() {
                let records = position.read(&batch, |_, plain| Ok(plain.to_vec()));
                offsets.extend(records.unwrap().iter().map(|(offset, _)| *offset));
            }
            (offsets, position.next)
        };
        assert_eq!(read(0, i64::MAX), (vec![1, 3, 20, 22], 35));
        assert_eq!(read(2, 21).0, [3, 20]);
    }

    #[test]
    fn the_first_record_at_the_end_of_a_time_range_is_the_stop() {
        let add = |batch: BatchBuilder, time| batch.record(time, None, None);
        let batch = [10, 20, 15].into_iter().fold(BatchBuilder::new(10), add);
        let mut position = Position::new(0, i64::MAX);
        position.until = Some(20);
        let read = position.read(&batch.build().unwrap(), |_, plain| Ok(plain.to_vec()));
        assert_eq!((read.unwrap().len(), position.next), (1, 1));
        assert!(position.is_at_stop());
    }

    #[test]
    fn a_partial_batch_is_left_and_a_corrupt_one_is_an_error() {
        let mut batch = compacted(0, 0, &[0]);
        for length in 0..batch.len() {
            let mut part = Bytes::copy_from_slice(&batch[..length]);
            assert_eq!(next_batch(&mut part), Ok(None));
        }
        *batch.last_mut().unwrap() ^= 1;
        assert!(next_batch(&mut batch.into()).unwrap_err().contains("CRC"));
    }
}
