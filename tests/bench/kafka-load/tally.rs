//! What a load has counted.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// When any thread of a load last had an answer.
#[derive(Default)]
pub(crate) struct Progress {
    first: OnceLock<Instant>,
    micros_since_first: AtomicU64,
}

impl Progress {
    /// Notes an answer, and returns the time since the one before.
    fn advance(&self, now: Instant) -> Duration {
        let since_first = now.saturating_duration_since(*self.first.get_or_init(|| now));
        let micros = u64::try_from(since_first.as_micros()).unwrap_or(u64::MAX);
        let before = self.micros_since_first.fetch_max(micros, Ordering::Relaxed);
        Duration::from_micros(micros.saturating_sub(before))
    }
}

#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) records: u64,
    pub(crate) elapsed: Duration,
    /// The longest time between two answers, to whichever thread and from whichever broker.
    longest_gap: Duration,
    /// Counts by microseconds, which are cut to three significant digits.
    latencies: BTreeMap<u128, u64>,
}

impl Tally {
    pub(crate) fn add_latency(&mut self, latency: Duration) {
        let micros = latency.as_micros();
        let step = 10u128.pow(micros.max(100).ilog10() - 2);
        *self.latencies.entry(micros - micros % step).or_default() += 1;
    }

    pub(crate) fn add_answer(&mut self, progress: &Progress, now: Instant) {
        self.longest_gap = self.longest_gap.max(progress.advance(now));
    }

    /// Adds a load that ran at the same time.
    pub(crate) fn merge(&mut self, other: Self) {
        self.records += other.records;
        self.elapsed = self.elapsed.max(other.elapsed);
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        for (micros, count) in other.latencies {
            *self.latencies.entry(micros).or_default() += count;
        }
    }
}

impl FromIterator<Self> for Tally {
    fn from_iter<I: IntoIterator<Item = Self>>(tallies: I) -> Self {
        let mut total = Self::default();
        tallies.into_iter().for_each(|tally| total.merge(tally));
        total
    }
}

/// A JSON object.
impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let latencies: Vec<_> = self
            .latencies
            .iter()
            .map(|(us, n)| [*us, (*n).into()])
            .collect();
        write!(
            f,
            r#"{{"records":{},"seconds":{},"longest_gap_seconds":{},"latencies_us":{latencies:?}}}"#,
            self.records,
            self.elapsed.as_secs_f64(),
            self.longest_gap.as_secs_f64(),
        )
    }
}
