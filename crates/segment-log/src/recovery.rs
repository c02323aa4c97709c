//! Recovery: scans a partition directory when it is opened, and decides which data is valid.
//!
//! The *durable mark* is a stored offset below which all records are known to have been synced.
//!
//! | Finding | Result |
//! |---|---|
//! | invalid batch below the durable mark, or the log ends below the mark | corrupt: not truncated, not served |
//! | valid batch with an unexpected offset or epoch | corrupt |
//! | invalid batch with no valid batch after it | torn tail: truncated |
//! | invalid batch above the mark that looks unwritten (zeroed sectors), with valid batches after it | lost write: truncated |
//! | any other invalid batch with valid batches after it | corrupt |
//!
//! A power loss produces the fourth case when unsynced writes reach the disk out of order. Unsynced
//! data was never reported as durable.
//!
//! Data below the durable mark was verified when it was written. If an index
//! ([`crate::segment::index`]) covers it, the scan starts after it. Recovery therefore reads only
//! what was written since the last checkpoint, however long the log is. Reads and the scrubber
//! detect corruption in older data.

#[cfg(test)]
mod tests;
pub(crate) mod torn_write;

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{BatchHeader, LogError, Offset, OpenMode, Vfs, VfsFile};

use crate::config::SegmentLogConfig;
use crate::disk::errors::corrupt;
use crate::disk::open_files::OpenFiles;
use crate::segment::batch_reader::{BODY_WINDOW_BYTES, BatchReader, window_bytes};
use crate::segment::index::{self, SegmentIndex};
use crate::segment::{Segment, swap, transactions};
use crate::state_files::durable_mark::DurableMark;
use crate::state_files::epoch_table::EpochTable;
use crate::state_files::meta::{Meta, Pending};
use crate::state_files::{compaction, loss_record};

/// Maximum number of bytes at the log end that `rewrite_end` writes again when the log has no
/// durable mark (no record of what was synced). It exceeds the amount that can be durable in the
/// journal alone.
const REWRITTEN_WITHOUT_MARK_BYTES: u64 = 64 << 20;

/// The result of recovery.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) meta: Meta,
    pub(crate) epochs: EpochTable,
    pub(crate) mark: DurableMark,
    pub(crate) segments: Vec<Segment>,
    pub(crate) cut_bytes: u64,
}

/// The truncation needed when the valid part of the log ends before its files do.
struct Truncation {
    /// The new length of the last retained segment.
    position: u64,
    /// The number of bytes removed.
    bytes: u64,
}

struct Scan<'a> {
    vfs: &'a dyn Vfs,
    open_files: &'a OpenFiles,
    config: &'a SegmentLogConfig,
    files: Vec<(Offset, PathBuf)>,
    log_start: Offset,
    mark: Offset,
    epochs: Option<EpochTable>,
    rebuilt: EpochTable,
    segments: Vec<Segment>,
    expected: Offset,
    /// Total size of the valid batches above the durable mark, in bytes.
    unmarked_bytes: u64,
}

