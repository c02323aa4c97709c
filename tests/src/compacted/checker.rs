//! Checks what consumers and replicas show of a compacted partition.
//!
//! All producers must be idempotent and retry until they are acknowledged. At the end, their
//! acknowledgements then give the whole uncompacted log, against which every observation is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::Sum;

use rivven_core_types::RecordBatch;

use super::codecs::decompressed;

/// The name of a broken invariant, and what was seen.
pub type Broken = (&'static str, String);

const UNCHANGED: &str = "offsets and order never change";
const EXACTLY_ONCE: &str = "each record is written once";

#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    key: String,
    /// The checksum of the value, or `None` for a tombstone.
    value: Option<u32>,
    timestamp: i64,
}

/// What compaction may have removed by the time of an observation.
#[derive(Debug, Clone, Copy)]
pub struct Removable {
    /// A record may be gone if a later one below this offset has its key.
    pub superseded_below: i64,
    /// A tombstone may be gone if its timestamp is at most this.
    pub expired_at: i64,
}

impl Removable {
    /// Every superseded record and every tombstone.
    pub const ALL: Self = Self {
        superseded_below: i64::MAX,
        expired_at: i64::MAX,
    };
}

/// The records that one replica had at one time.
#[derive(Debug)]
struct Snapshot {
    name: String,
    offsets: Vec<i64>,
    end: i64,
    removable: Removable,
}

/// The counts of a checked log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Acknowledged records.
    pub acked: usize,
    /// Records that a consumer or a replica lacked.
    pub removed: usize,
    /// Those of them that were the last record of a deleted key.
    pub dropped_tombstones: usize,
}

impl Sum for Summary {
    fn sum<I: Iterator<Item = Self>>(summaries: I) -> Self {
        summaries.fold(Self::default(), |a, b| Self {
            acked: a.acked + b.acked,
            removed: a.removed + b.removed,
            dropped_tombstones: a.dropped_tombstones + b.dropped_tombstones,
        })
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} records acknowledged, {} removed, {} tombstones dropped",
            self.acked, self.removed, self.dropped_tombstones
        )
    }
}

/// All observations of one compacted partition.
#[derive(Debug, Default)]
pub struct CompactedLog {
    /// Every record that was acknowledged or read.
    records: BTreeMap<i64, Record>,
    acked: BTreeSet<i64>,
    /// The base offset of each acknowledged batch, by producer and first sequence number.
    batches: BTreeMap<(i64, i32), i64>,
    consumed: BTreeSet<i64>,
    /// The ranges of offsets without records, each with its first observer.
    holes: BTreeMap<(i64, i64), (String, Removable)>,
    snapshots: Vec<Snapshot>,
}

impl CompactedLog {
    /// Records that a producer's batch was acknowledged at `base`.
    pub fn on_ack(&mut self, base: i64, batch: &RecordBatch) -> Result<(), Broken> {
        let header = batch.header();
        self.batches
            .insert((header.producer_id, header.base_sequence), base);
        for (offset, record) in (base..).zip(decode(batch)?) {
            if !self.acked.insert(offset) {
                return Err((EXACTLY_ONCE, format!("{offset} was acknowledged twice")));
            }
            self.note(offset, record.1)?;
        }
        Ok(())
    }

    /// Records a consumer's fetch at `position`. Returns the offset after its last record, because
    /// some clients advance only by records.
    pub fn on_fetch(
        &mut self,
        position: i64,
        batches: &[RecordBatch],
        removable: Removable,
    ) -> Result<i64, Broken> {
        let offsets = self.observe("a consumer", position, batches, removable)?;
        self.consumed.extend(&offsets);
        Ok(offsets.last().map_or(position, |last| last + 1))
    }

    /// Records the committed batches of a replica, from offset 0 on.
    pub fn on_replica(
        &mut self,
        name: &str,
        batches: &[RecordBatch],
        removable: Removable,
    ) -> Result<(), Broken> {
        let offsets = self.observe(name, 0, batches, removable)?;
        let end = batches.last().and_then(|last| last.header().end_offset());
        let end = end.unwrap_or_default().get();
        self.note_hole(name, offsets.last().map_or(0, |o| o + 1), end, removable);
        self.snapshots.push(Snapshot {
            name: name.to_owned(),
            offsets,
            end,
            removable,
        });
        Ok(())
    }

    /// The offsets of the records from `from` on.
    fn observe(
        &mut self,
        name: &str,
        from: i64,
        batches: &[RecordBatch],
        removable: Removable,
    ) -> Result<Vec<i64>, Broken> {
        let (mut offsets, mut last) = (Vec::new(), -1);
        for batch in batches {
            for (offset, record) in decode(batch)? {
                if offset <= last {
                    return Err((UNCHANGED, format!("{name} has {offset} after {last}")));
                }
                self.note(offset, record)?;
                if offset >= from {
                    self.note_hole(name, from.max(last + 1), offset, removable);
                    offsets.push(offset);
                }
                last = offset;
            }
        }
        Ok(offsets)
    }

    fn note(&mut self, offset: i64, record: Record) -> Result<(), Broken> {
        let known = self.records.entry(offset).or_insert_with(|| record.clone());
        if *known == record {
            return Ok(());
        }
        Err((UNCHANGED, format!("{offset} is {known:?} and {record:?}")))
    }

