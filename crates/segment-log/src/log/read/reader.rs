//! Reading: batch lookup, slices, timestamp search, header scans and full verification.

use std::ops::ControlFlow;

use bytes::Bytes;
use rivven_core_types::{
    BatchHeader, Compression, HEADER_BYTES, LogError, LogRegion, LogSlice, Offset, RecordBatch,
    TimestampedOffset, VfsFile,
};

use super::batches::BatchChecker;
use super::hints::ReadHints;
use crate::disk::errors::corrupt;
use crate::disk::open_files::OpenFiles;
use crate::log::directory::LogDir;
use crate::log::health::Health;
use crate::log::write::eviction::Evictor;
use crate::segment::batch_reader;
use crate::segment::list::SegmentList;
use crate::segment::{Boundary, Segment};
use crate::state_files::epoch_table::EpochTable;

/// Upper bound on the `max_bytes` of one read.
const MAX_READ_BYTES: usize = 16 << 20;
/// Fewer bytes are cheaper to copy into the response than to send with a system call of their own.
const MIN_REGION_BYTES: u64 = 64 << 10;
/// The smallest average batch size for which a region is used. Each batch of a region costs a read
/// of its header, so smaller batches are cheaper to copy.
pub(super) const MIN_MEAN_BATCH_BYTES: u64 = 4 << 10;

/// A view of the parts of a log that a read needs.
pub(crate) struct LogReader<'a> {
    files: &'a OpenFiles,
    log_start: Offset,
    segments: &'a SegmentList,
    checker: BatchChecker<'a>,
    health: &'a Health,
    hints: &'a ReadHints,
    evictor: &'a Evictor,
}

impl<'a> LogReader<'a> {
    pub(in crate::log) const fn new(
        dir: &'a LogDir,
        segments: &'a SegmentList,
        epochs: &'a EpochTable,
        health: &'a Health,
        hints: &'a ReadHints,
        evictor: &'a Evictor,
    ) -> Self {
        let log_start = dir.meta().log_start;
        Self {
            files: dir.files(),
            log_start,
            segments,
            checker: BatchChecker::new(epochs, log_start),
            health,
            hints,
            evictor,
        }
    }

    /// Reads the whole log and checks every batch's CRC, contiguity and leader epoch.
    pub(crate) fn verify(&self) -> Result<(), LogError> {
        for segment in self.segments.iter() {
            let Some(from) = segment.first() else {
                continue;
            };
            let mut batches = self.checker.batches(segment, from, true);
            while batches.next()?.is_some() {}
            if batches.end() != segment.end {
                return Err(corrupt(batches.end(), "the segment is too short"));
            }
        }
        Ok(())
    }

    /// Finds the batch that contains `offset`, scanning forward from `from`. `offset` must be below
    /// the segment's end.
    fn locate(
        &self,
        segment: &Segment,
        from: Option<Boundary>,
        offset: Offset,
    ) -> Result<(Boundary, BatchHeader), LogError> {
        let missing = || corrupt(offset, "the batch is missing");
        let from = from.ok_or_else(missing)?;
        let mut max_before = from.max_before;
        let mut batches = self.checker.batches(segment, from, false);
        while let Some((position, header)) = batches.next()? {
            if batches.end() > offset {
                let boundary = Boundary {
                    offset: header.base().ok_or_else(missing)?,
                    position,
                    max_before,
                };
                return Ok((boundary, header));
            }
            max_before = max_before.max(header.max_timestamp);
        }
        Err(missing())
    }

    /// Returns the start of the batch in `segment` that contains `offset`, or `None` if it cannot
    /// be determined.
    pub(crate) fn boundary_of(&self, segment: &Segment, offset: Offset) -> Option<Boundary> {
        let from = segment.before_offset(self.files, offset);
        let (boundary, _) = self.locate(segment, from, offset).ok()?;
        Some(boundary)
    }

