//! Lowers the rate of automatic copies while in-sync followers lag.

use std::time::Duration;

use rivven_core_types::MonoTime;

const MAX_HALVINGS: u32 = 4;
/// The shortest time between two halvings.
const FALL: Duration = Duration::from_millis(500);
/// The rate doubles in this time without lag. It is longer than a leader needs to notice a lag.
const RISE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Backoff {
    halvings: u32,
    changed: MonoTime,
}

impl Backoff {
    pub(crate) fn adjust(&mut self, now: MonoTime, followers_lag: bool) {
        let passed = now.since(self.changed);
        let rises = u32::try_from(passed.as_millis() / RISE.as_millis()).unwrap_or(u32::MAX);
        if followers_lag && passed >= FALL {
            (self.halvings, self.changed) = (MAX_HALVINGS.min(self.halvings + 1), now);
        } else if rises > 0 {
            (self.halvings, self.changed) = (self.halvings.saturating_sub(rises), now);
        }
    }

    pub(crate) const fn apply(&self, rate: u64) -> u64 {
        rate >> self.halvings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_falls_quickly_and_rises_slowly() {
        let mut backoff = Backoff::default();
        let mut rate = |millis, lags| {
            backoff.adjust(MonoTime::from_origin(Duration::from_millis(millis)), lags);
            backoff.apply(64)
        };
        let falling = [500, 520, 1_000, 1_500, 2_000, 2_500].map(|at| rate(at, true));
        assert_eq!(falling, [32, 32, 16, 8, 4, 4]);
        let rising = [5_000, 5_500, 6_000, 8_500, 60_000].map(|at| rate(at, false));
        assert_eq!(rising, [4, 8, 8, 16, 64]);
    }
}
