//! Finds objects by offset, timestamp or leader epoch.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, ready};

use rivven_core_types::RecordBatch;

use super::cache::{Cache, Demand};
use super::part::{Part, Passing};
use super::{Hole, Miss, Reader, outside};
use crate::object::{Header, Span};
use crate::{
    BlobError, Chain, EpochEnd, LeaderEpoch, ObjectId, Offset, StoredObject, TimestampedOffset,
    split_stored_batches,
};

/// It must hold for a span if it holds for one of the span's objects.
type Condition<'a> = &'a (dyn Fn(&Span) -> bool + Sync);
type Found = Result<Option<Arc<Header>>, Miss>;

/// A search for the first object that ends above `from` and meets a condition.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    chain: &'a Chain,
    from: Offset,
    holds: Condition<'a>,
    /// Whether a listing may stand in for the index of a lost or refused object.
    pub(super) passes_damage: bool,
}

impl<'a> Search<'a> {
    pub(super) fn new(chain: &'a Chain, from: Offset, holds: Condition<'a>) -> Self {
        Self {
            chain,
            from: from.max(chain.start),
            holds,
            passes_damage: true,
        }
    }

    /// It reads no object that ends at or below the chain's start, because that may be deleted.
    fn poll(mut self, cache: &mut Cache, demand: Demand<'_>) -> Poll<Found> {
        let chain = self.chain;
        let head = (chain.head, chain.head_header_bytes);
        let mut next = head;
        while self.from < chain.end.min(chain.head.end) {
            let (id, bytes) = next;
            let part = Part::Header { bytes };
            let header = match ready!(cache.get(StoredObject::of(chain, id), part, demand)) {
                Ok((header, _)) => header,
                Err(error) => ready!(self.before(id, error, cache, demand))?,
            };
            let meets = |span: &&Span| span.last.end > self.from && (self.holds)(span);
            match header.earlier.iter().find(meets) {
                Some(span) => next = (span.last, span.header_bytes),
                None if (self.holds)(&header.own) => return Poll::Ready(Ok(Some(header))),
                // Only the part of this span below `from` has met the condition.
                None => {
                    self.from = header.own.last.end;
                    next = head;
                }
            }
        }
        Poll::Ready(Ok(None))
    }

    /// The header with which the search goes on in the place of one that cannot be read.
    fn before(
        self,
        lost: ObjectId,
        error: BlobError,
        cache: &mut Cache,
        demand: Demand<'_>,
    ) -> Poll<Result<Arc<Header>, Miss>> {
        let object = StoredObject::of(self.chain, lost);
        let may_be_intact = matches!(error, BlobError::Unavailable(_));
        if !self.passes_damage || may_be_intact && !cache.is_refused(&object) {
            return Poll::Ready(Err(Miss::Failed(error)));
        }
        let mut start = lost.start;
        if self.from < lost.start {
            let passing = if may_be_intact {
                Passing::AlsoRefused
            } else {
                Passing::Lost
            };
            start = match ready!(cache.get(
                object,
                Part::Predecessor(passing, self.chain.last_epoch),
                demand
            )) {
                Ok((header, _)) if header.own.last.end > self.from => {
                    return Poll::Ready(Ok(header));
                }
                Ok((header, _)) => header.own.last.end,
                Err(BlobError::NotFound(_)) => Offset::ZERO,
                Err(error) => return Poll::Ready(Err(Miss::Failed(error))),
            };
        }
        if may_be_intact {
            // Nothing may skip or expire records that are only refused.
            return Poll::Ready(Err(Miss::Failed(error)));
        }
        if start < lost.start {
            cache.note_unnamed(self.chain, start..lost.start);
        }
        let hole = Hole::within(self.chain, start..lost.end, error);
        Poll::Ready(Err(Miss::Lost(hole)))
    }
}

/// The object that has `offset`.
pub(super) fn locate(
    cache: &mut Cache,
    chain: &Chain,
    offset: Offset,
    demand: Demand<'_>,
) -> Poll<Result<Arc<Header>, Miss>> {
    let found = Search::new(chain, offset, &|_| true).poll(cache, demand);
    found.map(|found| found?.ok_or_else(|| outside(offset).into()))
}

