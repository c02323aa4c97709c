//! Makes the small Produce requests of a busy server start together.
//!
//! Requests that start together share their appends, their fetches and their syncs, which cost far
//! more than the records do. They *linger* until the next tick of a clock that all connections share.
//!
//! A producer that waits for its responses would send less if they came later. Each connection
//! therefore measures its rate without lingering first, and stops as soon as it falls behind that rate.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::Unpoisoned as _;
use tokio::time::Instant;

/// The default time between two ticks.
pub(crate) const DEFAULT_PERIOD: Duration = Duration::from_millis(5);
const MAX_PERIOD: Duration = Duration::from_millis(20);
/// A request of this size is worth its own costs. The Java client's full batch has 16 KiB.
const LARGE_BYTES: usize = 12 << 10;
/// The time over which load is measured. A connection that is silent for as long starts afresh.
const WINDOW: Duration = Duration::from_millis(100);
/// The server is busy if this many requests in a window arrive while another is in flight.
const BUSY_OVERLAPS: u32 = 10;
/// How long a connection lingers before it measures its rate again, in case that has risen.
const RECHECK: Duration = Duration::from_secs(2);
/// The share of its rate that a connection must keep, and by how many ticks it may lag.
const KEPT_SHARE: f64 = 0.9;
const SLACK_TICKS: u32 = 4;
/// How often the time without lingering doubles at most, for a connection that keeps falling behind.
const MAX_DOUBLINGS: u32 = 7;

/// The server's clock, and its load.
#[derive(Debug)]
pub(crate) struct Linger {
    state: Mutex<State>,
    /// Each request in flight holds a reference.
    in_flight: Arc<()>,
}

#[derive(Debug)]
struct State {
    period: Duration,
    next_tick: Instant,
    window_end: Instant,
    overlaps: u32,
    busy_until: Instant,
}

/// One connection's requests.
#[derive(Debug, Default)]
pub(crate) struct Flow(Mutex<Option<Phase>>);

/// A time in which a connection either lingers or does not.
#[derive(Debug)]
struct Phase {
    began: Instant,
    last_request: Instant,
    /// When the connection last woke from a wait.
    woke: Option<Instant>,
    records: u64,
    /// While it lingers: its records per second in the phase before.
    expected_rate: Option<f64>,
    /// How often in a row it has fallen behind.
    failures: u32,
}

impl Default for Linger {
    fn default() -> Self {
        let now = Instant::now();
        let state = State {
            period: DEFAULT_PERIOD,
            next_tick: now,
            window_end: now,
            overlaps: 0,
            busy_until: now,
        };
        Self {
            state: Mutex::new(state),
            in_flight: Arc::default(),
        }
    }
}

impl Linger {
    pub(crate) fn set_period(&self, period: Duration) {
        self.state.lock().unpoisoned().period = period.min(MAX_PERIOD);
    }

    /// Waits until a request may start. It counts as in flight until the result is dropped.
    pub(crate) async fn admit(&self, flow: &Flow, records: u64, bytes: usize) -> Arc<()> {
        let tick = self.tick_for(flow, records).filter(|_| bytes < LARGE_BYTES);
        let in_flight = Arc::clone(&self.in_flight);
        if let Some(tick) = tick {
            crate::metrics::LINGERS.get().increment(1);
            tokio::time::sleep_until(tick).await;
            if let Some(phase) = &mut *flow.0.lock().unpoisoned() {
                phase.woke = Some(Instant::now());
            }
        }
        in_flight
    }

    fn tick_for(&self, flow: &Flow, records: u64) -> Option<Instant> {
        let (now, overlaps) = (Instant::now(), Arc::strong_count(&self.in_flight) > 1);
        let (tick, period) = self.state.lock().unpoisoned().arrive(now, overlaps)?;
        let mut phase = flow.0.lock().unpoisoned();
        let phase = phase.get_or_insert_with(|| Phase::new(now, 0));
        phase.advance(now, records, period);
        // The requests that were queued behind a waiting one start with it.
        let has_waited = phase.woke.is_some_and(|at| now - at < period / 5);
        (phase.expected_rate.is_some() && !has_waited).then_some(tick)
    }
}

impl State {
    /// Counts a request. Returns the next tick and the period if the server is busy.
    fn arrive(&mut self, now: Instant, overlaps: bool) -> Option<(Instant, Duration)> {
        if now >= self.window_end {
            (self.window_end, self.overlaps) = (now + WINDOW, 0);
        }
        self.overlaps += u32::from(overlaps);
        if self.overlaps >= BUSY_OVERLAPS {
            self.busy_until = self.window_end + 2 * WINDOW;
        }
        if now >= self.next_tick {
            self.next_tick = now + self.period;
        }
        (now < self.busy_until && !self.period.is_zero()).then_some((self.next_tick, self.period))
    }
}

