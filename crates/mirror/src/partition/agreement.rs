//! Finds out by leader epochs whether the source still has all that was copied (KIP-101, KIP-279).

use rivven_core_types::{EpochEnd, LeaderEpoch, Offset};

use super::checkpoint::{Checkpoint, EpochStart, Halt};

#[derive(Debug)]
pub(crate) struct Agreement {
    /// The copied epochs that the source may have. Each answer removes at least one.
    candidates: Vec<EpochStart>,
    position: Offset,
    /// The logs differ from this offset on, at the latest.
    limit: Offset,
    /// Whether the logs are known to be equal below `limit`.
    is_confirmed: bool,
}

impl Agreement {
    pub(crate) fn new(checkpoint: &Checkpoint, log_end: Offset) -> Self {
        let position = checkpoint.position(log_end);
        let mut candidates = checkpoint.epochs.clone();
        candidates.retain(|entry| entry.start <= position);
        if candidates.is_empty() && position != checkpoint.floor {
            // A truncation has removed more than it had to. A source that has a later epoch has the rest too.
            candidates.extend(checkpoint.epochs.first());
        }
        Self {
            candidates,
            position,
            limit: position,
            // A copy without records has none that could differ.
            is_confirmed: position == checkpoint.floor,
        }
    }

    /// The epoch whose end to ask for next, or `None` once the verdict stands.
    pub(crate) fn question(&self) -> Option<LeaderEpoch> {
        self.candidates.last().map(|entry| entry.epoch)
    }

    pub(crate) fn take(&mut self, answer: Option<EpochEnd>) {
        let Some(asked) = self.candidates.pop() else {
            return;
        };
        match answer {
            Some(found) if found.epoch == asked.epoch => {
                (self.limit, self.is_confirmed) = (self.limit.min(found.end), true);
                self.candidates.clear();
            }
            Some(older) if older.epoch < asked.epoch => {
                self.limit = self.limit.min(asked.start).min(older.end);
            }
            // The source's epochs have gone back, as after a restore. They then prove nothing.
            _ => {
                self.limit = Offset::ZERO;
                self.candidates.clear();
            }
        }
    }

    pub(crate) fn verdict(&self) -> Option<Halt> {
        let agreed = if self.is_confirmed {
            self.limit
        } else {
            Offset::ZERO
        };
        (agreed < self.position).then_some(Halt::Diverged(agreed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_ends_before_its_first_known_epoch_agrees_only_if_the_source_has_that_epoch() {
        let at = |offset| Offset::new(offset).unwrap();
        let mut checkpoint = Checkpoint::default();
        checkpoint.note_epoch(LeaderEpoch::new(3), at(800)..at(801));
        for (epoch, verdict) in [(3, None), (2, Some(Halt::Diverged(at(0))))] {
            let mut agreement = Agreement::new(&checkpoint, at(500));
            assert_eq!(agreement.question(), Some(LeaderEpoch::new(3)));
            agreement.take(Some(EpochEnd {
                epoch: LeaderEpoch::new(epoch),
                end: at(900),
            }));
            assert_eq!(agreement.verdict(), verdict);
        }
    }
}
