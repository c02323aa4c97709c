//! Measures the time of a thread without its waits for a CPU.
//!
//! The long run gives seeds the lowest priority, so a healthy seed may wait for most of an hour.

use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(crate) struct Stopwatch {
    started: Instant,
    /// The thread's folder in `/proc`. Without one, the waits count too.
    thread: Option<PathBuf>,
    waited_before: Duration,
}

impl Stopwatch {
    /// Starts to measure the calling thread.
    pub(crate) fn start() -> Self {
        let thread = std::fs::canonicalize("/proc/thread-self").ok();
        Self {
            started: Instant::now(),
            waited_before: waited(thread.as_ref()).unwrap_or_default(),
            thread,
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        let waited = waited(self.thread.as_ref()).unwrap_or_default();
        (self.started.elapsed()).saturating_sub(waited.saturating_sub(self.waited_before))
    }
}

/// The time that a thread has spent in Linux's run queues.
fn waited(thread: Option<&PathBuf>) -> Option<Duration> {
    let figures = std::fs::read_to_string(thread?.join("schedstat")).ok()?;
    let nanos = figures.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_since_the_start_are_left_out() {
        let thread = tempfile::tempdir().unwrap();
        std::fs::write(thread.path().join("schedstat"), "1 9000000000000 1\n").unwrap();
        let watch = |waited_before| Stopwatch {
            started: Instant::now() - Duration::from_secs(1),
            thread: Some(thread.path().to_owned()),
            waited_before: Duration::from_secs(waited_before),
        };
        assert_eq!(watch(0).elapsed(), Duration::ZERO);
        assert!(watch(9_000).elapsed() >= Duration::from_secs(1));
    }
}
