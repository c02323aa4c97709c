//! Reads chains by offset, within a memory limit.

mod cache;
mod part;
pub(crate) mod retention;
mod search;
mod truncation;
mod upkeep;

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rivven_core_types::{BatchHeader, RecordBatch, Unpoisoned};

pub(crate) use self::cache::RETRY_AFTER;
use self::cache::{Cache, Demand};
use self::part::{Part, Slot};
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
    pub(crate) store: Arc<dyn BlobStore>,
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

/// Offsets whose object is missing or damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hole {
    /// The offsets.
    pub offsets: Range<Offset>,
    /// What is wrong.
    pub error: BlobError,
}

impl Hole {
    pub(crate) fn within(chain: &Chain, offsets: Range<Offset>, error: BlobError) -> Self {
        Self {
            offsets: offsets.start.max(chain.start)..offsets.end.min(chain.end),
            error,
        }
    }
}

impl std::fmt::Display for Hole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Range { start, end } = self.offsets;
        write!(f, "offsets {start} to {}: {}", end.get() - 1, self.error)
    }
}

/// Why a read or a search has no result.
#[derive(Debug)]
pub(crate) enum Miss {
    Lost(Hole),
    Failed(BlobError),
}

impl Miss {
    /// Tells damage to these offsets from a failure of the store.
    fn of(chain: &Chain, offsets: Range<Offset>, error: BlobError) -> Self {
        match error {
            BlobError::Damaged(_) | BlobError::NotFound(_) => {
                Self::Lost(Hole::within(chain, offsets, error))
            }
            error => Self::Failed(error),
        }
    }
}

impl From<BlobError> for Miss {
    fn from(error: BlobError) -> Self {
        Self::Failed(error)
    }
}

impl From<Miss> for BlobError {
    fn from(miss: Miss) -> Self {
        match miss {
            Miss::Lost(Hole { error, .. }) | Miss::Failed(error) => error,
        }
    }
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
                            let loaded = part.download(&*self.store, object).await;
                            (object, part, loaded)
                        });
                    }
                }
                if let Poll::Ready(Some((object, part, loaded))) =
                    downloads.poll_next_unpin(context)
                {
                    self.cache().fill(object, part, loaded);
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
        self.poll_slice(chains, offset, max_bytes, waker)
            .map_err(BlobError::from)
    }

    /// Reads the rest of the chunk at `offset`.
    pub(crate) async fn chunk(&self, chains: &[Chain], offset: Offset) -> Result<Slice, Miss> {
        poll_fn(|context| self.poll_slice(chains, offset, usize::MAX, context.waker())).await
    }

    fn poll_slice(
        &self,
        chains: &[Chain],
        offset: Offset,
        max_bytes: usize,
        waker: &Waker,
    ) -> Poll<Result<Slice, Miss>> {
        let chain = chain_at(chains, offset).ok_or_else(|| outside(offset))?;
        if chain.is_hollow() {
            return Poll::Ready(gap(chain, offset).ok_or_else(|| outside(offset).into()));
        }
        let mut cache = self.cache();
        let header = match cache.shortcut(chain, offset) {
            Some(header) => header,
            None => ready!(search::locate(
                &mut cache,
                chain,
                offset,
                Demand::Reader(waker)
            ))?,
        };
        let object = StoredObject::of(chain, header.own.last);
        let index = header.chunk_at(offset);
        let key = (object, Slot::Chunk(index));
        let chunk = &header.chunks[index];
        let demand = if max_bytes < chunk.bytes / 2 {
            Demand::Nibbler(waker)
        } else {
            Demand::Reader(waker)
        };
        let loaded = cache.get(object, Part::Chunk(Arc::clone(&header), index), demand);
        cache.found(key, chain.head);
        let (_, bytes) = ready!(loaded).map_err(|error| match error {
            BlobError::NotFound(_) => Miss::of(chain, offset..object.id.end, error),
            _ => Miss::of(chain, offset..chunk.end, error),
        })?;
        let (range, next) =
            select(&bytes, offset..chain.end, max_bytes).ok_or_else(|| outside(offset))?;
        let window = cache.served(key, next >= chunk.end.min(chain.end));
        if next == chunk.end {
            let window = (2 * window).clamp(FIRST_WINDOW, MAX_WINDOW);
            read_ahead(&mut cache, chain, Arc::clone(&header), index + 1, window);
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
        let mut slice = Slice {
            bytes,
            next,
            aborted,
        };
        slice.drop_aborted(|aborted| {
            chain_at(chains, aborted.last_offset).is_some_and(Chain::is_hollow)
        });
        Poll::Ready(Ok(slice))
    }
}

impl Slice {
    /// Puts gaps in the place of the aborted transactions whose markers are gone. A reader that goes by the
    /// markers would end them with their producers' next ones.
    pub(crate) fn drop_aborted(&mut self, lacks_marker: impl Fn(&AbortedTransaction) -> bool) {
        let dropped = Vec::from_iter(self.aborted.extract_if(.., |aborted| lacks_marker(aborted)));
        if dropped.is_empty() {
            return;
        }
        let stand_in = |header: &BatchHeader| {
            let base = header.base()?;
            let (producer, ..) = header.producer()?;
            let has_it = |aborted: &AbortedTransaction| {
                aborted.producer_id == producer && aborted.first_offset <= base
            };
            if !header.is_transactional() || !dropped.iter().any(has_it) {
                return None;
            }
            Some(RecordBatch::gap(base, header.end_offset()?)?.restamped(base, header.epoch()?))
        };
        let mut kept = Vec::new();
        for (at, header) in object::batches(&self.bytes) {
            match stand_in(&header) {
                Some(gap) => kept.extend_from_slice(gap.bytes()),
                None => kept.extend_from_slice(&self.bytes[at..at + header.total_bytes]),
            }
        }
        self.bytes = kept.into();
    }
}

pub(crate) fn chain_at(chains: &[Chain], offset: Offset) -> Option<&Chain> {
    chains
        .iter()
        .find(|chain| (chain.start..chain.end).contains(&offset))
}

/// What a hollow chain has from `offset` on.
fn gap(chain: &Chain, offset: Offset) -> Option<Slice> {
    let gap = RecordBatch::lost(offset, chain.end)?.restamped(offset, chain.last_epoch);
    Some(Slice {
        bytes: gap.bytes().clone(),
        next: gap.header().end_offset()?,
        aborted: Vec::new(),
    })
}

fn outside(offset: Offset) -> BlobError {
    BlobError::Unavailable(format!("the bucket does not have offset {offset}"))
}

/// The place of the batches to return, and their end. They include one with records if the chunk has one,
/// because some clients advance only by records.
fn select(
    bytes: &[u8],
    offsets: Range<Offset>,
    max_bytes: usize,
) -> Option<(Range<usize>, Offset)> {
    let (mut selected, mut has_record): (Option<(Range<usize>, Offset)>, _) = (None, false);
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
        let object = StoredObject::of(chain, header.own.last);
        let _later = cache.get(object, Part::Chunk(Arc::clone(&header), index), demand);
        // Smaller chunks behind this one would reserve the memory that its reader needs first.
        if !cache.has(&(object, Slot::Chunk(index))) {
            break;
        }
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
