//! Checks the timestamps of a batch's records against the topic's limits (KIP-937).

use rivven_coordinator::metadata::TopicOptions;
use rivven_core_types::{BatchError, Clock as _, RecordIter, SystemClock};

use crate::broker::topic_config::{TIMESTAMP_AFTER_MAX_MS, TIMESTAMP_BEFORE_MAX_MS};

/// The timestamp of a record that has none. It passes every limit, as in Kafka.
const NO_TIMESTAMP: i64 = -1;

/// The range of a batch's timestamps, in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timestamps {
    /// The minimum, ignoring [`NO_TIMESTAMP`]. It is `i64::MAX` if no record has a timestamp.
    min: i64,
    max: i64,
}

impl Timestamps {
    /// Verifies the records and finds the range of their timestamps.
    pub(crate) fn of(records: RecordIter<'_>) -> Result<Self, BatchError> {
        let (mut min, mut max) = (i64::MAX, i64::MIN);
        for record in records {
            let timestamp = record?.timestamp;
            max = max.max(timestamp);
            if timestamp != NO_TIMESTAMP {
                min = min.min(timestamp);
            }
        }
        Ok(Self { min, max })
    }

    pub(crate) const fn max(self) -> i64 {
        self.max
    }

    /// Compares the range with the wall clock. The error names the limit that a record exceeds.
    pub(crate) fn check(self, options: &TopicOptions) -> Result<(), String> {
        let (before, after) = (
            options.timestamp_before_max_ms,
            options.timestamp_after_max_ms,
        );
        if before.is_none() && after.is_none() {
            return Ok(());
        }
        let now = SystemClock::default().wall().0;
        let exceeded = |timestamp: i64, side: &str, key: &str, limit: u64| {
            format!(
                "timestamp {timestamp} is more than {limit} ms {side} the broker's time {now} ({key})"
            )
        };
        if let Some(limit) = before.filter(|ms| self.min < now.saturating_sub_unsigned(*ms)) {
            return Err(exceeded(self.min, "before", TIMESTAMP_BEFORE_MAX_MS, limit));
        }
        if let Some(limit) = after.filter(|ms| self.max > now.saturating_add_unsigned(*ms)) {
            return Err(exceeded(self.max, "after", TIMESTAMP_AFTER_MAX_MS, limit));
        }
        Ok(())
    }
}
