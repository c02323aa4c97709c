//! Implements [`StateMachine`] for a [`ReplicatedState`].

use std::cmp::Ordering;
use std::io::{self, Read, Write};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, RestoreError, StateMachine, Unpoisoned, wire,
};
use serde::de::DeserializeOwned;

use crate::cluster::link::Reader;
use crate::cluster::sessions::{CommandId, Sessions};
use crate::node::typed::{QueryableState, ReplicatedState};
use crate::runtime::WatchSender;
use crate::schema::record::{self, Encoded, PLAIN, Record};

/// The applied state, shared by the state machine and its readers.
pub(crate) struct Live<S> {
    installed: RwLock<Installed<S>>,
    /// Signals each change of the state.
    pub(super) changes: WatchSender<()>,
}

pub(super) struct Installed<S> {
    pub(super) state: Arc<S>,
    /// How often the state was replaced by a restored one.
    pub(super) generation: u64,
}

impl<S> Live<S> {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Installed<S>> {
        self.installed.read().unpoisoned()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Installed<S>> {
        self.installed.write().unpoisoned()
    }
}

pub(super) struct TypedMachine<S> {
    live: Arc<Live<S>>,
    /// A restored state that readers must not see until it is installed.
    restored: Option<Arc<S>>,
    sessions: Arc<Sessions>,
}

/// Answers an encoded query.
pub(super) type Answer<S> = fn(&S, &[u8]) -> Result<Bytes, String>;

pub(super) fn answer<S: QueryableState>(state: &S, query: &[u8]) -> Result<Bytes, String> {
    let query = wire::decode(PLAIN, query, usize::MAX).map_err(|error| error.to_string())?;
    record::plain(&state.query(query), usize::MAX).map_err(|error| error.to_string())
}

impl<S: ReplicatedState> TypedMachine<S> {
    pub(super) fn new(initial: S) -> Self {
        let installed = Installed {
            state: Arc::new(initial),
            generation: 0,
        };
        let live = Live {
            installed: RwLock::new(installed),
            changes: WatchSender::new(()),
        };
        Self {
            live: Arc::new(live),
            restored: None,
            sessions: Arc::default(),
        }
    }

    pub(super) fn live(&self) -> Arc<Live<S>> {
        Arc::clone(&self.live)
    }

    /// Serves the reads of clients outside the group. An empty query asks for the whole state.
    pub(super) fn reader(&self, answer: Option<Answer<S>>) -> Reader {
        let live = self.live();
        Box::new(move |query| {
            if query.is_empty() {
                let state = Arc::clone(&live.read().state);
                let plain = record::plain(&*state, usize::MAX).map_err(|e| e.to_string())?;
                return Ok(record::join(S::STATE_VERSION, &[], plain));
            }
            let answer = answer.ok_or("the member's builder did not call `answer_queries`")?;
            answer(&live.read().state, query)
        })
    }

    fn state(&self) -> Arc<S> {
        let restored = self.restored.clone();
        restored.unwrap_or_else(|| Arc::clone(&self.live.read().state))
    }
}

/// Decodes a value of the version `own`, or converts one of a lower version.
pub(super) fn upgrade<T: DeserializeOwned>(
    value: Encoded<'_>,
    (constant, own): (&str, u32),
    migrate: fn(Encoded<'_>) -> Result<T, String>,
) -> Result<T, String> {
    let found = value.version();
    let versions = || format!("it has {constant} {found}, and this build has {own}");
    match found.cmp(&own) {
        Ordering::Equal => value.decode(),
        Ordering::Less => migrate(value).map_err(|why| format!("{}: {why}", versions())),
        Ordering::Greater => Err(versions()),
    }
}

pub(super) fn decode_state<S: ReplicatedState>(value: Encoded<'_>) -> Result<S, String> {
    upgrade(value, ("STATE_VERSION", S::STATE_VERSION), S::migrate_state)
}

fn decode_command<S: ReplicatedState>(
    bytes: &[u8],
) -> Result<(Option<CommandId>, S::Command), String> {
    let Record { header, value } = Record::parse(bytes).map_err(|error| error.to_string())?;
    let version = ("COMMAND_VERSION", S::COMMAND_VERSION);
    let command = upgrade(value, version, S::migrate_command)?;
    Ok((CommandId::decode(header)?, command))
}

impl<S: ReplicatedState> StateMachine for TypedMachine<S> {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let mut live = self.live.write();
        let apply = |entry: &CommittedEntry| {
            let index = entry.index;
            let decoded = decode_command::<S>(&entry.command);
            let (id, command) = decoded.map_err(|reason| ApplyStop { index, reason })?;
            let run = || {
                let state = Arc::make_mut(&mut live.state);
                state.before_apply(index, entry.term);
                // If the output cannot be encoded, the proposer fails to decode the empty result.
                wire::encode(PLAIN, &state.apply(command), usize::MAX).unwrap_or_default()
            };
            Ok(match id {
                Some(id) => Arc::make_mut(&mut self.sessions).once(id, index.get(), run),
                None => run(),
            })
        };
        let outputs = batch.iter().map(apply).collect();
        drop(live);
        if !batch.is_empty() {
            self.live.changes.send_replace(());
        }
        outputs
    }

    fn admission(&self) -> Admission {
        |command| decode_command::<S>(command).map(drop)
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(Frozen(self.state(), Arc::clone(&self.sessions)))
    }

    fn restore(&self, image: &mut dyn Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        let Record { header, value } = Record::parse(&bytes)?;
        let state = decode_state::<S>(value).map_err(if value.version() == S::STATE_VERSION {
            RestoreError::Malformed
        } else {
            RestoreError::Unsupported
        })?;
        Ok(Box::new(Self {
            live: self.live(),
            restored: Some(Arc::new(state)),
            sessions: Arc::new(Sessions::decode(header)?),
        }))
    }

    fn installed(&mut self) {
        if let Some(state) = self.restored.take() {
            let mut live = self.live.write();
            live.state = state;
            live.generation += 1;
            drop(live);
            self.live.changes.send_replace(());
        }
    }

    fn digest(&self) -> Option<u64> {
        S::COMPARES_STATE.then(|| crate::schema::digest::of(&*self.state()))?
    }

    fn hash(&self) -> u64 {
        let bytes = wire::encode(PLAIN, &*self.state(), usize::MAX).unwrap_or_default();
        (bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(&bytes))
    }
}

struct Frozen<S>(Arc<S>, Arc<Sessions>);

impl<S: ReplicatedState> FrozenState for Frozen<S> {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        let plain = record::plain(&*self.0, usize::MAX).map_err(io::Error::other)?;
        sink.write_all(&record::prefix(S::STATE_VERSION, &self.1.encode()))?;
        sink.write_all(&plain)
    }
}
