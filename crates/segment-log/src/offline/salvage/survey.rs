//! Reads a log, and decides what replaces each damaged part.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use rivven_core_types::{
    BatchHeader, LeaderEpoch, LogError, Offset, OpenMode, PartitionId, RecordBatch, Vfs,
};

use super::Damage;
use super::boundaries::{Boundaries, PREFIX_BYTES, Place, prefix};
use crate::disk::errors::corrupt;
use crate::recovery::torn_write;
use crate::segment::batch_reader::{BODY_WINDOW_BYTES, BatchReader};
use crate::segment::index::SegmentIndex;
use crate::segment::swap;
use crate::state_files::compaction;
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};

/// The size of every batch that holds a transaction marker.
const MARKER_BYTES: u64 = 78;

/// The bytes that take the place of damaged ones.
#[derive(Debug)]
pub(super) struct Patch {
    pub(super) damage: Damage,
    pub(super) replacement: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct DamagedSegment {
    pub(super) offsets: Range<Offset>,
    pub(super) patches: Vec<Patch>,
}

/// All damage of a log.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) segments: Vec<DamagedSegment>,
    /// The end of the last damage that may have held a marker.
    pub(super) lost_markers_to: Option<Offset>,
}

impl Survey {
    pub(super) fn of(vfs: &dyn Vfs, dir: &Path, partition: PartitionId) -> Result<Self, LogError> {
        let missing = |what| corrupt(Offset::ZERO, &format!("{what} is missing"));
        let meta = Meta::load(vfs, dir, partition)?.ok_or_else(|| missing("the file `meta`"))?;
        if meta.pending != Pending::Nothing {
            // The next start deletes all records.
            return Ok(Self::default());
        }
        let _valid = compaction::load(vfs, dir)?;
        let mut scan = Scan {
            epochs: EpochTable::load(vfs, dir)?.ok_or_else(|| missing("the file `epochs`"))?,
            log_start: meta.log_start,
            mark: DurableMark::peek(vfs, dir)?
                .unwrap_or_default()
                .max(meta.log_start),
            open: BTreeMap::new(),
            found: Self::default(),
        };
        let files = swap::list_segments(vfs, dir)?;
        let below = files.partition_point(|(base, _)| *base <= meta.log_start);
        if below == 0 && (!files.is_empty() || scan.mark > meta.log_start) {
            return Err(missing("the segment of the log start"));
        }
        for (i, (base, path)) in files.iter().enumerate().skip(below.saturating_sub(1)) {
            let next = files.get(i + 1).map(|(next, _)| *next);
            let file = vfs.open(path, OpenMode::Read)?;
            let mut file = Boundaries {
                reader: BatchReader::new(file.as_ref(), file.len()?, BODY_WINDOW_BYTES),
                indexed: scan.indexed(vfs, path)?,
                end: next.unwrap_or(scan.mark),
                is_last: next.is_none(),
            };
            if next != Some(scan.segment(&mut file, *base)?) {
                break;
            }
        }
        Ok(scan.found)
    }
}

struct Scan {
    epochs: EpochTable,
    log_start: Offset,
    mark: Offset,
    /// The first offset of each producer's open transaction, among the intact batches.
    open: BTreeMap<i64, i64>,
    found: Survey,
}

impl Scan {
    fn indexed(&self, vfs: &dyn Vfs, segment: &Path) -> io::Result<Vec<Place>> {
        let is_current = |i: &SegmentIndex| self.epochs.is_unchanged_below(i.end, i.last_epoch);
        let Some(index) = SegmentIndex::load(vfs, segment)?.filter(is_current) else {
            return Ok(Vec::new());
        };
        let places = index.entries.iter().map(|e| (e.position, e.offset));
        let places = places.chain([(index.length, index.end)]);
        Ok(places
            .map(|(position, offset)| Place { position, offset })
            .collect())
    }

    /// Scans a segment up to its end or a torn tail, and returns the offset there.
    fn segment(&mut self, file: &mut Boundaries<'_>, base: Offset) -> Result<Offset, LogError> {
        let mut patches = Vec::new();
        let mut at = Place {
            position: 0,
            offset: base,
        };
        while at.position < file.reader.length() || at.offset < file.end {
            let valid = file.reader.batch(at.position, true)?.ok().flatten();
            if let Some(header) = valid
                && self.belongs(file, at, &header)?
            {
                at = self.keep(file, at, &header)?;
            } else if valid.is_none() && self.is_torn(file, at)? {
                break;
            } else {
                let (patch, next) = self.mend(file, base, at)?;
                patches.push(patch);
                at = next;
            }
        }
        if !patches.is_empty() {
            let offsets = base..at.offset;
            self.found
                .segments
                .push(DamagedSegment { offsets, patches });
        }
        Ok(at.offset)
    }

    /// Whether a valid batch has the offset and epoch of its place.
    fn belongs(
        &self,
        file: &mut Boundaries<'_>,
        at: Place,
        header: &BatchHeader,
    ) -> io::Result<bool> {
        let next = at.after(header);
        // The log may have been reset to the middle of its first batch.
        let holds_start = at.position == 0
            && at.offset <= self.log_start
            && header.base() < Some(at.offset)
            && at.offset < next.offset;
        Ok(self.epochs.agrees_with(header, self.log_start)
            && (header.base() == Some(at.offset) || holds_start && file.continues_at(next)?))
    }

