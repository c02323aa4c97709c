//! The headers and chunks in memory, and the downloads that fill them in.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::part::{Loaded, Part, Passing, Slot};
use crate::object::Header;
use crate::{BlobError, Chain, ObjectId, Offset, StoredObject};

/// How long a downloaded part is kept for the reader that has yet to come for it.
const RESERVED_FOR: Duration = Duration::from_secs(2);
/// How long a chunk is kept for a reader that takes it in pieces. Such a reader would download it again for each.
const HALF_READ_FOR: Duration = Duration::from_secs(10);
/// How long nothing is read ahead after an oversized chunk has found no room. A reader that still waits renews it.
const YIELD_FOR: Duration = Duration::from_secs(1);
/// A chunk of this size is cheaper to download again than to wait for.
const SMALL_BYTES: usize = 64 << 10;
/// How long an error is returned before the download is tried again. Finding damage costs two downloads.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);
const RETRY_DAMAGED_AFTER: Duration = Duration::from_secs(30);
/// An entry that nobody has used for this long is dropped.
const MAX_IDLE: Duration = Duration::from_secs(60);
/// More headers than one search reads.
const SEARCH_HEADERS: usize = 8;
/// Further readers that wait for the same thing wake the earlier ones, which may be gone.
const MAX_WAITING: usize = 4096;
/// The most objects whose errors are remembered.
const MAX_FAULTS: usize = 100;

/// A header counts as refused once so many downloads in a row have failed.
const REFUSALS: u32 = 3;

pub(super) type Key = (StoredObject, Slot);

/// Who wants a part.
#[derive(Clone, Copy)]
pub(super) enum Demand<'a> {
    Reader(&'a Waker),
    /// A reader that takes a chunk in pieces.
    Nibbler(&'a Waker),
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
    /// Until then no chunk is read ahead, so that an oversized one gets the memory.
    yields_until: Option<Instant>,
    pub(super) damaged: BTreeMap<StoredObject, BlobError>,
    /// The downloads that the store has not served.
    pub(super) unreadable: BTreeMap<StoredObject, (Part, BlobError)>,
    /// How many downloads of each header have failed in a row.
    failures: BTreeMap<StoredObject, u32>,
}

impl Entry {
    fn is_reserved(&self, now: Instant, ahead_for: Duration) -> bool {
        let is_large = self.bytes > SMALL_BYTES;
        let time = match &self.loaded {
            None => return true,
            Some(Err(_)) => return false,
            Some(Ok(_)) if !self.is_claimed && is_large && self.window > 0 => ahead_for,
            Some(Ok((_, chunk))) if is_large && !chunk.is_empty() && !self.is_finished => {
                HALF_READ_FOR
            }
            Some(Ok(_)) if !self.is_claimed => RESERVED_FOR,
            Some(Ok(_)) => return false,
        };
        now < self.used_at + time
    }
}

impl Demand<'_> {
    /// The sixths of the memory that may be reserved with this demand. What is kept for long thus never blocks a
    /// reader of whole chunks.
    const fn sixths(self) -> usize {
        match self {
            Self::Reader(_) => 6,
            Self::Nibbler(_) => 5,
            Self::Ahead(_) => 4,
        }
    }
}

const fn retry_after(error: &BlobError, slot: Slot) -> Duration {
    match (error, slot) {
        (BlobError::Damaged(_), _)
        | (BlobError::NotFound(_), Slot::Predecessor(_))
        | (_, Slot::Predecessor(Passing::AlsoRefused)) => RETRY_DAMAGED_AFTER,
        _ => RETRY_AFTER,
    }
}

