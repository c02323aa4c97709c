//! Adapts the size of a follower's fetches to its link.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::CALL_SLACK;
use crate::config::ReplicationConfig;

/// A partition's share of a fetch over a short link.
const FIRST_PARTITION_BYTES: usize = 1 << 20;
/// The link idles for one round trip per fetch, so a large fetch should take this many.
const ROUND_TRIPS: u32 = 8;
const MAX_FETCH_TIME: Duration = Duration::from_secs(1);
/// The factor by which the fetch size shrinks after a fetch came close to its deadline.
const SHRINK_FACTOR: usize = 8;

pub(crate) fn first_partition_bytes(config: &ReplicationConfig) -> usize {
    config.fetch_partition_max_bytes.min(FIRST_PARTITION_BYTES)
}

/// The time of the fastest fetch from one leader, in microseconds. Its fetchers share it, because one that begins under a
/// heavy load never sees an empty link.
#[derive(Debug)]
pub(super) struct RoundTrip(AtomicU64);

impl RoundTrip {
    const UNKNOWN: u64 = u64::MAX;

    pub(super) const fn new() -> Self {
        Self(AtomicU64::new(Self::UNKNOWN))
    }

    pub(super) fn note(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(Self::UNKNOWN);
        self.0.fetch_min(micros, Ordering::Relaxed);
    }

    /// After a failure, the leader may be reached over another path.
    pub(super) fn forget(&self) {
        self.0.store(Self::UNKNOWN, Ordering::Relaxed);
    }

    /// Zero while it is unknown.
    pub(super) fn get(&self) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            Self::UNKNOWN => Duration::ZERO,
            micros => Duration::from_micros(micros),
        }
    }
}

/// The record bytes to request.
#[derive(Debug, Clone, Copy)]
pub(super) struct FetchSize {
    pub(super) total: usize,
    pub(super) per_partition: usize,
}

impl FetchSize {
    pub(super) fn new(config: &ReplicationConfig) -> Self {
        Self {
            total: config.fetch_max_bytes,
            per_partition: first_partition_bytes(config),
        }
    }

    /// Learns from a fetch that has brought `received` bytes.
    pub(super) fn adapt(
        &mut self,
        config: &ReplicationConfig,
        received: usize,
        took: Duration,
        round_trip: Duration,
    ) {
        let most = config.fetch_max_bytes;
        // A response that cannot arrive before its deadline would otherwise be requested again forever.
        if took >= config.fetch_max_wait + CALL_SLACK / 2 {
            self.total =
                (self.total / SHRINK_FACTOR).max(most.div_ceil(SHRINK_FACTOR * SHRINK_FACTOR));
        } else if took < config.fetch_max_wait + CALL_SLACK / 8 {
            self.total = (self.total * 2).min(most);
        }

        if received < self.per_partition / 2 {
            return;
        }
        let target = MAX_FETCH_TIME.min(round_trip * ROUND_TRIPS);
        let has_room = received <= self.total - self.total / 4;
        if took < target && has_room {
            self.per_partition = (self.per_partition * 2).min(config.fetch_partition_max_bytes);
        } else if took > 2 * target {
            self.per_partition = (self.per_partition / 2).max(first_partition_bytes(config));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A partition's share in MiB, after some full fetches.
    fn settle(size: &mut FetchSize, partitions: usize, round_trip_us: u64, mb_per_s: u64) -> usize {
        let round_trip = Duration::from_micros(round_trip_us);
        for _ in 0..10 {
            let bytes = size.total.min(partitions * size.per_partition);
            let took = round_trip + Duration::from_micros(bytes as u64 / mb_per_s);
            size.adapt(&ReplicationConfig::default(), bytes, took, round_trip);
        }
        size.per_partition >> 20
    }

    #[test]
    fn a_partitions_share_grows_only_while_round_trips_limit_it() {
        let size = &mut FetchSize::new(&ReplicationConfig::default());
        assert_eq!(settle(size, 1, 100, 1000), 1);
        assert_eq!(settle(size, 1, 20_000, 1), 1);
        assert_eq!(settle(size, 8, 20_000, 200), 1);
        assert_eq!(settle(size, 1, 20_000, 200), 8);
        assert_eq!(settle(size, 1, 20_000, 2), 1);
    }
}