/// Recovers the directory of an existing log. All recovered records are durable on return.
pub(crate) fn recover(
    vfs: &dyn Vfs,
    open_files: &OpenFiles,
    dir: &Path,
    mut meta: Meta,
    config: &SegmentLogConfig,
) -> Result<Recovered, LogError> {
    remove_leftovers(vfs, dir)?;
    swap::recover(vfs, dir)?;
    let mut mark = DurableMark::open(vfs, open_files, dir)?;
    if meta.pending == Pending::Reset {
        complete_reset(vfs, open_files, dir, &mut meta, &mut mark)?;
    }
    let log_start = meta.log_start;
    let files = retained_files(vfs, dir, log_start, mark.value())?;
    let mut scan = Scan {
        vfs,
        open_files,
        config,
        expected: files.first().map_or(log_start, |(base, _)| *base),
        files,
        log_start,
        mark: mark.value().unwrap_or(Offset::ZERO),
        epochs: EpochTable::load(vfs, dir)?,
        rebuilt: EpochTable::default(),
        segments: Vec::new(),
        unmarked_bytes: 0,
    };
    let truncation = scan.run()?;
    if scan.expected < scan.mark.max(log_start) {
        return Err(corrupt(
            scan.expected,
            "the log ends below its durable mark",
        ));
    }
    let end = scan.expected;
    // An epoch that starts beyond the log end shows that the log has lost records.
    let lost = scan.epochs.as_ref().is_some_and(|t| t.reaches_beyond(end));
    let mut cut_bytes = loss_record::load(vfs, dir)?;
    if truncation.is_some() || lost {
        let bytes = truncation.as_ref().map_or(1, |truncation| truncation.bytes);
        cut_bytes = loss_record::add(vfs, dir, bytes)?;
        tracing::warn!(dir = %dir.display(), end = end.get(), bytes, "the log lost its tail");
    }
    if let Some(truncation) = truncation {
        mark.begin_truncation(end)?;
        truncate_files(vfs, dir, &scan, &truncation)?;
    }
    let epochs = reconcile_epochs(vfs, dir, scan.epochs, scan.rebuilt, log_start, end)?;
    let mut segments = scan.segments;
    if segments.is_empty() {
        // The directory entry becomes durable with the first flush. No record is reported as
        // durable before that.
        segments.push(Segment::create(open_files, dir, log_start)?);
    }
    let unconfirmed_bytes = match mark.value() {
        // A mark of 0 during a truncation counts as no mark, because `begin_truncation` writes 0
        // when there was none.
        Some(offset) if offset > Offset::ZERO || !mark.is_truncating() => scan.unmarked_bytes,
        _ => scan.unmarked_bytes.min(REWRITTEN_WITHOUT_MARK_BYTES),
    };
    rewrite_end(&segments, unconfirmed_bytes)?;
    make_durable(vfs, dir, &segments, &mut mark, end)?;
    Ok(Recovered {
        meta,
        epochs,
        mark,
        segments,
        cut_bytes,
    })
}

/// Empties the directory and restarts the log at the log start in `meta`. Every step is idempotent.
/// `meta` records the pending reset, so recovery completes it after a crash.
pub(crate) fn complete_reset(
    vfs: &dyn Vfs,
    open_files: &OpenFiles,
    dir: &Path,
    meta: &mut Meta,
    mark: &mut DurableMark,
) -> io::Result<Segment> {
    for (_, path) in Segment::list(vfs, dir)?.iter().rev() {
        index::remove_segment(vfs, path)?;
    }
    compaction::remove(vfs, dir)?;
    vfs.sync_dir(dir)?;
    EpochTable::default().save(vfs, dir)?;
    mark.set_durably(meta.log_start)?;
    let segment = Segment::create(open_files, dir, meta.log_start)?;
    vfs.sync_dir(dir)?;
    meta.pending = Pending::Nothing;
    meta.save(vfs, dir)?;
    Ok(segment)
}

/// Removes the temporary files of interrupted atomic writes.
pub(crate) fn remove_leftovers(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    for path in vfs.read_dir(dir)? {
        if path.extension().is_some_and(|extension| extension == "tmp") {
            vfs.remove_file(&path)?;
        }
    }
    Ok(())
}

/// Deletes the segment files that are entirely below the log start, and returns the others.
fn retained_files(
    vfs: &dyn Vfs,
    dir: &Path,
    log_start: Offset,
    mark: Option<Offset>,
) -> Result<Vec<(Offset, PathBuf)>, LogError> {
    let mut files = Segment::list(vfs, dir)?;
    let below = files.partition_point(|(base, _)| *base <= log_start);
    if below == 0 && (!files.is_empty() || mark.is_some_and(|mark| mark > log_start)) {
        return Err(corrupt(
            log_start,
            "the segment of the log start is missing",
        ));
    }
    for (_, path) in files.drain(..below.saturating_sub(1)) {
        index::remove_segment(vfs, &path)?;
    }
    Ok(files)
}

