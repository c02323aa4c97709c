//! The headers and chunks in memory, and the downloads that fill them in.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use crate::object::Header;
use crate::{BlobError, BlobStore, Bytes, StoredObject};
use crate::{Chain, ObjectId, Offset};

/// How long a downloaded chunk is kept for the reader that has yet to come for it.
const RESERVED_FOR: Duration = Duration::from_secs(2);
/// How long an error is returned before the download is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// An entry that nobody has used for this long is dropped.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// Each entry counts as at least this, which bounds their number.
const MIN_BYTES: usize = 32 << 10;
/// A decoded header takes about so many times its size.
const HEADER_FACTOR: usize = 3;
/// More headers than one search reads.
const SEARCH_HEADERS: usize = 8;
/// Further readers that wait for the same thing wake the earlier ones, which may be gone.
const MAX_WAITING: usize = 4096;

/// An object's header, or with an index one of its chunks.
pub(super) type Key = (StoredObject, Option<usize>);

/// What to download.
#[derive(Debug, Clone)]
pub(super) enum Part {
    Header { bytes: u32 },
    Chunk(Arc<Header>, usize),
}

/// A header, with the bytes of a chunk if one was asked for.
pub(super) type Loaded = Result<(Arc<Header>, Bytes), BlobError>;

/// Who wants a part.
#[derive(Clone, Copy)]
pub(super) enum Demand<'a> {
    Reader(&'a Waker),
    /// A reader that is so many chunks ahead will probably want it.
    Ahead(usize),
}

#[derive(Debug)]
struct Entry {
    loaded: Option<Loaded>,
    waiting: Vec<Waker>,
    bytes: usize,
    used_at: Instant,
    /// Orders the entries by their last use.
    turn: u64,
    is_claimed: bool,
    is_finished: bool,
    window: usize,
    /// The head of the chain in which a reader has found this chunk.
    head: Option<ObjectId>,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    pub(super) max_bytes: usize,
    entries: BTreeMap<Key, Entry>,
    turns: u64,
    /// The downloads to start, and the task that does so.
    pub(super) queue: Vec<(StoredObject, Part)>,
    pub(super) driver: Option<Waker>,
    /// The readers that wait for memory.
    pub(super) starved: Vec<Waker>,
    pub(super) damaged: BTreeMap<StoredObject, BlobError>,
}

impl Part {
    pub(super) const fn key(&self, object: StoredObject) -> Key {
        match self {
            Self::Header { .. } => (object, None),
            Self::Chunk(_, index) => (object, Some(*index)),
        }
    }

    fn memory(&self) -> usize {
        MIN_BYTES.max(match self {
            Self::Header { bytes } => *bytes as usize * HEADER_FACTOR,
            Self::Chunk(header, index) => header.chunks[*index].bytes,
        })
    }

    fn range(&self) -> Range<u64> {
        match self {
            Self::Header { bytes } => 0..u64::from(*bytes),
            Self::Chunk(header, index) => {
                let at = |count| u64::from(header.own.header_bytes) + header.chunk_bytes(count);
                at(*index)..at(index + 1)
            }
        }
    }

    pub(super) async fn download(self, store: &dyn BlobStore, object: StoredObject) -> Loaded {
        let bytes = store.read(&object.name(), Some(self.range())).await?;
        match self {
            Self::Header { .. } => Ok((Arc::new(Header::decode(&object, &bytes)?), Bytes::new())),
            Self::Chunk(header, index) if header.chunks[index].matches(&bytes) => {
                Ok((header, bytes))
            }
            Self::Chunk(..) => Err(BlobError::Damaged(object.name())),
        }
    }
}

impl Entry {
    fn is_reserved(&self, now: Instant) -> bool {
        self.loaded.as_ref().is_none_or(|loaded| {
            loaded.is_ok() && !self.is_claimed && now < self.used_at + RESERVED_FOR
        })
    }
}

fn enlist(waiting: &mut Vec<Waker>, demand: Demand<'_>) {
    if let Demand::Reader(waker) = demand
        && !waiting.iter().any(|known| known.will_wake(waker))
    {
        if waiting.len() == MAX_WAITING {
            waiting.drain(..).for_each(Waker::wake);
        }
        waiting.push(waker.clone());
    }
}

