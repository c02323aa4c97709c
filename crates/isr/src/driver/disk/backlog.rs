//! Paces appends to the speed of the disk.
//!
//! The page cache takes writes faster than a disk does. Unchecked, they pile up, and then every
//! small sync, such as Raft's or that of a deletion, waits for seconds behind a large one.
//!
//! The *backlog* is what the node's logs have not synced, beyond an allowance for each log. Above
//! [`FREE_BYTES`], the rate of appends halves with every further [`HALVING_BYTES`]. It thus settles
//! at the disk's rate without measuring it, and falls gradually while a sync is late.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rivven_core_types::{MonoTime, Unpoisoned};

const FREE_BYTES: u64 = 4 << 20;
const HALVING_BYTES: u64 = 3 << 20;
/// The rate at a backlog of [`FREE_BYTES`], in bytes per nanosecond.
const TOP_RATE: u64 = 8;
/// The longest time between two appends to a log.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// How long a log's unused turn to append stays valid. Appends resume only at a timer tick, so they
/// may be late.
const SLACK: Duration = Duration::from_millis(10);

/// The backlog of all shards.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    bytes: AtomicU64,
    /// The time until which the appends so far have used up the allowed rate.
    paid_at: Mutex<MonoTime>,
}

impl Backlog {
    /// Records that one log's part of the backlog has changed.
    pub(crate) fn replace(&self, before: u64, after: u64) {
        if before != after {
            let _total = self
                .bytes
                .fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    /// Whether appends are being paced.
    pub(crate) fn is_high(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > FREE_BYTES
    }

    /// Charges an append, and returns when its log may append again. Logs thereby take turns.
    pub(crate) fn charge(&self, now: MonoTime, bytes: u64) -> MonoTime {
        let Some(excess) = self.bytes.load(Ordering::Relaxed).checked_sub(FREE_BYTES) else {
            return now;
        };
        let factor = 1 << (excess / HALVING_BYTES).min(32);
        let nanos = (bytes + bytes * (excess % HALVING_BYTES) / HALVING_BYTES) / TOP_RATE;
        let cost = Duration::from_nanos(nanos.saturating_mul(factor)).min(MAX_DELAY);
        let earliest = MonoTime::from_origin(now.since_origin().saturating_sub(SLACK));
        let mut paid_at = self.paid_at.lock().unpoisoned();
        *paid_at = (earliest.max(*paid_at) + cost).min(now + MAX_DELAY);
        if *paid_at > now {
            crate::metrics::DISK_PACED_APPENDS.get().increment(1);
        }
        *paid_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_settle_at_the_rate_of_any_disk_without_a_long_pause() {
        const BATCH: u64 = 256 << 10;
        for per_milli in [10_000, 150_000, 2_000_000] {
            let backlog = Backlog::default();
            let (mut dirty, mut flushing, mut flush_end, mut synced) = (0, 0, 0, 0);
            let (mut turn, mut last_append) = (MonoTime::default(), 0);
            for milli in 0..60_000 {
                let now = MonoTime::from_origin(Duration::from_millis(milli));
                while turn <= now || !backlog.is_high() {
                    backlog.replace(dirty, dirty + BATCH);
                    (dirty, turn, last_append) = (dirty + BATCH, backlog.charge(now, BATCH), milli);
                }
                if milli >= flush_end {
                    backlog.replace(dirty, dirty - flushing);
                    (dirty, synced) = (dirty - flushing, synced + flushing);
                    (flushing, flush_end) = (dirty, milli + dirty.div_ceil(per_milli));
                }
                assert!(
                    dirty < 48 << 20 && milli - last_append <= 250,
                    "{per_milli} at {milli}"
                );
            }
            assert!(
                synced > per_milli * 60_000 * 8 / 10,
                "{per_milli}: {synced}"
            );
        }
    }
}
