//! Ends the transactions of a copy whose markers may have been in a hole of the source's log.
//!
//! The producer's next marker would end them otherwise, and it may belong to a later transaction. A cleaner drops a
//! marker only when no batch depends on it. So the batches that the source still has tell what to do.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use rivven_core_types::transaction::{Marker, Outcome, Producer};
use rivven_core_types::{BatchHeader, Offset, ProducerId, RecordBatch};

use super::batches::{self, Located};
use crate::ports::MirrorError;

/// What is known about the marker of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    /// It is the producer's next one.
    Ahead,
    /// It may have been in a hole.
    InDoubt,
    /// The copy must get a stand-in with this outcome.
    Due(Outcome),
}

#[derive(Debug)]
struct Open {
    producer: Producer,
    /// The offsets of its batches that the source may still have. A later batch of the producer may belong to another
    /// transaction, even if the copy has no marker before it.
    batches: Range<Offset>,
    ending: Ending,
    /// The outcome of a marker that the source has where the copy has a hole.
    missed: Option<Outcome>,
}

/// The transactions that are open at the end of a copy.
#[derive(Debug, Default)]
pub(crate) struct OpenTransactions(BTreeMap<ProducerId, Open>);

/// Whether the source has removed all that this batch stands for.
pub(crate) const fn is_hole(batch: &RecordBatch) -> bool {
    batch.header().record_count == 0 && !batch.header().is_lost()
}

/// The producer of a marker or of transactional records.
fn transactional_producer(header: &BatchHeader) -> Option<Producer> {
    let (id, epoch, _) = header.producer()?;
    let counts = header.is_transactional() && header.record_count > 0;
    counts.then(|| Producer::new(id, epoch))
}

fn offsets(header: &BatchHeader) -> Range<Offset> {
    header.base().unwrap_or_default()..header.end_offset().unwrap_or_default()
}

impl OpenTransactions {
    /// Takes the copy's next batch.
    pub(crate) fn note(&mut self, header: &BatchHeader) {
        let Some(producer) = transactional_producer(header) else {
            return;
        };
        let own = offsets(header);
        let earlier = self.0.remove(&producer.id);
        if !header.is_control() {
            let open = Open {
                producer,
                batches: earlier.map_or(own.start, |open| open.batches.start)..own.end,
                ending: Ending::Ahead,
                missed: None,
            };
            self.0.insert(producer.id, open);
        }
    }

    /// Notes a hole that the copy has already.
    pub(crate) fn note_hole(&mut self) {
        self.doubt_all_but(&BTreeSet::new());
    }

    /// Looks for a hole in the next append. A fetch is one view of the source's log, so a transaction with a batch
    /// before the first hole still has its marker in that view.
    pub(crate) fn look_ahead(&mut self, append: &[RecordBatch]) {
        if let Some(hole) = append.iter().position(is_hole) {
            let before = append[..hole].iter();
            let producers = before.filter_map(|batch| transactional_producer(batch.header()));
            self.doubt_all_but(&producers.map(|producer| producer.id).collect());
        }
    }

    fn doubt_all_but(&mut self, continued: &BTreeSet<ProducerId>) {
        for (id, open) in &mut self.0 {
            if open.ending == Ending::Ahead && !continued.contains(id) {
                open.ending = Ending::InDoubt;
            }
        }
    }

    /// The offsets at which the source may have a batch of a transaction in doubt.
    pub(crate) fn in_doubt(&self) -> Option<Range<Offset>> {
        let in_doubt = self.0.values().filter(|it| it.ending == Ending::InDoubt);
        let ranges = in_doubt.map(|open| open.batches.clone());
        ranges.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
    }

    /// Takes a batch that the source has below the copy's end. A hole there may have come from another replica, whose
    /// cleaner was ahead.
    pub(crate) fn note_missed(&mut self, theirs: &Located) -> Result<(), MirrorError> {
        if let Some(marker) = Marker::from_batch(&theirs.batch).map_err(MirrorError::new)?
            && let Some(open) = self.0.get_mut(&marker.producer.id)
            && open.batches.end <= theirs.base
        {
            open.missed.get_or_insert(marker.outcome);
        }
        Ok(())
    }

