//! One cleaning, without I/O: it maps the keys of the dirty records, and then filters the log.
//!
//! It also settles transactions. It removes aborted batches, and clears the transactional bit of
//! committed ones. After that no record depends on the marker, which expires like a tombstone.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use super::key_map::{KeyHash, KeyMap};
use super::transactions::Aborted;
use super::{CleaningProgress, CleaningRequest, CompactionState};
use crate::batch::{BatchHeader, Compression, Record, RecordBatch};
use crate::cluster::epochs::Offset;
use crate::cluster::ids::ProducerId;
use crate::environment::clock::UnixMillis;
use crate::limits::MAX_LARGE_BATCH_BYTES;
use crate::transaction::{AbortedTransaction, Marker};

/// Maximum size of a batch's decompressed records, in bytes.
const MAX_PLAIN_BYTES: usize = 4 * MAX_LARGE_BATCH_BYTES;
/// The number of keys whose slots in the key map are loaded together.
const PREFETCHED_KEYS: usize = 64;

/// The decisions of one cleaning.
///
/// Pass the batches from [`Cleaning::dirty_from`] on to [`Cleaning::map`]. Then pass all batches
/// from the log start to [`Cleaning::end`], in order, to [`Cleaning::filter`].
#[doc(hidden)]
pub struct Cleaning {
    request: CleaningRequest,
    keys: KeyMap,
    dirty_from: Offset,
    end: Offset,
    is_full: bool,
    droppable_to: Offset,
    /// The base offset of each live producer's last mapped batch.
    last_batches: BTreeMap<ProducerId, Offset>,
    aborted: Aborted,
    /// The removed batches that are not yet in the output.
    gap: Option<BatchHeader>,
    undecodable: Option<Offset>,
    tombstones: Tombstones,
    /// The kept records of the current batch.
    kept: Vec<u8>,
}

/// The offsets after the last dropped tombstone, and after the last one that was cleaned for the
/// first time.
#[derive(Clone, Copy, Default)]
struct Tombstones {
    dropped_to: Option<Offset>,
    kept_to: Option<Offset>,
}

impl fmt::Debug for Cleaning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cleaning({}..{})", self.dirty_from, self.end)
    }
}

impl Cleaning {
    /// Starts to clean the records from `log_start` to `end`.
    pub fn new(
        state: &CompactionState,
        request: &CleaningRequest,
        log_start: Offset,
        end: Offset,
    ) -> Self {
        let dirty_from = state.cleaned_to.max(log_start);
        Self {
            request: request.clone(),
            keys: KeyMap::new(request.key_map_bytes, end.since(dirty_from)),
            dirty_from,
            end,
            is_full: false,
            droppable_to: state.droppable_to(request),
            last_batches: BTreeMap::new(),
            aborted: Aborted::default(),
            gap: None,
            undecodable: None,
            tombstones: Tombstones::default(),
            kept: Vec::new(),
        }
    }

    /// Names the aborted transactions with records below the end. Every other transaction there
    /// must have a commit marker.
    #[must_use]
    pub fn with_aborted(mut self, aborted: Vec<AbortedTransaction>) -> Self {
        self.aborted = Aborted::new(aborted);
        self
    }

    /// The first offset that no earlier cleaning has covered.
    pub const fn dirty_from(&self) -> Offset {
        self.dirty_from
    }

    /// The offset from which all records stay. It decreases when the key map becomes full, and may
    /// then lie inside a batch.
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The tombstone horizon that must be durable before the output so far replaces any batch.
    pub fn horizon(&self) -> Offset {
        self.tombstones.dropped_to.unwrap_or_default()
    }

