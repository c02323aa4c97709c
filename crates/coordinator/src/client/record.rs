//! Records as the application writes and reads them.

use std::borrow::Cow;

use bytes::Bytes;
use rivven_core_types::{Compression, RecordBatch, TopicName};

use super::batch_rules::MAX_PLAIN_BYTES;

/// A record to produce with [`crate::Client::send`] or [`crate::Client::produce_batch`].
///
/// A record with a key goes to the partition that Kafka's Java client would choose (murmur2).
/// Records without a key go to the topic's partitions in turn, one partition per call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewRecord {
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(Bytes, Option<Bytes>)>,
    pub(super) partition: Option<u32>,
}

impl NewRecord {
    /// A record with a value and no key.
    pub fn new(value: impl AsRef<[u8]>) -> Self {
        Self {
            key: None,
            value: Some(Bytes::copy_from_slice(value.as_ref())),
            headers: Vec::new(),
            partition: None,
        }
    }

    /// A record with a key and a null value.
    pub fn tombstone(key: impl AsRef<[u8]>) -> Self {
        Self {
            key: Some(Bytes::copy_from_slice(key.as_ref())),
            value: None,
            headers: Vec::new(),
            partition: None,
        }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.key = Some(Bytes::copy_from_slice(key.as_ref()));
        self
    }

    /// Sends the record to this partition, whatever its key.
    #[must_use]
    pub const fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// The size of key, value and headers together, in bytes.
    pub(super) fn size(&self) -> usize {
        /// An upper bound of the two lengths in a header.
        const LENGTHS_BYTES: usize = 10;
        let headers = self.headers.iter();
        let headers = headers.flat_map(|(name, value)| value.iter().chain([name]));
        let fields = self.key.iter().chain(&self.value).chain(headers);
        fields.map(Bytes::len).sum::<usize>() + LENGTHS_BYTES * self.headers.len()
    }
}

/// Where a record was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct RecordPosition {
    /// The partition.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: i64,
}

/// A committed record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: i64,
    /// The producer's timestamp, or the leader's in a topic with `LogAppendTime`, in Unix
    /// milliseconds.
    pub timestamp: i64,
    /// The key, if the record has one.
    pub key: Option<Bytes>,
    /// The value; `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The names and values of the headers, which Kafka clients can set.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl Record {
    /// The value as text. Invalid UTF-8 becomes U+FFFD, and a tombstone becomes an empty string.
    pub fn value_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.value.as_deref().unwrap_or_default())
    }

    /// The key as text, converted as in [`Self::value_text`].
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.key.as_deref().unwrap_or_default())
    }
}

/// Decodes the records of a batch. Also returns how many bytes of memory they take.
pub(super) fn decode(
    topic: &TopicName,
    partition: u32,
    batch: &RecordBatch,
) -> Result<(Vec<Record>, usize), String> {
    let plain = match batch.header().compression() {
        Compression::None => batch.bytes().slice_ref(batch.payload()),
        codec => decompress(codec, batch.payload(), MAX_PLAIN_BYTES)?.into(),
    };
    let mut records = Vec::new();
    for record in batch.records_of(&plain) {
        let record = record.map_err(|e| e.to_string())?;
        let share = |part| plain.slice_ref(part);
        let headers = record
            .headers()
            .map(|(key, value)| (share(key), value.map(share)));
        records.push(Record {
            topic: topic.clone(),
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key.map(share),
            value: record.value.map(share),
            headers: headers.collect(),
        });
    }
    let memory = plain.len() + size_of_val(records.as_slice());
    Ok((records, memory))
}

#[cfg(any(test, feature = "record-codecs"))]
fn decompress(codec: Compression, compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>, String> {
    crate::codecs::decompress(codec, compressed, max_bytes).map_err(|error| error.to_string())
}

#[cfg(not(any(test, feature = "record-codecs")))]
fn decompress(
    codec: Compression,
    _compressed: &[u8],
    _max_bytes: usize,
) -> Result<Vec<u8>, String> {
    Err(format!(
        "the batch is compressed ({codec:?}); enable the feature `record-codecs` of \
         rivven-coordinator to read it"
    ))
}
