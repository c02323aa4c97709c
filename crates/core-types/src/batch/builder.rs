//! Builds batches, as a Kafka producer does.

use bytes::{BufMut, BytesMut};

use super::{BatchError, BatchHeader, CONTROL, Compression, RecordBatch, TRANSACTIONAL};
use crate::cluster::ids::{ProducerEpoch, ProducerId};

/// Builds a [`RecordBatch`] from records.
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    base_timestamp: i64,
    max_timestamp: i64,
    producer: Option<(ProducerId, ProducerEpoch, i32)>,
    /// The attribute bits other than the codec.
    flags: u16,
    count: i32,
    records: BytesMut,
}

impl BatchBuilder {
    /// Starts an empty batch whose timestamps are stored relative to `base_timestamp` (Unix
    /// milliseconds).
    pub fn new(base_timestamp: i64) -> Self {
        Self {
            base_timestamp,
            max_timestamp: base_timestamp,
            producer: None,
            flags: 0,
            count: 0,
            records: BytesMut::new(),
        }
    }

    /// Makes the batch idempotent (KIP-98). `first` is the sequence number of its first record.
    #[must_use]
    pub const fn producer(mut self, id: ProducerId, epoch: ProducerEpoch, first: i32) -> Self {
        self.producer = Some((id, epoch, first));
        self
    }

    /// Makes the batch part of its producer's open transaction.
    #[must_use]
    pub const fn transactional(mut self) -> Self {
        self.flags |= TRANSACTIONAL;
        self
    }

    /// Makes the batch a control batch.
    pub(crate) const fn control(mut self) -> Self {
        self.flags |= TRANSACTIONAL | CONTROL;
        self
    }

    /// Adds a record without headers. `timestamp` is in Unix milliseconds, and a `value` of `None`
    /// is a tombstone.
    #[must_use]
    pub fn record(self, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        self.record_with_headers(timestamp, key, value, &[])
    }

    /// Like [`BatchBuilder::record`], with the key and value of each header. A key may be repeated,
    /// and need not be UTF-8.
    #[must_use]
    pub fn record_with_headers(
        mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Self {
        let mut body = BytesMut::new();
        body.put_u8(0);
        put_varlong(&mut body, timestamp.wrapping_sub(self.base_timestamp));
        put_varlong(&mut body, i64::from(self.count));
        put_field(&mut body, key);
        put_field(&mut body, value);
        put_length(&mut body, headers.len());
        for (key, value) in headers {
            put_field(&mut body, Some(key));
            put_field(&mut body, *value);
        }
        put_length(&mut self.records, body.len());
        self.records.put_slice(&body);
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
        self
    }

    /// Builds the batch with base offset 0 and leader epoch -1, as clients send it. Fails if the
    /// batch is empty or exceeds [`MAX_RECORD_BATCH_BYTES`](crate::limits::MAX_RECORD_BATCH_BYTES).
    pub fn build(&self) -> Result<RecordBatch, BatchError> {
        self.build_within(crate::limits::MAX_RECORD_BATCH_BYTES)
    }

    /// Like [`BatchBuilder::build`], with the size limit of [`RecordBatch::split_within`].
    pub fn build_within(&self, max_bytes: usize) -> Result<RecordBatch, BatchError> {
        self.assemble(Compression::None, &self.records, max_bytes)
    }

    /// Like [`BatchBuilder::build_within`], but `compress` encodes the records with `codec`. If that
    /// does not make them smaller, the batch stays uncompressed, so it never outgrows a limit that
    /// its records fit. Fails with [`BatchError::Codec`] if `compress` returns `None`.
    pub fn build_compressed(
        &self,
        max_bytes: usize,
        codec: Compression,
        compress: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Result<RecordBatch, BatchError> {
        if codec != Compression::None {
            let payload = compress(&self.records).ok_or(BatchError::Codec(codec))?;
            if payload.len() < self.records.len() {
                return self.assemble(codec, &payload, max_bytes);
            }
        }
        self.build_within(max_bytes)
    }

    fn assemble(
        &self,
        codec: Compression,
        payload: &[u8],
        max_bytes: usize,
    ) -> Result<RecordBatch, BatchError> {
        let producer = self
            .producer
            .map(|(id, epoch, first)| (id.get(), epoch.get(), first));
        let (producer_id, producer_epoch, base_sequence) = producer.unwrap_or((-1, -1, -1));
        let header = BatchHeader {
            base_offset: 0,
            total_bytes: 0,
            leader_epoch: -1,
            crc: 0,
            attributes: codec.bits() | self.flags,
            last_offset_delta: self.count - 1,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id,
            producer_epoch,
            base_sequence,
            record_count: self.count,
        };
        RecordBatch::split_within(&mut RecordBatch::assemble(header, payload).bytes, max_bytes)
    }
}

fn put_field(bytes: &mut BytesMut, field: Option<&[u8]>) {
    match field {
        None => put_varlong(bytes, -1),
        Some(field) => {
            put_length(bytes, field.len());
            bytes.put_slice(field);
        }
    }
}

fn put_length(bytes: &mut BytesMut, length: usize) {
    put_varlong(bytes, i64::try_from(length).unwrap_or(i64::MAX));
}

fn put_varlong(bytes: &mut BytesMut, value: i64) {
    let mut raw = (value << 1).cast_unsigned() ^ (value >> 63).cast_unsigned();
    while raw >= 0x80 {
        bytes.put_u8((raw & 0x7f) as u8 | 0x80);
        raw >>= 7;
    }
    bytes.put_u8((raw & 0x7f) as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_survive_and_only_a_smaller_payload_is_compressed() {
        let headers: [(&[u8], _); 2] = [(b"\xff", Some(&b"a"[..])), (b"\xff", None)];
        let builder = BatchBuilder::new(0).record_with_headers(0, None, Some(b"v"), &headers);
        let plain = builder.build().unwrap();
        let record = plain.records().next().unwrap().unwrap();
        assert_eq!(record.headers().collect::<Vec<_>>(), headers);

        let build = |payload| builder.build_compressed(1_000, Compression::Lz4, |_| payload);
        let packed = plain.with_payload(Compression::Lz4, b"short");
        assert_eq!(build(Some(b"short".to_vec())).ok(), packed);
        assert_eq!(build(Some(vec![0; 2_000])), Ok(plain));
        assert_eq!(build(None), Err(BatchError::Codec(Compression::Lz4)));
    }
}
