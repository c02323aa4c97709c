//! The node's quotas for replicas that are catching up (KIP-73): one for what it sends as a leader,
//! and one for what it fetches as a follower. All shards share them.
//!
//! Each side has a quota for the replicas of listed partitions, and a general one for all others.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, RwLock};

use rivven_core_types::{MonoTime, PartitionId, Unpoisoned};

use super::token_bucket::TokenBucket;
use crate::config::ReplicationConfig;
use crate::driver::api::throttle::ReplicaThrottle;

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
    pub(crate) leader: Side,
    pub(crate) follower: Side,
    /// The partitions whose new replicas on this node fetch nothing for now.
    pub(crate) held: RwLock<BTreeSet<PartitionId>>,
}

/// The quotas of a node as a leader, or as a follower.
#[derive(Debug)]
pub(crate) struct Side {
    pub(crate) general: Throttle,
    pub(crate) listed: Throttle,
    lists: RwLock<[Option<ReplicaThrottle>; 2]>,
}

/// Who has listed partitions. They share one quota, and the rate of the first that has a list.
#[derive(Debug, Clone, Copy)]
pub(crate) enum List {
    Operator,
    Balancer,
}

/// One value for each quota of a side.
#[derive(Debug, Default)]
pub(crate) struct PerQuota<T> {
    pub(crate) general: T,
    pub(crate) listed: T,
}

impl<T> PerQuota<T> {
    pub(crate) const fn of(&mut self, is_listed: bool) -> &mut T {
        if is_listed {
            &mut self.listed
        } else {
            &mut self.general
        }
    }
}

impl Side {
    fn new(side: &'static str, rate: Option<u64>) -> Self {
        let throttle = |rate: Option<u64>| Throttle {
            side,
            rate: AtomicU64::new(rate.unwrap_or(0)),
            bucket: Mutex::new(TokenBucket::new(rate.unwrap_or(1))),
        };
        Self {
            general: throttle(rate),
            listed: throttle(None),
            lists: RwLock::default(),
        }
    }

    pub(crate) fn is_listed(&self, partition: PartitionId) -> bool {
        self.listed.is_set() && {
            let lists = self.lists.read().unpoisoned();
            lists.iter().flatten().any(|list| list.contains(partition))
        }
    }

    /// The quota of a partition's replicas that are catching up.
    pub(crate) fn of(&self, partition: PartitionId) -> &Throttle {
        if self.is_listed(partition) {
            &self.listed
        } else {
            &self.general
        }
    }

    /// Replaces the list and its rate, and returns whether they have changed. A change cancels any
    /// deficit, so that a partition that has left the list does not wait for it.
    pub(crate) fn set_list(&self, of: List, new: Option<ReplicaThrottle>) -> bool {
        let mut lists = self.lists.write().unpoisoned();
        if lists[of as usize] == new {
            return false;
        }
        lists[of as usize] = new;
        let rate = lists.iter().flatten().next().map(ReplicaThrottle::rate);
        match of {
            List::Operator => self.listed.reset(rate),
            // This list changes with every move, so cancelling the deficit would lift the limit.
            List::Balancer => self.listed.adjust(rate),
        }
        true
    }
}

impl Throttles {
    pub(crate) fn new(config: &ReplicationConfig) -> Self {
        Self {
            leader: Side::new("leader", config.leader_throttled_bytes_per_second),
            follower: Side::new("follower", config.follower_throttled_bytes_per_second),
            held: RwLock::default(),
        }
    }
}

impl Throttle {
    fn bucket(&self) -> Option<MutexGuard<'_, TokenBucket>> {
        self.is_set().then(|| self.bucket.lock().unpoisoned())
    }

    /// Sets or removes the rate, and returns whether it has changed. A change cancels any deficit.
    pub(crate) fn set_rate(&self, rate: Option<u64>) -> bool {
        let has_changed = self.rate.load(Ordering::Relaxed) != rate.map_or(0, |rate| rate.max(1));
        if has_changed {
            self.reset(rate);
        }
        has_changed
    }

    /// Sets or removes the rate, and keeps the deficit.
    fn adjust(&self, rate: Option<u64>) {
        let rate = rate.map_or(0, |rate| rate.max(1));
        let mut bucket = self.bucket.lock().unpoisoned();
        self.rate.store(rate, Ordering::Relaxed);
        if rate > 0 {
            bucket.set_rate(rate);
        }
    }

    fn reset(&self, rate: Option<u64>) {
        let rate = rate.map_or(0, |rate| rate.max(1));
        let mut bucket = self.bucket.lock().unpoisoned();
        self.rate.store(rate, Ordering::Relaxed);
        *bucket = TokenBucket::new(rate);
    }

    /// Whether a rate is configured.
    pub(crate) fn is_set(&self) -> bool {
        self.rate.load(Ordering::Relaxed) > 0
    }

    /// How many bytes may be requested now.
    pub(crate) fn available(&self, now: MonoTime) -> usize {
        self.bucket().map_or(usize::MAX, |mut b| b.available(now))
    }

    /// See [`TokenBucket::spare`].
    pub(crate) fn spare(&self, now: MonoTime) -> usize {
        self.bucket().map_or(usize::MAX, |mut b| b.spare(now))
    }

    /// When the quota next allows a transfer; `None` if it does now.
    pub(crate) fn not_before(&self, now: MonoTime) -> Option<MonoTime> {
        self.bucket()?.not_before(now)
    }

    /// Counts a throttled replica in the metrics.
    pub(crate) fn count_wait(&self) {
        crate::metrics::THROTTLE_WAITS
            .with([self.side])
            .increment(1);
    }

    /// Charges transferred bytes to the quota.
    pub(crate) fn spend(&self, now: MonoTime, bytes: usize) {
        if bytes > 0
            && let Some(mut bucket) = self.bucket()
        {
            bucket.spend(now, bytes);
            drop(bucket);
            let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
            crate::metrics::THROTTLED_BYTES
                .with([self.side])
                .increment(bytes);
        }
    }
}