    fn plain<'a>(&self, batch: &'a RecordBatch) -> Option<Cow<'a, [u8]>> {
        let codec = batch.header().compression();
        if codec == Compression::None {
            return Some(batch.payload().into());
        }
        let codecs = self.request.codecs.as_ref()?;
        let plain = codecs.decompress(codec, batch.payload(), MAX_PLAIN_BYTES);
        plain.map(Cow::from)
    }

    /// Adds the keys of a dirty batch to the key map. Returns `false` once the map is full.
    pub fn map(&mut self, batch: &RecordBatch) -> bool {
        let header = batch.header();
        if let (Some((id, ..)), Some(base)) = (header.producer(), header.base())
            && self.request.producers.contains_key(&id)
        {
            if header.is_control() {
                let last = self.request.last_markers.entry(id).or_insert(base);
                *last = base.max(*last);
            } else {
                let _earlier = self.last_batches.insert(id, base);
            }
        }
        if self.aborted.contains(header) {
            return true;
        }
        for group in self
            .dirty_keys(batch)
            .unwrap_or_default()
            .chunks(PREFETCHED_KEYS)
        {
            self.keys.prefetch(group.iter().map(|(hash, _)| *hash));
            for &(hash, offset) in group {
                if !self.keys.insert(hash, offset) {
                    self.end = Offset::new(offset).unwrap_or(self.dirty_from);
                    self.is_full = true;
                    return false;
                }
            }
        }
        true
    }

    /// The keys and offsets of a batch's dirty records. `None` if any record is unreadable: one that
    /// a consumer cannot read must not supersede one that it can.
    fn dirty_keys(&self, batch: &RecordBatch) -> Option<Vec<(KeyHash, i64)>> {
        let plain = self.plain(batch).filter(|_| !batch.header().is_control())?;
        let mut keys = Vec::with_capacity(PREFETCHED_KEYS);
        for record in batch.records_of(&plain) {
            let record = record.ok()?;
            let key = record
                .key
                .filter(|_| record.offset >= self.dirty_from.get());
            keys.extend(key.map(|key| (self.keys.hash(key), record.offset)));
        }
        Some(keys)
    }

    /// Adds what remains of `batch` to `out`. A removed batch appears later, as part of a gap.
    /// Returns whether anything changed.
    pub fn filter(&mut self, batch: &RecordBatch, out: &mut Vec<RecordBatch>) -> bool {
        let header = batch.header();
        let before = self.tombstones;
        let mut remainder = self.remainder(batch).unwrap_or_else(|| {
            self.tombstones = before;
            self.undecodable = self.undecodable.or_else(|| header.base());
            batch.clone()
        });
        if remainder.record_count() == 0 && !self.keeps_header(header) {
            return self.extend_gap(header, out) || !header.is_gap();
        }
        self.close_gap(out);
        let is_committed = remainder.header().is_transactional()
            && !header.is_control()
            && header.base() < Some(self.end);
        if is_committed {
            remainder = remainder.without_transaction();
        }
        let has_changed = is_committed || remainder.record_count() != batch.record_count();
        out.push(remainder);
        has_changed
    }

    /// Returns the batch with the records that stay, or `None` if it cannot be rewritten.
    fn remainder(&mut self, batch: &RecordBatch) -> Option<RecordBatch> {
        let header = batch.header();
        let is_covered = header.base() < Some(self.end);
        if is_covered && (self.aborted.contains(header) || self.drops_marker(batch)) {
            return Some(RecordBatch::empty(header));
        }
        if header.is_control() || header.record_count == 0 {
            return Some(batch.clone());
        }
        let plain = self.plain(batch)?;
        let mut records = batch.records_of(&plain);
        let (mut count, mut max_timestamp) = (0, i64::MIN);
        self.kept.clear();
        let mut group = Vec::with_capacity(PREFETCHED_KEYS);
        loop {
            while group.len() < PREFETCHED_KEYS
                && let Some((record, encoded)) = records.next_encoded()
            {
                let record = record.ok()?;
                group.push((record.key.map(|key| self.keys.hash(key)), record, encoded));
            }
            if group.is_empty() {
                break;
            }
            self.keys
                .prefetch(group.iter().filter_map(|(hash, ..)| *hash));
            for (hash, record, encoded) in group.drain(..) {
                if self.keeps(hash, &record) {
                    self.kept.extend_from_slice(encoded);
                    count += 1;
                    max_timestamp = max_timestamp.max(record.timestamp);
                }
            }
        }
        match header.compression() {
            _ if count == header.record_count => Some(batch.clone()),
            _ if count == 0 => Some(RecordBatch::empty(header)),
            Compression::None => batch.sparse(&self.kept, count, max_timestamp),
            codec => {
                let payload = self.request.codecs.as_ref()?.compress(codec, &self.kept)?;
                batch.sparse(&payload, count, max_timestamp)
            }
        }
    }

    fn keeps(&mut self, key: Option<KeyHash>, record: &Record<'_>) -> bool {
        let Some(key) = key.filter(|_| record.offset < self.end.get()) else {
            return true;
        };
        if self.keys.latest(key).is_some_and(|at| at > record.offset) {
            return false;
        }
        let (None, Ok(after)) = (record.value, Offset::new(record.offset + 1)) else {
            return true;
        };
        !self.drops_tombstone(after)
    }

    /// Whether the batch is a marker that has expired. A live producer's last marker stays, because
    /// a replica rebuilds the producer's epoch and transaction number from it.
    fn drops_marker(&mut self, batch: &RecordBatch) -> bool {
        let header = batch.header();
        let (Ok(Some(marker)), Some(after)) = (Marker::from_batch(batch), header.end_offset())
        else {
            return false;
        };
        let id = marker.producer.id;
        let last = self.request.last_markers.get(&id);
        if self.request.producers.contains_key(&id) && last.is_none_or(|last| *last < after) {
            self.note_kept(after);
            return false;
        }
        self.drops_tombstone(after)
    }

    /// Decides on the tombstone or marker that ends at `after`.
    fn drops_tombstone(&mut self, after: Offset) -> bool {
        // The last committed record stays, because some clients advance only by records.
        let is_last = after >= self.request.committed;
        if after <= self.droppable_to && self.undecodable.is_none() && !is_last {
            self.tombstones.dropped_to = Some(after);
            return true;
        }
        self.note_kept(after);
        false
    }

    /// Starts the retention of a tombstone or marker, if this is its first cleaning.
    fn note_kept(&mut self, after: Offset) {
        if after > self.dirty_from {
            self.tombstones.kept_to = Some(after);
        }
    }

    /// Whether a replica needs this header to rebuild the state of a live producer.
    fn keeps_header(&self, header: &BatchHeader) -> bool {
        // These say that markers may be missing, which an ordinary gap does not.
        if header.is_salvaged() || header.is_lost() {
            return true;
        }
        let Some((id, ..)) = header.producer().filter(|_| !header.is_control()) else {
            return false;
        };
        self.request.producers.get(&id).is_some_and(|from| {
            header.base() >= from.or_else(|| self.last_batches.get(&id).copied())
        })
    }

    /// Adds a removed batch to the open gap and returns `true`, or else opens a new gap. A gap has
    /// one leader epoch, and at most 2^31 offsets.
    fn extend_gap(&mut self, header: &BatchHeader, out: &mut Vec<RecordBatch>) -> bool {
        if let Some(gap) = &mut self.gap
            && gap.leader_epoch == header.leader_epoch
            && let Some(delta) = gap.last_offset_delta.checked_add(header.last_offset_delta)
            && delta < i32::MAX
        {
            gap.last_offset_delta = delta + 1;
            return true;
        }
        self.close_gap(out);
        self.gap = Some(header.as_gap());
        false
    }

    /// Adds the open gap to `out`. Call it at the end of each output segment.
    pub fn close_gap(&mut self, out: &mut Vec<RecordBatch>) {
        out.extend(self.gap.take().as_ref().map(RecordBatch::empty));
    }

    /// Records in `state` that all output has durably replaced the input.
    pub fn finish(&self, state: &mut CompactionState, now: UnixMillis) -> CleaningProgress {
        let dropped_to = self
            .droppable_to
            .min(self.undecodable.unwrap_or(Offset::MAX));
        state.note_tombstones(dropped_to, self.tombstones.kept_to, now);
        state.raise_horizon(self.horizon());
        state.cleaned_to = self.end;
        state.is_unfinished = self.is_full;
        let earlier = state.undecodable;
        if let Some(at) = earlier.filter(|at| self.undecodable.is_none_or(|first| first > *at)) {
            // The batch that an earlier cleaning could not decode is now readable or deleted.
            // Earlier cleanings have neither mapped nor filtered it, nor perhaps later batches, so
            // mark the log as dirty from there.
            state.make_dirty(at);
            state.is_unfinished = true;
        }
        state.undecodable = self.undecodable;
        if self.is_full {
            CleaningProgress::KeyMapFull
        } else {
            CleaningProgress::Done
        }
    }
}