impl Scan<'_> {
    /// Scans all segments. Returns the truncation that is needed, if any.
    fn run(&mut self) -> Result<Option<Truncation>, LogError> {
        for i in 0..self.files.len() {
            let Some((base, path)) = self.files.get(i).cloned() else {
                break;
            };
            if base < self.expected {
                return Err(corrupt(base, "two segments overlap"));
            }
            if base > self.expected {
                let position = self.segments.last().map_or(0, |s| s.length);
                return self.classify_invalid(
                    i - 1,
                    position,
                    "records are missing before the next segment",
                );
            }
            let file = self.open_files.open(&path, OpenMode::ReadWrite)?;
            self.segments.push(Segment::new(base, file));
            if let Some((position, what)) = self.scan_segment(i)? {
                return self.classify_invalid(i, position, &what);
            }
        }
        Ok(None)
    }

    /// Scans the last opened segment, which is file `i`. Returns the position of the first invalid
    /// batch, and the reason.
    fn scan_segment(&mut self, i: usize) -> Result<Option<(u64, String)>, LogError> {
        let next = self.files.get(i + 1);
        // A segment entirely below the durable mark was verified when it was written.
        let crc = next.is_none_or(|(next, _)| *next > self.mark);
        let Some(mut segment) = self.segments.pop() else {
            return Ok(None);
        };
        if let Some(known) = self.usable_index(&segment)? {
            segment.resume(known);
            self.expected = segment.end;
        }
        let file = segment.file.clone();
        let window = window_bytes(crc);
        let mut reader = BatchReader::new(file.as_ref(), file.len()?, window);
        let bad = loop {
            let mut found = reader.batch(segment.length, crc)?;
            // A damaged marker must not change the outcome of intact records.
            if !crc && matches!(&found, Ok(Some(header)) if transactions::is_relevant(header)) {
                found = reader.batch(segment.length, true)?;
            }
            match found {
                Ok(None) => break None,
                Ok(Some(header)) => {
                    let at = segment.length;
                    if header
                        .base()
                        .is_some_and(|base| torn_write::lost_start(at, base, self.expected))
                    {
                        break Some((at, "its first bytes are missing".to_owned()));
                    }
                    self.check_batch(&header, i == 0 && segment.length == 0)?;
                    let outcome = reader.outcome(at, &header)?;
                    segment.record_batch(&header, outcome, self.config.index_interval_bytes);
                    self.expected = segment.end;
                    if segment.end > self.mark {
                        self.unmarked_bytes += header.total_bytes as u64;
                    }
                }
                Err(what) => break Some((segment.length, what)),
            }
        };
        if segment.is_index_stored() {
            segment.thin_index();
        }
        self.segments.push(segment);
        Ok(bad)
    }

    /// Returns the segment's stored index, if the prefix that it covers was durable and is
    /// unchanged.
    fn usable_index(&self, segment: &Segment) -> Result<Option<SegmentIndex>, LogError> {
        let Some(epochs) = &self.epochs else {
            // The epoch table is missing, so every batch must be scanned to rebuild it.
            return Ok(None);
        };
        let load = |vfs: &dyn Vfs| SegmentIndex::load(vfs, segment.file.path());
        let known = match self.open_files.with_descriptors(load) {
            Ok(Some(known)) => known,
            Ok(None) => return Ok(None),
            Err(error) => {
                tracing::warn!(path = %segment.file.path().display(), %error, "an index cannot be read");
                return Ok(None);
            }
        };
        let fits = known.end <= self.mark
            && epochs.is_unchanged_below(known.end, known.last_epoch)
            && known.length <= segment.file.len()?;
        Ok(fits.then_some(known))
    }

    /// Checks the base offset and epoch of a valid batch. The CRC does not cover them. A torn write
    /// cannot explain a wrong value, unless the sector with the start of the batch was lost.
    fn check_batch(&mut self, header: &BatchHeader, first: bool) -> Result<(), LogError> {
        let at = self.expected;
        let (Some(base), Some(end), Some(epoch)) =
            (header.base(), header.end_offset(), header.epoch())
        else {
            return Err(corrupt(at, "a stored batch has no offset or epoch"));
        };
        if base != at && !(first && base < at && at < end) {
            let what = format!("expected a batch with base offset {at}, found {base}");
            return Err(corrupt(at, &what));
        }
        match &self.epochs {
            Some(table) if !table.agrees_with(header, self.log_start) => {
                let what = format!("leader epoch {epoch} contradicts the epoch table");
                Err(corrupt(at, &what))
            }
            None if !self.rebuilt.add_scanned(epoch, base.max(self.log_start)) => {
                let what = format!("leader epoch {epoch} is lower than the one before");
                Err(corrupt(at, &what))
            }
            _ => Ok(()),
        }
    }

    /// Decides whether the invalid batch at `position` of file `i` is a lost write or corruption.
    fn classify_invalid(
        &self,
        i: usize,
        position: u64,
        what: &str,
    ) -> Result<Option<Truncation>, LogError> {
        if self.expected < self.mark {
            return Err(corrupt(self.expected, what));
        }
        let Some(segment) = self.segments.last() else {
            return Err(corrupt(self.expected, what));
        };
        let length = segment.file.len()?;
        let file = segment.file.as_ref();
        let mut reader = BatchReader::new(file, length, BODY_WINDOW_BYTES);
        let mut followed = torn_write::is_followed(&mut reader, position, self.expected)?;
        let unwritten =
            torn_write::looks_unwritten(&mut reader, position, self.expected, followed)?;
        let mut bytes = length - position;
        for (_, path) in self.files.get(i + 1..).unwrap_or_default() {
            let file = self.vfs.open(path, OpenMode::Read)?;
            let length = file.len()?;
            let mut reader = BatchReader::new(file.as_ref(), length, BODY_WINDOW_BYTES);
            followed = followed || torn_write::has_valid_batch_from(&mut reader, 0, self.expected)?;
            bytes += length;
        }
        if followed && !unwritten {
            return Err(corrupt(self.expected, what));
        }
        Ok(Some(Truncation { position, bytes }))
    }
}

