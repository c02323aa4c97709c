//! The coordinator's timers. A heartbeat does not reset the session's timer; when the timer fires,
//! it checks whether the session was extended.

use std::collections::BTreeMap;

use rivven_core_types::MonoTime;

use crate::epoch::Epoch;
use crate::ids::{GroupId, MemberId};

/// The event that a timer triggers.
#[derive(Debug, Clone)]
pub(super) enum Timer {
    /// A member's session may have expired.
    Session(GroupId, MemberId),
    /// A member's revocation has timed out, if the member still has this epoch.
    Revocation(GroupId, MemberId, Epoch),
    /// One of the group's deadlines may be due: for JoinGroup, for SyncGroup, or for computing a
    /// target assignment.
    Group(GroupId),
}

/// A queue of timers, ordered by time and then by insertion.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeMap<(MonoTime, u64), Timer>,
    set: u64,
}

impl Timers {
    pub(super) fn at(&mut self, time: MonoTime, timer: Timer) {
        self.set += 1;
        self.queue.insert((time, self.set), timer);
    }

    pub(super) fn next(&self) -> Option<MonoTime> {
        self.queue.first_key_value().map(|((time, _), _)| *time)
    }

    /// Removes and returns the next timer that is due at `now`.
    pub(super) fn pop(&mut self, now: MonoTime) -> Option<Timer> {
        let entry = self.queue.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }
}
