//! Decides what to store for each fetch of a partition.

use std::time::Duration;

use rivven_core_types::{BatchHeader, Bytes, LeaderEpoch, Offset, PartitionId, UnixMillis};

use super::batches::{self, Located};
use super::checkpoint::{Checkpoint, Halt, MAX_EPOCHS, Sighting};
use crate::ports::MirrorError;
use crate::ports::sink::{Append, LocalLog};
use crate::ports::source::{Bounds, Fetch, Fetched};

/// An append may be lost after its checkpoint was stored. That checkpoint must still have the epochs
/// of the log's end, so one append adds only so many.
const MAX_NEW_EPOCHS: usize = MAX_EPOCHS / 2;
/// The shortest time between two checkpoints that only say that the copy is still fresh.
const MIN_REFRESH: Duration = Duration::from_secs(10);

/// What to store, in this order.
#[derive(Debug, Default)]
pub(crate) struct Step {
    pub(crate) checkpoint: Option<Bytes>,
    pub(crate) append: Option<Append>,
}

/// When a fetch was sent and answered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) asked: UnixMillis,
    pub(crate) answered: UnixMillis,
}

/// A copy that agrees with one leader of the source. It assumes that each step is stored, so it must
/// be dropped after any failure.
#[derive(Debug)]
pub(crate) struct PartitionCopy {
    checkpoint: Checkpoint,
    leader_epoch: LeaderEpoch,
    source_start: Offset,
    start: Offset,
    end: Offset,
    /// The latest value for [`Checkpoint::fresh`], which is stored only now and then.
    fresh: Option<Sighting>,
    /// The oldest sighting that the copy has not reached yet.
    goal: Option<Sighting>,
    complete_as_of: Option<UnixMillis>,
    /// The copy's last batch and an offset in it, until a fetch has returned the source's batch there.
    unconfirmed: Option<(Offset, BatchHeader)>,
}

impl PartitionCopy {
    pub(crate) fn resume(log: &LocalLog, checkpoint: Checkpoint, source: Bounds) -> Self {
        let position = checkpoint.position(log.end);
        Self {
            fresh: checkpoint.fresh.filter(|fresh| fresh.end <= position),
            checkpoint,
            leader_epoch: source.leader_epoch,
            source_start: source.start,
            start: log.start,
            end: log.end,
            goal: None,
            complete_as_of: None,
            unconfirmed: None,
        }
    }

    /// The last copied offset, if both sides still have it.
    pub(crate) fn last_shared(&self) -> Option<Offset> {
        let first = self.start.max(self.source_start).max(self.checkpoint.floor);
        Offset::new(self.end.get() - 1)
            .ok()
            .filter(|last| first <= *last)
    }

    /// Lets the next fetch begin at [`Self::last_shared`], where the copy has `ours`. A source that was
    /// put back from a snapshot uses its leader epochs again, so only its bytes reveal that.
    pub(crate) fn confirm_from(&mut self, offset: Offset, ours: Bytes) {
        let ours = batches::split(ours, offset).unwrap_or_default();
        self.unconfirmed = ours
            .first()
            .map(|last| (offset, *last.batch.header()))
            .filter(|(_, last)| last.is_dense());
    }

    pub(crate) const fn complete_as_of(&self) -> Option<UnixMillis> {
        self.complete_as_of
    }

    pub(crate) const fn is_halted(&self) -> bool {
        self.checkpoint.halt.is_some()
    }

    fn position(&self) -> Offset {
        self.checkpoint.position(self.end)
    }

    /// The next offset to fetch.
    pub(crate) fn wanted(&self) -> Offset {
        self.position().max(self.source_start)
    }

    pub(crate) fn request(&self, partition: PartitionId) -> Fetch {
        Fetch {
            partition,
            leader_epoch: self.leader_epoch,
            offset: self
                .unconfirmed
                .map_or_else(|| self.wanted(), |(offset, _)| offset),
        }
    }

