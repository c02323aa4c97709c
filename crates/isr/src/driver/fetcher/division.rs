//! Divides a heavy load from one leader among several fetchers.
//!
//! Fetcher 0 starts with all shards, since one fetch for everything is cheapest. While its
//! responses are large and frequent, it hands shard `s` to fetcher `s % count`. Each fetcher is a
//! task with its own fetch session and connection. A further fetcher hands its shards back when the
//! load has ended or one of its fetches fails. Its fetches fail at a leader that supports only one
//! session per follower.
//!
//! # Invariants
//! - A shard has one fetcher at a time: only that fetcher hands it over, between two fetches.
//! - A fetcher whose shards change opens a new session, in which it sends all their positions.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use rivven_core_types::MonoTime;
use tokio::sync::Notify;

use super::sizing::RoundTrip;
use crate::driver::command::Wanted;
use crate::driver::fetch::protocol::MAX_FETCHERS;

/// A load is heavy if it brings this many times `fetch_max_bytes` within [`WINDOW`].
const HEAVY_FETCHES: usize = 2;
const WINDOW: Duration = Duration::from_secs(1);
/// Responses below `fetch_max_bytes` divided by this do not count.
const LARGE_DIVISOR: usize = 16;
/// The minimum time between two divisions. A division also lasts this long after the heavy load has
/// ended.
const SETTLE_TIME: Duration = Duration::from_secs(10);

const FOR_SESSION: u8 = 1;
const FOR_REPORT: u8 = 2;

/// The notifications to one fetcher.
#[derive(Debug, Default)]
pub(super) struct Wakers {
    /// A replica's durable end advanced.
    pub(super) progress: Notify,
    /// The fetcher's shards, their partitions or a leader epoch changed.
    pub(super) changed: Notify,
}

/// What the fetchers of one leader share with each other and with the shards.
#[derive(Debug)]
pub(crate) struct Signals {
    fetchers: Box<[Wakers]>,
    /// For each shard, the kinds of request for which it may have positions.
    unsent: Box<[AtomicU8]>,
    /// A bit for each further fetcher that has its shards.
    active: AtomicU8,
    /// When a fetcher last had a heavy load, in seconds since the clock's origin.
    heavy_at: AtomicU64,
    /// Consecutive failed fetches, written by fetcher 0.
    pub(crate) failures: AtomicU64,
    pub(super) round_trip: RoundTrip,
}

impl Signals {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            fetchers: (0..MAX_FETCHERS)
                .take(shards.max(1))
                .map(|_| Wakers::default())
                .collect(),
            unsent: (0..shards)
                .map(|_| AtomicU8::new(FOR_SESSION | FOR_REPORT))
                .collect(),
            active: AtomicU8::new(0),
            heavy_at: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            round_trip: RoundTrip::new(),
        }
    }

    pub(crate) fn numbers(&self) -> impl Iterator<Item = u8> + use<> {
        (0..MAX_FETCHERS).take(self.fetchers.len())
    }

    pub(super) fn wakers(&self, number: u8) -> &Wakers {
        &self.fetchers[usize::from(number)]
    }

    pub(super) fn active(&self) -> u8 {
        self.active.load(Ordering::Acquire)
    }

    /// The number of the fetcher that fetches for `shard`. `active` has a bit for each further
    /// fetcher that has been given its shards, and fetcher 0 has all other shards.
    pub(super) fn owner(&self, active: u8, shard: usize) -> u8 {
        let number = u8::try_from(shard % self.fetchers.len()).unwrap_or(0);
        number * (active >> number & 1)
    }

    /// Says that the shard may have positions to send.
    pub(crate) fn mark_unsent(&self, shard: usize) {
        self.unsent[shard].store(FOR_SESSION | FOR_REPORT, Ordering::SeqCst);
    }

    /// Whether the shard is worth waking for these positions. The caller must then ask it.
    pub(super) fn take_unsent(&self, shard: usize, wanted: &Wanted) -> bool {
        let take = |kind: u8| self.unsent[shard].fetch_and(!kind, Ordering::SeqCst) & kind != 0;
        match wanted {
            Wanted::All => true,
            Wanted::Session(abandoned) => take(FOR_SESSION) || !abandoned.is_empty(),
            Wanted::Changed => take(FOR_REPORT),
        }
    }

    /// Says that the durable end of one of the shard's replicas has advanced.
    pub(crate) fn report_progress(&self, shard: usize) {
        self.wakers(self.owner(self.active(), shard))
            .progress
            .notify_one();
    }

    /// Says that the partitions followed from this leader, or a leader epoch, have changed.
    pub(crate) fn notify_change(&self) {
        self.fetchers
            .iter()
            .for_each(|wakers| wakers.changed.notify_one());
    }

    /// Gives every fetcher its shards. Returns whether fetcher 0, the caller, has lost any.
    fn divide(&self) -> bool {
        let mut has_changed = false;
        for number in self.numbers().skip(1) {
            if self.active.fetch_or(1 << number, Ordering::AcqRel) >> number & 1 == 0 {
                self.wakers(number).changed.notify_one();
                has_changed = true;
            }
        }
        crate::metrics::FETCHER_SPLITS
            .get()
            .increment(has_changed.into());
        has_changed
    }

    fn hand_back(&self, number: u8) {
        let _before = self.active.fetch_and(!(1 << number), Ordering::AcqRel);
        self.wakers(0).changed.notify_one();
    }
}

/// One fetcher's recent load.
#[derive(Debug)]
pub(super) struct Load {
    fetch_max_bytes: usize,
    window_end: MonoTime,
    bytes: usize,
    next_division: MonoTime,
}

impl Load {
    pub(super) fn new(fetch_max_bytes: usize) -> Self {
        Self {
            fetch_max_bytes,
            window_end: MonoTime::default(),
            bytes: 0,
            next_division: MonoTime::default(),
        }
    }

    /// Records a fetch that has brought `bytes`, or has failed. Returns whether fetcher `number` has
    /// handed shards over.
    pub(super) fn record(
        &mut self,
        signals: &Signals,
        number: u8,
        now: MonoTime,
        bytes: Option<usize>,
    ) -> bool {
        if now >= self.window_end {
            (self.window_end, self.bytes) = (now + WINDOW, 0);
        }
        let large = bytes.filter(|bytes| *bytes >= self.fetch_max_bytes / LARGE_DIVISOR);
        self.bytes += large.unwrap_or(0);
        let is_heavy = self.bytes >= HEAVY_FETCHES * self.fetch_max_bytes;
        let second = now.since_origin().as_secs();
        if is_heavy {
            signals.heavy_at.store(second, Ordering::Relaxed);
        }
        if number == 0 {
            let has_divided = is_heavy && now >= self.next_division && signals.divide();
            if has_divided {
                self.next_division = now + SETTLE_TIME;
            }
            return has_divided;
        }
        let quiet_seconds = second.saturating_sub(signals.heavy_at.load(Ordering::Relaxed));
        let ends = bytes.is_none() || quiet_seconds >= SETTLE_TIME.as_secs();
        if ends {
            signals.hand_back(number);
        }
        ends
    }
}
