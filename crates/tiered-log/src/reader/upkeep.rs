//! The reads with which chains are continued, shortened and checked.

use std::future::poll_fn;
use std::sync::Arc;

use super::cache::Demand;
use super::part::Part;
use super::search::Search;
use super::{Hole, Miss, Reader};
use crate::object::Header;
use crate::{BlobError, Chain, Layout, ObjectId, Offset, StoredObject, Writer, sizes};

impl Reader {
    /// A writer for the objects after the chain's head.
    pub async fn resume(&self, chain: &Chain) -> Result<Writer, BlobError> {
        let (head, bytes, mut chain) = (
            StoredObject::of(chain, chain.head),
            chain.head_header_bytes,
            *chain,
        );
        let (header, _) = poll_fn(|context| {
            self.cache().get(
                head,
                Part::Header { bytes },
                Demand::Reader(context.waker()),
            )
        })
        .await?;
        header.become_head(&mut chain);
        Ok(Writer::continuing(chain, header.successor()))
    }

    /// The part of the chains between two offsets, which needs no object outside of them. A batch must
    /// end at `offsets.end`.
    pub async fn part(
        &self,
        chains: &[Chain],
        offsets: std::ops::Range<Offset>,
    ) -> Result<Vec<Chain>, BlobError> {
        let mut parts = Vec::new();
        for whole in chains {
            let Some(mut part) = whole
                .from(offsets.start)
                .filter(|part| part.start < offsets.end)
            else {
                continue;
            };
            if part.start > whole.start
                && let Some(header) = self.intact_header(whole, part.start).await?
            {
                part.expired_bytes = header.bytes_before();
            }
            if offsets.end < whole.end {
                let last = Offset::new(offsets.end.get() - 1).unwrap_or_default();
                part.written_bytes = match self.intact_header(whole, last).await? {
                    Some(header) => {
                        header.become_head(&mut part);
                        header.bytes_before() + header.chunk_bytes(header.chunk_at(offsets.end))
                    }
                    // The part keeps its head, and is whole again if the object is put back.
                    None => sizes::bytes_below(whole, offsets.end),
                };
                part.end = offsets.end;
            }
            parts.push(part);
        }
        Ok(parts)
    }

    /// Lets the next read of these chains repeat the downloads that have failed, and the listings in their place.
    pub(crate) fn forget_failures(&self, chains: &[Chain]) {
        self.cache().forget_failures(chains);
    }

    /// The objects of a chain whose headers the store keeps refusing.
    pub(crate) fn refused(&self, chain: &Chain) -> Vec<ObjectId> {
        self.cache().refused_in(chain).collect()
    }

