//! Read-ahead. Data that is not in the page cache is loaded on another thread before it is read.
//! The thread that serves a partition also serves others, and a consumer of old records must not
//! delay their writes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rivven_core_types::{Offset, ReadAheadJob, VfsFile};

use crate::disk::open_files::{OpenFiles, PooledFile};
use crate::log::read::hints::ReadHints;
use crate::segment::index::SegmentIndex;
use crate::segment::list::SegmentList;

/// This many bytes at the end of a log are assumed to be in the page cache. Almost all reads are
/// there.
const JUST_WRITTEN_BYTES: u64 = 1 << 20;
/// Bytes read at a time.
const STEP_BYTES: usize = 1 << 20;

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
    Some(Box::new(move || {
        let start = known.or_else(|| indexed_start(&files, file.path(), from));
        let start = start.unwrap_or(0);
        if known.is_some() || !is_cached(&file, length, start, max_bytes) {
            is_stale.store(true, Ordering::Release);
            // The actual read will report the same error.
            let _failed = touch(&file, start, max_bytes);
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

/// Reads `length` bytes and discards them, to load them into the page cache.
fn touch(file: &PooledFile, start: u64, length: usize) -> std::io::Result<()> {
    let file = file.opened()?;
    let mut buffer = vec![0; length.min(STEP_BYTES)];
    let end = start + length as u64;
    let mut at = start;
    while at < end {
        match file.read_at(&mut buffer, at)? {
            0 => break,
            read => at += read as u64,
        }
    }
    Ok(())
}
