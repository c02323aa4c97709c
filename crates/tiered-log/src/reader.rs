//! Reads chains by offset, within a memory limit.

mod cache;
pub(crate) mod retention;
mod search;
mod upkeep;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rivven_core_types::Unpoisoned;

use self::cache::{Cache, Demand, Part};
use crate::object::{self, Header};
use crate::{AbortedTransaction, BlobError, BlobStore, Bytes, Chain, Offset, StoredObject};

/// A reader that keeps going has first so many chunks downloaded ahead, and then twice as many each time.
const FIRST_WINDOW: usize = 2;
const MAX_WINDOW: usize = 32;
/// The most headers that are downloaded ahead at once.
const HEADERS_AHEAD: u64 = 4;
const MAX_DOWNLOADS: usize = 64;
const TICK: Duration = Duration::from_millis(100);

/// Reads the chains of one bucket. All callers share its memory and its downloads.
///
/// Its calls make progress only while [`Reader::run`] is polled. Each may be cancelled.
#[derive(Debug)]
#[non_exhaustive]
pub struct Reader {
    store: Arc<dyn BlobStore>,
    cache: Mutex<Cache>,
}

/// Whole batches whose checksum has matched.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Slice {
    /// The batches. The first one holds the requested offset.
    pub bytes: Bytes,
    /// The offset after the last one.
    pub next: Offset,
    /// The aborted transactions that have records in them, by first offset.
    pub aborted: Vec<AbortedTransaction>,
}

impl Reader {
    /// A reader that holds at most `memory_bytes`, or what one read needs if that is more.
    pub fn new(store: Arc<dyn BlobStore>, memory_bytes: usize) -> Self {
        let mut cache = Cache::default();
        cache.max_bytes = memory_bytes;
        Self {
            store,
            cache: Mutex::new(cache),
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unpoisoned()
    }

    /// Does the downloads until it is dropped. Run one at a time, on tokio.
    pub async fn run(&self) {
        self.cache().clear();
        let (mut downloads, mut tick) = (FuturesUnordered::new(), pin!(tokio::time::sleep(TICK)));
        poll_fn(|context| {
            loop {
                {
                    let mut cache = self.cache();
                    cache.driver = Some(context.waker().clone());
                    let count = cache.queue.len().min(MAX_DOWNLOADS - downloads.len());
                    for (object, part) in cache.queue.drain(..count) {
                        downloads.push(async move {
                            (part.key(object), part.download(&*self.store, object).await)
                        });
                    }
                }
                if let Poll::Ready(Some((key, loaded))) = downloads.poll_next_unpin(context) {
                    self.cache().fill(key, loaded);
                } else if tick.as_mut().poll(context).is_ready() && self.cache().tick() {
                    tick.as_mut().reset(tokio::time::Instant::now() + TICK);
                } else {
                    return Poll::<()>::Pending;
                }
            }
        })
        .await;
    }

    /// Reads up to `max_bytes` at `offset`, but at least one batch.
    ///
    /// # Errors
    /// The bucket has failed, or none of the chains has the offset.
    pub async fn read(
        &self,
        chains: &[Chain],
        offset: Offset,
        max_bytes: usize,
    ) -> Result<Slice, BlobError> {
        poll_fn(|context| self.poll_read(chains, offset, max_bytes, context.waker())).await
    }

    /// Like [`Self::read`], for a caller that has other things to do. The download goes on without it.
    pub fn poll_read(
        &self,
        chains: &[Chain],
        offset: Offset,
        max_bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<Slice, BlobError>> {
        let chain = chains
            .iter()
            .find(|chain| (chain.start..chain.end).contains(&offset))
            .ok_or_else(|| outside(offset))?;
        let (mut cache, demand) = (self.cache(), Demand::Reader(waker));
        let header = match cache.shortcut(chain, offset) {
            Some(header) => header,
            None => ready!(search::locate(&mut cache, chain, offset, demand))?,
        };
        let (object, index) = (
            StoredObject::of(chain, header.own.last),
            header.chunk_at(offset),
        );
        let loaded = cache.get(object, Part::Chunk(header, index), demand);
        cache.found((object, Some(index)), chain.head);
        let (header, bytes) = ready!(loaded)?;
        let chunk = &header.chunks[index];
        let (range, next) =
            select(&bytes, offset..chain.end, max_bytes).ok_or_else(|| outside(offset))?;
        let window = cache.served((object, Some(index)), next == chunk.end);
        if next == chunk.end {
            read_ahead(
                &mut cache,
                chain,
                Arc::clone(&header),
                index + 1,
                (2 * window).clamp(FIRST_WINDOW, MAX_WINDOW),
            );
        }
        drop(cache);
        let matters = |aborted: &AbortedTransaction| {
            aborted.first_offset < next && offset <= aborted.last_offset
        };
        let aborted = chunk.aborted.iter().copied().filter(matters).collect();
        // A small slice must not keep a whole chunk alive after the cache has dropped it.
        let bytes = if 2 * range.len() < bytes.len() {
            Bytes::copy_from_slice(&bytes[range])
        } else {
            bytes.slice(range)
        };
        Poll::Ready(Ok(Slice {
            bytes,
            next,
            aborted,
        }))
    }
}

fn outside(offset: Offset) -> BlobError {
    BlobError::Unavailable(format!("the bucket does not have offset {offset}"))
}

/// The place of the batches to return, and their end. They include one with records if the chunk has one,
/// because some clients advance only by records.
fn select(
    bytes: &[u8],
    offsets: std::ops::Range<Offset>,
    max_bytes: usize,
) -> Option<(std::ops::Range<usize>, Offset)> {
    let (mut selected, mut has_record): (Option<(std::ops::Range<usize>, Offset)>, _) =
        (None, false);
    for (at, header) in
        object::batches(bytes).skip_while(|(_, header)| header.end_offset() <= Some(offsets.start))
    {
        let range = selected.as_ref().map_or(at, |(range, _)| range.start)..at + header.total_bytes;
        if header.base() >= Some(offsets.end) || has_record && range.len() > max_bytes {
            break;
        }
        has_record |= header.record_count > 0;
        selected = Some((range, header.end_offset()?));
    }
    selected
}

/// Asks for `window` chunks, beginning with the chunk `index` of `header`.
fn read_ahead(
    cache: &mut Cache,
    chain: &Chain,
    mut header: Arc<Header>,
    mut index: usize,
    window: usize,
) {
    let demand = Demand::Ahead(window);
    for _ in 0..window {
        let own = header.own.last;
        if index == header.chunks.len() {
            let Poll::Ready(Ok(next)) = search::locate(cache, chain, own.end, demand) else {
                break;
            };
            (header, index) = (next, 0);
        }
        let _later = cache.get(
            StoredObject::of(chain, header.own.last),
            Part::Chunk(Arc::clone(&header), index),
            demand,
        );
        index += 1;
    }
    // The next objects probably span as many offsets as this one.
    let own = header.own.last;
    for step in 0..HEADERS_AHEAD.min((window / FIRST_WINDOW) as u64) {
        if let Some(offset) = own
            .end
            .checked_add(own.end.since(own.start).saturating_mul(step))
        {
            let _later = search::locate(cache, chain, offset, demand);
        }
    }
}
