//! Decides how long a new commit index waits for entries to travel with.
//!
//! A client that writes again as soon as it has its result makes each commit index cost a request
//! of its own, just before the entries that would have carried it. A client that waits for a follower to
//! apply its write needs that request at once. The first kind shows in the timing of the entries.

use std::time::Duration;

use crate::runtime::RaftInstant;

/// Entries that come within this time of a commit index *follow* it.
const PROMPT: Duration = Duration::from_millis(1);
/// After this many such entries in a row, the next commit index waits for [`PROMPT`]. A client that
/// waits for the follower is therefore delayed at most once in this many writes.
const STREAK: u8 = 32;

/// The state of one follower's replication stream.
pub(super) struct Linger {
    least: Duration,
    /// When the oldest commit index came that no entries have followed yet.
    committed_at: Option<RaftInstant>,
    streak: u8,
}

impl Linger {
    /// Each commit index waits at least for `least`.
    pub(super) const fn new(least: Duration) -> Self {
        Self {
            least,
            committed_at: None,
            streak: 0,
        }
    }

    pub(super) fn wait(&self) -> Duration {
        if self.streak >= STREAK {
            self.least.max(PROMPT)
        } else {
            self.least
        }
    }

    pub(super) fn on_commit(&mut self, now: RaftInstant) {
        self.committed_at.get_or_insert(now);
    }

    pub(super) fn on_entries(&mut self, now: RaftInstant) {
        let Some(committed_at) = self.committed_at.take() else {
            return;
        };
        self.streak = if now - committed_at <= PROMPT {
            self.streak.saturating_add(1)
        } else {
            0
        };
    }

    /// Records that a commit index has waited in vain.
    pub(super) const fn on_timeout(&mut self) {
        self.committed_at = None;
        self.streak = 0;
    }
}