    /// Takes the answer to [`Self::request`]. `retention` is the source's `delete.retention.ms`.
    pub(crate) fn take(
        &mut self,
        fetched: Fetched,
        timing: Timing,
        retention: Duration,
    ) -> Result<Step, MirrorError> {
        let (stored, wanted) = (self.checkpoint.clone(), self.wanted());
        if let Some((offset, ours)) = self.unconfirmed {
            match batches::split(fetched.batches.clone(), offset)?.first() {
                Some(theirs) if theirs.contradicts(&ours) => {
                    return self.halt(Halt::Diverged(Offset::ZERO), stored);
                }
                Some(_) => self.unconfirmed = None,
                None => return Ok(Step::default()),
            }
        }
        let batches = batches::split(fetched.batches, wanted)?;
        if batches.iter().any(|batch| batch.end > fetched.end) {
            // The checksum does not cover a batch's offset.
            return Err(MirrorError::new(
                "the source has sent a batch beyond its high watermark",
            ));
        }
        // The source's start may lie inside a batch, which is then copied whole.
        match batches.first() {
            Some(first) => self.skip_to(first.base.min(wanted), wanted),
            None if fetched.end == wanted => self.skip_to(wanted, wanted),
            None if self.position() < wanted => return Ok(Step::default()),
            None => {}
        }
        if self.position() <= self.start.max(self.checkpoint.floor) {
            // An empty copy has no value whose tombstone it could have missed.
            self.fresh = Some(Sighting {
                at: timing.asked,
                end: self.position(),
            });
        }
        let is_late = !is_within(self.fresh, timing.answered, retention);
        if let Some(halt) = self.objection(&batches, is_late) {
            return self.halt(halt, stored);
        }
        let append = self.extend(batches, fetched.start)?;
        self.checkpoint.is_resyncing &= self.complete_as_of.is_none();
        let refresh = MIN_REFRESH.max(retention / 4);
        let is_due = (self.fresh).is_some_and(|fresh| !is_within(stored.fresh, fresh.at, refresh));
        let mut checkpoint = None;
        if is_due || self.checkpoint != stored {
            self.checkpoint.fresh = self.fresh;
            checkpoint = Some(self.checkpoint.encode()?);
        }
        self.note_sighting(Sighting {
            at: timing.asked,
            end: fetched.end,
        });
        Ok(Step { checkpoint, append })
    }

    fn halt(&mut self, halt: Halt, stored: Checkpoint) -> Result<Step, MirrorError> {
        self.checkpoint = Checkpoint {
            halt: Some(halt),
            ..stored
        };
        Ok(Step {
            checkpoint: Some(self.checkpoint.encode()?),
            append: None,
        })
    }

    /// Continues at `first` if the source has deleted the offsets between the copy and its `start`.
    fn skip_to(&mut self, first: Offset, start: Offset) {
        let position = self.position();
        // Only a copy that has never fetched has no such time.
        if position < start && self.checkpoint.fresh.is_some() {
            self.checkpoint.overtaken = Some(position..start);
        }
        if position < first {
            self.checkpoint.floor = first;
            self.checkpoint.epochs.clear();
            self.checkpoint.note_epoch(self.leader_epoch, first..first);
        }
    }

    fn objection(&self, batches: &[Located], is_late: bool) -> Option<Halt> {
        let mut next = self.position();
        for located in batches {
            if located.base < next {
                return Some(Halt::Diverged(Offset::ZERO));
            }
            // A late copy has missed nothing as long as every offset still has its record.
            let lacks_records = next < located.base || !located.batch.header().is_dense();
            if is_late && lacks_records {
                return Some(Halt::Stale);
            }
            next = located.end;
        }
        None
    }

    fn extend(
        &mut self,
        fetched: Vec<Located>,
        source_start: Offset,
    ) -> Result<Option<Append>, MirrorError> {
        let (mut batches, mut new_epochs) = (Vec::new(), 0);
        batches::fill(&mut batches, self.end, self.checkpoint.floor)?;
        self.end = self.position();
        for located in fetched {
            new_epochs += usize::from(
                self.checkpoint
                    .note_epoch(located.epoch, self.end..located.end),
            );
            batches::fill(&mut batches, self.end, located.base)?;
            batches.push(located.batch);
            self.end = located.end;
            if new_epochs == MAX_NEW_EPOCHS {
                break;
            }
        }
        let start = source_start.clamp(self.checkpoint.floor, self.end);
        let has_changed = !batches.is_empty() || self.start < start;
        self.start = self.start.max(start);
        Ok(has_changed.then_some(Append {
            batches,
            start: self.start,
        }))
    }

    /// A busy copy may never reach the latest end, so it also keeps an older one as its goal.
    fn note_sighting(&mut self, latest: Sighting) {
        for sighting in [self.goal.take(), Some(latest)].into_iter().flatten() {
            if sighting.end <= self.end {
                (self.fresh, self.complete_as_of) = (Some(sighting), Some(sighting.at));
            } else {
                self.goal.get_or_insert(sighting);
            }
        }
    }
}

/// Whether a sighting lies within `limit` of `now`. After the clock has jumped back, it may not.
fn is_within(sighting: Option<Sighting>, now: UnixMillis, limit: Duration) -> bool {
    sighting.is_some_and(|sighting| Duration::from_millis(now.0.abs_diff(sighting.at.0)) <= limit)
}
