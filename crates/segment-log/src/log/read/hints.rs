//! Cached read positions, which let a sequential read continue without the index.

use std::cell::{Cell, RefCell};

use rivven_core_types::Offset;

use super::checked::Checked;
use crate::disk::open_files::OpenFiles;
use crate::log::aborted::AbortedCache;
use crate::segment::{Boundary, Segment};

/// Number of cached read positions: enough for a few followers and consumers at different offsets.
const READ_HINTS: usize = 4;

/// The positions at which the latest reads ended.
#[derive(Default)]
pub(crate) struct ReadHints {
    hints: RefCell<[Option<Hint>; READ_HINTS]>,
    next_hint: Cell<usize>,
    pub(in crate::log) checked: Checked,
    /// `None` until a read needs the aborted index.
    pub(in crate::log) aborted: RefCell<Option<Box<AbortedCache>>>,
}

/// Where an earlier read ended.
#[derive(Debug, Clone, Copy)]
struct Hint {
    segment_base: Offset,
    boundary: Boundary,
}

impl ReadHints {
    /// Returns the nearest known batch boundary in `segment` from which to scan to `offset`.
    pub(crate) fn scan_start(
        &self,
        files: &OpenFiles,
        segment: &Segment,
        offset: Offset,
    ) -> Option<Boundary> {
        let hints = self.hints.borrow();
        let here = hints.iter().flatten();
        let before =
            here.filter(|hint| hint.segment_base == segment.base && hint.boundary.offset <= offset);
        let hint = before.map(|hint| hint.boundary).max_by_key(|b| b.offset);
        if hint.is_some_and(|hint| hint.offset == offset) {
            // A sequential read: the index cannot offer a closer boundary.
            return hint;
        }
        let indexed = segment.before_offset(files, offset)?;
        Some(
            hint.filter(|hint| hint.offset > indexed.offset)
                .unwrap_or(indexed),
        )
    }

    /// Whether an earlier read ended at `offset`.
    pub(crate) fn continues_a_read(&self, segment: &Segment, offset: Offset) -> bool {
        let hints = self.hints.borrow();
        let mut all = hints.iter().flatten();
        all.any(|hint| hint.segment_base == segment.base && hint.boundary.offset == offset)
    }

    /// Caches a batch boundary for the next read that continues there.
    pub(crate) fn remember(&self, segment: &Segment, offset: Offset, position: u64) {
        // Only truncation needs `max_before` (the greatest earlier timestamp), and it takes its
        // boundary from the index, never from this cache.
        let hint = Hint {
            segment_base: segment.base,
            boundary: Boundary {
                offset,
                position,
                max_before: i64::MIN,
            },
        };
        let mut hints = self.hints.borrow_mut();
        let known = |h: &Option<Hint>| {
            h.is_some_and(|h| h.segment_base == segment.base && h.boundary.offset == offset)
        };
        if hints.iter().any(known) {
            return;
        }
        let slot = self.next_hint.get() % READ_HINTS;
        self.next_hint.set(slot + 1);
        if let Some(entry) = hints.get_mut(slot) {
            *entry = Some(hint);
        }
    }

    pub(crate) fn clear(&self) {
        *self.hints.borrow_mut() = [None; READ_HINTS];
        *self.aborted.borrow_mut() = None;
    }
}
