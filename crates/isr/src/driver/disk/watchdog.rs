//! Detects a stalled disk, on which no call fails and no log goes offline, but no write is
//! acknowledged.
//!
//! It measures progress rather than the duration of single calls, so a busy disk does not count as
//! stalled.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{MonoTime, Unpoisoned};

use super::backlog::Backlog;

/// Maximum time counted between two checks, so that a paused process is not mistaken for a stalled
/// disk.
const MAX_STEP: Duration = Duration::from_secs(1);

/// A counter that increases while work makes progress.
#[derive(Debug, Default)]
pub(crate) struct Progress(AtomicU64);

impl Progress {
    pub(crate) fn step(&self) {
        let _before = self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn steps(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The progress of the flushes of all shards.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    pub(crate) backlog: Backlog,
    ended: Progress,
    /// The number of flushes in flight that a write is waiting for.
    awaited: AtomicUsize,
}

impl Flushes {
    pub(crate) fn begin(self: &Arc<Self>, is_awaited: bool) -> FlushGuard {
        let awaited = usize::from(is_awaited);
        let _before = self.awaited.fetch_add(awaited, Ordering::Relaxed);
        FlushGuard(Arc::clone(self), awaited)
    }
}

/// Marks a flush as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct FlushGuard(Arc<Flushes>, usize);

impl Drop for FlushGuard {
    fn drop(&mut self) {
        self.0.ended.step();
        let _before = self.0.awaited.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Detects a stall by comparing the progress counters of the flushes and the shards with their
/// values at the last check.
#[derive(Debug)]
pub(crate) struct Watchdog {
    limit: Duration,
    flushes: Arc<Flushes>,
    last: Mutex<LastCheck>,
}

#[derive(Debug, Default)]
struct LastCheck {
    at: Option<MonoTime>,
    /// For the flushes and then for each shard: the progress counter, and how long it has been
    /// unchanged.
    watched: Vec<(u64, Duration)>,
    is_stalled: bool,
}

impl Watchdog {
    pub(crate) fn new(limit: Duration, flushes: Arc<Flushes>) -> Self {
        Self {
            limit,
            flushes,
            last: Mutex::default(),
        }
    }

    /// Whether the flushes that writes wait for, or any shard, have made no progress for the stall
    /// timeout. A healthy shard always progresses, because it receives timer ticks.
    pub(crate) fn check<'a>(
        &'a self,
        now: MonoTime,
        shards: impl ExactSizeIterator<Item = &'a Progress>,
    ) -> bool {
        let mut last = self.last.lock().unpoisoned();
        let before = last.at.replace(now).unwrap_or(now);
        let step = now.since(before).min(MAX_STEP);
        last.watched.resize(1 + shards.len(), (0, Duration::ZERO));
        let is_awaited =
            self.flushes.awaited.load(Ordering::Relaxed) > 0 || self.flushes.backlog.is_high();
        let flushes = std::iter::once((&self.flushes.ended, is_awaited));
        let all = flushes.chain(shards.map(|shard| (shard, true)));
        for ((progress, has_work), (count, unchanged_for)) in all.zip(&mut last.watched) {
            let was = std::mem::replace(count, progress.steps());
            *unchanged_for = if has_work && was == *count {
                *unchanged_for + step
            } else {
                Duration::ZERO
            };
        }
        let is_stalled = last
            .watched
            .iter()
            .any(|(_, unchanged_for)| *unchanged_for >= self.limit);
        crate::metrics::DISK_STALLED
            .get()
            .set(f64::from(u8::from(is_stalled)));
        match (
            std::mem::replace(&mut last.is_stalled, is_stalled),
            is_stalled,
        ) {
            (false, true) => tracing::error!(waited = ?self.limit, "the disk of the logs hangs"),
            (true, false) => tracing::info!("the log disk is making progress again"),
            _ => {}
        }
        is_stalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks once per second, five times, and calls `meanwhile` before each check. Returns the
    /// last result.
    fn finds_a_stall(meanwhile: impl Fn(&Arc<Flushes>, &Progress), flushes: &Arc<Flushes>) -> bool {
        let watchdog = Watchdog::new(Duration::from_secs(3), Arc::clone(flushes));
        let shard = Progress::default();
        let check = |second| {
            meanwhile(flushes, &shard);
            let now = MonoTime::from_origin(Duration::from_secs(second));
            watchdog.check(now, [&shard].into_iter())
        };
        (0..5).map(check).collect::<Vec<_>>()[4]
    }

    #[test]
    fn only_what_is_waited_for_and_makes_no_progress_is_a_stall() {
        let flushes = Arc::default();
        let shard_works = |_: &Arc<Flushes>, shard: &Progress| shard.step();
        assert!(!finds_a_stall(shard_works, &flushes));
        assert!(finds_a_stall(|_, _| {}, &flushes), "the shard hangs");
        let _lazy = flushes.begin(false);
        assert!(!finds_a_stall(shard_works, &flushes));
        let awaited = flushes.begin(true);
        assert!(finds_a_stall(shard_works, &flushes));
        let others_end = |flushes: &Arc<Flushes>, shard: &Progress| {
            shard.step();
            drop(flushes.begin(true));
        };
        assert!(!finds_a_stall(others_end, &flushes));
        drop(awaited);
        assert!(!finds_a_stall(shard_works, &flushes));
    }

    #[test]
    fn a_paused_process_is_not_a_stalled_disk() {
        let watchdog = Watchdog::new(Duration::from_secs(3), Arc::default());
        let shard = Progress::default();
        let check = |second| {
            let now = MonoTime::from_origin(Duration::from_secs(second));
            watchdog.check(now, [&shard].into_iter())
        };
        assert_eq!([0, 600, 601, 602].map(check), [false, false, false, true]);
        shard.step();
        assert!(!check(603));
    }
}