    /// Returns the segment's position in the list and the batch boundary at which to truncate, so
    /// that no batch contains `end` or a later offset. `end` must be below the log end.
    pub(crate) fn truncation_point(&self, end: Offset) -> Result<(usize, Boundary), LogError> {
        let (i, segment) = self
            .segments
            .find(end)
            .ok_or_else(|| corrupt(end, "the segment is missing"))?;
        let (boundary, _) = self.locate(segment, segment.before_offset(self.files, end), end)?;
        Ok((i, boundary))
    }

    /// The exclusive end of the readable offsets.
    fn readable_end(&self) -> Offset {
        self.health.readable_end(self.segments.end())
    }

    /// Checks that a read may start at `from`, and returns the end of the readable offsets.
    fn readable_from(&self, from: Offset) -> Result<Offset, LogError> {
        if from < self.log_start || from > self.segments.end() {
            return Err(LogError::OutOfRange {
                requested: from,
                start: self.log_start,
                end: self.segments.end(),
            });
        }
        let end = self.readable_end();
        if from >= end && from < self.segments.end() {
            self.health.check()?;
        }
        Ok(end)
    }

    /// See [`rivven_core_types::ReplicaLog::read`].
    pub(crate) fn read_slice(
        &self,
        from: Offset,
        limit: Offset,
        max_bytes: usize,
    ) -> Result<LogSlice, LogError> {
        let limit = limit.min(self.readable_from(from)?);
        let nothing = LogSlice {
            bytes: Bytes::new(),
            next: from,
        };
        if from >= limit {
            return Ok(nothing);
        }
        let Some((_, segment)) = self.segments.find(from) else {
            return Ok(nothing);
        };
        let nearest = self.hints.scan_start(self.files, segment, from);
        let max_bytes = max_bytes.min(MAX_READ_BYTES);
        let rest = |start: &Boundary| {
            usize::try_from(segment.length - start.position).unwrap_or(usize::MAX)
        };
        let (start, want) = match nearest {
            // A read near the segment's end takes all remaining bytes, so the first header does not
            // have to be read separately.
            Some(start) if start.offset == from && rest(&start) <= max_bytes => (start, max_bytes),
            _ => {
                let (start, first) = self.locate(segment, nearest, from)?;
                if first.end_offset().is_none_or(|end| end > limit) {
                    return Ok(nothing);
                }
                (start, max_bytes.max(first.total_bytes))
            }
        };
        let want = want.min(rest(&start));
        let mut bytes = segment.file.read_to_vec_at(want, start.position)?;
        let (length, next) = self.complete_batches(&bytes, start.offset, limit)?;
        bytes.truncate(length);
        if length < bytes.capacity() / 2 {
            // Callers limit the data queued for slow clients by length, so do not keep much spare
            // capacity.
            bytes.shrink_to_fit();
        }
        self.evictor.keep_cached(self.segments);
        let position = segment.before + start.position;
        self.hints.checked.add(position..position + length as u64);
        self.hints
            .remember(segment, next, start.position + length as u64);
        Ok(LogSlice {
            bytes: Bytes::from(bytes),
            next,
        })
    }

