//! Records that are given up, and wait for their dead letters (KIP-1191).

use super::spans::State;
use super::{Acquired, ArchiveReason, Window};

/// The most records whose dead letters are stored together.
const MAX_LETTERS: i64 = 1_000;

impl Window {
    /// Whether some record waits for its dead letter.
    pub(crate) const fn is_archiving(&self) -> bool {
        self.is_archiving
    }

    /// The first records that wait, all for the same reason.
    pub(crate) fn next_dead_letters(&self) -> Option<(ArchiveReason, Vec<Acquired>)> {
        let (mut reason, mut letters, mut room) = (None, Vec::new(), MAX_LETTERS);
        for (offsets, state) in self.spans.all() {
            if let State::Archiving(delivery_count, why) = state
                && *reason.get_or_insert(why) == why
                && room > 0
            {
                let offsets = offsets.start..offsets.end.min(offsets.start + room);
                room -= offsets.end - offsets.start;
                letters.push(Acquired {
                    offsets,
                    delivery_count,
                });
            }
        }
        Some((reason?, letters))
    }

    /// Archives records of [`Self::next_dead_letters`]. `are_stored` is false if the group no longer
    /// keeps dead letters, or if the log has deleted the records.
    pub(crate) fn archive(&mut self, letters: &[Acquired], are_stored: bool) {
        for letter in letters {
            let records = self.finish(letter.offsets.clone());
            self.outcomes.dead_lettered += if are_stored { records } else { 0 };
        }
        self.settle();
    }
}
