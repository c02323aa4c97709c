//! Implements [`StateMachine`] for a [`ReplicatedState`].

use std::cmp::Ordering;
use std::io::{self, Read, Write};
use std::panic::catch_unwind;
use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, ProposeError, RestoreError, StateMachine,
    wire,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::link::Reader;
use crate::cluster::upgrade::lineage::Lineage;
use crate::cluster::upgrade::{Capture, Captured};
use crate::node::live::{Costs, Live, Writer};
use crate::node::typed::{QueryableState, ReplicatedState};
use crate::schema::record::{self, Encoded, PLAIN, Record};
use crate::schema::switch::{self, Basis, Interim, SWITCHED, Staged, Step};
use crate::storage::sessions::{CommandId, Sessions};

pub(super) struct TypedMachine<S> {
    live: Arc<Live<S>>,
    lineage: Arc<Lineage>,
    /// A restored state that readers must not see until it is installed.
    restored: Option<Arc<S>>,
    sessions: Arc<Sessions>,
    basis: Basis,
    staged: Staged,
    costs: Costs,
    /// Whether this machine only builds others. Its image is the initial state.
    is_prototype: bool,
}

/// Answers an encoded query.
pub(super) type Answer<S> = fn(&S, &[u8]) -> Result<Bytes, String>;

pub(super) fn answer<S: QueryableState>(state: &S, query: &[u8]) -> Result<Bytes, String> {
    let query = wire::decode(PLAIN, query, usize::MAX).map_err(|error| error.to_string())?;
    record::plain(&state.query(query), usize::MAX).map_err(|error| error.to_string())
}

impl<S: ReplicatedState> TypedMachine<S> {
    pub(super) fn new(initial: S, lineage: Arc<Lineage>) -> Self {
        Self {
            live: Arc::new(Live::new(Arc::new(initial))),
            lineage,
            restored: None,
            sessions: Arc::default(),
            basis: Basis::Initial,
            staged: Staged::default(),
            costs: Costs::guess(0),
            is_prototype: true,
        }
    }

    pub(super) fn live(&self) -> Arc<Live<S>> {
        Arc::clone(&self.live)
    }

    /// Whether other members may hold another state at the same log index, because the group has
    /// not switched to this build's `STATE_VERSION` yet.
    fn is_provisional(&self) -> bool {
        self.lineage.is_provisional_on(self.basis)
    }

    /// Serves the reads of clients outside the group. An empty query asks for the whole state.
    pub(super) fn reader(&self, answer: Option<Answer<S>>) -> Reader {
        let live = self.live();
        let reply = move |state: &S, query: &[u8]| {
            if query.is_empty() {
                let plain = record::plain(state, usize::MAX).map_err(|e| e.to_string())?;
                return Ok(record::join(S::STATE_VERSION, &[], plain));
            }
            let answer = answer.ok_or("the member's builder did not call `answer_queries`")?;
            answer(state, query)
        };
        Box::new(move |query| {
            let live = Arc::clone(&live);
            Box::pin(async move {
                live.read()
                    .await
                    .with(|state| reply(state, &query))
                    .map_err(|reason| ProposeError::NotUnderstood { reason })
            })
        })
    }

    /// Gives a leader its state, for a switch.
    pub(super) fn capture(&self) -> Capture {
        let live = self.live();
        Box::new(move || {
            let live = Arc::clone(&live);
            Box::pin(async move {
                let reading = live.read().await;
                let (edition, state) = (reading.edition, reading.keep());
                let encode = move || {
                    let plain = record::plain(&*state, usize::MAX).map_err(|e| e.to_string())?;
                    // A state that does not decode would stop every member.
                    Encoded::new(S::STATE_VERSION, &plain).decode::<S>()?;
                    Ok(plain)
                };
                let live = Arc::clone(&live);
                Captured {
                    encode: Box::new(encode),
                    is_current: Box::new(move || live.edition() == edition),
                }
            })
        })
    }

