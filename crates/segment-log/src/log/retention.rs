//! Retention: deletes whole segments from the start of the log, by age and by size.

use rivven_core_types::{Durability, LogConfig, LogError, Offset, UnixMillis};

use crate::disk::open_files::lacks_descriptor;
use crate::log::SegmentLog;
use crate::segment::Segment;
use crate::segment::age::{is_implausible, is_older};

impl SegmentLog {
    /// See [`rivven_core_types::ReplicaLog::configure`].
    pub(crate) fn take_config(
        &mut self,
        config: &LogConfig,
        durability: Durability,
    ) -> Result<(), LogError> {
        self.alive()?;
        self.config.segment_bytes = config.segment_bytes;
        self.keeping = *config;
        let lazy = match durability {
            Durability::Replicated => true,
            // Keep the flag while there are unflushed records that an unclean shutdown could lose.
            Durability::Fsync => self.meta.lazy && self.durable_end < self.end(),
        };
        if lazy == self.meta.lazy {
            return Ok(());
        }
        let meta = crate::state_files::meta::Meta { lazy, ..self.meta };
        let saved = self.save_meta(&meta);
        let readable = self.end();
        self.guard(saved, readable)?;
        self.meta = meta;
        Ok(())
    }

    /// See [`rivven_core_types::ReplicaLog::apply_retention`].
    pub(crate) fn retain(&mut self, now: UnixMillis, limit: Offset) -> Result<(), LogError> {
        self.alive()?;
        let limit = limit.min(self.durable_end);
        self.determine_ages(now, limit);
        if self
            .segments
            .last()
            .is_some_and(|active| self.is_due(active, now, limit))
        {
            self.roll()?;
        }
        let start = self.first_kept(now, limit);
        if start > self.meta.log_start {
            self.drop_below(start)?;
        }
        Ok(())
    }

    /// The time until which retention has nothing to do, provided that the log does not change.
    pub(crate) fn kept_until(&self) -> UnixMillis {
        let (always, end) = (UnixMillis(i64::MIN), self.end());
        let rolls = self
            .segments
            .last()
            .is_some_and(|active| self.is_due(active, always, end));
        if rolls || self.first_kept(always, end) > self.meta.log_start {
            return always;
        }
        let oldest = self.segments.iter().filter_map(earliest_age).min();
        let expires = oldest.zip(self.keeping.retention_ms);
        UnixMillis(expires.map_or(i64::MAX, |(at, keep)| at.saturating_add_unsigned(keep)))
    }

    /// Determines the age of segments whose timestamps are not sufficient. It covers the active
    /// segment and the segments that may expire now.
    fn determine_ages(&mut self, now: UnixMillis, limit: Offset) {
        if let Some(active) = self.segments.last_mut()
            && is_implausible(active.first_timestamp, now)
        {
            active.record_arrival(Some(now));
        }
        let Some(keep) = self.keeping.retention_ms else {
            return;
        };
        let mut has_scanned = false;
        for index in 0..self.segments.len() {
            let segment = &mut self.segments[index];
            let looks_expired = is_older(segment.max_timestamp, keep, now);
            if segment.end > limit || !(looks_expired || is_implausible(segment.max_timestamp, now))
            {
                return;
            }
            if !looks_expired || segment.age.has_undated_batch != Some(false) {
                segment.record_arrival(Some(now));
            }
            let segment = &self.segments[index];
            let is_unknown = segment.age.has_undated_batch.is_none();
            if looks_expired && is_unknown && !self.has_expired(segment, now) {
                // At most one segment is read per round. One that cannot be read ages by its arrival.
                if std::mem::replace(&mut has_scanned, true) {
                    return;
                }
                let found = self.find_undated_batch(segment).unwrap_or(true);
                self.segments[index].age.has_undated_batch = Some(found);
            }
            if !self.has_expired(&self.segments[index], now) {
                return;
            }
        }
    }

    /// Whether the active segment should be rolled: its records span more than `segment_ms`, or all
    /// of them have expired. Old timestamps alone do not roll it, because a topic may be backfilled
    /// with old records.
    fn is_due(&self, active: &Segment, now: UnixMillis, limit: Offset) -> bool {
        let (span, newest) = (self.keeping.segment_ms, UnixMillis(active.max_timestamp));
        active.length > 0
            && (is_older(active.first_timestamp, span, newest)
                || active.age.arrivals_span(span)
                || active.end <= limit && self.has_expired(active, now))
    }

    fn has_expired(&self, segment: &Segment, now: UnixMillis) -> bool {
        let Some(keep) = self.keeping.retention_ms else {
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
    fn first_kept(&self, now: UnixMillis, limit: Offset) -> Offset {
        let mut start = self.meta.log_start;
        let mut bytes = self.size();
        let closed = self.segments.len().saturating_sub(1);
        for segment in self.segments.iter().take(closed) {
            let rest = bytes.saturating_sub(segment.length);
            let too_long = self
                .keeping
                .retention_bytes
                .is_some_and(|most| rest >= most);
            if segment.end > limit || !(too_long || self.has_expired(segment, now)) {
                break;
            }
            bytes = rest;
            start = start.max(segment.end);
        }
        start
    }

    /// Closes the active segment and starts a new one. The new file's directory entry becomes
    /// durable with the next flush.
    pub(crate) fn roll(&mut self) -> Result<(), LogError> {
        let created = match Segment::create(&self.open_files, &self.dir, self.end()) {
            Err(error) if lacks_descriptor(&error) => return Err(LogError::NoDescriptor(error)),
            created => created,
        };
        let readable = self.end();
        let next = self.guard(created, readable)?;
        self.begin_segment(next);
        Ok(())
    }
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