impl Reader {
    pub(super) async fn search(&self, search: Search<'_>) -> Found {
        poll_fn(|context| search.poll(&mut self.cache(), Demand::Reader(context.waker()))).await
    }

    pub(super) async fn first(&self, chain: &Chain, from: Offset, holds: Condition<'_>) -> Found {
        self.search(Search::new(chain, from, holds)).await
    }

    pub(super) async fn header_at(
        &self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<Arc<Header>, Miss> {
        let found = self.first(chain, offset, &|_| true).await?;
        found.ok_or_else(|| outside(offset).into())
    }

    /// Finds the first record whose timestamp is at least `timestamp`. For a compressed batch it returns
    /// the first offset, with the batch's greatest timestamp.
    pub async fn find_time(
        &self,
        chains: &[Chain],
        timestamp: i64,
    ) -> Result<Option<TimestampedOffset>, BlobError> {
        for chain in chains
            .iter()
            .filter(|chain| chain.max_timestamp >= timestamp)
        {
            let mut from = chain.start;
            while let Some(header) = self
                .first(chain, from, &|span| span.max_timestamp >= timestamp)
                .await?
            {
                from = from.max(header.own.last.start);
                for chunk in &header.chunks[header.chunk_at(from)..] {
                    if chunk.max_timestamp >= timestamp && from < chain.end {
                        let slice = self.read(&[*chain], from, usize::MAX).await?;
                        let damaged =
                            |_| BlobError::Damaged(StoredObject::of(chain, header.own.last).name());
                        let batches = split_stored_batches(slice.bytes).map_err(damaged)?;
                        if let found @ Some(_) = batches
                            .iter()
                            .find_map(|batch| in_batch(batch, from, timestamp))
                        {
                            return Ok(found);
                        }
                    }
                    from = chunk.end;
                }
            }
        }
        Ok(None)
    }

    /// Finds the first record with the greatest timestamp, if that is at least `at_least`.
    pub async fn find_newest(
        &self,
        chains: &[Chain],
        at_least: i64,
    ) -> Result<Option<TimestampedOffset>, BlobError> {
        // The first guess is wrong only if that record was deleted. A binary search then follows.
        let mut high = chains
            .iter()
            .map(|chain| chain.max_timestamp)
            .fold(-1, i64::max);
        let (mut low, mut guess, mut best) = (at_least.max(0), high, None);
        while low <= high {
            match self.find_time(chains, guess).await? {
                Some(found) if found.timestamp >= high => return Ok(Some(found)),
                Some(found) => (low, best) = (found.timestamp + 1, Some(found)),
                None => high = guess - 1,
            }
            guess = low.midpoint(high);
        }
        Ok(best)
    }

    /// The greatest leader epoch that is not above `asked`, and its end (KIP-320). Returns `None` if the
    /// chains have no later epoch.
    pub async fn epoch_end(
        &self,
        chains: &[Chain],
        asked: LeaderEpoch,
    ) -> Result<Option<EpochEnd>, BlobError> {
        for chain in chains.iter().filter(|chain| chain.last_epoch > asked) {
            let Some(header) = self
                .first(chain, chain.start, &|span| span.last_epoch > asked)
                .await?
            else {
                continue;
            };
            let mut epoch = header
                .earlier
                .last()
                .map_or(asked, |span| span.last_epoch.min(asked));
            for &(next, start) in header
                .epochs
                .iter()
                .take_while(|(_, start)| *start < chain.end)
            {
                if next > asked {
                    return Ok(Some(EpochEnd {
                        epoch,
                        end: start.max(chain.start),
                    }));
                }
                epoch = next;
            }
        }
        Ok(None)
    }
}

fn in_batch(batch: &RecordBatch, from: Offset, at_least: i64) -> Option<TimestampedOffset> {
    let header = Some(batch.header())
        .filter(|header| header.record_count > 0 && header.max_timestamp >= at_least)?;
    let whole = (header.base_offset.max(from.get()), header.max_timestamp);
    let mut records = batch
        .records()
        .map(|record| record.map_or(whole, |record| (record.offset, record.timestamp)));
    let (offset, timestamp) =
        records.find(|(offset, timestamp)| *offset >= from.get() && *timestamp >= at_least)?;
    Some(TimestampedOffset {
        offset: Offset::new(offset).ok()?,
        timestamp,
        epoch: header.epoch()?,
    })
}
