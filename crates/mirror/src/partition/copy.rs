//! Decides what to store for each fetch of a partition.

use std::time::Duration;

use rivven_core_types::{
    BatchHeader, Bytes, LeaderEpoch, Offset, PartitionId, RecordBatch, UnixMillis,
};

use super::batches::{self, Located};
use super::checkpoint::{Checkpoint, Doubt, Halt, MAX_EPOCHS, Sighting};
use super::transactions::OpenTransactions;
use crate::ports::MirrorError;
use crate::ports::sink::{Append, LocalLog};
use crate::ports::source::{Bounds, Fetch, Fetched};

/// An append may be lost after its checkpoint was stored. That checkpoint must still have the epochs
/// of the log's end, so one append adds only so many.
const MAX_NEW_EPOCHS: usize = MAX_EPOCHS / 2;
/// The shortest time between two checkpoints that only say that the copy is still fresh.
const MIN_REFRESH: Duration = Duration::from_secs(10);

/// The time for which fetches must bring nothing below the high watermark, before a hole is suspected.
const HOLE_PATIENCE: Duration = Duration::from_secs(3);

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
    /// The high watermark of the first of the latest fetches that brought nothing, although there was more.
    starved: Option<Sighting>,
    /// The source has no records from the copy's end up to this offset.
    hole_end: Option<Offset>,
    /// A doubt that a comparison has settled, and whether the copy has passed.
    verdict: Option<(Doubt, bool)>,
    /// `None` until a hole has made them matter.
    pub(crate) open: Option<OpenTransactions>,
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
            starved: None,
            hole_end: None,
            verdict: None,
            open: None,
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

    pub(crate) const fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub(crate) const fn has_doubt(&self) -> bool {
        self.checkpoint.doubt.is_some()
    }

    /// The doubt to settle next. That waits until the copy has caught up, so that one comparison is enough.
    pub(crate) fn open_doubt(&self) -> Option<Doubt> {
        let is_due = self.complete_as_of.is_some() && self.verdict.is_none();
        self.checkpoint.doubt.filter(|_| is_due)
    }

    /// The next step stores the verdict. A pass counts only if there has been no further hole.
    pub(crate) const fn settle(&mut self, doubt: Doubt, has_passed: bool) {
        self.verdict = Some((doubt, has_passed));
    }

    /// The end of the hole that the source's log may end with. It is returned once for each wait.
    pub(crate) fn suspected_hole(&mut self, now: UnixMillis) -> Option<Offset> {
        let has_lasted = |since: &mut Sighting| !is_within(Some(*since), now, HOLE_PATIENCE);
        self.starved.take_if(has_lasted).map(|since| since.end)
    }

    /// Lets the next fetch that brings nothing skip to `end`.
    pub(crate) const fn confirm_hole(&mut self, end: Offset) {
        self.hole_end = Some(end);
    }

    pub(crate) const fn end(&self) -> Offset {
        self.end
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
        match self.verdict.take() {
            Some((_, false)) if stored.doubt.is_some() => return self.halt(Halt::Stale, stored),
            Some((passed, true)) => {
                self.checkpoint.doubt = stored.doubt.filter(|now| *now != passed)
            }
            _ => {}
        }
        if let Some((offset, ours)) = self.unconfirmed {
            match batches::split(fetched.batches.clone(), offset)?.first() {
                Some(theirs) if theirs.contradicts(&ours) => {
                    return self.halt(Halt::Diverged(Offset::ZERO), stored);
                }
                Some(_) => self.unconfirmed = None,
                None if self.hole_end.is_some() => self.unconfirmed = None,
                None => {
                    self.note_starvation(timing.asked, fetched.end);
                    return self.only_checkpoint(&stored);
                }
            }
        }
        let mut batches = batches::split(fetched.batches, wanted)?;
        // The sink judges lost offsets by the transactions that are open before the append.
        let later_loss = (1..batches.len()).find(|at| batches[*at].batch.header().is_lost());
        batches.truncate(later_loss.unwrap_or(usize::MAX));
        let hole_end = self.hole_end.take().filter(|end| *end <= fetched.end);
        if batches.is_empty()
            && let Some(end) = hole_end
        {
            batches.extend(self.last_of_hole(wanted, end));
        }
        if batches.is_empty() && wanted < fetched.end {
            self.note_starvation(timing.asked, fetched.end);
        } else {
            self.starved = None;
        }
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
            None if self.position() < wanted => return self.only_checkpoint(&stored),
            None => {}
        }
        let is_empty = self.position() <= self.start.max(self.checkpoint.floor);
        if is_empty {
            // An empty copy has no value whose tombstone it could have missed.
            self.fresh = Some(Sighting {
                at: timing.asked,
                end: self.position(),
            });
        }
        let is_late = !is_within(self.fresh, timing.answered, retention);
        if self.overlaps(&batches) {
            return self.halt(Halt::Diverged(Offset::ZERO), stored);
        }
        let hole = self.last_hole(&batches);
        // No failover could abort such a batch, although its transaction may be open at an earlier cut.
        let has_settled = batches.iter().any(|it| it.batch.header().is_settled());
        if hole.is_some() || stored.doubt.is_some() {
            // Neither a stand-in nor the comparison of keys can consider what the source has deleted. The copy may
            // still hold that for a cut, so no later cut must count on it.
            let deleted = fetched.start.min(self.end);
            self.checkpoint.floor = self.checkpoint.floor.max(deleted);
        }
        let append = self.extend(batches, fetched.start)?;
        if hole.is_some() || has_settled {
            self.checkpoint.whole_from = fetched.end;
        }
        // A single fetch is one view of the log. A hole at the end is only inferred, so it is always checked.
        if let Some(until) = hole.filter(|_| !is_empty || hole_end.is_some()) {
            let was_late = self.checkpoint.doubt.is_some_and(|old| old.was_late);
            self.checkpoint.doubt = Some(Doubt {
                until: until.min(self.end),
                was_late: was_late || is_late,
            });
        }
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

    /// Adds the stand-ins that are due to the result of [`Self::take`]. `source_end` is the high watermark at
    /// which the source's batches have decided them.
    pub(crate) fn end_transactions(
        &mut self,
        mut open: OpenTransactions,
        mut step: Step,
        source_end: Offset,
    ) -> Result<Step, MirrorError> {
        // Any record below that end may have replaced those that a stand-in aborts.
        if open.has_due() && self.checkpoint.whole_from < source_end {
            self.checkpoint.whole_from = source_end;
            step.checkpoint = Some(self.checkpoint.encode()?);
        }
        if let Some(append) = &mut step.append {
            match open.take(std::mem::take(&mut append.batches))? {
                Some(batches) => append.batches = batches,
                None => return self.halt_as_stale(),
            }
        }
        self.open = Some(open);
        Ok(step)
    }

    /// Returns the step to store instead of the last one.
    pub(crate) fn halt_as_stale(&mut self) -> Result<Step, MirrorError> {
        self.halt(Halt::Stale, self.checkpoint.clone())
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

    fn only_checkpoint(&self, stored: &Checkpoint) -> Result<Step, MirrorError> {
        let has_changed = self.checkpoint != *stored;
        Ok(Step {
            checkpoint: has_changed.then(|| self.checkpoint.encode()).transpose()?,
            append: None,
        })
    }

    fn note_starvation(&mut self, at: UnixMillis, end: Offset) {
        self.starved.get_or_insert(Sighting { at, end });
    }

    /// A gap for the last offset of a hole, in the current leader's epoch, which reaches the log end.
    fn last_of_hole(&self, start: Offset, end: Offset) -> Option<Located> {
        let base = Offset::new(end.get() - 1)
            .ok()
            .filter(|base| start <= *base)?;
        Some(Located {
            base,
            end,
            epoch: self.leader_epoch,
            batch: RecordBatch::gap(base, end)?,
        })
    }

    fn overlaps(&self, batches: &[Located]) -> bool {
        let mut next = self.position();
        batches
            .iter()
            .any(|located| located.base < std::mem::replace(&mut next, located.end))
    }

    /// The end of the last offsets that lack their records. A copy misses no tombstone while there are none.
    fn last_hole(&self, batches: &[Located]) -> Option<Offset> {
        let mut next = self.position();
        let mut last = None;
        for located in batches {
            let header = located.batch.header();
            // No tombstone was among lost records, because only topics without compaction lose any.
            if !header.is_dense() && !header.is_lost() {
                last = Some(located.end);
            } else if next < located.base {
                last = Some(located.base);
            }
            next = located.end;
        }
        last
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
            // The offsets of a hole at the end of the log may belong to earlier epochs than its gap.
            let is_inferred =
                located.batch.header().is_gap() && located.batch.header().epoch().is_none();
            let first = if is_inferred { located.end } else { self.end };
            new_epochs += usize::from(
                self.checkpoint
                    .note_epoch(located.epoch, first..located.end),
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
