//! How much of what is stored to download again for a check, and what.

use std::time::Duration;

use crate::{Chain, MonoTime, Offset, planner};

/// However little is stored, so many bytes are checked a day.
const MIN_BYTES_PER_DAY: u64 = 16 << 20;
/// A check counts as at least this much, because requests have a price too.
const MIN_CHECK_BYTES: u64 = 256 << 10;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Spreads the checks over the day.
#[derive(Debug)]
pub(crate) struct Budget {
    percent_per_day: u64,
    /// The bytes that were downloaded ahead of their time, times the milliseconds of a day.
    debt: u128,
    counted_to: MonoTime,
}

impl Budget {
    /// A budget for that share of the stored bytes. `random` delays the first check, so that a process that starts
    /// often checks no more than one that runs on.
    pub(crate) fn new(percent_per_day: u64, now: MonoTime, random: u64) -> Self {
        let delayed = random % planner::OBJECT_BYTES as u64;
        Self {
            percent_per_day,
            debt: u128::from(delayed) * DAY.as_millis(),
            counted_to: now,
        }
    }

    /// Whether a check is due. Time in which none was made is not made up for.
    pub(crate) fn is_due(&mut self, stored_bytes: u64, now: MonoTime) -> bool {
        let elapsed = now.since(std::mem::replace(&mut self.counted_to, now));
        if self.percent_per_day == 0 || stored_bytes == 0 {
            return false;
        }
        let share = u128::from(stored_bytes) * u128::from(self.percent_per_day) / 100;
        let per_day = share.max(MIN_BYTES_PER_DAY.into());
        self.debt = self.debt.saturating_sub(per_day * elapsed.as_millis());
        self.debt == 0
    }

    /// Counts a download.
    pub(crate) fn spend(&mut self, bytes: u64) {
        self.debt += u128::from(bytes.max(MIN_CHECK_BYTES)) * DAY.as_millis();
    }
}

/// A random offset of the chains, at which each stored byte is about as likely. Restarts thus favour no object.
pub(crate) fn sample(chains: &[Chain], random: [u64; 2]) -> Option<(&Chain, Offset)> {
    let total: u64 = chains.iter().map(Chain::bytes).sum();
    let mut left = random[0].checked_rem(total)?;
    for chain in chains {
        if left < chain.bytes() {
            let distance = random[1].checked_rem(chain.end.since(chain.start))?;
            return Some((chain, chain.start.checked_add(distance)?));
        }
        left -= chain.bytes();
    }
    None
}

/// The pause before an object that has been damaged for this long is downloaded again, to see whether it was put back.
pub(crate) fn recheck_pause(damaged_for: Duration) -> Duration {
    (damaged_for / 4).min(DAY / 24)
}