    fn note_hole(&mut self, name: &str, from: i64, to: i64, removable: Removable) {
        if from < to {
            let hole = self.holes.entry((from, to));
            hole.or_insert_with(|| (name.to_owned(), removable));
        }
    }

    /// The offset after the last acknowledged record.
    pub fn end(&self) -> i64 {
        self.acked.last().map_or(0, |last| last + 1)
    }

    /// How many different records consumers have read.
    pub fn consumed(&self) -> usize {
        self.consumed.len()
    }

    /// Whether a consumer has read the record at `offset`.
    pub fn has_consumed(&self, offset: i64) -> bool {
        self.consumed.contains(&offset)
    }

    /// Whether a consumer or a replica has lacked a record.
    pub fn has_holes(&self) -> bool {
        !self.holes.is_empty()
    }

    /// How many records a complete cleaning leaves: the values that are not superseded, and the
    /// last record.
    pub fn survivors(&self) -> usize {
        let by_key = self.records.values().map(|r| (&r.key, r.value.is_some()));
        let is_live: BTreeMap<_, _> = by_key.collect();
        let last = self.records.values().next_back();
        let ends_in_tombstone = last.is_some_and(|last| last.value.is_none());
        is_live.values().filter(|is_live| **is_live).count() + usize::from(ends_in_tombstone)
    }

    /// Judges all observations. Every write must be acknowledged by now.
    pub fn check(&self) -> Result<Summary, Broken> {
        self.check_producers()?;
        // The offset of each record's successor, the next record with its key.
        let (mut successors, mut latest) = (BTreeMap::new(), BTreeMap::new());
        for (offset, record) in &self.records {
            successors.extend(latest.insert(&record.key, *offset).zip(Some(*offset)));
        }
        let mut removed = BTreeSet::new();
        for ((from, to), (name, removable)) in &self.holes {
            for (offset, record) in self.records.range(from..to) {
                removed.insert(*offset);
                let successor = successors.get(offset);
                let invariant = match record.value {
                    _ if successor.is_some_and(|at| *at < removable.superseded_below) => continue,
                    None if record.timestamp <= removable.expired_at => continue,
                    None => "a tombstone stays for delete.retention.ms",
                    Some(_) => "the latest value of each key survives",
                };
                let detail = format!("{name} lacks {record:?} at {offset}, {removable:?}");
                return Err((invariant, detail));
            }
        }
        for snapshot in &self.snapshots {
            self.check_deletions(snapshot, &successors)?;
        }
        Ok(Summary {
            acked: self.acked.len(),
            removed: removed.len(),
            dropped_tombstones: latest.values().filter(|at| removed.contains(at)).count(),
        })
    }

    /// A retry that was appended again leaves offsets without an acknowledgement.
    fn check_producers(&self) -> Result<(), Broken> {
        let seen = self.records.keys().next_back().map_or(0, |last| last + 1);
        if let Some(offset) = (0..seen).find(|offset| !self.acked.contains(offset)) {
            let detail = format!("{offset} was never acknowledged");
            return Err((EXACTLY_ONCE, detail));
        }
        let mut pairs = self.batches.iter().zip(self.batches.iter().skip(1));
        match pairs.find(|((a, first), (b, second))| a.0 == b.0 && first > second) {
            Some(pair) => Err(("order per producer", format!("{pair:?}"))),
            None => Ok(()),
        }
    }

    /// Checks that a replica whose last record of a key is a value lacks no later tombstone.
    fn check_deletions(
        &self,
        snapshot: &Snapshot,
        successors: &BTreeMap<i64, i64>,
    ) -> Result<(), Broken> {
        let is_kept = |offset: &i64| snapshot.offsets.binary_search(offset).is_ok();
        for offset in &snapshot.offsets {
            let later = std::iter::successors(successors.get(offset), |at| successors.get(at));
            let mut later = later.take_while(|at| **at < snapshot.removable.superseded_below);
            let mut deleted_at = None;
            let is_replaced = later.any(|at| {
                deleted_at = Some(at);
                *at >= snapshot.end || is_kept(at)
            });
            if let (Some(at), Some(record), false) =
                (deleted_at, self.records.get(offset), is_replaced)
                && record.value.is_some()
            {
                let (name, key) = (&snapshot.name, &record.key);
                let detail = format!("{name} has {key} at {offset} without its tombstone at {at}");
                return Err(("a deleted key never comes back", detail));
            }
        }
        Ok(())
    }
}

fn decode(batch: &RecordBatch) -> Result<Vec<(i64, Record)>, Broken> {
    let unreadable = |why: &str| {
        (
            "a batch can be read",
            format!("{:?}: {why}", batch.header()),
        )
    };
    let plain = decompressed(batch).ok_or_else(|| unreadable("it does not decompress"))?;
    let records = batch.records_of(&plain).map(|record| {
        let record = record.map_err(|error| unreadable(&error.to_string()))?;
        let key = record
            .key
            .ok_or_else(|| unreadable("a record has no key"))?;
        let decoded = Record {
            key: String::from_utf8_lossy(key).into_owned(),
            value: record.value.map(crc32c::crc32c),
            timestamp: record.timestamp,
        };
        Ok((record.offset, decoded))
    });
    records.collect()
}
