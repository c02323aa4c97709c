//! Compares the latest value of each key, because each side compacts its log at its own times.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use rivven_core_types::transaction::Marker;
use rivven_core_types::{Compression, Offset, RecordBatch, RecordCodecs};

use super::reader::Reader;
use crate::ports::MirrorError;

/// The most keys that are held for one side. A partition with more is read several times.
pub(super) const MAX_KEYS: usize = if cfg!(test) { 4 } else { 500_000 };
/// The most bytes of one batch after decompression.
const MAX_PLAIN_BYTES: usize = 256 << 20;
/// Stands in place of the hash of a tombstone's value.
pub(super) const DELETED: u64 = 0;

/// For the hash of each key, the offset of its latest record and the hash of its value.
type Values = BTreeMap<u64, (i64, u64)>;

/// The keys whose hashes have this remainder.
#[derive(Clone, Copy)]
pub(super) struct Share {
    divisor: u64,
    remainder: u64,
}

impl Share {
    pub(super) const ALL: Self = Self {
        divisor: 1,
        remainder: 0,
    };

    pub(super) const fn has(self, key: u64) -> bool {
        key % self.divisor == self.remainder
    }

    pub(super) fn halves(self) -> Result<[Self; 2], MirrorError> {
        let divisor = self.divisor.checked_mul(2);
        let divisor = divisor.ok_or_else(|| MirrorError::new("too many transactions are open"))?;
        let halves = [self.remainder, self.remainder + self.divisor];
        Ok(halves.map(|remainder| Self { divisor, remainder }))
    }
}

pub(super) async fn difference<'a>(
    readers: &(dyn Fn() -> [Reader<'a>; 2] + Sync),
    end: Offset,
    codecs: Option<&dyn RecordCodecs>,
) -> Result<Option<Offset>, MirrorError> {
    let mut shares = vec![Share::ALL];
    while let Some(share) = shares.pop() {
        let [theirs, ours] = readers();
        let Some((theirs, ours)) = read(theirs, end, share, codecs)
            .await?
            .zip(read(ours, end, share, codecs).await?)
        else {
            shares.extend(share.halves()?);
            continue;
        };
        for (key, (offset, _)) in theirs.iter().chain(&ours) {
            let both = [theirs.get(key), ours.get(key)];
            // A later record may have displaced the value on one side only.
            let is_replaced = both.iter().flatten().any(|(at, _)| *at >= end.get());
            let [a, b] = both.map(|latest| latest.filter(|(_, value)| *value != DELETED));
            if a != b && !is_replaced {
                return Ok(Offset::new(*offset).ok());
            }
        }
    }
    Ok(None)
}

/// Reads up to `end`, and then what the log has gained meanwhile. Returns `None` if there are too many keys.
async fn read(
    mut reader: Reader<'_>,
    end: Offset,
    share: Share,
    codecs: Option<&dyn RecordCodecs>,
) -> Result<Option<Values>, MirrorError> {
    let (mut latest, mut open, mut limit) = (Values::new(), BTreeMap::<i64, Values>::new(), end);
    for _ in 0..2 {
        while let Some(located) = reader.next_below(limit).await? {
            let (batch, producer) = (&located.batch, located.batch.header().producer_id);
            match Marker::from_batch(batch).map_err(MirrorError::new)? {
                Some(marker) => {
                    let ended = open
                        .remove(&producer)
                        .filter(|_| marker.outcome.is_commit());
                    for (key, value) in ended.into_iter().flatten() {
                        let known = latest.entry(key).or_insert(value);
                        *known = value.max(*known);
                    }
                }
                None if batch.header().is_transactional() => {
                    note(batch, share, codecs, open.entry(producer).or_default())?
                }
                None => note(batch, share, codecs, &mut latest)?,
            }
            if latest.len() + open.values().map(Values::len).sum::<usize>() > MAX_KEYS {
                return Ok(None);
            }
        }
        limit = reader.end;
    }
    Ok(Some(latest))
}

fn note(
    batch: &RecordBatch,
    share: Share,
    codecs: Option<&dyn RecordCodecs>,
    values: &mut Values,
) -> Result<(), MirrorError> {
    for record in keyed_records(batch, codecs)? {
        if share.has(record.key) {
            values.insert(record.key, (record.offset, record.value));
        }
    }
    Ok(())
}

/// A record with the hashes of its key and of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Keyed {
    pub(super) offset: i64,
    pub(super) key: u64,
    pub(super) value: u64,
}

pub(super) fn undecodable() -> MirrorError {
    MirrorError::new("a batch cannot be decompressed")
}

/// The records that have a key, in order.
pub(super) fn keyed_records(
    batch: &RecordBatch,
    codecs: Option<&dyn RecordCodecs>,
) -> Result<Vec<Keyed>, MirrorError> {
    let plain = match batch.header().compression() {
        Compression::None => None,
        codec => {
            let plain = codecs
                .and_then(|codecs| codecs.decompress(codec, batch.payload(), MAX_PLAIN_BYTES));
            Some(plain.ok_or_else(undecodable)?)
        }
    };
    let mut records = Vec::new();
    for record in batch.records_of(plain.as_deref().unwrap_or_else(|| batch.payload())) {
        let record = record.map_err(MirrorError::new)?;
        let value = record
            .value
            .map_or(DELETED, |value| hash((value, record.encoded_headers)) | 1);
        records.extend(record.key.map(|key| Keyed {
            offset: record.offset,
            key: hash(key),
            value,
        }));
    }
    Ok(records)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
