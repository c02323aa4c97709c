//! The replicated state machine of the groups.

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use rivven_core_types::transaction::{Outcome, Participant};
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, LogIndex, ProducerId, RestoreError,
    StateMachine, UnixMillis, Unpoisoned,
};

use crate::command::{Batch, encode_results};
use crate::error::GroupError;
use crate::ids::GroupId;
use crate::snapshot;
use crate::state::GroupsState;
use crate::transaction::{decode_payload, encode_result};

/// A callback that receives the state after each applied batch and each installed snapshot. It runs
/// on the thread that applies entries, and must not block.
pub type Publisher = Arc<dyn Fn(Arc<GroupsState>) + Send + Sync>;

/// The replicated state machine of groups and offsets. In a Rivven cluster, it runs in Raft group
/// 1.
///
/// The same entries produce the same states, results and hashes on every node. No entry can make it
/// panic.
///
/// To share a Raft log with transactions, embed it in a state machine of your own, which calls
/// [`apply_entry`](Self::apply_entry) or [`advance`](Self::advance) for each entry, and
/// [`publish`](Self::publish) after each batch. As a [`Participant`], its key is the group id.
#[derive(Clone)]
pub struct GroupsStateMachine {
    state: GroupsState,
    publisher: Publisher,
}

impl fmt::Debug for GroupsStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupsStateMachine")
            .field("applied", &self.state.applied())
            .field("hash", &self.state.hash())
            .finish_non_exhaustive()
    }
}

impl GroupsStateMachine {
    /// Creates an empty state machine that passes each new state to `publisher`.
    pub fn new(publisher: Publisher) -> Self {
        Self {
            state: GroupsState::default(),
            publisher,
        }
    }

    /// Returns the current state.
    pub const fn state(&self) -> &GroupsState {
        &self.state
    }

    /// Applies one command of the groups, without publishing the state.
    ///
    /// # Errors
    /// The entry is no such command. Nothing has changed.
    pub fn apply_entry(&mut self, entry: &CommittedEntry) -> Result<Bytes, ApplyStop> {
        let batch = Batch::decode(&entry.command).map_err(|error| ApplyStop {
            index: entry.index,
            reason: error.to_string(),
        })?;
        let outcome = self.state.apply(batch);
        self.advance(entry.index);
        Ok(encode_results(&outcome).unwrap_or_default())
    }

    /// Records that the log is applied up to `index`, after an entry of another state machine.
    pub const fn advance(&mut self, index: LogIndex) {
        self.state.applied = index;
    }

    /// Keeps consumer groups from using the id of a share group. Returns false if one already does.
    /// Snapshots hold no reservations, so repeat them after a restore.
    pub fn reserve_id(&mut self, id: GroupId) -> bool {
        let is_free = self.state.group(&id).is_none();
        if is_free {
            self.state.reserved.insert_mut(id);
        }
        is_free
    }

    /// Ends a reservation.
    pub fn release_id(&mut self, id: &GroupId) {
        self.state.reserved.remove_mut(id);
    }

    /// Passes the state to the publisher. Call this before the results of a batch are returned.
    pub fn publish(&self) {
        (self.publisher)(Arc::new(self.state.clone()));
    }

    /// Like [`StateMachine::restore`], but returns this type. It leaves the bytes that follow the
    /// groups' snapshot in `image`.
    ///
    /// # Errors
    /// The snapshot cannot be read, or does not match its hash.
    pub fn restored(&self, image: &mut dyn io::Read) -> Result<Self, RestoreError> {
        Ok(Self {
            state: snapshot::read(image)?,
            publisher: Arc::clone(&self.publisher),
        })
    }
}

impl Participant for GroupsStateMachine {
    fn stage(&mut self, producer: ProducerId, key: &str, data: &[u8], now: UnixMillis) -> Bytes {
        self.state.clock = self.state.clock.max(now);
        let result = decode_payload(data).and_then(|(by, offsets)| {
            let id = GroupId::new(key).map_err(|e| GroupError::InvalidGroupId(e.to_string()))?;
            self.state.stage(producer, &id, &by, offsets)
        });
        encode_result(&result)
    }

    fn resolve(&mut self, producer: ProducerId, key: &str, outcome: Outcome, now: UnixMillis) {
        self.state.clock = self.state.clock.max(now);
        if let Ok(id) = GroupId::new(key) {
            self.state.resolve(producer, &id, outcome);
        }
    }
}

impl StateMachine for GroupsStateMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let mut results = Vec::with_capacity(batch.len());
        for entry in batch {
            results.push(self.apply_entry(entry)?);
        }
        if !batch.is_empty() {
            self.publish();
        }
        Ok(results)
    }

    fn admission(&self) -> Admission {
        |command| Batch::decode(command).map(drop).map_err(|e| e.to_string())
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(snapshot::FrozenGroups::new(self.state.clone()))
    }

    fn restore(&self, image: &mut dyn io::Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        Ok(Box::new(self.restored(image)?))
    }

    fn installed(&mut self) {
        self.publish();
    }

    fn hash(&self) -> u64 {
        self.state.hash()
    }
}

/// A shared handle to the latest state that a node has applied.
#[derive(Debug, Clone, Default)]
pub struct GroupsWatch(Arc<Mutex<Arc<GroupsState>>>);

impl GroupsWatch {
    /// Returns the latest state.
    pub fn current(&self) -> Arc<GroupsState> {
        Arc::clone(&self.0.lock().unpoisoned())
    }

    /// Returns the publisher to pass to [`GroupsStateMachine::new`].
    ///
    /// The publisher ignores states older than the latest one. A restarted Raft core replays the
    /// log from its last snapshot, and members must not appear to vanish during the replay.
    pub fn publisher(&self) -> Publisher {
        let cell = Arc::clone(&self.0);
        Arc::new(move |mut state| {
            let mut newest = cell.lock().unpoisoned();
            if state.applied() >= newest.applied() {
                std::mem::swap(&mut *newest, &mut state);
            }
            // Free the discarded state outside the lock.
            drop(newest);
            drop(state);
        })
    }
}