    fn state(&self) -> Arc<S> {
        let restored = self.restored.clone();
        restored.unwrap_or_else(|| self.live.read_blocking().keep())
    }

    /// Applies entries that are no steps of a switch.
    fn apply_commands(
        &mut self,
        entries: &[CommittedEntry],
        outputs: &mut Vec<Bytes>,
    ) -> Result<(), ApplyStop> {
        self.staged.abandon();
        self.lineage.note_command();
        let is_provisional = self.is_provisional();
        let mut writer = Writer::new(&self.live, &mut self.costs);
        for entry in entries {
            let index = entry.index;
            let decoded = decode_command::<S>(&entry.command);
            let (id, command) = decoded.map_err(|reason| ApplyStop { index, reason })?;
            let run = || {
                let output = writer.change(|state| {
                    state.before_apply(index, entry.term);
                    state.apply(command)
                });
                // If the output cannot be encoded, the proposer fails to decode the empty result.
                wire::encode(PLAIN, &output, usize::MAX).unwrap_or_default()
            };
            let output = match id {
                Some(id) => Arc::make_mut(&mut self.sessions).once(id, index.get(), run),
                None => run(),
            };
            outputs.push(if is_provisional { Bytes::new() } else { output });
        }
        Ok(())
    }

    fn apply_step(&mut self, entry: &CommittedEntry) -> Result<Bytes, String> {
        let step = decode_step::<S>(&entry.command)?;
        let result = match step {
            Step::Begin => self.sessions.encode(),
            _ => Bytes::new(),
        };
        let Some(bytes) = self.staged.apply(entry.index.get(), step) else {
            return Ok(result);
        };
        let Record { header, value } = Record::parse(&bytes).map_err(|e| e.to_string())?;
        let state = decode_state::<S>(value)?;
        self.sessions = Arc::new(Sessions::decode(header).map_err(|e| e.to_string())?);
        self.costs = Costs::guess(value.plain.len());
        self.basis = if value.version() == S::STATE_VERSION {
            Basis::Shared
        } else {
            Basis::Migrated
        };
        let publish = || self.live.publish(Arc::new(state), false);
        self.lineage.replace(self.basis, Some(entry.index), publish);
        Ok(SWITCHED)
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

fn command_of<S: ReplicatedState>(value: Encoded<'_>) -> Result<S::Command, String> {
    let version = ("COMMAND_VERSION", S::COMMAND_VERSION);
    upgrade(value, version, S::migrate_command)
}

fn decode_command<S: ReplicatedState>(
    bytes: &[u8],
) -> Result<(Option<CommandId>, S::Command), String> {
    let Record { header, value } = Record::parse(bytes).map_err(|error| error.to_string())?;
    let command = command_of::<S>(value)?;
    Ok((CommandId::decode(header)?, command))
}

fn decode_step<S: ReplicatedState>(bytes: &[u8]) -> Result<Step, String> {
    let entry = switch::Entry::decode(bytes).map_err(|error| error.to_string())?;
    if entry.state_version <= S::STATE_VERSION {
        return Ok(entry.step);
    }
    Err(format!(
        "it switches the group to STATE_VERSION {}, and this build has {} (its writer has \
         COMMAND_VERSION {}, and this build has {})",
        entry.state_version,
        S::STATE_VERSION,
        entry.command_version,
        S::COMMAND_VERSION
    ))
}

pub(super) fn restate<S: ReplicatedState>(command: &[u8], version: u32) -> Option<Bytes> {
    restate_with(command, version, command_of::<S>)
}

/// Labels a command with the lower `version`, provided that its bytes decode to the same command
/// under that version.
pub(super) fn restate_with<T: Serialize>(
    command: &[u8],
    version: u32,
    decode: fn(Encoded<'_>) -> Result<T, String>,
) -> Option<Bytes> {
    let Record { header, value } = Record::parse(command).ok()?;
    let meaning = |value| record::plain(&decode(value).ok()?, usize::MAX).ok();
    // Catch a panic, because `migrate_command` may not expect bytes that no earlier build has
    // written.
    let earlier = catch_unwind(|| meaning(Encoded::new(version, value.plain))).ok()??;
    let plain = (earlier == meaning(value)?).then(|| Bytes::copy_from_slice(value.plain))?;
    Some(record::join(version, header, plain))
}

impl<S: ReplicatedState> StateMachine for TypedMachine<S> {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let is_step = |entry: &CommittedEntry| switch::Entry::is(&entry.command);
        let mut outputs = Vec::with_capacity(batch.len());
        for run in batch.chunk_by(|a, b| !is_step(a) && !is_step(b)) {
            match run {
                [entry] if is_step(entry) => {
                    let (index, result) = (entry.index, self.apply_step(entry));
                    outputs.push(result.map_err(|reason| ApplyStop { index, reason })?);
                }
                commands => self.apply_commands(commands, &mut outputs)?,
            }
        }
        Ok(outputs)
    }

    fn admission(&self) -> Admission {
        |command| {
            if switch::Entry::is(command) {
                return decode_step::<S>(command).map(drop);
            }
            decode_command::<S>(command).map(drop)
        }
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        let is_interim = self.is_prototype || self.is_provisional() || !self.staged.is_empty();
        let interim = is_interim.then(|| Interim {
            basis: self.basis,
            staged: self.staged.clone(),
        });
        Arc::new(Frozen(self.state(), Arc::clone(&self.sessions), interim))
    }

    fn restore(&self, image: &mut dyn Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let mut bytes = Vec::new();
        image.read_to_end(&mut bytes)?;
        let (interim, record) = Interim::split(&bytes)?;
        let Record { header, value } = Record::parse(record)?;
        let is_current = value.version() == S::STATE_VERSION;
        let state = decode_state::<S>(value).map_err(if is_current {
            RestoreError::Malformed
        } else {
            RestoreError::Unsupported
        })?;
        let basis = match &interim {
            Some(interim) if is_current => interim.basis,
            None if is_current || self.lineage.is_inherited => Basis::Shared,
            _ => Basis::Migrated,
        };
        Ok(Box::new(Self {
            live: self.live(),
            lineage: Arc::clone(&self.lineage),
            restored: Some(Arc::new(state)),
            sessions: Arc::new(Sessions::decode(header)?),
            basis,
            staged: interim.map(|interim| interim.staged).unwrap_or_default(),
            costs: Costs::guess(value.plain.len()),
            is_prototype: false,
        }))
    }

    fn installed(&mut self) {
        if let Some(state) = self.restored.take() {
            let publish = || self.live.publish(state, true);
            self.lineage.replace(self.basis, None, publish);
        }
    }

    fn digest(&self) -> Option<u64> {
        let is_shared = self.is_prototype || !self.is_provisional();
        (S::COMPARES_STATE && is_shared).then(|| crate::schema::digest::of(&*self.state()))?
    }

    fn is_quick(&self) -> bool {
        S::IS_QUICK
    }

    fn hash(&self) -> u64 {
        let bytes = wire::encode(PLAIN, &*self.state(), usize::MAX).unwrap_or_default();
        (bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(&bytes))
    }
}

struct Frozen<S>(Arc<S>, Arc<Sessions>, Option<Interim>);

impl<S: ReplicatedState> FrozenState for Frozen<S> {
    fn write_to(&self, sink: &mut dyn Write) -> io::Result<()> {
        let plain = record::plain(&*self.0, usize::MAX).map_err(io::Error::other)?;
        if let Some(interim) = &self.2 {
            sink.write_all(&interim.encode().map_err(io::Error::other)?)?;
        }
        sink.write_all(&record::prefix(S::STATE_VERSION, &self.1.encode()))?;
        sink.write_all(&plain)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{LogIndex, Term};
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::schema::past::Past;

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl ReplicatedState for Sum {
        type Command = u64;
        type Output = u64;
        const STATE_VERSION: u32 = 2;

        fn apply(&mut self, add: u64) -> u64 {
            self.0 += add;
            self.0
        }
    }

    /// A member whose log began at version 1.
    struct Member {
        prototype: TypedMachine<Sum>,
        machine: Box<dyn StateMachine>,
    }

    fn restore(prototype: &TypedMachine<Sum>, from: &dyn StateMachine) -> Box<dyn StateMachine> {
        let mut image = Vec::new();
        from.freeze().write_to(&mut image).unwrap();
        let mut machine = prototype.restore(&mut &image[..]).unwrap();
        machine.installed();
        machine
    }

    impl Member {
        fn new() -> Self {
            let past = Past {
                origin: Some(1),
                ..Past::default()
            };
            let prototype = TypedMachine::new(Sum(0), Arc::new(Lineage::new(2, &past)));
            let machine = restore(&prototype, &prototype);
            Self { prototype, machine }
        }

        /// Applies one entry, and restarts from a snapshot after it.
        fn apply(&mut self, index: u64, command: Bytes) -> Bytes {
            let entry = CommittedEntry {
                index: LogIndex::new(index),
                term: Term::new(1),
                command,
            };
            let output = self.machine.apply(&[entry]).unwrap().remove(0);
            self.machine = restore(&self.prototype, &*self.machine);
            output
        }

        fn state(&self) -> (u64, bool) {
            let is_provisional = self.prototype.lineage.is_provisional();
            (self.prototype.state().0, is_provisional)
        }
    }

    fn step(step: Step) -> Bytes {
        let entry = switch::Entry {
            state_version: 2,
            command_version: 1,
            step,
        };
        entry.encode().unwrap()
    }

    /// The entries after a `Begin` that switch to `Sum(100)`.
    fn rest(begin: u64, header: &[u8]) -> Vec<Bytes> {
        let record = record::join(2, header, record::plain(&Sum(100), 9).unwrap());
        let part = |offset, bytes| Step::Part {
            begin,
            offset,
            bytes,
        };
        let length = record.len() as u64;
        let steps = [
            part(0, record.slice(..4)),
            part(4, record.slice(4..)),
            Step::End { begin, length },
        ];
        steps.map(step).into()
    }

    fn add(header: &[u8]) -> Bytes {
        record::join(1, header, record::plain(&1u64, 9).unwrap())
    }

    #[test]
    fn a_switch_continues_across_snapshots_and_carries_the_sessions() {
        let id = CommandId {
            client: [1; 16],
            sequence: 0,
            oldest: 0,
            since: 0,
        };
        let (mut leader, mut other) = (Member::new(), Member::new());
        let withheld = leader.apply(1, add(&id.encode()));
        assert_eq!((withheld, leader.state()), (Bytes::new(), (1, true)));
        let sessions = leader.apply(2, step(Step::Begin));
        other.apply(2, step(Step::Begin));
        for (index, entry) in (3..).zip(rest(2, &sessions)) {
            assert_eq!(other.state(), (0, true));
            other.apply(index, entry);
        }
        assert_eq!(other.state(), (100, false));
        assert_eq!(other.apply(6, add(&id.encode())), [PLAIN, 1][..]);
        assert_eq!(other.apply(7, add(&[])), [PLAIN, 101][..]);
    }

    #[test]
    fn a_command_or_another_begin_abandons_a_switch() {
        for (between, sum) in [(add(&[]), 1), (step(Step::Begin), 0)] {
            let (mut member, mut entries) = (Member::new(), rest(1, &[]));
            entries.insert(0, step(Step::Begin));
            entries.insert(3, between);
            for (index, entry) in (1..).zip(entries) {
                assert_ne!(member.apply(index, entry), SWITCHED);
            }
            assert_eq!(member.state(), (sum, true));
        }
    }
}