/// Durably removes everything after the valid part of the log, starting with the last segment.
fn truncate_files(
    vfs: &dyn Vfs,
    dir: &Path,
    scan: &Scan<'_>,
    truncation: &Truncation,
) -> io::Result<()> {
    let kept = scan.segments.len();
    let later = scan.files.get(kept..).unwrap_or_default();
    for (_, path) in later.iter().rev() {
        index::remove_segment(vfs, path)?;
    }
    if !later.is_empty() {
        vfs.sync_dir(dir)?;
    }
    if let Some(segment) = scan.segments.last() {
        segment.file.set_len(truncation.position)?;
        segment.file.sync_data()?;
    }
    Ok(())
}

/// Durably adjusts the epoch table to the stored records.
fn reconcile_epochs(
    vfs: &dyn Vfs,
    dir: &Path,
    stored: Option<EpochTable>,
    rebuilt: EpochTable,
    log_start: Offset,
    end: Offset,
) -> io::Result<EpochTable> {
    let missing = stored.is_none() && rebuilt.last().is_some();
    if missing {
        tracing::warn!(dir = %dir.display(), "the epoch table is missing; rebuilt from the batches");
    }
    let mut epochs = stored.unwrap_or(rebuilt);
    let lost = epochs.drop_beyond(end);
    epochs.trim(log_start);
    if missing || lost {
        epochs.save(vfs, dir)?;
    }
    Ok(epochs)
}

/// Rewrites the last `bytes` bytes of the log. After a failed sync, Linux keeps the pages in the
/// page cache and marks them clean. Recovery can then read them although they are not on disk, and
/// a sync alone would write nothing (Rebello et al., USENIX ATC 2020).
fn rewrite_end(segments: &[Segment], mut bytes: u64) -> io::Result<()> {
    let mut buffer = Vec::new();
    for segment in segments.iter().rev() {
        let from = segment.length.saturating_sub(bytes);
        bytes -= segment.length - from;
        for at in (from..segment.length).step_by(BODY_WINDOW_BYTES) {
            let left = usize::try_from(segment.length - at).unwrap_or(usize::MAX);
            buffer.resize(left.min(BODY_WINDOW_BYTES), 0);
            segment.file.read_exact_at(&mut buffer, at)?;
            segment.file.write_all_at(&buffer, at)?;
        }
    }
    Ok(())
}

/// Syncs all data that is not known to be durable, and then the durable mark.
fn make_durable(
    vfs: &dyn Vfs,
    dir: &Path,
    segments: &[Segment],
    mark: &mut DurableMark,
    end: Offset,
) -> io::Result<()> {
    let known = mark.value();
    let is_empty = known.is_none() && segments.iter().all(|segment| segment.length == 0);
    if (known == Some(end) || is_empty) && !mark.is_truncating() {
        return Ok(());
    }
    for (i, segment) in segments.iter().enumerate() {
        let is_truncating = mark.is_truncating() && i + 1 == segments.len();
        if is_truncating || known.is_none_or(|known| segment.end > known) {
            segment.file.sync_data()?;
        }
    }
    vfs.sync_dir(dir)?;
    mark.set_durably(end)
}
