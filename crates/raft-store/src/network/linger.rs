//! Decides how long a new commit index waits for entries to travel with.
//!
//! If a client writes again as soon as it has its result, the wait saves half of all requests. If it first waits for a
//! follower to apply its write, the wait only delays it. No entries come then, so such waits become rare.

use std::time::Duration;

const WAIT: Duration = Duration::from_millis(1);
/// The bounds on the requests with entries between a wait in vain and the next one.
const MIN_PAUSE: u16 = 2;
const MAX_PAUSE: u16 = 256;
/// A group with only a few writes never waits.
const FIRST_PAUSE: u16 = 32;

/// The state of one follower's replication stream.
pub(super) struct Linger {
    least: Duration,
    pause: u16,
    /// The requests with entries that are left of the pause.
    left: u16,
}

impl Linger {
    /// Each commit index waits at least for `least`.
    pub(super) const fn new(least: Duration) -> Self {
        Self {
            least,
            pause: FIRST_PAUSE,
            left: FIRST_PAUSE,
        }
    }

    pub(super) fn wait(&self) -> Duration {
        if self.left == 0 {
            self.least.max(WAIT)
        } else {
            self.least
        }
    }

    /// Entries are sent. `has_waited` says whether a commit index has waited for them.
    pub(super) fn on_entries(&mut self, has_waited: bool) {
        self.left = self.left.saturating_sub(1);
        if has_waited {
            self.pause = (self.pause / 2).max(MIN_PAUSE);
        }
    }

    /// A commit index has waited in vain.
    pub(super) fn on_expiry(&mut self) {
        self.left = self.pause;
        self.pause = (self.pause * 4).min(MAX_PAUSE);
    }
}
