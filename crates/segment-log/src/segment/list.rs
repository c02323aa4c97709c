//! The segments of one log.

use std::ops::{Deref, DerefMut, Range};

use rivven_core_types::Offset;

use crate::segment::{Boundary, Segment};

/// A log's segments in offset order. The list is never empty, and the last segment is the active
/// one. A byte position in the log is a segment's [`Segment::before`] plus the position in its
/// file.
pub(crate) struct SegmentList(Vec<Segment>);

impl SegmentList {
    pub(crate) fn new(mut segments: Vec<Segment>) -> Self {
        // Most logs have a single segment.
        segments.shrink_to_fit();
        Self(segments)
    }

    /// The log end offset.
    pub(crate) fn end(&self) -> Offset {
        self.last().map_or(Offset::ZERO, |s| s.end)
    }

    /// The byte position of the log end.
    pub(crate) fn end_position(&self) -> u64 {
        self.last().map_or(0, |s| s.before + s.length)
    }

    /// Total size of the complete batches in all segments, in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.end_position() - self.first().map_or(0, |s| s.before)
    }

    /// Returns the segment that holds `offset`, with its position in the list. `offset` must be
    /// below the log end.
    pub(crate) fn find(&self, offset: Offset) -> Option<(usize, &Segment)> {
        let i = self.partition_point(|s| s.end <= offset);
        self.get(i).map(|segment| (i, segment))
    }

    /// Makes `segment` the active segment.
    pub(crate) fn push(&mut self, mut segment: Segment) {
        segment.before = self.end_position();
        self.0.push(segment);
    }

    /// Drops everything from `boundary` of segment `i` on.
    pub(crate) fn truncate(&mut self, i: usize, boundary: Boundary) {
        self.0.truncate(i + 1);
        if let Some(segment) = self.last_mut() {
            segment.truncate(boundary.position, boundary.offset, boundary.max_before);
        }
    }

    /// Puts `cleaned` in the place of the closed segments `range`, and moves the byte positions of
    /// the later ones. Returns the function that converts an earlier byte position in the log. One
    /// inside the replaced segments moves to their start.
    pub(crate) fn replace(
        &mut self,
        range: Range<usize>,
        mut cleaned: Segment,
    ) -> impl Fn(u64) -> u64 + use<> {
        let (start, old_end) = (self[range.start].before, self[range.end].before);
        let new_end = start + cleaned.length;
        let moved = move |at: u64| {
            at.checked_sub(old_end)
                .map_or_else(|| at.min(start), |n| new_end + n)
        };
        for later in &mut self.0[range.end..] {
            later.before = moved(later.before);
        }
        cleaned.before = start;
        drop(self.0.splice(range, [cleaned]));
        moved
    }

    /// Takes out the closed segments that are entirely below `start`.
    pub(crate) fn drain_below(&mut self, start: Offset) -> std::vec::Drain<'_, Segment> {
        let closed = self.iter().take(self.len().saturating_sub(1));
        let count = closed.take_while(|s| s.end <= start).count();
        self.0.drain(..count)
    }
}

impl Deref for SegmentList {
    type Target = [Segment];

    fn deref(&self) -> &[Segment] {
        &self.0
    }
}

impl DerefMut for SegmentList {
    fn deref_mut(&mut self) -> &mut [Segment] {
        &mut self.0
    }
}
