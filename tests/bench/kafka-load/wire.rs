//! The primitive types of the Kafka protocol, and record batches.

use std::time::SystemTime;

use crate::Result;

/// An API key and its version. Kafka 4 serves all of these, and none has tagged fields.
pub(crate) type Api = (i16, i16);
pub(crate) const PRODUCE: Api = (0, 7);
pub(crate) const FETCH: Api = (1, 4);
pub(crate) const LIST_OFFSETS: Api = (2, 1);
pub(crate) const METADATA: Api = (3, 4);
pub(crate) const FIND_COORDINATOR: Api = (10, 2);
pub(crate) const SASL_HANDSHAKE: Api = (17, 1);
pub(crate) const API_VERSIONS: Api = (18, 0);
pub(crate) const CREATE_TOPICS: Api = (19, 2);
pub(crate) const DELETE_TOPICS: Api = (20, 1);
pub(crate) const SASL_AUTHENTICATE: Api = (36, 1);

/// The bytes of a batch up to and including its length, and up to and including its CRC.
const LENGTH_END: usize = 12;
const CRC_END: usize = 21;
const PRODUCER_ID_START: usize = 43;
/// Attributes of a batch.
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

/// Appends fields to a request.
pub(crate) struct Writer<'a>(pub(crate) &'a mut Vec<u8>);

impl Writer<'_> {
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn i8(&mut self, value: i8) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// A length, a count or an index.
    pub(crate) fn size(&mut self, value: usize) -> &mut Self {
        self.i32(i32::try_from(value).unwrap_or(i32::MAX))
    }

    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        self.i16(i16::try_from(text.len()).unwrap_or(i16::MAX))
            .raw(text.as_bytes())
    }

    pub(crate) fn compact_size(&mut self, value: usize) -> &mut Self {
        self.unsigned_varint(value + 1)
    }

    pub(crate) fn compact_string(&mut self, text: &str) -> &mut Self {
        self.compact_size(text.len()).raw(text.as_bytes())
    }

    /// Ends a header or a structure in a version that has tagged fields.
    pub(crate) fn no_tags(&mut self) -> &mut Self {
        self.i8(0)
    }

    fn varint(&mut self, value: usize) -> &mut Self {
        self.unsigned_varint(value << 1)
    }

    fn unsigned_varint(&mut self, mut rest: usize) -> &mut Self {
        while rest >= 0x80 {
            self.0.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.raw(&rest.to_le_bytes()[..1])
    }
}

/// Takes fields from the start of a response.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        let taken = self.0.split_off(..length);
        Ok(taken.ok_or("a response is too short")?)
    }

    pub(crate) fn i16(&mut self) -> Result<i16> {
        Ok(i16::from_be_bytes(self.take(2)?.try_into()?))
    }

    pub(crate) fn i32(&mut self) -> Result<i32> {
        Ok(i32::from_be_bytes(self.take(4)?.try_into()?))
    }

    pub(crate) fn i64(&mut self) -> Result<i64> {
        Ok(i64::from_be_bytes(self.take(8)?.try_into()?))
    }

    /// A length, a count or an index. The length of a null is 0.
    pub(crate) fn size(&mut self) -> Result<usize> {
        Ok(usize::try_from(self.i32()?).unwrap_or(0))
    }

    /// A null is empty.
    pub(crate) fn string(&mut self) -> Result<&'a str> {
        let length = usize::try_from(self.i16()?).unwrap_or(0);
        Ok(str::from_utf8(self.take(length)?)?)
    }

    /// Skips the start of a list of topics, which must have one entry.
    pub(crate) fn only_topic(&mut self) -> Result<()> {
        match self.size()? {
            1 => self.string().map(drop),
            topics => Err(format!("a response has {topics} topics, not 1").into()),
        }
    }

    /// As [`Self::only_topic`], in a version that has tagged fields.
    pub(crate) fn only_compact_topic(&mut self) -> Result<()> {
        match self.compact_size()? {
            1 => self.compact_string().map(drop),
            topics => Err(format!("a response has {topics} topics, not 1").into()),
        }
    }

    /// The length of a null is 0.
    pub(crate) fn compact_size(&mut self) -> Result<usize> {
        Ok(self.unsigned_varint()?.saturating_sub(1))
    }

    pub(crate) fn compact_string(&mut self) -> Result<&'a str> {
        let length = self.compact_size()?;
        Ok(str::from_utf8(self.take(length)?)?)
    }

    pub(crate) fn skip_tags(&mut self) -> Result<()> {
        for _ in 0..self.unsigned_varint()? {
            let (_tag, length) = (self.unsigned_varint()?, self.unsigned_varint()?);
            self.take(length)?;
        }
        Ok(())
    }

    fn unsigned_varint(&mut self) -> Result<usize> {
        let mut value = 0;
        for shift in (0..32).step_by(7) {
            let byte = self.take(1)?[0];
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("a varint is too long".into())
    }
}