impl Phase {
    const fn new(now: Instant, failures: u32) -> Self {
        Self {
            began: now,
            last_request: now,
            woke: None,
            records: 0,
            expected_rate: None,
            failures,
        }
    }

    /// Counts a request, and begins the next phase if this one is over.
    fn advance(&mut self, now: Instant, records: u64, period: Duration) {
        if now - std::mem::replace(&mut self.last_request, now) >= WINDOW {
            *self = Self::new(now, self.failures);
            return;
        }
        self.records += records;
        let (age, records) = (now - self.began, self.records as f64);
        let owed = KEPT_SHARE * age.saturating_sub(period * SLACK_TICKS).as_secs_f64();
        match self.expected_rate {
            None if age >= WINDOW * (1 << self.failures) => {
                *self = Self::new(now, self.failures);
                self.expected_rate = Some(records / age.as_secs_f64());
            }
            Some(rate) if records < rate * owed => {
                *self = Self::new(now, (self.failures + 1).min(MAX_DOUBLINGS));
            }
            Some(_) if age >= RECHECK => *self = Self::new(now, 0),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio::time::{sleep, sleep_until};

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    /// How long the server takes for a request.
    const LATENCY: Duration = Duration::from_millis(2);

    /// Sends `count` requests, one every `gap`. Returns when each started, and how long it waited.
    async fn paced(
        linger: &Linger,
        count: u32,
        gap: Duration,
        bytes: usize,
    ) -> Vec<(Instant, Duration)> {
        let (flow, began, mut starts) = (Flow::default(), Instant::now(), Vec::new());
        for due in (0..count).map(|n| began + gap * n) {
            sleep_until(due).await;
            let in_flight = linger.admit(&flow, 1, bytes).await;
            starts.push((Instant::now(), due.elapsed()));
            tokio::spawn(async move {
                sleep(LATENCY).await;
                drop(in_flight);
            });
        }
        starts
    }

    /// Sends `window` requests and waits for their responses, `rounds` times. Returns the time taken.
    async fn waiting(linger: &Linger, rounds: u32, window: usize) -> Duration {
        let (flow, began) = (Flow::default(), Instant::now());
        for _ in 0..rounds {
            let mut in_flight = Vec::new();
            for _ in 0..window {
                in_flight.push(linger.admit(&flow, 1, 100).await);
            }
            sleep(LATENCY).await;
        }
        began.elapsed()
    }

    fn longest_wait(starts: &[(Instant, Duration)]) -> Duration {
        starts.iter().map(|(_, wait)| *wait).max().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_requests_of_steady_producers_start_together_within_one_period() {
        let linger = Linger::default();
        let (fast, slow) = tokio::join!(
            paced(&linger, 7_000, MS, 100),
            paced(&linger, 1_000, 7 * MS, 100)
        );
        let all = [fast, slow].concat();
        let starts = BTreeSet::from_iter(all.iter().map(|(at, _)| at));
        assert!(starts.len() < all.len() / 4, "{} starts", starts.len());
        assert_eq!(longest_wait(&all), DEFAULT_PERIOD);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lone_record_never_waits() {
        let linger = Linger::default();
        assert_eq!(waiting(&linger, 1_000, 1).await, 1_000 * LATENCY);
        let (_busy, rare) = tokio::join!(
            paced(&linger, 3_000, MS, 100),
            paced(&linger, 30, WINDOW, 100)
        );
        assert_eq!(longest_wait(&rare), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_producer_that_waits_for_its_responses_keeps_its_rate() {
        for window in [1, 5] {
            let linger = Linger::default();
            let (_busy, took) = tokio::join!(
                paced(&linger, 30_000, MS, 100),
                waiting(&linger, 15_000, window)
            );
            assert!(took <= 15_150 * LATENCY, "{took:?} with {window} in flight");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_if_it_is_large_or_the_period_is_zero() {
        let linger = Linger::default();
        assert_eq!(
            longest_wait(&paced(&linger, 1_000, MS, LARGE_BYTES).await),
            Duration::ZERO
        );
        linger.set_period(Duration::ZERO);
        assert_eq!(
            longest_wait(&paced(&linger, 1_000, MS, 100).await),
            Duration::ZERO
        );
    }
}
