//! The aborted index of a log, joined from the summaries of its segments
//! ([`crate::segment::transactions`]).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rivven_core_types::transaction::AbortedTransaction;
use rivven_core_types::{AbortedIndex, LogError, Offset, ProducerId, ReplicaLog};

use super::SegmentLog;
use super::read::batches::BatchChecker;
use crate::disk::errors::{is_shortage, read_error};
use crate::segment::transactions::{Ending, Summary, Transactions};
use crate::segment::{Boundary, Segment};

/// The number of summaries of closed segments that a log keeps in memory.
const CACHED_SUMMARIES: usize = 4;
/// The number of transactions whose marker in a later segment a log remembers.
const CACHED_ENDINGS: usize = 4_096;

/// A segment's base offset, and the part of it that its index file covers.
type SummaryKey = (Offset, Option<(u64, Offset)>);

/// What recent reads have loaded. It is dropped whenever the log removes or replaces batches.
#[derive(Default)]
pub(super) struct AbortedCache {
    /// Oldest first.
    summaries: VecDeque<(SummaryKey, Arc<Summary>)>,
    /// The markers of the transactions that are open at the end of the segment with this base offset.
    endings: BTreeMap<(Offset, ProducerId), Ending>,
}

impl AbortedIndex for SegmentLog {
    fn aborted(&self, from: Offset, to: Offset) -> Result<Vec<AbortedTransaction>, LogError> {
        let mut found = Vec::new();
        let first = self.segments.partition_point(|s| s.end <= from);
        for i in first..self.segments.partition_point(|s| s.base < to) {
            let _have_ended = self.collect_aborted(i, from, to, &mut found)?;
        }
        // A transaction has one entry for each segment with its records. Keep the first.
        found.sort_unstable_by_key(|t| (t.last_offset, t.first_offset));
        found.dedup_by_key(|t| t.last_offset);
        found.sort_unstable_by_key(|t| t.first_offset);
        Ok(found)
    }
}

impl SegmentLog {
    /// Adds the aborted transactions that have records in segment `i` and overlap `from..to`.
    /// Returns whether all transactions with records there below `to` have a marker.
    pub(super) fn collect_aborted(
        &self,
        i: usize,
        from: Offset,
        to: Offset,
        found: &mut Vec<AbortedTransaction>,
    ) -> Result<bool, LogError> {
        let segment = &self.segments[i];
        if segment.transactions.is_committed() {
            return Ok(true);
        }
        let Some(summary) = self.summary(segment)? else {
            return Ok(true);
        };
        let later = &summary.aborted[summary.aborted.partition_point(|t| t.last_offset < from)..];
        found.extend(later.iter().filter(|t| t.first_offset < to));
        let mut open = summary.open.clone();
        open.retain(|_, first| *first < to);
        let mut settle = |id, first, ending: Option<Ending>| {
            let abort = ending.filter(|(_, outcome)| !outcome.is_commit());
            found.extend(abort.map(|(marker, _)| AbortedTransaction::new(id, first, marker)));
            ending.is_some()
        };
        open.retain(|id, first| {
            let known = self.with_cache(|cache| cache.endings.get(&(segment.base, *id)).copied());
            !settle(*id, *first, known)
        });
        for next in &self.segments[i + 1..] {
            if open.is_empty() {
                break;
            }
            let Some(next) = self.summary(next)? else {
                continue;
            };
            open.retain(|id, first| {
                let ending = next.first_markers.get(id).copied();
                self.with_cache(|cache| {
                    if cache.endings.len() >= CACHED_ENDINGS {
                        cache.endings.clear();
                    }
                    let entry = ending.map(|ending| ((segment.base, *id), ending));
                    cache.endings.extend(entry);
                });
                !settle(*id, *first, ending)
            });
        }
        Ok(open.is_empty())
    }

    fn with_cache<T>(&self, act: impl FnOnce(&mut AbortedCache) -> T) -> T {
        act(self.hints.aborted.borrow_mut().get_or_insert_default())
    }

    /// A segment's summary, or `None` if it has no transactions.
    fn summary(&self, segment: &Segment) -> Result<Option<Arc<Summary>>, LogError> {
        if !segment.transactions.is_offloaded() {
            return Ok(segment.transactions.loaded().cloned());
        }
        let key = (segment.base, segment.stored_index());
        let cached = self.with_cache(|cache| {
            let entry = cache.summaries.iter().find(|(known, _)| *known == key);
            entry.map(|(_, summary)| Arc::clone(summary))
        });
        if cached.is_some() {
            return Ok(cached);
        }
        let summary = self.read_summary(segment, segment.length)?;
        self.with_cache(|cache| {
            if cache.summaries.len() == CACHED_SUMMARIES {
                cache.summaries.pop_front();
            }
            cache.summaries.push_back((key, Arc::clone(&summary)));
        });
        Ok(Some(summary))
    }

    /// Reads the summary of a segment's first `length` bytes. It scans the batches that the index
    /// file does not cover, which are all if the file is unusable or covers too many.
    fn read_summary(&self, segment: &Segment, length: u64) -> Result<Arc<Summary>, LogError> {
        let start = self.log_start();
        let failed = |error| read_error(error, segment.base.max(start));
        let stored = match segment.load_index(self.dir.files()) {
            Err(error) if is_shortage(&error) => return Err(failed(error.into())),
            stored => stored.ok().flatten().filter(|s| s.length <= length),
        };
        let (mut summary, from) = match stored {
            Some(stored) if segment.transactions.is_offloaded() => {
                return Ok(stored.transactions.unwrap_or_default());
            }
            Some(stored) => {
                let from = Boundary {
                    offset: stored.end,
                    position: stored.length,
                    max_before: stored.max_timestamp,
                };
                (stored.transactions.unwrap_or_default(), Some(from))
            }
            None => {
                // The batches below the log start do not have to be valid.
                let kept =
                    (segment.base < start).then(|| self.reader().boundary_of(segment, start));
                (Arc::default(), kept.flatten().or_else(|| segment.first()))
            }
        };
        let Some(from) = from.filter(|from| from.position < length) else {
            return Ok(summary);
        };
        let mut batches = BatchChecker::new(self.epochs(), start).batches(segment, from, true);
        while let Some((position, header)) = batches.next().map_err(failed)? {
            let outcome = batches.outcome(position, &header).map_err(failed)?;
            Arc::make_mut(&mut summary).record(&header, outcome);
            if position + header.total_bytes as u64 >= length {
                break;
            }
        }
        Ok(summary)
    }

    /// Loads the summary of the active segment, so that an append can change it.
    pub(super) fn load_active_transactions(&mut self) -> Result<(), LogError> {
        if let Some(active) = self.segments.last()
            && active.transactions.is_offloaded()
        {
            let (i, summary) = (self.segments.len() - 1, self.summary(active)?);
            self.segments[i].transactions = Transactions::of(summary);
        }
        Ok(())
    }

    /// The transactions that segment `i` has once it is truncated at byte `position`.
    pub(super) fn transactions_before(
        &self,
        i: usize,
        position: u64,
    ) -> Result<Transactions, LogError> {
        let segment = &self.segments[i];
        if matches!(segment.transactions, Transactions::None) {
            return Ok(Transactions::None);
        }
        Ok(Transactions::of(Some(
            self.read_summary(segment, position)?,
        )))
    }
}
