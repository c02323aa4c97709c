//! The reads with which chains are continued, shortened and checked.

use std::future::poll_fn;

use super::Reader;
use super::cache::{Demand, Part};
use crate::object::Header;
use crate::{BlobError, Chain, Layout, Offset, StoredObject, Writer};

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
            if part.start > whole.start {
                part.expired_bytes = self.header_at(whole, part.start).await?.bytes_before();
            }
            if offsets.end < whole.end {
                let header = self
                    .first(whole, part.start, &|span| span.last.end >= offsets.end)
                    .await?;
                let header = header.ok_or_else(|| super::outside(offsets.end))?;
                header.become_head(&mut part);
                part.end = offsets.end;
                part.written_bytes =
                    header.bytes_before() + header.chunk_bytes(header.chunk_at(offsets.end));
            }
            parts.push(part);
        }
        Ok(parts)
    }

    /// The object that has `offset`, or the first one if the chain starts later.
    pub async fn locate(&self, chain: &Chain, offset: Offset) -> Result<StoredObject, BlobError> {
        Ok(StoredObject::of(
            chain,
            self.header_at(chain, offset).await?.own.last,
        ))
    }

    /// Downloads a whole object past the cache, and checks every byte. Returns the size of its batches.
    pub async fn verify(&self, object: StoredObject) -> Result<u64, BlobError> {
        let header = self
            .download(object)
            .await
            .inspect_err(|error| self.cache().note(object, error))?;
        self.cache().damaged.remove(&object);
        Ok(header.chunk_bytes(header.chunks.len()))
    }

    async fn download(&self, object: StoredObject) -> Result<Header, BlobError> {
        Header::verify(&object, &self.store.read(&object.name(), None).await?)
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
            let header = match self.download(object).await {
                Ok(header) => header,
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
