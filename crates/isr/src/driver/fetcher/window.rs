//! Decides when a follower pipelines its polls, and how many bytes they may bring together.

use std::time::Duration;

use crate::config::ReplicationConfig;

/// Over a shorter link, the wait between two polls costs less than further polls would.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(5);
/// A load is heavy if a round brings `fetch_max_bytes` divided by this.
const HEAVY_DIVISOR: usize = 32;
/// A poll that takes more round trips than this has queued on a full link.
const TIMELY_ROUND_TRIPS: u32 = 8;
/// It keeps the polls of a doubled window well within their deadline.
const MAX_TIMELY: Duration = Duration::from_secs(1);

/// What the polls of one round have brought.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) bytes: usize,
    pub(super) slowest: Duration,
    pub(super) round_trip: Duration,
}

/// The record bytes that may be in transit during the next round. `None` if one poll at a time serves the load.
pub(super) fn next(
    config: &ReplicationConfig,
    window: Option<usize>,
    sample: Sample,
) -> Option<usize> {
    let least = config.fetch_max_bytes.div_ceil(HEAVY_DIVISOR);
    if sample.round_trip < MIN_ROUND_TRIP || sample.bytes < least {
        return None;
    }
    if sample.slowest > MAX_TIMELY.min(sample.round_trip * TIMELY_ROUND_TRIPS) {
        return Some(window? / 2).filter(|halved| *halved >= least);
    }
    let wanted = match window {
        Some(window) => (2 * sample.bytes).clamp(window, 2 * window),
        None => 2 * sample.bytes,
    };
    Some(wanted.min(config.fetch_max_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next_kib(
        window: Option<usize>,
        kib: usize,
        slowest_ms: u64,
        round_trip_ms: u64,
    ) -> Option<usize> {
        let sample = Sample {
            bytes: kib << 10,
            slowest: Duration::from_millis(slowest_ms),
            round_trip: Duration::from_millis(round_trip_ms),
        };
        let window = window.map(|kib| kib << 10);
        next(&ReplicationConfig::default(), window, sample).map(|bytes| bytes >> 10)
    }

    #[test]
    fn only_a_heavy_load_over_a_long_link_with_room_opens_a_window() {
        assert_eq!(next_kib(None, 1024, 30, 20), Some(2048));
        assert_eq!(next_kib(None, 100, 30, 20), None);
        assert_eq!(next_kib(None, 1024, 3, 1), None);
        assert_eq!(next_kib(None, 1024, 500, 20), None);
    }

    #[test]
    fn a_window_follows_the_link_within_the_memory_of_one_fetch() {
        assert_eq!(next_kib(Some(2048), 4096, 30, 20), Some(4096));
        assert_eq!(next_kib(Some(2048), 300, 30, 20), Some(2048));
        assert_eq!(next_kib(Some(8192), 9000, 30, 20), Some(8192));
        assert_eq!(next_kib(Some(8192), 9000, 200, 20), Some(4096));
        assert_eq!(next_kib(Some(256), 1024, 200, 20), None);
        assert_eq!(next_kib(Some(8192), 100, 30, 20), None);
    }
}
