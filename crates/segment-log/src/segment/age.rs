//! The age of a segment.
//!
//! Record timestamps come from clients, so they may be missing or wrong. A segment's age counts
//! from its greatest timestamp if that is plausible. Otherwise it counts from the arrival of its
//! last batch, which is the file's modification time. A cleaning carries that time over to the file
//! that it writes.

use rivven_core_types::{BatchHeader, UnixMillis};
use serde::{Deserialize, Serialize};

/// A segment's age information other than its timestamps. Kept in memory only.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct SegmentAge {
    /// Whether a batch has no usable greatest timestamp. `None` if some batches have not been read,
    /// because the segment was opened from its index.
    pub(crate) has_undated_batch: Option<bool>,
    arrival: Option<Arrival>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Arrival {
    /// The first write time that was recorded for this segment, in Unix milliseconds. `last` is the
    /// latest.
    first: i64,
    last: i64,
    /// The segment's length when `last` was recorded.
    length: u64,
}

/// Whether the header's maximum timestamp is missing or below its base timestamp. Sarama up to 1.45
/// writes -1 there, and logs written by earlier releases store such headers unchanged. Compaction
/// computes the maximum of the records that it keeps, which may well be below the base timestamp.
pub(crate) const fn is_undated(header: &BatchHeader) -> bool {
    let is_below_base = header.is_dense() && header.max_timestamp < header.base_timestamp;
    header.record_count > 0 && (header.max_timestamp < 0 || is_below_base)
}

/// Whether `timestamp` is missing or lies in the future.
pub(crate) const fn is_implausible(timestamp: i64, now: UnixMillis) -> bool {
    timestamp < 0 || timestamp > now.0
}

/// Whether `time` is more than `age_ms` before `now`. Returns `false` for a missing (negative)
/// time.
pub(crate) fn is_older(time: i64, age_ms: u64, now: UnixMillis) -> bool {
    let age = now.0.saturating_sub(time);
    time >= 0 && u64::try_from(age).is_ok_and(|age| age > age_ms)
}

impl SegmentAge {
    pub(crate) const EMPTY: Self = Self {
        has_undated_batch: Some(false),
        arrival: None,
    };

    /// When the last batch arrived, if that was recorded at this `length` of the segment.
    pub(crate) fn arrival(&self, length: u64) -> Option<i64> {
        let current = self.arrival.filter(|arrival| arrival.length == length);
        current.map(|arrival| arrival.last)
    }

    /// The first write time that was recorded for the segment.
    pub(crate) fn first_arrival(&self) -> Option<i64> {
        self.arrival.map(|arrival| arrival.first)
    }

    /// Records that the segment reached `length` at `time`.
    pub(crate) fn record_arrival(&mut self, length: u64, time: UnixMillis) {
        self.arrival = Some(Arrival {
            first: self.arrival.map_or(time.0, |arrival| arrival.first),
            last: time.0,
            length,
        });
    }

    /// Forgets the last arrival if it lies beyond `length`. Later batches may bring the segment to its old length again.
    pub(crate) const fn truncate(&mut self, length: u64) {
        if let Some(arrival) = &mut self.arrival
            && arrival.length > length
        {
            arrival.length = 0;
        }
    }

    /// Whether batches have kept arriving for more than `span_ms`.
    pub(crate) fn arrivals_span(&self, span_ms: u64) -> bool {
        self.arrival
            .is_some_and(|arrival| is_older(arrival.first, span_ms, UnixMillis(arrival.last)))
    }
}
