//! The node's quotas for replicas that are catching up (KIP-73): one for what it sends as a leader,
//! and one for what it fetches as a follower. All shards share them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rivven_core_types::MonoTime;

use super::token_bucket::TokenBucket;
use crate::config::ReplicationConfig;

/// A replication quota in bytes per second. Without a configured rate it is unlimited.
#[derive(Debug)]
pub(crate) struct Throttle {
    side: &'static str,
    /// The rate, or 0 without one. It lets an unthrottled fetch skip the lock.
    rate: AtomicU64,
    bucket: Mutex<TokenBucket>,
}

/// A node's replication quotas as a leader and as a follower.
#[derive(Debug)]
pub(crate) struct Throttles {
    pub(crate) leader: Throttle,
    pub(crate) follower: Throttle,
}

impl Throttles {
    pub(crate) fn new(config: &ReplicationConfig) -> Self {
        let of = |side, rate: Option<u64>| Throttle {
            side,
            rate: AtomicU64::new(rate.unwrap_or(0)),
            bucket: Mutex::new(TokenBucket::new(rate.unwrap_or(1))),
        };
        Self {
            leader: of("leader", config.leader_throttled_bytes_per_second),
            follower: of("follower", config.follower_throttled_bytes_per_second),
        }
    }
}

impl Throttle {
    fn bucket(&self) -> Option<MutexGuard<'_, TokenBucket>> {
        self.is_set()
            .then(|| self.bucket.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets or removes the rate, and returns whether it has changed. A change cancels any deficit.
    pub(crate) fn set_rate(&self, rate: Option<u64>) -> bool {
        let rate = rate.map_or(0, |rate| rate.max(1));
        let mut bucket = self.bucket.lock().unwrap_or_else(PoisonError::into_inner);
        let has_changed = self.rate.swap(rate, Ordering::Relaxed) != rate;
        if has_changed {
            *bucket = TokenBucket::new(rate);
        }
        has_changed
    }

    /// Whether a rate is configured.
    pub(crate) fn is_set(&self) -> bool {
        self.rate.load(Ordering::Relaxed) > 0
    }

    /// How many bytes may be requested now.
    pub(crate) fn available(&self, now: MonoTime) -> usize {
        self.bucket().map_or(usize::MAX, |mut b| b.available(now))
    }

    /// When the quota next allows a transfer; `None` if it does now.
    pub(crate) fn not_before(&self, now: MonoTime) -> Option<MonoTime> {
        self.bucket()?.not_before(now)
    }

    /// Counts a throttled replica in the metrics.
    pub(crate) fn count_wait(&self) {
        metrics::counter!("rivven_isr_throttle_waits_total", "side" => self.side).increment(1);
    }

    /// Charges transferred bytes to the quota.
    pub(crate) fn spend(&self, now: MonoTime, bytes: usize) {
        if bytes > 0
            && let Some(mut bucket) = self.bucket()
        {
            bucket.spend(now, bytes);
            drop(bucket);
            let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
            metrics::counter!("rivven_isr_throttled_bytes_total", "side" => self.side)
                .increment(bytes);
        }
    }
}
