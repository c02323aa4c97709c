//! What a log remembers between cleanings, and when the next one is due.

use serde::{Deserialize, Serialize};

use super::CleaningRequest;
use crate::cluster::epochs::Offset;
use crate::environment::clock::UnixMillis;

/// Maximum number of cleanings whose time is remembered for their tombstones.
const MAX_MARKS: usize = 32;

/// The durable compaction state of one replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct CompactionState {
    /// The end of the cleaned range. Every record that is superseded by one below this offset has
    /// been removed, unless it is in an undecodable batch.
    pub(super) cleaned_to: Offset,
    /// See [`ReplicaLog::tombstone_horizon`](crate::ReplicaLog::tombstone_horizon).
    horizon: Offset,
    /// The tombstones below this offset have been kept for long enough.
    expired_to: Offset,
    /// The first batch that the last cleaning could not rewrite. It may hold a value of any key, so
    /// the tombstones after it stay.
    pub(super) undecodable: Option<Offset>,
    /// Whether the last cleaning left work to the next.
    pub(super) is_unfinished: bool,
    /// The tombstones below each offset had their first cleaning by that time, in Unix
    /// milliseconds. Oldest first.
    marks: Vec<(Offset, i64)>,
}

/// The part of a log that may be cleaned now.
#[derive(Debug, Clone, Copy, Default)]
#[doc(hidden)]
pub struct CleanableRange {
    /// The offset at which it ends. It begins at the log start.
    pub end: Offset,
    /// Its size, in bytes.
    pub bytes: u64,
    /// The number of these bytes that no cleaning has covered.
    pub dirty_bytes: u64,
    /// Whether one of their records is older than `max.compaction.lag.ms`.
    pub is_overdue: bool,
}

impl CompactionState {
    /// The offset below which the log has been cleaned.
    pub const fn cleaned_to(&self) -> Offset {
        self.cleaned_to
    }

    /// See [`ReplicaLog::tombstone_horizon`](crate::ReplicaLog::tombstone_horizon).
    pub const fn horizon(&self) -> Offset {
        self.horizon
    }

    /// Raises the tombstone horizon to at least `horizon`.
    pub fn raise_horizon(&mut self, horizon: Offset) {
        self.horizon = self.horizon.max(horizon);
    }

    /// Whether a log that ends at `end` has neither dirty records nor tombstones that will expire.
    pub fn is_settled(&self, end: Offset) -> bool {
        self.cleaned_to >= end && self.marks.is_empty()
    }

    /// Records that the log is truncated at `end`. Other records may take the later offsets.
    pub fn truncate(&mut self, end: Offset) {
        self.horizon = self.horizon.min(end);
        self.make_dirty(end);
    }

    /// Makes the records from `end` on dirty again.
    pub fn make_dirty(&mut self, end: Offset) {
        self.cleaned_to = self.cleaned_to.min(end);
        self.expired_to = self.expired_to.min(end);
        self.undecodable = self.undecodable.filter(|at| *at < end);
        for (offset, _) in &mut self.marks {
            *offset = end.min(*offset);
        }
    }

    /// Returns the dirty ratio of `range` if a cleaning is due.
    pub fn due(&self, request: &CleaningRequest, range: &CleanableRange) -> Option<f64> {
        if !request.config.compact || range.bytes == 0 || range.end < self.cleaned_to {
            return None;
        }
        let ratio = range.dirty_bytes as f64 / range.bytes as f64;
        let is_urgent = range.is_overdue || self.is_unfinished || request.is_disk_short;
        let is_dirty = ratio >= request.config.min_dirty_ratio() || is_urgent;
        let limit = self.droppable_to(request);
        let has_expired = self
            .marks
            .first()
            .is_some_and(|mark| mark.0 <= limit && is_expired(mark.1, request));
        (range.dirty_bytes > 0 && is_dirty || has_expired).then_some(ratio)
    }

    /// The offset below which a cleaning may drop tombstones.
    pub(super) fn droppable_to(&self, request: &CleaningRequest) -> Offset {
        let expired = self.marks.iter().take_while(|m| is_expired(m.1, request));
        let expired_to = expired.fold(self.expired_to, |to, mark| to.max(mark.0));
        expired_to
            .min(self.cleaned_to)
            .min(request.tombstone_limit)
            .min(self.undecodable.unwrap_or(Offset::MAX))
    }

    /// Records that a cleaning has dropped the tombstones below `dropped_to`, and was the first for
    /// some tombstones below `kept_to`.
    pub(super) fn note_tombstones(
        &mut self,
        dropped_to: Offset,
        kept_to: Option<Offset>,
        now: UnixMillis,
    ) {
        self.expired_to = self.expired_to.max(dropped_to);
        self.marks.retain(|(offset, _)| *offset > dropped_to);
        self.marks.extend(kept_to.map(|offset| (offset, now.0)));
        if self.marks.len() > MAX_MARKS {
            // The tombstones of a removed mark have to wait for the next mark, so merge the two
            // marks that are closest in time.
            let wait = |i: &usize| self.marks[i + 1].1.saturating_sub(self.marks[*i].1);
            let closest = (0..self.marks.len() - 1).min_by_key(wait);
            let _merged = self.marks.remove(closest.unwrap_or(0));
        }
    }
}

fn is_expired(cleaned_at: i64, request: &CleaningRequest) -> bool {
    cleaned_at.saturating_add_unsigned(request.config.delete_retention_ms) <= request.now.0
}
