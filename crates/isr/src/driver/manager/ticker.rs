//! The timer of the shards. It ticks when a shard has work that is due, so that an idle node sleeps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rivven_core_types::MonoTime;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::inner::Inner;
use crate::driver::command::Command;
use crate::driver::disk::flusher::FlushWork;

/// The shortest time between two ticks.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// The longest time between two ticks. The disk watchdog needs them to see that a shard is running.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// How often free disk space is checked. The disk reserve is more than can be written in this time.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The shards' requests for the next tick.
#[derive(Debug, Default)]
pub(crate) struct Ticker {
    /// The earliest time requested since the last tick, in nanoseconds since the clock's origin.
    requested: AtomicU64,
    wake: Notify,
}

impl Ticker {
    /// Requests a tick at `at`, or as soon as possible if that time has passed. A tick cancels all
    /// requests.
    pub(crate) fn request(&self, at: MonoTime) {
        let at = u64::try_from(at.since_origin().as_nanos()).unwrap_or(u64::MAX);
        // Load first, so that busy shards on other cores do not all write to one cache line.
        if at < self.requested.load(Ordering::Acquire)
            && at < self.requested.fetch_min(at, Ordering::AcqRel)
        {
            self.wake.notify_one();
        }
    }

    fn cancel_requests(&self) {
        self.requested.store(u64::MAX, Ordering::Release);
    }

    /// Waits for the next tick, at most for `max_pause`. `now` is the time of the last one.
    async fn next(&self, now: MonoTime, max_pause: Duration) {
        let began = Instant::now();
        loop {
            let requested = Duration::from_nanos(self.requested.load(Ordering::Acquire));
            let pause = MonoTime::from_origin(requested).since(now);
            let due = began + pause.min(max_pause).max(MIN_PAUSE);
            if timeout_at(due, self.wake.notified()).await.is_err() {
                return;
            }
        }
    }
}

/// Sends ticks to the shards, checks the free space and saves checkpoints until the manager stops.
pub(super) async fn run(manager: Weak<Inner>, ticker: Arc<Ticker>) {
    let (mut next_checkpoint, mut next_space_check) = (None, None);
    let mut first = 0;
    while let Some(inner) = manager.upgrade() {
        if inner.closed.load(Ordering::Acquire) {
            return;
        }
        let now = inner.ports.clock.now();
        ticker.cancel_requests();
        // Rotate the order, because the first shard gets the replication quota that has accrued
        // since the last tick.
        let shards = inner.shards.iter().cycle().skip(first);
        first = (first + 1) % inner.shards.len().max(1);
        for shard in shards.take(inner.shards.len()) {
            if shard.try_send(Command::Tick).is_err() {
                // The shard is busy, and the next tick is enough.
                ticker.request(now);
            }
        }
        if next_space_check.is_none_or(|due| now >= due) {
            next_space_check = Some(now + FREE_SPACE_INTERVAL);
            inner.check_free_space();
            inner.delete_removed_logs();
        }
        let due = *next_checkpoint.get_or_insert(now + inner.config.checkpoint_interval);
        if now >= due {
            next_checkpoint = Some(now + inner.config.checkpoint_interval);
            if inner.has_opened_logs() {
                // If the queue is full, the next checkpoint saves these changes too.
                let _full = inner.flusher.try_send(FlushWork::Checkpoint);
            }
        }
        let max_pause = MAX_PAUSE
            .min(inner.config.checkpoint_interval)
            .min(inner.config.disk_stall_timeout / 4);
        drop(inner);
        ticker.next(now, max_pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_tick_comes_at_the_earliest_request_within_its_bounds() {
        let (ticker, millis) = (Ticker::default(), Duration::from_millis);
        let now = MonoTime::from_origin(millis(7_000));
        let cases: [(&[u64], u64); 4] = [
            (&[], 500),
            (&[9_000], 500),
            (&[7_300, 7_040, 7_200], 40),
            (&[0], 10),
        ];
        for (requests, expected) in cases {
            ticker.cancel_requests();
            let began = Instant::now();
            let request = async {
                for at in requests {
                    ticker.request(MonoTime::from_origin(millis(*at)));
                    tokio::task::yield_now().await;
                }
            };
            tokio::join!(ticker.next(now, MAX_PAUSE), request);
            assert_eq!(began.elapsed(), millis(expected), "{requests:?}");
        }
    }
}