    /// See [`rivven_core_types::RegionReader::region`]. It checks the headers as a read does.
    pub(crate) fn region(
        &self,
        from: Offset,
        limit: Offset,
        max_bytes: usize,
    ) -> Option<LogRegion> {
        let limit = limit.min(self.readable_from(from).ok()?);
        let (_, segment) = self.segments.find(from)?;
        let mut start = self.hints.scan_start(self.files, segment, from)?;
        if segment.length - start.position < MIN_REGION_BYTES {
            return None;
        }
        if start.offset != from {
            (start, _) = self.locate(segment, Some(start), from).ok()?;
        }
        let checked = self.hints.checked.bytes_at(segment.before + start.position);
        let wanted = (segment.length - start.position).min(max_bytes.min(MAX_READ_BYTES) as u64);
        if checked.min(wanted) < MIN_REGION_BYTES {
            return None;
        }
        segment.file.write_tail().ok()?;
        let (file, most) = (
            segment.file.opened().ok()?,
            start.position + wanted.min(checked),
        );
        if !file.is_at_hand(start.position) || !file.is_at_hand(most - 1) {
            self.hints.checked.forget();
            return None;
        }
        let (mut end, mut next, mut has_transactional) = (start.position, start.offset, false);
        let mut count = 0;
        while end < most && next < limit {
            let mut head = [0; HEADER_BYTES];
            file.read_exact_at(&mut head, end).ok()?;
            let header = batch_reader::parse(&head)
                .ok()
                .filter(BatchHeader::is_dense)?;
            let after = self.checker.check(&header, next).ok()?;
            if end + header.total_bytes as u64 > most || after > limit {
                break;
            }
            (end, next, count) = (end + header.total_bytes as u64, after, count + 1);
            has_transactional |= header.is_transactional() && !header.is_control();
            if count * MIN_MEAN_BATCH_BYTES > MIN_REGION_BYTES + end - start.position {
                return None;
            }
        }
        if end - start.position < MIN_REGION_BYTES || file.linked_len().ok()?? < end {
            return None;
        }
        let file = segment.file.lend(file)?;
        let mut region =
            LogRegion::new(file, start.position..end, next, self.hints.checked.lend())?;
        region.has_transactional = has_transactional;
        self.evictor.keep_cached(self.segments);
        self.hints.remember(segment, next, end);
        Some(region)
    }

    /// See [`rivven_core_types::ReplicaLog::batch_bytes`].
    pub(crate) fn batch_bytes(&self, offset: Offset) -> Option<usize> {
        if offset >= self.readable_from(offset).ok()? {
            return None;
        }
        let (_, segment) = self.segments.find(offset)?;
        let nearest = self.hints.scan_start(self.files, segment, offset);
        let (_, header) = self.locate(segment, nearest, offset).ok()?;
        Some(header.total_bytes)
    }

    /// Returns the length of the prefix of `bytes` that consists of complete, valid batches below
    /// `limit`, and the offset after it. `bytes` must be long enough for the first batch.
    fn complete_batches(
        &self,
        bytes: &[u8],
        mut next: Offset,
        limit: Offset,
    ) -> Result<(usize, Offset), LogError> {
        let mut length = 0;
        while let Some(rest) = bytes.get(length..).filter(|rest| !rest.is_empty()) {
            let validated = self.validate_batch(rest, next);
            let (total, end) = match validated {
                Ok(Some(found)) => found,
                Ok(None) if length > 0 => break,
                Ok(None) => return Err(corrupt(next, "the batch is longer than its file")),
                // Return the valid batches before the corruption. The next read reports the error.
                Err(_) if length > 0 => break,
                Err(error) => return Err(error),
            };
            if end > limit {
                break;
            }
            length += total;
            next = end;
        }
        Ok((length, next))
    }

    /// Validates the batch at the start of `bytes`. Returns `None` if `bytes` ends inside it.
    fn validate_batch(
        &self,
        bytes: &[u8],
        expected: Offset,
    ) -> Result<Option<(usize, Offset)>, LogError> {
        if bytes.len() < HEADER_BYTES {
            return Ok(None);
        }
        let header = batch_reader::parse(bytes).map_err(|what| corrupt(expected, &what))?;
        if header.total_bytes > bytes.len() {
            return Ok(None);
        }
        let end = self.checker.check(&header, expected);
        let end = end.map_err(|what| corrupt(expected, &what))?;
        // The data may have been corrupted on disk since it was written.
        if !batch_reader::crc_matches(bytes, &header) {
            return Err(corrupt(expected, "CRC-32C mismatch"));
        }
        Ok(Some((header.total_bytes, end)))
    }

