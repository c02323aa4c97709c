//! Retention: decides which whole segments are deleted from the start of the log, by age and by
//! size.

use rivven_core_types::{BatchHeader, LogConfig, LogError, Offset, UnixMillis};
use serde::{Deserialize, Serialize};

use crate::log::read::batches::BatchChecker;
use crate::segment::Segment;
use crate::segment::age::{is_implausible, is_older, is_undated};
use crate::segment::list::SegmentList;

/// An append closes a segment because of its timestamps only once the segment exceeds this size and
/// `MIN_SPAN_MS`, so that a backfill creates no tiny segments. The periodic check closes smaller
/// segments.
const MIN_SPAN_BYTES: u64 = 256 << 10;
const MIN_SPAN_MS: u64 = 30_000;

/// The time span that the active segment covers, tracked during an append. Without it, a replica
/// that catches up would put old and new records into one segment, and keep the old ones as long as
/// the new ones.
pub(super) struct Span {
    max_ms: u64,
    first_timestamp: i64,
    bytes: u64,
}

impl Span {
    pub(super) fn ends_before(&self, batch: &BatchHeader) -> bool {
        let time = UnixMillis(batch.max_timestamp);
        self.bytes >= MIN_SPAN_BYTES && is_older(self.first_timestamp, self.max_ms, time)
    }

    pub(super) const fn add(&mut self, batch: &BatchHeader) {
        if batch.record_count > 0 && self.first_timestamp == i64::MIN {
            self.first_timestamp = batch.max_timestamp;
        }
        self.bytes += batch.total_bytes as u64;
    }
}

/// A topic's retention settings, and the rules that apply them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Retention {
    config: LogConfig,
}

impl Retention {
    pub(super) const fn new(config: LogConfig) -> Self {
        Self { config }
    }

    pub(super) const fn segment_ms(&self) -> u64 {
        self.config.segment_ms
    }

    /// The span of the active segment, or of a new one.
    pub(super) fn span(&self, active: Option<&Segment>) -> Span {
        let max_ms = self.config.segment_ms.max(MIN_SPAN_MS);
        Span {
            max_ms: self.config.retention_ms.map_or(u64::MAX, |_| max_ms),
            first_timestamp: active.map_or(i64::MIN, |segment| segment.first_timestamp),
            bytes: active.map_or(0, |segment| segment.length),
        }
    }

    /// The time until which retention has nothing to do, provided that the log does not change.
    pub(super) fn retention_deadline(
        &self,
        segments: &SegmentList,
        log_start: Offset,
    ) -> UnixMillis {
        let (always, end) = (UnixMillis(i64::MIN), segments.end());
        let start = self.retained_start(segments, log_start, always, end);
        if self.should_roll(segments, always, end) || start > log_start {
            return always;
        }
        let oldest = segments.iter().filter_map(earliest_age).min();
        let expires = oldest.zip(self.config.retention_ms);
        UnixMillis(expires.map_or(i64::MAX, |(at, keep)| at.saturating_add_unsigned(keep)))
    }

    /// Records the last write time, and searches for batches without a usable timestamp, in
    /// segments whose greatest timestamp alone does not give their age. It covers the active
    /// segment and the segments that may expire now.
    pub(super) fn determine_ages(
        &self,
        segments: &mut [Segment],
        checker: BatchChecker<'_>,
        now: UnixMillis,
        limit: Offset,
    ) {
        if let Some(active) = segments.last_mut()
            && is_implausible(active.first_timestamp, now)
        {
            active.record_arrival(Some(now));
        }
        let Some(keep) = self.config.retention_ms else {
            return;
        };
        let mut has_scanned = false;
        for segment in segments {
            let looks_expired = is_older(segment.max_timestamp, keep, now);
            if segment.end > limit || !(looks_expired || is_implausible(segment.max_timestamp, now))
            {
                return;
            }
            if !looks_expired || segment.age.has_undated_batch != Some(false) {
                segment.record_arrival(Some(now));
            }
            let is_unknown = segment.age.has_undated_batch.is_none();
            if looks_expired && is_unknown && !self.has_expired(segment, now) {
                // Read the batch headers of at most one segment per call. The age of an unreadable
                // segment counts from its last write.
                if std::mem::replace(&mut has_scanned, true) {
                    return;
                }
                let found = find_undated_batch(checker, segment).unwrap_or(true);
                segment.age.has_undated_batch = Some(found);
            }
            if !self.has_expired(segment, now) {
                return;
            }
        }
    }

    /// Whether the active segment should be rolled: its records span more than `segment_ms`, or all
    /// of them have expired. Old timestamps alone do not roll it, because a topic may be backfilled
    /// with old records.
    pub(super) fn should_roll(&self, segments: &[Segment], now: UnixMillis, limit: Offset) -> bool {
        let Some(active) = segments.last() else {
            return false;
        };
        let (span, newest) = (self.config.segment_ms, UnixMillis(active.max_timestamp));
        active.length > 0
            && (is_older(active.first_timestamp, span, newest)
                || active.age.arrivals_span(span)
                || active.end <= limit && self.has_expired(active, now))
    }

    fn has_expired(&self, segment: &Segment, now: UnixMillis) -> bool {
        let Some(keep) = self.config.retention_ms else {
            return false;
        };
        let by_arrival = || segment.arrival().is_some_and(|at| is_older(at, keep, now));
        if is_implausible(segment.max_timestamp, now) {
            return by_arrival();
        }
        is_older(segment.max_timestamp, keep, now)
            && (segment.age.has_undated_batch == Some(false) || by_arrival())
    }

    /// The start offset of the first retained segment.
    pub(super) fn retained_start(
        &self,
        segments: &SegmentList,
        log_start: Offset,
        now: UnixMillis,
        limit: Offset,
    ) -> Offset {
        let mut start = log_start;
        let mut bytes = segments.size();
        let closed = segments.len().saturating_sub(1);
        for segment in segments.iter().take(closed) {
            let rest = bytes.saturating_sub(segment.length);
            let too_long = self.config.retention_bytes.is_some_and(|max| rest >= max);
            if segment.end > limit || !(too_long || self.has_expired(segment, now)) {
                break;
            }
            bytes = rest;
            start = start.max(segment.end);
        }
        start
    }

    /// Records when the oldest segment was last written. Retention needs that time to detect record
    /// timestamps that are in the future.
    pub(super) fn record_oldest_arrival(&self, segments: &mut [Segment]) {
        if self.config.retention_ms.is_some()
            && let Some(oldest) = segments.first_mut()
        {
            oldest.record_arrival(None);
        }
    }
}

/// Whether any batch of the segment [lacks a usable maximum timestamp](is_undated). Reads all its
/// batch headers.
fn find_undated_batch(checker: BatchChecker<'_>, segment: &Segment) -> Result<bool, LogError> {
    let Some(from) = segment.first() else {
        return Ok(false);
    };
    let mut batches = checker.batches(segment, from, false);
    while let Some((_, header)) = batches.next()? {
        if is_undated(&header) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The earliest time from which the segment's age may count; `None` if it is empty.
fn earliest_age(segment: &Segment) -> Option<i64> {
    let newest = segment.max_timestamp;
    (segment.length > 0).then(|| match segment.arrival() {
        Some(arrival) if newest < 0 || segment.age.has_undated_batch == Some(true) => arrival,
        Some(arrival) => newest.min(arrival),
        None => newest,
    })
}
