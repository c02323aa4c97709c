//! Read-ahead. Data that is not in the page cache is loaded on another thread before it is read.
//! The thread that serves a partition also serves others, and a consumer of old records must not
//! delay their writes. The CRCs are checked there too, so that the records can be sent without a copy.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rivven_core_types::{Offset, ReadAheadJob, VfsFile};

use crate::disk::open_files::{OpenFiles, PooledFile};
use crate::log::read::hints::ReadHints;
use crate::log::read::reader::MIN_MEAN_BATCH_BYTES;
use crate::segment::batch_reader::BatchReader;
use crate::segment::index::SegmentIndex;
use crate::segment::list::SegmentList;

/// This many bytes at the end of a log are assumed to be in the page cache. Almost all reads are
/// there.
const JUST_WRITTEN_BYTES: u64 = 1 << 20;
/// Bytes read at a time.
const STEP_BYTES: usize = 256 << 10;
/// A job for a sequential reader also loads this many further reads, up to [`MAX_FURTHER_BYTES`].
const FURTHER_READS: usize = 7;
const MAX_FURTHER_BYTES: usize = 7 << 20;

/// See [`rivven_core_types::ReplicaLog::read_ahead`].
pub(crate) fn job(
    files: &OpenFiles,
    segments: &SegmentList,
    hints: &ReadHints,
    from: Offset,
    max_bytes: usize,
) -> Option<ReadAheadJob> {
    let (i, segment) = segments.find(from)?;
    let is_active = i + 1 == segments.len();
    // The position of the batch that contains `from`, or of one shortly before it, if finding it
    // needs no index file.
    let is_seek = from > segment.base && !hints.continues_a_read(segment, from);
    let known = if is_seek && segment.needs_index_file(from) {
        None
    } else {
        hints
            .scan_start(files, segment, from)
            .map(|start| start.position)
    };
    if let Some(start) = known {
        if is_active && segment.length - start <= JUST_WRITTEN_BYTES {
            return None;
        }
        if is_cached(&segment.file, segment.length, start, max_bytes) {
            return None;
        }
        hints.checked.forget();
    }
    let (file, length) = (Arc::clone(&segment.file), segment.length);
    let (files, is_stale) = (files.clone(), hints.checked.stale_flag());
    let (before, report) = (segment.before, hints.checked.new_report());
    let further = match hints.continues_a_read(segment, from) {
        true => max_bytes
            .saturating_mul(FURTHER_READS)
            .min(MAX_FURTHER_BYTES),
        false => 0,
    };
    Some(Box::new(move || {
        let start = known.or_else(|| indexed_start(&files, file.path(), from));
        let start = start.unwrap_or(0);
        if known.is_some() || !is_cached(&file, length, start, max_bytes) {
            is_stale.store(true, Ordering::Release);
            let end = length.min(start.saturating_add(max_bytes.saturating_add(further) as u64));
            let checked = check(&file, length, start..end);
            report.get_or_init(|| before + start..before + checked);
            // The actual read will report the same error.
            let _failed = touch(&file, checked..end);
        }
    }))
}

/// Whether both ends of a read in a file of `length` bytes are in the page cache.
fn is_cached(file: &PooledFile, length: u64, start: u64, max_bytes: usize) -> bool {
    let end = length.min(start.saturating_add(max_bytes as u64));
    file.is_at_hand(start) && file.is_at_hand(end.saturating_sub(1))
}

fn indexed_start(files: &OpenFiles, segment: &Path, from: Offset) -> Option<u64> {
    let load = |vfs: &dyn rivven_core_types::Vfs| SegmentIndex::load(vfs, segment);
    let index = files.with_descriptors(load).ok().flatten()?;
    let after = index.entries.partition_point(|e| e.offset <= from);
    let entry = index.entries.get(after.saturating_sub(1))?;
    Some(entry.position)
}

/// Checks the CRCs of the batches that start in `bytes`, and returns the end of the valid ones. It
/// stops early at batches that are too small for a region.
fn check(file: &PooledFile, length: u64, bytes: Range<u64>) -> u64 {
    const SAMPLE: u64 = 16;
    let (mut reader, mut at, mut count) = (BatchReader::new(file, length, 0), bytes.start, 0);
    while at < bytes.end
        && (count < SAMPLE || count * MIN_MEAN_BATCH_BYTES <= at - bytes.start)
        && let Ok(Ok(Some(header))) = reader.batch(at, true)
    {
        (at, count) = (at + header.total_bytes as u64, count + 1);
    }
    at
}

/// Reads bytes and discards them, to load them into the page cache.
fn touch(file: &PooledFile, Range { start: mut at, end }: Range<u64>) -> std::io::Result<()> {
    let file = file.opened()?;
    let length = usize::try_from(end.saturating_sub(at)).unwrap_or(usize::MAX);
    let mut buffer = vec![0; length.min(STEP_BYTES)];
    while at < end {
        match file.read_at(&mut buffer, at)? {
            0 => break,
            read => at += read as u64,
        }
    }
    Ok(())
}