impl Cache {
    /// Returns a part, or sees to its download.
    pub(super) fn get(
        &mut self,
        object: StoredObject,
        part: Part,
        demand: Demand<'_>,
    ) -> Poll<Loaded> {
        let (key, now) = (part.key(object), Instant::now());
        self.turns += 1;
        match self.entries.get_mut(&key) {
            Some(Entry {
                loaded: None,
                waiting,
                ..
            }) => {
                enlist(waiting, demand);
                return Poll::Pending;
            }
            Some(Entry {
                loaded: Some(Ok(loaded)),
                used_at,
                is_claimed,
                turn,
                ..
            }) => {
                (*used_at, *turn) = (now, self.turns);
                *is_claimed |= key.1.is_none() || matches!(demand, Demand::Reader(_));
                return Poll::Ready(Ok(loaded.clone()));
            }
            Some(Entry {
                loaded: Some(Err(error)),
                used_at,
                ..
            }) if now < *used_at + RETRY_AFTER => {
                return Poll::Ready(Err(error.clone()));
            }
            _ => drop(self.entries.remove(&key)),
        }
        let window = match demand {
            Demand::Ahead(window) => window,
            Demand::Reader(_) => 0,
        };
        let (bytes, mut waiting) = (part.memory(), Vec::new());
        if self.make_room(&part, window > 0, now) {
            enlist(&mut waiting, demand);
            self.entries.insert(
                key,
                Entry {
                    loaded: None,
                    waiting,
                    bytes,
                    used_at: now,
                    turn: self.turns,
                    is_claimed: key.1.is_none() && window > 0,
                    head: None,
                    is_finished: false,
                    window,
                },
            );
            self.queue.push((object, part));
        } else {
            enlist(&mut self.starved, demand);
        }
        self.driver.take().into_iter().for_each(Waker::wake);
        Poll::Pending
    }

    /// Evicts entries for a new one, unless too many are reserved. Headers and chunks have separate shares,
    /// so that no step of a read takes the memory of its other steps.
    fn make_room(&mut self, part: &Part, is_ahead: bool, now: Instant) -> bool {
        let (is_header, bytes, quarter) = (
            matches!(part, Part::Header { .. }),
            part.memory(),
            self.max_bytes / 4,
        );
        let (share, reservable, least) = if is_header {
            (quarter, quarter / SEARCH_HEADERS, SEARCH_HEADERS)
        } else {
            (3 * quarter, 3 * quarter, 0)
        };
        let (mut reserved, mut used, mut free) = (0, bytes, Vec::new());
        for (key, entry) in self
            .entries
            .iter()
            .filter(|(key, _)| key.1.is_none() == is_header)
        {
            used += entry.bytes;
            if entry.is_reserved(now) {
                reserved += entry.bytes;
            } else {
                free.push((!entry.is_finished, entry.turn, *key));
            }
        }
        // Reading ahead leaves a third to readers.
        if (reserved > 0 || is_ahead)
            && reserved + bytes > reservable - usize::from(is_ahead) * (reservable / 3)
        {
            return false;
        }
        while used > share
            && free.len() > least
            && let Some(oldest) = (0..free.len()).min_by_key(|index| &free[*index])
        {
            used -= self
                .entries
                .remove(&free.swap_remove(oldest).2)
                .map_or(0, |entry| entry.bytes);
        }
        true
    }

    /// Notes that a search from `head` has led to this chunk.
    pub(super) fn found(&mut self, key: Key, head: ObjectId) {
        self.entries
            .entry(key)
            .and_modify(|entry| entry.head = Some(head));
    }

    /// The header of such a chunk with `offset`. Those of the search may have been evicted during its download.
    pub(super) fn shortcut(&self, chain: &Chain, offset: Offset) -> Option<Arc<Header>> {
        let mut next = ObjectId::default();
        next.start = offset.checked_add(1)?;
        let before = self
            .entries
            .range(..(StoredObject::of(chain, next), None))
            .rev();
        let mut same =
            before.take_while(|((object, _), _)| object.is_within(chain) && offset < object.id.end);
        same.find_map(|(_, entry)| match &entry.loaded {
            Some(Ok((header, _))) if entry.head == Some(chain.head) => Some(Arc::clone(header)),
            _ => None,
        })
    }

    /// Notes that a reader has read from a chunk. Returns the window with which that was read ahead.
    pub(super) fn served(&mut self, key: Key, is_finished: bool) -> usize {
        if !self.starved.is_empty() {
            self.starved.remove(0).wake();
        }
        self.entries.get_mut(&key).map_or(0, |entry| {
            entry.is_finished = is_finished;
            entry.window
        })
    }

    pub(super) fn fill(&mut self, key: Key, loaded: Loaded) {
        if let Err(error) = &loaded {
            self.note(key.0, error);
        }
        if let Some(entry) = self.entries.get_mut(&key) {
            (entry.loaded, entry.used_at) = (Some(loaded), Instant::now());
            entry.waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Remembers an object that is missing or damaged.
    pub(super) fn note(&mut self, object: StoredObject, error: &BlobError) {
        const MAX_DAMAGED: usize = 100;
        if !matches!(error, BlobError::Unavailable(_)) && self.damaged.len() < MAX_DAMAGED {
            self.damaged.insert(object, error.clone());
        }
    }

    /// Frees idle entries, and lets the starved readers try again. Returns whether any entry is left.
    pub(super) fn tick(&mut self) -> bool {
        let now = Instant::now();
        self.entries
            .retain(|_, entry| entry.loaded.is_none() || now < entry.used_at + MAX_IDLE);
        self.starved.drain(..).for_each(Waker::wake);
        !self.entries.is_empty()
    }

    /// Forgets all entries, because nothing completes their downloads.
    pub(super) fn clear(&mut self) {
        self.queue.clear();
        std::mem::take(&mut self.entries)
            .into_values()
            .flat_map(|entry| entry.waiting)
            .for_each(Waker::wake);
    }
}
