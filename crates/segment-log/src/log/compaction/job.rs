//! The blocking part of a cleaning. It reads the dirty segments to map their keys, and then writes
//! the remaining records of all segments to temporary files, one at a time.
//!
//! On a nearly full disk, it first measures what remains of a segment. It skips one whose remainder
//! does not fit, because the later ones may still free space.
//!
//! The job shares nothing with the log. It opens the segments by name, and the log checks before
//! each swap that they have not changed since the job began.

use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::{
    BatchHeader, Cleaning, CleaningJob, HEADER_BYTES, LogError, Offset, OpenMode, RecordBatch,
    UnixMillis, VfsFile,
};

use crate::disk::errors::{corrupt, read_error};
use crate::disk::frame;
use crate::disk::open_files::OpenFiles;
use crate::log::read::batches::BatchChecker;
use crate::segment::age::{is_implausible, is_older};
use crate::segment::batch_reader::BODY_WINDOW_BYTES;
use crate::segment::trash::Trash;
use crate::segment::{Boundary, Segment, swap, transactions};
use crate::state_files::epoch_table::EpochTable;

/// A segment is rewritten without measuring it first, and may be merged, if the free disk space is
/// at least this many times its size.
const FREE_SPACE_FACTOR: u64 = 2;
/// The output is synced after this many bytes, so that no single sync stalls the disk.
const SYNC_BYTES: u64 = 32 << 20;

/// A segment to clean.
pub(super) struct Input {
    pub(super) path: PathBuf,
    /// The base offset of a cleaned segment that starts with this one.
    pub(super) base: Offset,
    /// The first batch that is not below the log start.
    pub(super) from: Boundary,
    pub(super) length: u64,
    pub(super) end: Offset,
    pub(super) max_timestamp: i64,
    pub(super) has_records: bool,
    /// See [`Segment::is_dated`].
    pub(super) is_dated: bool,
    /// When its last batch was written, in Unix milliseconds. Known once the file has been opened.
    pub(super) arrival: Option<i64>,
}

/// What a job needs to know about its log.
pub(super) struct Layout {
    pub(super) dir: Arc<Path>,
    pub(super) files: OpenFiles,
    pub(super) trash: Trash,
    pub(super) now: UnixMillis,
    pub(super) epochs: EpochTable,
    pub(super) log_start: Offset,
    pub(super) segment_bytes: u64,
    /// The longest time that a merged segment may span, if retention deletes from this log.
    pub(super) segment_ms: Option<u64>,
    pub(super) index_interval_bytes: u64,
}

/// What the log has to handle before the job continues.
pub(super) enum Outcome {
    /// This segment is complete and synced in its temporary file.
    Cleaned(Segment),
    Finished,
    Failed(LogError),
}

/// The position in the input that is being read.
struct Cursor {
    file: Arc<dyn VfsFile>,
    position: u64,
    expected: Offset,
}

/// The cleaned segment that is being written.
struct Output {
    file: Arc<dyn VfsFile>,
    segment: Segment,
    synced: u64,
    /// Whether it differs from its input: it lacks a record, or merges several segments.
    has_changed: bool,
    /// When the last of its records was first written, in Unix milliseconds. Retention falls back
    /// on the file's modification time, so a cleaning must not renew that.
    arrival: i64,
}

/// What remains of an input that is read without writing.
#[derive(Default)]
struct Measurement {
    bytes: u64,
    has_changed: bool,
}

pub(in crate::log) struct Job {
    pub(super) cleaning: Cleaning,
    /// The log's generation when the job began, or after its last swap.
    pub(super) generation: u64,
    /// The end of the last segment whose file was gone, as it is after retention.
    pub(super) missing_to: Offset,
    layout: Layout,
    inputs: Vec<Input>,
    is_mapping: bool,
    /// The index of the input that is being read, or comes next.
    next: usize,
    cursor: Option<Cursor>,
    output: Option<Output>,
    measurement: Option<Measurement>,
    /// The size of the smallest remainder that was skipped for lack of space.
    skipped_bytes: Option<u64>,
    temporary: Option<PathBuf>,
    outcome: Option<Outcome>,
    has_ended: bool,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in {}", self.cleaning, self.layout.dir.display())
    }
}

