//! Decides when a follower pipelines its polls, and how many bytes they may bring together.

use std::time::Duration;

use crate::config::ReplicationConfig;

/// Over a shorter link, the wait between two polls costs less than further polls would.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(5);
/// A load is heavy if a round brings `fetch_max_bytes` divided by this.
const HEAVY_DIVISOR: usize = 32;
/// A poll that takes this long has met a slow link.
pub(super) const LATE: Duration = Duration::from_secs(1);
/// An ordinary poll that takes more round trips than this has nearly filled the link by itself.
const BUSY_ROUND_TRIPS: u32 = 8;
/// The window is what the link delivers in this many round trips. It thus grows until the link is full.
const WINDOW_ROUND_TRIPS: u128 = 2;

/// What the polls of one round have brought.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) bytes: usize,
    pub(super) took: Duration,
    pub(super) round_trip: Duration,
}

impl Sample {
    fn is_heavy_and_far(self, config: &ReplicationConfig) -> bool {
        self.round_trip >= MIN_ROUND_TRIP && self.bytes >= least(config)
    }
}

/// The smallest window.
pub(super) const fn least(config: &ReplicationConfig) -> usize {
    config.fetch_max_bytes.div_ceil(HEAVY_DIVISOR)
}

/// The record bytes that may be in transit after an ordinary poll. `None` if one poll at a time serves the load.
pub(super) fn first(config: &ReplicationConfig, sample: Sample) -> Option<usize> {
    let is_link_busy = sample.took > LATE.min(sample.round_trip * BUSY_ROUND_TRIPS);
    if is_link_busy || !sample.is_heavy_and_far(config) {
        return None;
    }
    Some((2 * sample.bytes).min(config.fetch_max_bytes))
}

/// Like [`first`], after a round of pipelined polls.
pub(super) fn next(config: &ReplicationConfig, window: usize, sample: Sample) -> Option<usize> {
    if !sample.is_heavy_and_far(config) {
        return None;
    }
    let per_round_trip =
        sample.bytes as u128 * sample.round_trip.as_micros() / sample.took.as_micros().max(1);
    let wanted = usize::try_from(WINDOW_ROUND_TRIPS * per_round_trip).unwrap_or(usize::MAX);
    let gradual = wanted.clamp(window / 2, 2 * window);
    Some(gradual.clamp(least(config), config.fetch_max_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(kib: usize, took_ms: u64, round_trip_ms: u64) -> Sample {
        Sample {
            bytes: kib << 10,
            took: Duration::from_millis(took_ms),
            round_trip: Duration::from_millis(round_trip_ms),
        }
    }

    #[test]
    fn only_a_heavy_load_over_a_long_link_with_room_opens_a_window() {
        let first = |sample| first(&ReplicationConfig::default(), sample);
        assert_eq!(first(sample(1024, 30, 20)), Some(2 << 20));
        assert_eq!(first(sample(100, 30, 20)), None);
        assert_eq!(first(sample(1024, 3, 1)), None);
        assert_eq!(first(sample(1024, 500, 20)), None);
    }

    #[test]
    fn a_window_follows_the_link_within_the_memory_of_one_fetch() {
        let config = ReplicationConfig::default();
        let next_kib = |kib: usize, sample| next(&config, kib << 10, sample).map(|it| it >> 10);
        assert_eq!(next_kib(2048, sample(3000, 40, 20)), Some(3000));
        assert_eq!(next_kib(2048, sample(4096, 80, 20)), Some(2048));
        assert_eq!(next_kib(8192, sample(9000, 40, 20)), Some(8192));
        assert_eq!(next_kib(8192, sample(9000, 900, 20)), Some(4096));
        assert_eq!(next_kib(256, sample(1024, 900, 20)), Some(256));
        assert_eq!(next_kib(8192, sample(100, 40, 20)), None);
    }
}