    /// The header of the object that has `offset`, unless that is lost, or the chain has a refused one.
    async fn intact_header(
        &self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<Option<Arc<Header>>, BlobError> {
        let found = self.first(chain, offset, &|_| true).await;
        if !self.refused(chain).is_empty() {
            // A listing may have found a rival of the chain's object, which must not become its head.
            return Ok(None);
        }
        match found {
            Ok(found) => Ok(found),
            Err(Miss::Lost(_)) => Ok(None),
            Err(Miss::Failed(error)) => Err(error),
        }
    }

    /// The object that has `offset`, or the first one if the chain starts later. Unlike a read, it goes only by
    /// the index, and fails if an object on the way is lost.
    pub async fn locate(&self, chain: &Chain, offset: Offset) -> Result<StoredObject, BlobError> {
        let mut search = Search::new(chain, offset, &|_| true);
        search.passes_damage = false;
        let header = self.search(search).await?;
        let header = header.ok_or_else(|| super::outside(offset))?;
        Ok(StoredObject::of(chain, header.own.last))
    }

    /// The object that a read of `offset` would use.
    pub(crate) async fn object_at(
        &self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<StoredObject, Miss> {
        let header = self.header_at(chain, offset).await?;
        Ok(StoredObject::of(chain, header.own.last))
    }

    /// Downloads a whole object past the cache, and checks every byte. Returns the size of its batches.
    pub async fn verify(&self, object: StoredObject) -> Result<u64, BlobError> {
        let loaded = Part::Whole.download(&*self.store, object).await;
        self.cache()
            .note(object, Part::Whole, loaded.as_ref().err());
        let (header, _) = loaded?;
        Ok(header.chunk_bytes(header.chunks.len()))
    }

    /// Like [`Self::verify`], for the object of a chain that has `offset`. Only a failure of the store is an error.
    pub async fn inspect(
        &self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<Result<u64, Hole>, BlobError> {
        if chain.is_hollow() {
            return Ok(Ok(0));
        }
        let verified = match self.object_at(chain, offset).await {
            Ok(object) => self.verify_in(chain, object).await,
            Err(miss) => Err(miss),
        };
        match verified {
            Ok(bytes) => Ok(Ok(bytes)),
            Err(Miss::Lost(hole)) => self.widened(chain, hole).await.map(Err),
            Err(Miss::Failed(error)) => Err(error),
        }
    }

    /// Adds the lost objects on both sides of a hole, up to a limit.
    async fn widened(&self, chain: &Chain, mut hole: Hole) -> Result<Hole, BlobError> {
        const MAX_STEPS: usize = 64;
        for is_downward in [true, false] {
            for _ in 0..MAX_STEPS {
                let next = if is_downward {
                    Offset::new(hole.offsets.start.get() - 1).ok()
                } else {
                    Some(hole.offsets.end)
                };
                let Some(next) = next.filter(|next| (chain.start..chain.end).contains(next)) else {
                    break;
                };
                let more = match self.object_at(chain, next).await {
                    Ok(_) => break,
                    Err(Miss::Lost(more)) => more.offsets,
                    Err(Miss::Failed(_)) if !self.refused(chain).is_empty() => break,
                    Err(Miss::Failed(error)) => return Err(error),
                };
                hole.offsets = hole.offsets.start.min(more.start)..hole.offsets.end.max(more.end);
            }
        }
        Ok(hole)
    }

    pub(crate) async fn verify_in(&self, chain: &Chain, object: StoredObject) -> Result<u64, Miss> {
        let verified = self.verify(object).await;
        verified.map_err(|error| Miss::of(chain, object.id.start..object.id.end, error))
    }

    /// Repeats the downloads that the store has not served, and returns one that still fails. Those that are not
    /// `needed` are forgotten.
    pub(crate) async fn retry_unreadable(
        &self,
        is_needed: impl Fn(&StoredObject) -> bool,
    ) -> Option<(StoredObject, BlobError)> {
        self.cache()
            .unreadable
            .retain(|object, _| is_needed(object));
        let failed = self.cache().unreadable.clone();
        for (object, (part, _)) in failed {
            let error = part.download(&*self.store, object).await.err();
            self.cache().note(object, part, error.as_ref());
            if let Some(error @ BlobError::Unavailable(_)) = error {
                return Some((object, error));
            }
        }
        None
    }

    /// Up to 100 objects that were found missing or damaged, and have not passed [`Self::verify`] since.
    /// Those that are not `needed` are forgotten.
    pub fn damaged(
        &self,
        is_needed: impl Fn(&StoredObject) -> bool,
    ) -> Vec<(StoredObject, BlobError)> {
        let mut cache = self.cache();
        cache.damaged.retain(|object, _| is_needed(object));
        cache.damaged.clone().into_iter().collect()
    }

    /// Looks for objects that continue `chain` at least up to `end`, for a caller whose metadata has lost
    /// its last commits. Returns the longer chain.
    pub async fn recover(&self, chain: &Chain, end: Offset) -> Result<Option<Chain>, BlobError> {
        let mut reached = vec![*chain];
        for object in Layout::of(chain.cluster)
            .objects(&*self.store, chain.partition.topic)
            .await?
        {
            if object != StoredObject::of(chain, object.id)
                || reached.iter().all(|known| known.end != object.id.start)
            {
                continue;
            }
            let header = match Part::Whole.download(&*self.store, object).await {
                Ok((header, _)) => header,
                Err(error @ BlobError::Unavailable(_)) => return Err(error),
                Err(_) => continue,
            };
            let previous = header.earlier.last().map(|span| span.last);
            if let Some(mut longer) = reached
                .iter()
                .copied()
                .find(|known| Some(known.head) == previous)
            {
                header.become_head(&mut longer);
                if longer.end >= end {
                    return Ok(Some(longer));
                }
                reached.push(longer);
            }
        }
        Ok(None)
    }
}