fn enlist(waiting: &mut Vec<Waker>, demand: Demand<'_>) {
    if let Demand::Reader(waker) | Demand::Nibbler(waker) = demand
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
        let key = (object, part.slot());
        let now = Instant::now();
        let yields = self.yields_until.is_some_and(|until| now < until);
        if yields && key.1.is_chunk() && matches!(demand, Demand::Ahead(_)) {
            return Poll::Pending;
        }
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
                // The result of a listing must expire, because an object may be put back.
                if !key.1.is_listing() {
                    *used_at = now;
                }
                *turn = self.turns;
                *is_claimed |= !key.1.is_chunk() || !matches!(demand, Demand::Ahead(_));
                return Poll::Ready(Ok(loaded.clone()));
            }
            Some(Entry {
                loaded: Some(Err(error)),
                used_at,
                is_claimed,
                ..
            }) if now < *used_at + retry_after(error, key.1)
                || key.1.is_listing() && !*is_claimed =>
            {
                // A search comes to a listing only after another failed download, which may take longer than the pause.
                *is_claimed = true;
                return Poll::Ready(Err(error.clone()));
            }
            _ => drop(self.entries.remove(&key)),
        }
        let window = match demand {
            Demand::Ahead(window) => window,
            Demand::Reader(_) | Demand::Nibbler(_) => 0,
        };
        let (bytes, mut waiting) = (part.memory(), Vec::new());
        if self.make_room(&part, demand, now) {
            enlist(&mut waiting, demand);
            self.entries.insert(
                key,
                Entry {
                    loaded: None,
                    waiting,
                    bytes,
                    used_at: now,
                    turn: self.turns,
                    is_claimed: !key.1.is_chunk() && window > 0,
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

    /// Whether a part is in memory, or is being downloaded.
    pub(super) fn has(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// Evicts entries for a new one, unless too many are reserved. Headers and chunks have separate shares,
    /// so that no step of a read takes the memory of its other steps.
    fn make_room(&mut self, part: &Part, demand: Demand<'_>, now: Instant) -> bool {
        let is_header = !part.slot().is_chunk();
        let bytes = part.memory();
        let quarter = self.max_bytes / 4;
        let (share, reservable, least) = if is_header {
            (quarter, quarter / SEARCH_HEADERS, SEARCH_HEADERS)
        } else {
            (3 * quarter, 3 * quarter, 0)
        };
        // Such a chunk may not fit beside those that were read ahead, whose readers may be waiting for this one.
        let is_ahead = matches!(demand, Demand::Ahead(_));
        let beside_ahead = demand.sixths() - Demand::Ahead(0).sixths();
        let is_oversized = !is_ahead && bytes > reservable / 6 * beside_ahead;
        let ahead_for = if is_oversized { RESERVED_FOR } else { MAX_IDLE };
        let (mut reserved, mut used, mut free) = (0, bytes, Vec::new());
        for (key, entry) in self
            .entries
            .iter()
            .filter(|(key, _)| key.1.is_chunk() != is_header)
        {
            used += entry.bytes;
            if entry.is_reserved(now, ahead_for) {
                reserved += entry.bytes;
            } else {
                free.push((!entry.is_finished, entry.turn, *key));
            }
        }
        if (reserved > 0 || is_ahead) && reserved + bytes > reservable / 6 * demand.sixths() {
            if is_oversized && !is_header {
                self.yields_until = Some(now + YIELD_FOR);
            }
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
            .range(..(StoredObject::of(chain, next), Slot::Header))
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

    pub(super) fn fill(&mut self, object: StoredObject, part: Part, loaded: Loaded) {
        let key = (object, part.slot());
        self.note(object, part, loaded.as_ref().err());
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.loaded = Some(loaded);
            entry.used_at = Instant::now();
            entry.waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Remembers the outcome of a download.
    pub(super) fn note(&mut self, object: StoredObject, part: Part, error: Option<&BlobError>) {
        if part.slot() == Slot::Predecessor(Passing::AlsoRefused) {
            return;
        }
        if part.slot() == Slot::Header {
            self.count_failure(object, error);
        }
        self.unreadable.remove(&object);
        match (error, part) {
            (Some(error @ BlobError::Unavailable(_)), part) => {
                if self.unreadable.len() < MAX_FAULTS {
                    self.unreadable.insert(object, (part, error.clone()));
                }
            }
            (Some(_), Part::Predecessor(..)) => {}
            (Some(error), _) => {
                if self.damaged.len() < MAX_FAULTS {
                    self.damaged.insert(object, error.clone());
                }
            }
            (None, Part::Whole) => {
                self.damaged.retain(|known, _| {
                    let is_sibling = *known
                        == StoredObject {
                            id: known.id,
                            ..object
                        };
                    let has_its_start = (object.id.start..object.id.end).contains(&known.id.start);
                    *known != object && !(is_sibling && known.id.nonce == 0 && has_its_start)
                });
                let has_failed = |entry: &Entry| matches!(entry.loaded, Some(Err(_)));
                self.entries
                    .retain(|key, entry| key.0 != object || !has_failed(entry));
            }
            (None, _) => {}
        }
    }

    /// Remembers lost objects whose names only another lost object had. One with the nonce 0 stands for them.
    pub(super) fn note_unnamed(&mut self, chain: &Chain, offsets: Range<Offset>) {
        let mut id = ObjectId::default();
        id.start = offsets.start.max(chain.start);
        id.end = offsets.end;
        let error = BlobError::NotFound(format!("with offset {}", id.start));
        self.note(StoredObject::of(chain, id), Part::Whole, Some(&error));
    }

    pub(super) fn forget_failures(&mut self, chains: &[Chain]) {
        self.entries.retain(|(object, slot), entry| {
            let loaded = entry.loaded.as_ref();
            let is_outdated = loaded.is_some_and(|it| it.is_err() || slot.is_listing());
            !is_outdated || !chains.iter().any(|chain| object.is_within(chain))
        });
    }

    fn count_failure(&mut self, object: StoredObject, error: Option<&BlobError>) {
        let before = self.failures.remove(&object).unwrap_or(0);
        if let Some(BlobError::Unavailable(_)) = error {
            if self.failures.len() == MAX_FAULTS {
                self.failures.pop_first();
            }
            self.failures.insert(object, before.saturating_add(1));
        }
    }

    /// Whether the store keeps failing to serve an object's header. The object may well be intact.
    pub(super) fn is_refused(&self, object: &StoredObject) -> bool {
        self.failures.get(object) >= Some(&REFUSALS)
    }

    /// The objects of a chain that are refused.
    pub(super) fn refused_in(&self, chain: &Chain) -> impl Iterator<Item = ObjectId> {
        let objects = self.failures.keys();
        let refused = objects.filter(move |it| it.is_within(chain) && self.is_refused(it));
        refused.map(|object| object.id)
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