    /// Whether recovery truncates the log at the invalid batch.
    fn is_torn(&self, file: &mut Boundaries<'_>, at: Place) -> io::Result<bool> {
        if at.offset < self.mark {
            return Ok(false);
        }
        let followed = torn_write::is_followed(&mut file.reader, at.position, at.offset)?;
        Ok(file.is_last && !followed
            || torn_write::looks_unwritten(&mut file.reader, at.position, at.offset, followed)?)
    }

    /// Accounts for a batch that stays, and returns the place after it.
    fn keep(
        &mut self,
        file: &Boundaries<'_>,
        at: Place,
        header: &BatchHeader,
    ) -> Result<Place, LogError> {
        let next = at.after(header);
        if !file.may_reach(next.offset) {
            return Err(corrupt(file.end, "two segments overlap"));
        }
        if header.is_control() {
            self.open.remove(&header.producer_id);
        } else if header.is_transactional() {
            let _first = self
                .open
                .entry(header.producer_id)
                .or_insert(header.base_offset);
        }
        Ok(next)
    }

    /// Returns the patch for the damage at `at`, and the place at which the log continues.
    fn mend(
        &mut self,
        file: &mut Boundaries<'_>,
        segment: Offset,
        at: Place,
    ) -> Result<(Patch, Place), LogError> {
        let mut damage = Damage {
            segment,
            bytes: at.position..at.position + PREFIX_BYTES as u64,
            lost: at.offset..at.offset,
            doubtful_batches: 0,
        };
        let (epoch, _) = self.epoch_at(at.offset)?;
        let restored = file.restore(at, epoch)?;
        if let Some(header) = restored.filter(|h| self.epochs.agrees_with(h, self.log_start)) {
            let replacement = prefix(at.offset, header.total_bytes, epoch);
            return Ok((
                Patch {
                    damage,
                    replacement,
                },
                self.keep(file, at, &header)?,
            ));
        }
        let after_one = file.skip_one(at)?;
        let mut next = after_one;
        if next.is_none() {
            (next, damage.doubtful_batches) = file.search(at)?;
        }
        // Do not guess where the log ends. A guess that is too low would give the offsets of lost
        // records to new ones.
        if next.is_none() && file.is_last && (at.offset >= file.end || damage.doubtful_batches > 0)
        {
            return Err(corrupt(at.offset, "the damage hides where the log ends"));
        }
        let next = next.unwrap_or_else(|| Place {
            position: file.reader.length(),
            offset: file.end,
        });
        let may_hold_marker = match next.offset.since(at.offset) {
            0 => false,
            1 if next.position - at.position == MARKER_BYTES => true,
            _ => after_one.is_none(),
        };
        if may_hold_marker {
            self.lose_markers(at.offset..next.offset)?;
        }
        damage.bytes.end = next.position;
        damage.lost = at.offset.max(self.log_start)..next.offset.max(self.log_start);
        let replacement = self.gaps(at.offset..next.offset)?;
        Ok((
            Patch {
                damage,
                replacement,
            },
            next,
        ))
    }

    /// Fails if the marker of an intact transaction may be among the `lost` offsets. The producer's
    /// next marker would then wrongly decide that transaction's records.
    fn lose_markers(&mut self, lost: Range<Offset>) -> Result<(), LogError> {
        if let Some((producer, first)) = self.open.first_key_value() {
            let what = format!(
                "the damage may include the marker of the transaction that producer {producer} \
                 began at offset {first}; without it, aborted records could become committed"
            );
            return Err(corrupt(lost.start, &what));
        }
        self.found.lost_markers_to = Some(lost.end);
        Ok(())
    }

    /// The leader epoch of `offset`, and where the next one starts.
    fn epoch_at(&self, offset: Offset) -> Result<(LeaderEpoch, Offset), LogError> {
        let mut end = Offset::MAX;
        for (epoch, start) in self.epochs.entries().iter().rev() {
            if *start <= offset.max(self.log_start) {
                return Ok((*epoch, end));
            }
            end = *start;
        }
        Err(corrupt(offset, "its leader epoch is unknown"))
    }

    /// Encodes the gaps that cover `offsets`. A gap has one leader epoch.
    fn gaps(&self, mut offsets: Range<Offset>) -> Result<Vec<u8>, LogError> {
        let mut bytes = Vec::new();
        while !offsets.is_empty() {
            let (epoch, epoch_end) = self.epoch_at(offsets.start)?;
            let end = offsets.end.min(epoch_end);
            let gap = RecordBatch::salvaged(offsets.start, end);
            let gap = gap.ok_or_else(|| corrupt(offsets.start, "its leader epoch is empty"))?;
            let gap_end = gap.header().end_offset().unwrap_or(end);
            bytes.extend_from_slice(gap.restamped(offsets.start, epoch).bytes());
            offsets.start = gap_end;
        }
        Ok(bytes)
    }
}
