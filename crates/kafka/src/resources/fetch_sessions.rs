//! The fetch sessions of clients (KIP-227).
//!
//! A session remembers a client's partitions, so that its requests name only the changes, and the
//! responses only the partitions with news. The handler sees every request as a full one. A client
//! that gets no session, or loses it, continues with full fetches.
//!
//! A session belongs to the principal that opened it. To all others it does not exist, because its
//! responses would name its topics.

mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use rivven_auth::Principal;
use rivven_core_types::Unpoisoned;
use tokio::time::Instant;

use self::session::Session;
use crate::protocol::fetch_response::FetchResponse;
use crate::protocol::requests::FetchRequest;
use crate::resources::memory::{Account, Grant, MemoryPool};

/// Maximum number of partitions in one session.
const MAX_PARTITIONS: usize = 100_000;
/// Maximum number of sessions.
pub(crate) const MAX_SESSIONS: usize = 10_000;
/// The sessions may take this fraction of the response budget.
const BUDGET_DIVISOR: usize = 4;
/// A session makes way for a new one if it has been unused for this long, or if it is this old and
/// smaller. The value is Kafka's.
pub(crate) const EVICTABLE_AFTER: Duration = Duration::from_secs(120);
/// A session that has been unused for this long is removed when the next one is opened.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// The session epoch of a full fetch that asks for a session.
const INITIAL_EPOCH: i32 = 0;
/// The session epoch of a full fetch that wants no session.
const FINAL_EPOCH: i32 = -1;

/// What a fetch in progress has to do with sessions.
#[derive(Debug)]
pub(crate) enum FetchKind {
    Sessionless,
    Opening {
        owner: Principal,
        by_id: bool,
    },
    /// `epoch` is the one that the session expects next.
    Incremental {
        session: Arc<Mutex<Session>>,
        epoch: i32,
    },
}

/// The sessions of one server. A session's lock is taken before the cache's.
#[derive(Debug)]
pub(crate) struct FetchSessions(Mutex<Cache>);

#[derive(Debug)]
struct Cache {
    account: Arc<Account>,
    max_bytes: usize,
    bytes: usize,
    entries: BTreeMap<i32, Entry>,
    by_use: BTreeSet<(Instant, i32)>,
    by_size: BTreeSet<(usize, i32)>,
    /// Makes session ids random, so that an id from before a restart does not match another
    /// client's session.
    hasher: RandomState,
    ids_tried: u64,
}

#[derive(Debug)]
struct Entry {
    session: Arc<Mutex<Session>>,
    created: Instant,
    used: Instant,
    memory: Grant,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}

impl FetchSessions {
    pub(crate) fn new(pool: &Arc<MemoryPool>) -> Self {
        Self(Mutex::new(Cache {
            account: Account::new(pool),
            max_bytes: pool.capacity() / BUDGET_DIVISOR,
            bytes: 0,
            entries: BTreeMap::new(),
            by_use: BTreeSet::new(),
            by_size: BTreeSet::new(),
            hasher: RandomState::new(),
            ids_tried: 0,
        }))
    }

