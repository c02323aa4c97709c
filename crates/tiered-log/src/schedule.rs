//! The schedule of backups, and the two clocks by which it runs.
//!
//! A wall clock may step. The cluster's *uptime* does not, but it stands still while no node runs. A backup is due
//! as soon as one of them says so. Only the uptime lets it replace an older one.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{MonoTime, UnixMillis};

/// The most backups that are remembered as not counting.
const MAX_UNCOUNTED: usize = 256;

/// When the cluster takes backups by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The time between two backups.
    pub every_seconds: u32,
    /// How many of the newest backups stay.
    pub keep: u32,
}

impl BackupSchedule {
    /// A schedule with these fields.
    pub const fn new(every_seconds: u32, keep: u32) -> Self {
        Self {
            every_seconds,
            keep,
        }
    }

    pub(crate) fn period(self) -> Duration {
        Duration::from_secs(self.every_seconds.into())
    }
}

/// A moment on both clocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Time {
    pub(crate) wall: UnixMillis,
    pub(crate) uptime_ms: u64,
}

impl Time {
    /// The longer of the two times that the clocks have seen pass.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        let wall = u64::try_from(self.wall.0.saturating_sub(earlier.wall.0)).unwrap_or(0);
        Duration::from_millis(wall.max(self.uptime_ms.saturating_sub(earlier.uptime_ms)))
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Continues the uptime that a ledger has stored, on one process's monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Stopwatch {
    /// The stored uptime, and when this process first saw it.
    anchor: Option<(u64, MonoTime)>,
}

impl Stopwatch {
    /// The current time. Its uptime is never ahead of the time that has really passed.
    pub(crate) fn read(
        &mut self,
        ledger: &crate::ledger::Ledger,
        now: MonoTime,
        wall: UnixMillis,
    ) -> Time {
        let stored = ledger.uptime_ms();
        let seen_at = match self.anchor {
            Some((known, seen_at)) if known == stored => seen_at,
            _ => self.anchor.insert((stored, now)).1,
        };
        Time {
            wall,
            uptime_ms: stored.saturating_add(millis(now.since(seen_at))),
        }
    }
}

/// Which backups count towards the number that a schedule keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The uptime up to which backups have been counted.
    counted_to_ms: Option<u64>,
    /// The scheduled backups that came before a period of uptime had passed.
    uncounted: Vec<u64>,
}

impl Tally {
    /// Notes a scheduled backup that began at `begun`.
    pub(crate) fn add(&mut self, id: u64, begun: Time, schedule: BackupSchedule) {
        let period = millis(schedule.period());
        let due = self.counted_to_ms.map_or(0, |to| to.saturating_add(period));
        // The clocks drift apart. What one backup is early, the next ones have to make up for.
        if begun.uptime_ms.saturating_add(period / 10) >= due {
            self.counted_to_ms = Some(due.max(begun.uptime_ms));
        } else {
            self.uncounted.push(id);
            self.uncounted
                .drain(..self.uncounted.len().saturating_sub(MAX_UNCOUNTED));
        }
    }

    /// Notes a backup that an operator has asked for, which always counts.
    pub(crate) fn restart(&mut self, begun: Time) {
        self.counted_to_ms = Some(begun.uptime_ms);
    }

    pub(crate) fn forget(&mut self, id: u64) {
        self.uncounted.retain(|known| *known != id);
    }

    /// How many of the oldest `ids` may go, so that `keep` counted ones stay.
    pub(crate) fn surplus(&self, ids: &[u64], keep: usize) -> usize {
        let counted = (0..ids.len()).filter(|index| !self.uncounted.contains(&ids[*index]));
        counted.rev().nth(keep.saturating_sub(1)).unwrap_or(0)
    }
}