    /// See [`rivven_core_types::ReplicaLog::scan`].
    pub(crate) fn scan_headers(
        &self,
        from: Offset,
        visit: &mut dyn FnMut(&BatchHeader) -> ControlFlow<()>,
    ) -> Result<(), LogError> {
        let end = self.readable_from(from)?;
        if from >= end {
            return Ok(());
        }
        let first = self.segments.find(from).map_or(0, |(i, _)| i);
        for segment in self.segments.get(first..).unwrap_or_default() {
            let Some(start) = self
                .hints
                .scan_start(self.files, segment, from.max(segment.base))
            else {
                continue;
            };
            let mut batches = self.checker.batches(segment, start, true);
            while let Some((_, header)) = batches.next()? {
                if batches.end() > end {
                    return Ok(());
                }
                if batches.end() > from && visit(&header).is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// See [`rivven_core_types::ReplicaLog::offset_for_timestamp`].
    pub(crate) fn find_timestamp(
        &self,
        timestamp: i64,
        limit: Offset,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let limit = limit.min(self.readable_end());
        for segment in self.segments.iter() {
            if segment.max_timestamp < timestamp || segment.end <= self.log_start {
                continue;
            }
            let Some(from) = segment.before_timestamp(self.files, timestamp) else {
                continue;
            };
            let mut batches = self.checker.batches(segment, from, false);
            while let Some((position, header)) = batches.next()? {
                if header.base().is_none_or(|base| base >= limit) {
                    return Ok(None);
                }
                let is_deleted = header.record_count == 0 || batches.end() <= self.log_start;
                if header.max_timestamp < timestamp || is_deleted {
                    continue;
                }
                let found = self.find_in_batch(segment, position, &header, timestamp)?;
                if let Some(found) = found {
                    return Ok(Some(found).filter(|found| found.offset < limit));
                }
            }
        }
        Ok(None)
    }

    /// See [`rivven_core_types::ReplicaLog::max_timestamp`].
    pub(crate) fn find_max_timestamp(&self, limit: Offset) -> Result<Option<i64>, LogError> {
        let limit = limit.min(self.readable_end());
        let start = self.log_start;
        let mut max = None;
        let kept = self
            .segments
            .iter()
            .filter(|s| s.end > start && s.length > 0);
        for segment in kept.take_while(|s| s.base < limit) {
            // The index also covers records below the log start, and their timestamps must not
            // count.
            let whole = segment.base >= start;
            if whole && segment.end <= limit {
                max = max.max(Some(segment.max_timestamp));
                continue;
            }
            let near = if whole { limit } else { start };
            let Some(from) = segment.before_offset(self.files, near) else {
                continue;
            };
            if whole && from.position > 0 {
                max = max.max(Some(from.max_before));
            }
            let mut batches = self.checker.batches(segment, from, false);
            while let Some((_, header)) = batches.next()? {
                if batches.end() > limit {
                    break;
                }
                if batches.end() > start {
                    max = max.max(Some(header.max_timestamp));
                }
            }
        }
        Ok(max)
    }

    /// Finds the first record in a batch whose timestamp is at least `timestamp`. A compressed
    /// batch is not decompressed. Its first offset is returned, which is early by less than one
    /// batch.
    fn find_in_batch(
        &self,
        segment: &Segment,
        position: u64,
        header: &BatchHeader,
        timestamp: i64,
    ) -> Result<Option<TimestampedOffset>, LogError> {
        let (Some(base), Some(epoch)) = (header.base(), header.epoch()) else {
            return Ok(None);
        };
        let at = |offset, timestamp| TimestampedOffset {
            offset,
            timestamp,
            epoch,
        };
        let start = base.max(self.log_start);
        if let Some(time) = header.append_time() {
            return Ok(Some(at(start, time)));
        }
        if header.compression() != Compression::None {
            let known = if base == start && header.base_timestamp >= timestamp {
                header.base_timestamp
            } else {
                header.max_timestamp
            };
            return Ok(Some(at(start, known)));
        }
        let mut bytes = vec![0; header.total_bytes];
        segment.file.read_exact_at(&mut bytes, position)?;
        let batch = RecordBatch::split_stored(&mut Bytes::from(bytes))
            .map_err(|e| corrupt(base, &e.to_string()))?;
        for record in batch.records() {
            let record = record.map_err(|e| corrupt(base, &e.to_string()))?;
            if record.timestamp >= timestamp && record.offset >= start.get() {
                let offset = Offset::new(record.offset);
                return Ok(offset.ok().map(|offset| at(offset, record.timestamp)));
            }
        }
        Ok(None)
    }
}
