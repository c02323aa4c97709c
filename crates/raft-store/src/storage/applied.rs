//! What is known about the applied state, and the step that applies entries to it.
//!
//! The [`Engine`] and the [`AppliedState`] have a lock each. The engine's is held for as long as the
//! application's code runs, and is taken first. The other is held only briefly, so async tasks may
//! take it.

use std::io;
use std::sync::Mutex;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::EntryResponder;
use rivven_core_types::{CommittedEntry, LogIndex, Term};
use tokio::sync::oneshot;

use crate::runtime::{RaftInstant, guard};
use crate::storage::disk_state::Position;
use crate::storage::engine::{Engine, contain};
use crate::storage::history::History;
use crate::storage::snapshot::SnapshotFile;
use crate::types::{Applied, Entry, LastMembership, SnapshotMeta, TypeConfig};

/// Committed entries, each with the channel to its proposer if that is on this node.
pub(crate) type Chunk = Vec<EntryResponder<TypeConfig>>;

/// The last applied entry, the membership and the newest snapshot.
pub(crate) struct AppliedState {
    pub(crate) meta: SnapshotMeta,
    pub(crate) history: History,
    pub(crate) snapshot: Option<(SnapshotMeta, SnapshotFile)>,
    /// Set when the supervisor has discarded this state, so that a leftover task cannot change the
    /// data that readers share with the state machine that replaces it.
    pub(crate) closed: bool,
    /// Why this build cannot apply the log, if it cannot. The state is then unusable.
    pub(crate) stopped: Option<String>,
    /// When to build the snapshot again that a shortage has prevented.
    pub(crate) snapshot_retry: Option<RaftInstant>,
    /// Why the last snapshot failed, if it did.
    pub(crate) snapshot_failure: Option<String>,
    /// The index at which the leader wants the digest of the state, and who waits for it.
    wanted: Option<(u64, oneshot::Sender<Option<u64>>)>,
}

pub(crate) fn committed(entry: &Entry) -> Option<CommittedEntry> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(CommittedEntry {
            index: LogIndex::new(entry.log_id.index),
            term: Term::new(entry.log_id.leader_id.term),
            command: command.0.clone(),
        }),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

fn advance(meta: &mut SnapshotMeta, entry: &Entry) {
    meta.last_log_id = Some(entry.log_id);
    if let EntryPayload::Membership(membership) = &entry.payload {
        meta.last_membership = LastMembership::new(Some(entry.log_id), membership.clone());
    }
}

impl AppliedState {
    /// The state of `snapshot`, or the initial one.
    pub(crate) fn new(snapshot: Option<(SnapshotMeta, SnapshotFile)>) -> Self {
        let meta = snapshot.as_ref().map(|(meta, _)| meta.clone());
        let meta = meta.unwrap_or_default();
        Self {
            history: History::after(meta.last_log_id.map(Into::into)),
            meta,
            snapshot,
            closed: false,
            stopped: None,
            snapshot_retry: None,
            snapshot_failure: None,
            wanted: None,
        }
    }

    pub(crate) fn check_open(&self) -> io::Result<()> {
        match self.closed {
            true => Err(io::Error::other("this state machine was closed")),
            false => Ok(()),
        }
    }

    /// Marks this state as permanently unusable, because of an error that a restart of openraft
    /// would hit again on the same log.
    pub(crate) fn stop(&mut self, reason: String) -> io::Error {
        self.closed = true;
        self.stopped = Some(reason.clone());
        io::Error::other(reason)
    }

    fn position_after(&self, chunk: &Chunk) -> Position {
        let entries = chunk.iter().map(|(entry, _)| entry);
        let mut meta = self.meta.clone();
        entries.clone().for_each(|entry| advance(&mut meta, entry));
        let history = self.history.digest_after(entries);
        Position { meta, history }
    }
}

/// Sends the digest of the state at `index` to `reply`, now or when that entry is applied. Drops
/// `reply` if a later entry is applied already. One request waits at a time.
pub(crate) fn request_digest(
    engine: &Engine,
    state: &Mutex<AppliedState>,
    index: u64,
    reply: oneshot::Sender<Option<u64>>,
) {
    guard(state).wanted = Some((index, reply));
    send_digest_if_due(engine, state);
}

fn send_digest_if_due(engine: &Engine, state: &Mutex<AppliedState>) {
    let mut state = guard(state);
    let applied = state.meta.last_log_id.map(|id| id.index);
    let due = state.wanted.take_if(|(index, _)| Some(*index) <= applied);
    let is_open = !state.closed;
    drop(state);
    if let Some((index, reply)) = due
        && is_open
        && Some(index) == applied
        && !reply.is_closed()
    {
        reply.send(engine.digest()).unwrap_or_default();
    }
}

/// Applies entries, and gives their proposers the results.
pub(crate) fn apply(
    engine: &mut Engine,
    state: &Mutex<AppliedState>,
    mut chunk: Chunk,
) -> io::Result<()> {
    let wanted = guard(state).wanted.as_ref().map(|(index, _)| *index);
    let is_wanted = |(entry, _): &EntryResponder<TypeConfig>| Some(entry.log_id.index) == wanted;
    if let Some(at) = chunk.iter().position(is_wanted) {
        let rest = chunk.split_off(at + 1);
        apply_whole(engine, state, std::mem::replace(&mut chunk, rest))?;
        send_digest_if_due(engine, state);
    }
    apply_whole(engine, state, chunk)
}

fn apply_whole(engine: &mut Engine, state: &Mutex<AppliedState>, chunk: Chunk) -> io::Result<()> {
    guard(state).check_open()?;
    if chunk.is_empty() {
        return Ok(());
    }
    let commands = chunk.iter().filter_map(|(entry, _)| committed(entry));
    let commands: Vec<_> = commands.collect();
    let applied = contain(|| engine.apply(&commands, || guard(state).position_after(&chunk)));
    let mut state = guard(state);
    let results = match applied {
        Ok(Ok(results)) if results.len() == commands.len() => results,
        Ok(Ok(results)) => {
            let (want, got) = (commands.len(), results.len());
            let text = format!("the state machine gave {got} results for {want} commands");
            return Err(state.stop(text));
        }
        Ok(Err(reason)) => return Err(state.stop(reason)),
        Err(panic) => {
            let index = |entry: Option<&CommittedEntry>| entry.map_or(0, |e| e.index.get());
            let (first, last) = (index(commands.first()), index(commands.last()));
            return Err(state.stop(format!("applying log entries {first} to {last}, {panic}")));
        }
    };
    let mut results = results.into_iter();
    for (entry, responder) in chunk {
        advance(&mut state.meta, &entry);
        state.history.apply(&entry);
        let result = match entry.payload {
            EntryPayload::Normal(_) => results.next().unwrap_or_default(),
            EntryPayload::Blank | EntryPayload::Membership(_) => Bytes::new(),
        };
        if let Some(responder) = responder {
            responder.send(Applied(result));
        }
    }
    Ok(())
}