/// An uncompressed batch of records without keys. The values are pseudo-random.
pub(crate) fn batch(records: usize, value_bytes: usize) -> Result<Vec<u8>> {
    let now = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    let mut checked = Vec::new();
    let mut out = Writer(&mut checked);
    out.i16(0).size(records - 1).i64(now).i64(now);
    // No producer id, epoch or sequence.
    out.i64(-1).i16(-1).i32(-1).size(records);
    let (mut record, mut random) = (Vec::new(), 1u32);
    for index in 0..records {
        record.clear();
        // Attributes, timestamp delta, offset delta, a null key.
        let mut fields = Writer(&mut record);
        fields.i8(0).varint(0).varint(index).i8(1);
        fields.varint(value_bytes);
        record.extend((0..value_bytes).map(|_| {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            random.to_be_bytes()[0]
        }));
        // No headers.
        record.push(0);
        out.varint(record.len()).raw(&record);
    }
    let mut batch = Vec::new();
    let mut out = Writer(&mut batch);
    out.i64(0).size(CRC_END - LENGTH_END + checked.len());
    out.i32(-1).i8(2);
    out.raw(&crc32c::crc32c(&checked).to_be_bytes());
    out.raw(&checked);
    Ok(batch)
}

/// The producer's fields in a batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct Origin {
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
    pub(crate) sequence: usize,
}

/// Names the transaction of a batch. It is the end of the last record's value.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Label {
    pub(crate) producer: usize,
    pub(crate) number: usize,
}

impl Label {
    pub(crate) const BYTES: usize = 8;
    /// The record's count of headers follows the label.
    const FROM_END: usize = Self::BYTES + 1;
}

/// Makes the result of [`batch`] a part of a transaction. A value must have room for the label.
pub(crate) fn make_transactional(batch: &mut Vec<u8>, origin: Origin, label: Label) {
    batch.truncate(batch.len() - Label::FROM_END);
    Writer(batch).size(label.producer).size(label.number).i8(0);
    let mut fields = Vec::new();
    Writer(&mut fields)
        .i64(origin.producer_id)
        .i16(origin.epoch)
        .size(origin.sequence);
    batch[PRODUCER_ID_START..][..fields.len()].copy_from_slice(&fields);
    batch[CRC_END..][..2].copy_from_slice(&TRANSACTIONAL.to_be_bytes());
    let crc = crc32c::crc32c(&batch[CRC_END..]);
    batch[CRC_END - 4..CRC_END].copy_from_slice(&crc.to_be_bytes());
}

/// A fetched batch.
pub(crate) struct Batch<'a> {
    pub(crate) is_marker: bool,
    pub(crate) records: usize,
    body: &'a [u8],
}

impl Batch<'_> {
    pub(crate) fn label(&self) -> Result<Label> {
        let mut end = Reader(&self.body[self.body.len().saturating_sub(Label::FROM_END)..]);
        Ok(Label {
            producer: end.size()?,
            number: end.size()?,
        })
    }
}

/// Takes a batch from `bytes`, unless the broker has cut it short. Checks its CRC and that it starts
/// at the offset `next`, and moves `next` past it.
pub(crate) fn next_batch<'a>(bytes: &mut &'a [u8], next: &mut i64) -> Result<Option<Batch<'a>>> {
    if bytes.len() < LENGTH_END {
        return Ok(None);
    }
    let mut header = Reader(bytes);
    let (base, length) = (header.i64()?, header.size()?);
    let Some(batch) = bytes.split_off(..LENGTH_END + length) else {
        return Ok(None);
    };
    let mut batch = Reader(batch);
    batch.take(CRC_END - 4)?;
    if batch.i32()?.cast_unsigned() != crc32c::crc32c(batch.0) {
        return Err(format!("the batch at offset {base} has a wrong CRC").into());
    }
    if base != *next {
        return Err(format!("a batch starts at offset {base}, not at {next}").into());
    }
    let is_marker = batch.i16()? & CONTROL != 0;
    // From the last offset delta to the base sequence.
    batch.take(34)?;
    let records = batch.size()?;
    *next += i64::try_from(records)?;
    Ok(Some(Batch {
        is_marker,
        records,
        body: batch.0,
    }))
}

/// Checks all whole batches as [`next_batch`] does, and returns the offset after them.
pub(crate) fn check_batches(mut bytes: &[u8], mut next: i64) -> Result<i64> {
    while next_batch(&mut bytes, &mut next)?.is_some() {}
    Ok(next)
}
