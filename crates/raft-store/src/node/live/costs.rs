//! Decides from measured times whether commands are applied to a copy of the state.

use std::time::{Duration, Instant};

/// If cloning the state takes no longer than this, it is cloned for every batch.
const CHEAP: Duration = Duration::from_micros(50);
/// A slower clone is still made if applying a batch has recently taken this many times as long as
/// the clone.
const SMALL_SHARE: u32 = 10;
/// A measured time above this is believed at once. A lower one may be due to a preempted thread,
/// and counts only if the next measurement is as high.
const BEYOND_NOISE: Duration = Duration::from_millis(50);
/// A clone of up to this cost is measured again from time to time, since the state may shrink.
const MAX_RETRIED: Duration = Duration::from_millis(5);
/// The time until a clone is measured again, as a multiple of its cost.
const RETRY_AFTER: u32 = 10_000;

pub(in crate::node) struct Costs {
    clone: Duration,
    last_clone: Duration,
    measured_at: Instant,
    /// The time of the last batch, or a part of that of a slower one before it.
    apply: Duration,
}

impl Costs {
    /// Estimates the cost of a clone as one nanosecond per byte, for a state that was restored from
    /// `bytes` bytes.
    pub(in crate::node) fn guess(bytes: usize) -> Self {
        let clone = Duration::from_nanos(bytes as u64);
        Self {
            clone,
            last_clone: clone,
            measured_at: Instant::now(),
            apply: Duration::ZERO,
        }
    }

    pub(super) fn affords_clone(&self) -> bool {
        self.clone <= CHEAP.max(self.apply / SMALL_SHARE)
            || self.clone <= MAX_RETRIED && self.measured_at.elapsed() > self.clone * RETRY_AFTER
    }

    pub(super) fn cloned(&mut self, took: Duration) {
        let before = std::mem::replace(&mut self.last_clone, took);
        self.clone = if took > BEYOND_NOISE {
            took
        } else {
            took.min(before)
        };
        self.measured_at = Instant::now();
    }

    pub(super) fn applied(&mut self, took: Duration) {
        self.apply = took.max(self.apply / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_cloned_while_that_is_cheap_or_small_against_applying() {
        let millis = Duration::from_millis;
        assert!(!Costs::guess(100 << 20).affords_clone());
        let mut costs = Costs::guess(100);
        costs.cloned(millis(20));
        assert!(costs.affords_clone(), "one measurement may be noise");
        costs.cloned(millis(20));
        assert!(!costs.affords_clone());
        costs.applied(millis(300));
        assert!(costs.affords_clone());
        costs.applied(millis(1));
        assert!(!costs.affords_clone());
    }
}