impl CleaningJob for Job {
    fn step(&mut self, max_bytes: usize) -> Option<u64> {
        if self.outcome.is_some() || self.has_ended {
            return None;
        }
        let mut bytes = 0;
        while self.outcome.is_none() && bytes < max_bytes.max(1) as u64 {
            match self.advance(max_bytes.min(BODY_WINDOW_BYTES)) {
                Ok(more) => bytes += more,
                Err(error) => self.end_with(Outcome::Failed(error)),
            }
        }
        Some(bytes)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.discard_output();
    }
}

impl Job {
    pub(super) fn new(
        cleaning: Cleaning,
        inputs: Vec<Input>,
        layout: Layout,
        generation: u64,
    ) -> Self {
        Self {
            next: inputs.partition_point(|input| input.end <= cleaning.dirty_from()),
            cleaning,
            generation,
            missing_to: Offset::ZERO,
            layout,
            inputs,
            is_mapping: true,
            cursor: None,
            output: None,
            measurement: None,
            skipped_bytes: None,
            temporary: None,
            outcome: None,
            has_ended: false,
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.layout.dir
    }

    pub(super) fn take_outcome(&mut self) -> Option<Outcome> {
        let ended = || Outcome::Failed(io::Error::other("the cleaning has ended").into());
        self.outcome.take().or_else(|| self.has_ended.then(ended))
    }

    fn end_with(&mut self, outcome: Outcome) {
        self.discard_output();
        (self.outcome, self.has_ended) = (Some(outcome), true);
    }

    /// Deletes the temporary file, unless the log has taken it. Recovery deletes one that stays.
    fn discard_output(&mut self) {
        self.output = None;
        if let Some(path) = self.temporary.take() {
            let _left = frame::remove_if_present(self.layout.files.vfs(), &path);
        }
    }

    /// Does one piece of work, and returns the number of bytes read and written.
    fn advance(&mut self, window: usize) -> Result<u64, LogError> {
        let Some(mut cursor) = self.cursor.take() else {
            self.open_next()?;
            return Ok(0);
        };
        let before = cursor.position;
        let read = self.read(&mut cursor, window);
        let batches =
            read.map_err(|e| read_error(e, cursor.expected.max(self.layout.log_start)))?;
        let mut bytes = cursor.position - before;
        if !self.is_mapping {
            let (mut cleaned, mut has_changed) = (Vec::with_capacity(batches.len()), false);
            for batch in &batches {
                has_changed |= self.cleaning.filter(batch, &mut cleaned);
            }
            if let Some(measurement) = &mut self.measurement {
                measurement.has_changed |= has_changed;
                measurement.bytes += size_of_batches(&cleaned);
            } else {
                let output = self.output.as_mut().ok_or_else(no_output)?;
                output.has_changed |= has_changed;
                if !output.segment.has_records() {
                    output.arrival = i64::MIN;
                }
                if output.arrival == i64::MIN || cleaned.iter().any(|b| b.record_count() > 0) {
                    let arrival = self.inputs[self.next].arrival;
                    output.arrival = output.arrival.max(arrival.unwrap_or(self.layout.now.0));
                }
                bytes += output.write(&cleaned, self.layout.index_interval_bytes)?;
            }
        } else if !batches.iter().all(|batch| self.cleaning.map(batch)) {
            self.next = self.inputs.len();
            return Ok(bytes);
        }
        let input = &self.inputs[self.next];
        if cursor.position < input.length {
            self.cursor = Some(cursor);
        } else if cursor.expected == input.end {
            self.close_input(cursor)?;
        } else {
            return Err(corrupt(cursor.expected, "the segment is too short"));
        }
        Ok(bytes)
    }

    /// Moves on to the next input, or starts to write the one that has just been measured.
    fn close_input(&mut self, cursor: Cursor) -> io::Result<()> {
        if let Some(measurement) = self.measurement.take() {
            let mut gap = Vec::new();
            self.cleaning.close_gap(&mut gap);
            let bytes = measurement.bytes + size_of_batches(&gap);
            let spare = self.layout.files.vfs().spare_bytes();
            if measurement.has_changed && self.has_free(bytes.saturating_sub(spare))? {
                let input = &self.inputs[self.next];
                self.cursor = Some(Cursor::at_start(cursor.file, input));
                return self.create_output(input.base);
            } else if measurement.has_changed {
                self.skipped_bytes = Some(self.skipped_bytes.map_or(bytes, |b| b.min(bytes)));
            }
        }
        self.next += 1;
        Ok(())
    }

    /// Whether the disk has `bytes` free, if need be after unlinking the replaced segments.
    fn has_free(&self, bytes: u64) -> io::Result<bool> {
        let Layout {
            dir, files, trash, ..
        } = &self.layout;
        let has_free =
            || Ok::<_, io::Error>(files.vfs().room(dir)?.is_none_or(|room| room.free >= bytes));
        Ok(has_free()? || trash.purge(files.vfs()).is_ok() && has_free()?)
    }

    /// Opens the next input, or first ends the output or the phase.
    fn open_next(&mut self) -> Result<(), LogError> {
        let end = self.cleaning.end();
        let Some(input) = self
            .inputs
            .get_mut(self.next)
            .filter(|input| input.base < end)
        else {
            if self.output.is_some() {
                return self.close_output();
            } else if std::mem::take(&mut self.is_mapping) {
                self.next = 0;
            } else if let Some(bytes) = self.skipped_bytes {
                // The log stays dirty, because a skipped segment still has superseded records.
                let text =
                    format!("the disk lacks the {bytes} bytes for what remains of a segment");
                return Err(io::Error::new(io::ErrorKind::StorageFull, text).into());
            } else {
                self.end_with(Outcome::Finished);
            }
            return Ok(());
        };
        let files = &self.layout.files;
        let file = match files.with_descriptors(|vfs| vfs.open(&input.path, OpenMode::Read)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // Retention deletes from the start, so the output so far is obsolete too.
                self.missing_to = self.missing_to.max(input.end);
                self.next += 1;
                self.cleaning.close_gap(&mut Vec::new());
                self.discard_output();
                return Ok(());
            }
            file => file?,
        };
        input.arrival = input.arrival.or_else(|| file.modified().map(|time| time.0));
        let input = &self.inputs[self.next];
        let cursor = Cursor::at_start(file, input);
        if !self.is_mapping {
            let has_room = self.has_free(FREE_SPACE_FACTOR * input.length)?;
            match &mut self.output {
                Some(output) if has_room && output.can_merge(input, &self.layout) => {
                    output.has_changed = true;
                }
                Some(_) => return self.close_output(),
                None if has_room => self.create_output(input.base)?,
                None => self.measurement = Some(Measurement::default()),
            }
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    fn create_output(&mut self, base: Offset) -> io::Result<()> {
        self.discard_output();
        let Layout { dir, files, .. } = &self.layout;
        let path = self.temporary.insert(swap::temporary_path(dir, base));
        frame::remove_if_present(files.vfs(), path)?;
        self.output = Some(Output {
            file: files.with_descriptors(|vfs| vfs.open(path, OpenMode::CreateNew))?,
            segment: Segment::new(base, files.closed(Segment::path(dir, base))),
            synced: 0,
            has_changed: false,
            arrival: i64::MIN,
        });
        Ok(())
    }

    fn close_output(&mut self) -> Result<(), LogError> {
        let mut output = self.output.take().ok_or_else(no_output)?;
        let mut gap = Vec::new();
        self.cleaning.close_gap(&mut gap);
        if output.has_changed {
            let _bytes = output.write(&gap, self.layout.index_interval_bytes)?;
            let arrival = UnixMillis(output.arrival);
            if let Err(error) = output.file.set_modified(arrival) {
                tracing::debug!(%error, "a cleaned segment cannot keep its modification time");
            }
            output
                .segment
                .age
                .record_arrival(output.segment.length, arrival);
            output.file.sync_data()?;
            self.outcome = Some(Outcome::Cleaned(output.segment));
        } else {
            self.discard_output();
        }
        Ok(())
    }

    /// Reads and checks the complete batches in the next `window` bytes, and at least one.
    fn read(&self, cursor: &mut Cursor, window: usize) -> Result<Vec<RecordBatch>, LogError> {
        let rest = self.inputs[self.next].length - cursor.position;
        let rest = usize::try_from(rest).unwrap_or(usize::MAX);
        let mut buffer = vec![0; window.max(HEADER_BYTES).min(rest)];
        cursor.file.read_exact_at(&mut buffer, cursor.position)?;
        let read = buffer.len();
        if let Ok(first) = BatchHeader::parse(&buffer)
            && first.total_bytes > read
        {
            buffer.resize(first.total_bytes.min(rest), 0);
            let position = cursor.position + read as u64;
            cursor.file.read_exact_at(&mut buffer[read..], position)?;
        }
        let (mut bytes, mut batches) = (Bytes::from(buffer), Vec::new());
        let checker = BatchChecker::new(&self.layout.epochs, self.layout.log_start);
        loop {
            let at = cursor.expected.max(self.layout.log_start);
            let batch = match RecordBatch::split_stored(&mut bytes) {
                Ok(batch) => batch,
                // The window ends here. If there is corruption too, the next read reports it.
                Err(_) if !batches.is_empty() => return Ok(batches),
                Err(error) => return Err(corrupt(at, &error.to_string())),
            };
            let end = checker.check(batch.header(), cursor.expected);
            cursor.expected = end.map_err(|what| corrupt(at, &what))?;
            cursor.position += batch.bytes().len() as u64;
            batches.push(batch);
        }
    }
}

impl Cursor {
    const fn at_start(file: Arc<dyn VfsFile>, input: &Input) -> Self {
        Self {
            file,
            position: input.from.position,
            expected: input.from.offset,
        }
    }
}

fn size_of_batches(batches: &[RecordBatch]) -> u64 {
    batches.iter().map(|batch| batch.bytes().len() as u64).sum()
}

fn no_output() -> io::Error {
    io::Error::other("the cleaning has no output file")
}

impl Output {
    /// Whether `input` can join this segment. Merging must not exceed the segment size, or keep old
    /// records from expiring.
    fn can_merge(&self, input: &Input, layout: &Layout) -> bool {
        let segment = &self.segment;
        if segment.transactions.is_full() {
            return false;
        }
        let is_recent = |span_ms| !input.has_records || self.is_within(span_ms, input, layout.now);
        segment.length + input.length <= layout.segment_bytes
            && layout.segment_ms.is_none_or(is_recent)
            || !segment.has_records() && segment.length < layout.segment_bytes / 2
    }

    /// Whether the records of `input` are at most `span_ms` younger than those of this segment.
    fn is_within(&self, span_ms: u64, input: &Input, now: UnixMillis) -> bool {
        let (first, newest) = (self.segment.first_timestamp, input.max_timestamp);
        let by_timestamps = is_implausible(first, now)
            || is_implausible(newest, now)
            || !is_older(first, span_ms, UnixMillis(newest));
        // A file records only when its last batch arrived. Comparing those times would let each
        // cleaning extend a merged segment by another span, so both arrivals must fall into the
        // same fixed interval.
        let interval = |time: i64| time.unsigned_abs().checked_div(span_ms).unwrap_or(0);
        let by_arrivals = self.segment.is_dated(now) && input.is_dated
            || interval(self.arrival) == interval(input.arrival.unwrap_or(now.0));
        by_timestamps && by_arrivals
    }

    /// Appends batches, and returns their size.
    fn write(&mut self, batches: &[RecordBatch], index_interval: u64) -> io::Result<u64> {
        let before = self.segment.length;
        let mut slices: Vec<_> = batches.iter().map(|b| IoSlice::new(b.bytes())).collect();
        self.file.write_all_vectored_at(&mut slices, before)?;
        for batch in batches {
            let outcome = transactions::outcome_of(batch);
            self.segment
                .record_batch(batch.header(), outcome, index_interval);
        }
        if self.has_changed && self.segment.length - self.synced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.synced = self.segment.length;
        }
        Ok(self.segment.length - before)
    }
}