    /// Takes a batch that the source still has at the offsets of [`Self::in_doubt`]. It must have been read after the
    /// fetch and after the missed markers, because it proves only that its marker has not been dropped so far.
    pub(crate) fn note_survivor(&mut self, theirs: &Located) {
        let header = theirs.batch.header();
        let open = header.producer().and_then(|(id, ..)| self.0.get_mut(&id));
        let in_doubt = open.filter(|open| open.ending == Ending::InDoubt);
        let Some(open) = in_doubt.filter(|open| open.batches.contains(&theirs.base)) else {
            return;
        };
        open.batches.start = theirs.base;
        open.ending = if header.is_transactional() {
            open.missed.map_or(Ending::Ahead, Ending::Due)
        } else {
            // A cleaner settles only what has committed.
            Ending::Due(Outcome::Commit)
        };
    }

    /// Notes that the source has no further batch at those offsets. It returns none of the records that are
    /// still in doubt, whatever their outcome was. After an abort, neither does the copy.
    pub(crate) fn abort_the_rest(&mut self) {
        for open in self.0.values_mut() {
            if open.ending == Ending::InDoubt {
                open.ending = Ending::Due(Outcome::Abort);
            }
        }
    }

    pub(crate) fn has_due(&self) -> bool {
        self.0.keys().any(|id| self.due(*id).is_some())
    }

    fn due(&self, id: ProducerId) -> Option<(Producer, Outcome)> {
        let open = self.0.get(&id)?;
        match open.ending {
            Ending::Due(outcome) => Some((open.producer, outcome)),
            _ => None,
        }
    }

    /// Takes the next append, and returns it with the stand-ins that are due. Each takes an offset of a hole, or else
    /// the place of its producer's next marker. Returns `None` if that producer's next records come first.
    pub(crate) fn take(
        &mut self,
        append: Vec<RecordBatch>,
    ) -> Result<Option<Vec<RecordBatch>>, MirrorError> {
        let mut waiting = self.by_urgency(&append);
        let mut stored = Vec::with_capacity(append.len());
        for batch in append {
            let header = *batch.header();
            let producer = transactional_producer(&header);
            let before = stored.len();
            if let Some((producer, outcome)) = producer.and_then(|it| self.due(it.id)) {
                if !header.is_control() {
                    return Ok(None);
                }
                let base = offsets(&header).start;
                waiting.retain(|id| *id != producer.id);
                stored.push(batches::stand_in(producer, outcome, base, &header)?);
            } else if is_hole(&batch) && !waiting.is_empty() {
                self.fill_hole(&header, &mut waiting, &mut stored)?;
            } else {
                stored.push(batch);
            }
            for batch in &stored[before..] {
                self.note(batch.header());
            }
        }
        Ok(Some(stored))
    }

    /// The producers whose stand-ins are due. Those that must precede records come first, in the order of the
    /// records. Those that can replace a marker come last.
    fn by_urgency(&self, append: &[RecordBatch]) -> VecDeque<ProducerId> {
        let mut due = Vec::from_iter(self.0.keys().copied());
        due.retain(|id| self.due(*id).is_some());
        due.sort_by_cached_key(|id| {
            let is_own = |batch: &RecordBatch| {
                transactional_producer(batch.header()).is_some_and(|it| it.id == *id)
            };
            match append.iter().position(is_own) {
                Some(next) => (append[next].header().is_control(), next),
                None => (false, usize::MAX),
            }
        });
        due.into()
    }

    fn fill_hole(
        &self,
        hole: &BatchHeader,
        waiting: &mut VecDeque<ProducerId>,
        stored: &mut Vec<RecordBatch>,
    ) -> Result<(), MirrorError> {
        let Range { mut start, end } = offsets(hole);
        while start < end
            && let Some((producer, outcome)) = waiting.pop_front().and_then(|id| self.due(id))
        {
            stored.push(batches::stand_in(producer, outcome, start, hole)?);
            start = start.checked_add(1).unwrap_or(end);
        }
        batches::fill(stored, start, end)
    }
}
