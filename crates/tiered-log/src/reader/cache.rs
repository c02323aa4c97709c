//! The headers and chunks in memory, and the downloads that fill them in.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use crate::object::Header;
use crate::{BlobError, BlobStore, Bytes, StoredObject};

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
    is_claimed: bool,
    is_finished: bool,
    window: usize,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    pub(super) max_bytes: usize,
    entries: BTreeMap<Key, Entry>,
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
                ..
            }) => {
                *used_at = now;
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
        // Reading ahead leaves half of the memory to readers, and chunks leave some of it to headers.
        let (limit, window) = match (demand, &part) {
            (Demand::Ahead(window), _) => (self.max_bytes / 2, window),
            (Demand::Reader(_), Part::Chunk(..)) => (self.max_bytes - self.max_bytes / 8, 0),
            (Demand::Reader(_), Part::Header { .. }) => (self.max_bytes, 0),
        };
        let (bytes, mut waiting) = (part.memory(), Vec::new());
        if self.make_room(bytes, limit, now) {
            enlist(&mut waiting, demand);
            self.entries.insert(
                key,
                Entry {
                    loaded: None,
                    waiting,
                    bytes,
                    used_at: now,
                    is_claimed: false,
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

    /// Evicts entries for a new one, unless the reserved ones would then exceed `limit`.
    fn make_room(&mut self, bytes: usize, limit: usize, now: Instant) -> bool {
        let reserved = self.entries.values().filter(|entry| entry.is_reserved(now));
        let reserved: usize = reserved.map(|entry| entry.bytes).sum();
        if reserved > 0 && reserved + bytes > limit {
            return false;
        }
        // Headers go last while they fit into their share, because each read needs several.
        let sum = |is_header| {
            self.entries
                .iter()
                .filter(|(key, _)| key.1.is_none() == is_header)
                .map(|(_, entry)| entry.bytes)
                .sum::<usize>()
        };
        let (spares_headers, mut used) = (sum(true) <= self.max_bytes / 4, sum(true) + sum(false));
        while used + bytes > self.max_bytes {
            let free = self
                .entries
                .iter()
                .filter(|(_, entry)| !entry.is_reserved(now));
            let Some((&key, entry)) = free.min_by_key(|(key, entry)| {
                (
                    !entry.is_finished,
                    spares_headers && key.1.is_none(),
                    entry.used_at,
                )
            }) else {
                break;
            };
            used -= entry.bytes;
            self.entries.remove(&key);
        }
        true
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