    /// Turns an incremental request into the full one. `by_id` is whether it names topics by id.
    pub(crate) fn begin(
        &self,
        request: &mut FetchRequest,
        by_id: bool,
        principal: &Principal,
    ) -> Result<FetchKind, Kafka> {
        let id = request.session_id;
        if matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) {
            if id != 0 && self.find(id, principal).is_some() {
                lock(&self.0).remove(id);
            }
            return Ok(match request.session_epoch {
                INITIAL_EPOCH => FetchKind::Opening {
                    owner: principal.clone(),
                    by_id,
                },
                _ => FetchKind::Sessionless,
            });
        }
        let found = self.find(id, principal);
        let session = found.ok_or(Kafka::FetchSessionIdNotFound)?;
        let mut state = lock(&session);
        if state.epoch != request.session_epoch {
            return Err(Kafka::InvalidFetchSessionEpoch);
        }
        if state.by_id != by_id {
            return Err(Kafka::FetchSessionTopicIdError);
        }
        state.update(request);
        request.topics = state.topics();
        let bytes = state.bytes();
        let mut cache = lock(&self.0);
        let entry = cache.remove(id).ok_or(Kafka::FetchSessionIdNotFound)?;
        if state.len() == 0 {
            return Ok(FetchKind::Sessionless);
        }
        drop(entry.memory);
        if state.len() > MAX_PARTITIONS || !cache.make_room(bytes) {
            return Err(Kafka::FetchSessionIdNotFound);
        }
        cache.insert(id, entry.session, entry.created, bytes);
        let epoch = state.epoch.checked_add(1).unwrap_or(1);
        state.epoch = epoch;
        drop(state);
        Ok(FetchKind::Incremental { session, epoch })
    }

    fn find(&self, id: i32, principal: &Principal) -> Option<Arc<Mutex<Session>>> {
        let session = Arc::clone(&lock(&self.0).entries.get(&id)?.session);
        let is_owner = lock(&session).owner == *principal;
        is_owner.then_some(session)
    }

    /// Turns the full response to `request` into the one that the client expects.
    pub(crate) fn finish(
        &self,
        kind: FetchKind,
        request: &FetchRequest,
        response: &mut FetchResponse,
    ) -> Result<(), Kafka> {
        match kind {
            FetchKind::Sessionless => {}
            FetchKind::Opening { owner, by_id } => {
                let mut session = Session::new(owner, by_id);
                session.update(request);
                // A request that repeats or forgets one of its partitions gets no session.
                let asked: usize = request.topics.iter().map(|t| t.partitions.len()).sum();
                if session.len() == asked && asked <= MAX_PARTITIONS {
                    session.respond(response);
                    let bytes = session.bytes();
                    response.session_id = lock(&self.0).open(session, bytes).unwrap_or(0);
                }
            }
            FetchKind::Incremental { session, epoch } => {
                let mut session = lock(&session);
                if session.epoch != epoch {
                    // Another request of the session has overtaken this one.
                    return Err(Kafka::InvalidFetchSessionEpoch);
                }
                session.respond(response);
                response.session_id = request.session_id;
            }
        }
        Ok(())
    }
}

impl Cache {
    /// Returns the id of the new session, or `None` if there is no room.
    fn open(&mut self, session: Session, bytes: usize) -> Option<i32> {
        while let Some(id) = self.unused_for(ABANDONED_AFTER) {
            self.remove(id);
        }
        if !self.make_room(bytes) {
            return None;
        }
        let id = loop {
            self.ids_tried += 1;
            let id = i32::try_from(self.hasher.hash_one(self.ids_tried) >> 33).unwrap_or(0);
            if id != 0 && !self.entries.contains_key(&id) {
                break id;
            }
        };
        self.insert(id, Arc::new(Mutex::new(session)), Instant::now(), bytes);
        Some(id)
    }

    /// Evicts sessions until one of `bytes` fits. Returns whether it does.
    fn make_room(&mut self, bytes: usize) -> bool {
        while self.entries.len() >= MAX_SESSIONS || self.bytes + bytes > self.max_bytes {
            let smaller = || {
                let (size, id) = *self.by_size.first()?;
                let is_old = self.entries.get(&id)?.created.elapsed() >= EVICTABLE_AFTER;
                (size < bytes && is_old).then_some(id)
            };
            match self.unused_for(EVICTABLE_AFTER).or_else(smaller) {
                Some(id) if bytes <= self.max_bytes => self.remove(id),
                _ => return false,
            };
        }
        true
    }

    /// The least recently used session, if it has been unused for `time`.
    fn unused_for(&self, time: Duration) -> Option<i32> {
        let (used, id) = *self.by_use.first()?;
        (used.elapsed() >= time).then_some(id)
    }

    fn insert(&mut self, id: i32, session: Arc<Mutex<Session>>, created: Instant, bytes: usize) {
        let entry = Entry {
            session,
            created,
            used: Instant::now(),
            memory: self.account.charge(bytes),
        };
        self.bytes += bytes;
        self.by_use.insert((entry.used, id));
        self.by_size.insert((bytes, id));
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, id: i32) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.bytes -= entry.memory.bytes();
        self.by_use.remove(&(entry.used, id));
        self.by_size.remove(&(entry.memory.bytes(), id));
        Some(entry)
    }
}
