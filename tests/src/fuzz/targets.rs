//! The decoders that are fuzzed.

use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rivven_coordinator::consumer_groups::GroupsStateMachine;
use rivven_core_types::test_util::{MemVfs, SeededEntropy};
use rivven_core_types::{
    CommittedEntry, Lane, LogIndex, MonoTime, Rng, StateMachine, Term, split_batches,
    split_stored_batches,
};
use rivven_metadata::security::SecurityRequest;
use rivven_metadata::{Command, LevelCommand, LevelRange, MetadataStateMachine};
use rivven_swim::{Detector, DropReason, Event, Input, Output};
use rivven_transport::{FrameDecoder, Initiator, ProvenPeer, Responder, Security};

use super::{logins, samples};
use crate::{Doing, Failure};

/// Longest payload of a frame here, in bytes.
pub(super) const MAX_PAYLOAD: usize = 1 << 20;
/// Inputs that one detector or state machine is given before it is replaced.
const INPUTS_PER_INSTANCE: u64 = 1_000;

/// A decoder with its state: whether an input decodes.
pub(super) type Decode = Box<dyn FnMut(&[u8]) -> bool>;
/// Repairs what a decoder checks first in a mutated input, such as a checksum.
pub(super) type Repair = fn(&mut Rng, &mut [u8]);

/// One decoder.
#[derive(Debug)]
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it reads.
    pub about: &'static str,
    pub(super) samples: fn() -> Result<Vec<Vec<u8>>, Failure>,
    pub(super) repair: Repair,
    pub(super) decoder: fn() -> Result<Decode, Failure>,
}

/// All of them.
pub const fn targets() -> [Target; 23] {
    const fn no_repair(_: &mut Rng, _: &mut [u8]) {}
    [
        Target {
            name: "frame",
            about: "transport frames, in pieces",
            samples: samples::frames,
            repair: no_repair,
            decoder: || Ok(Box::new(frame)),
        },
        Target {
            name: "handshake",
            about: "handshake messages of both sides",
            samples: samples::handshakes,
            repair: no_repair,
            decoder: handshake,
        },
        Target {
            name: "swim",
            about: "SWIM datagrams and state deltas, to a detector, in cleartext and encrypted",
            samples: samples::datagrams,
            repair: |rng, input| {
                if rng.below(2) == 0 {
                    samples::repair_datagram(input);
                }
            },
            decoder: swim,
        },
        Target {
            name: "raft",
            about: "Raft messages, entries and memberships",
            samples: samples::raft,
            repair: no_repair,
            decoder: || Ok(tagged(rivven_raft_store::fuzzing::decodes)),
        },
        Target {
            name: "fetch",
            about: "fetches of followers, and their responses",
            samples: samples::fetches,
            repair: no_repair,
            decoder: || Ok(tagged(rivven_isr::fuzzing::decodes)),
        },
        Target {
            name: "coordination",
            about: "messages of forming, joining, heartbeats and recovery",
            samples: samples::coordination,
            repair: no_repair,
            decoder: || Ok(Box::new(rivven_coordinator::fuzzing::decodes)),
        },
        Target {
            name: "command",
            about: "metadata commands, applied to a state machine",
            samples: samples::commands,
            repair: no_repair,
            decoder: command,
        },
        Target {
            name: "security-command",
            about: "changes of users, ACLs, quotas and endpoints, applied to a state machine",
            samples: samples::security::commands,
            repair: no_repair,
            decoder: security_command,
        },
        Target {
            name: "snapshot",
            about: "images of the metadata, restored",
            samples: samples::images,
            repair: no_repair,
            decoder: || Ok(image(MetadataStateMachine::new(Arc::new(|_| ())))),
        },
        Target {
            name: "snapshot-file",
            about: "snapshot files as they arrive, restored",
            samples: samples::snapshot_files,
            repair: |_, input| repair_snapshot(input),
            decoder: || {
                let machine = MetadataStateMachine::new(Arc::new(|_| ()));
                Ok(Box::new(move |input| {
                    let disk = Arc::new(MemVfs::new());
                    rivven_raft_store::fuzzing::restore_snapshot(disk, &machine, input).is_ok()
                }))
            },
        },
        Target {
            name: "group-command",
            about: "operations on consumer groups, applied to a state machine",
            samples: samples::group_operations,
            repair: no_repair,
            decoder: group_command,
        },
        Target {
            name: "group-image",
            about: "images of the consumer groups, restored",
            samples: samples::group_images,
            repair: no_repair,
            decoder: || Ok(image(GroupsStateMachine::new(Arc::new(|_| ())))),
        },
        Target {
            name: "transaction-command",
            about: "operations on transactions, applied to a state machine",
            samples: samples::transactions::commands,
            repair: no_repair,
            decoder: || {
                Ok(on_each_state(
                    samples::transactions::images()?,
                    samples::transactions::machine(),
                ))
            },
        },
        Target {
            name: "transaction-image",
            about: "images of the transactions, restored",
            samples: samples::transactions::images,
            repair: no_repair,
            decoder: || Ok(image(samples::transactions::machine())),
        },
        Target {
            name: "share-command",
            about: "operations on share groups, applied to a state machine",
            samples: samples::share_groups::commands,
            repair: no_repair,
            decoder: || {
                Ok(on_each_state(
                    samples::share_groups::images()?,
                    samples::share_groups::machine(),
                ))
            },
        },
        Target {
            name: "share-image",
            about: "images of the share groups, restored",
            samples: samples::share_groups::images,
            repair: no_repair,
            decoder: || Ok(image(samples::share_groups::machine())),
        },
        Target {
            name: "batch",
            about: "record batches and their records",
            samples: samples::batches,
            repair: repair_checksum,
            decoder: || Ok(Box::new(batch)),
        },
        Target {
            name: "kafka",
            about: "Kafka requests of all kinds and versions",
            samples: samples::requests,
            repair: no_repair,
            decoder: || {
                Ok(Box::new(|input| {
                    rivven_kafka::fuzzing::decodes(Bytes::copy_from_slice(input))
                }))
            },
        },
        logins::SASL,
        logins::BASIC,
        logins::SUBJECT,
        logins::PRINCIPAL_RULES,
        Target {
            name: "config",
            about: "configuration files",
            samples: samples::configs,
            repair: no_repair,
            decoder: || {
                Ok(Box::new(|input| {
                    let text = std::str::from_utf8(input).unwrap_or_default();
                    rivven_node::config::parse(text, Path::new("fuzz.yaml")).is_ok()
                }))
            },
        },
    ]
}

/// Adapts a decoder that takes the first byte as a separate argument.
fn tagged(decodes: fn(u8, &[u8]) -> bool) -> Decode {
    Box::new(move |input| {
        input
            .split_first()
            .is_some_and(|(tag, bytes)| decodes(*tag, bytes))
    })
}

fn image(prototype: impl StateMachine) -> Decode {
    Box::new(move |mut input| {
        let restored = prototype.restore(&mut input);
        restored.map(|state| assert_restorable(&*state)).is_ok()
    })
}

/// A node that has such a state must be able to start from its snapshot.
fn assert_restorable(state: &dyn StateMachine) {
    let mut image = Vec::new();
    let written = state.freeze().write_to(&mut image);
    assert!(written.is_ok(), "a state without an image: {written:?}");
    let again = state.restore(&mut image.as_slice());
    let again = again.map(|again| again.hash()).map_err(|e| e.to_string());
    assert_eq!(again, Ok(state.hash()), "an image of another state");
}

fn entry(index: u64, command: &[u8]) -> [CommittedEntry; 1] {
    [CommittedEntry {
        index: LogIndex::new(index),
        term: Term::new(1),
        command: Bytes::copy_from_slice(command),
    }]
}

/// Applies each operation to every state of the samples' history.
fn group_command() -> Result<Decode, Failure> {
    let mut machine = GroupsStateMachine::new(Arc::new(|_| ()));
    let mut states = Vec::new();
    for (index, command) in (1..).zip(samples::group_operations()?) {
        states.push((index, machine.clone()));
        let applied = machine.apply(&entry(index, &command));
        applied.doing(|| "applying the sample operations".to_owned())?;
    }
    Ok(Box::new(move |input| {
        states.iter().all(|(index, before)| {
            let mut state = before.clone();
            let applied = state.apply(&entry(*index, input));
            applied.map(|_| assert_restorable(&state)).is_ok()
        })
    }))
}

/// Applies each command to every state of the samples' history.
fn on_each_state(images: Vec<Vec<u8>>, prototype: impl StateMachine) -> Decode {
    Box::new(move |input| {
        (2..).zip(&images).all(|(index, image)| {
            prototype
                .restore(&mut image.as_slice())
                .is_ok_and(|mut state| {
                    let applied = state.apply(&entry(index, input));
                    applied.map(|_| assert_restorable(&*state)).is_ok()
                })
        })
    })
}

/// Repairs the checksums of a snapshot file, as far as its length fields are valid
/// (docs/internals/formats.md).
fn repair_snapshot(mut rest: &mut [u8]) {
    // The header and each frame start with a prefix that ends in the length of what follows.
    let (mut head, mut crc) = (10, 0);
    while let Some(length) = rest.get(..head).and_then(<[u8]>::last_chunk) {
        let length = head + u32::from_le_bytes(*length) as usize;
        let Some((piece, others)) = rest.split_at_mut_checked(length + 4) else {
            return;
        };
        crc = crc32c::crc32c_append(crc, &piece[..length]);
        piece[length..].copy_from_slice(&crc.to_le_bytes());
        (head, rest) = (9, others);
    }
}

/// Frames arrive in pieces. The result must not depend on where they are split.
fn frame(input: &[u8]) -> bool {
    let mut whole = BytesMut::from(input);
    let mut decoder = FrameDecoder::new(1, MAX_PAYLOAD, None);
    let at_once = decoder.decode(&mut whole);
    let (first, rest) = input.split_at(input.len() / 2);
    let mut buffer = BytesMut::from(first);
    let mut decoder = FrameDecoder::new(1, MAX_PAYLOAD, None);
    let mut in_pieces = decoder.decode(&mut buffer);
    if matches!(in_pieces, Ok(None)) {
        buffer.extend_from_slice(rest);
        in_pieces = decoder.decode(&mut buffer);
    }
    assert_eq!(at_once, in_pieces, "a frame depends on how it is cut");
    matches!(at_once, Ok(Some(_)))
}

fn handshake() -> Result<Decode, Failure> {
    let entropy = SeededEntropy::new(1);
    let (a, b) = (samples::identity("a")?, samples::identity("b")?);
    let valid = samples::handshakes()?;
    let part = |at: usize| valid.get(at).and_then(|sample| sample.get(1..));
    let (hello, challenge) = part(0)
        .zip(part(1))
        .ok_or_else(|| Failure::new("no samples"))?;
    let (hello, challenge) = (hello.to_vec(), challenge.to_vec());
    Ok(Box::new(move |input| {
        let (stage, bytes) = input.split_first().unwrap_or((&0, &[]));
        let stage = stage % 5;
        if matches!(stage, 0 | 1 | 4) {
            let proven = (stage == 4).then(|| ProvenPeer {
                name: a.name.clone(),
                cluster: a.cluster,
            });
            let mut responder = Responder::new(b.clone(), Security::InsecureDev, proven);
            if stage == 1 {
                drop(responder.receive(&hello, &entropy));
            }
            return responder.receive(bytes, &entropy).is_ok();
        }
        let (name, security) = (a.clone(), Security::InsecureDev);
        let started = Initiator::start(name, security, None, None, Lane::Rpc, &entropy);
        let Ok((mut initiator, _)) = started else {
            return false;
        };
        if stage == 3 {
            drop(initiator.receive(&challenge));
        }
        initiator.receive(bytes).is_ok()
    }))
}

fn swim() -> Result<Decode, Failure> {
    let mut detector: Detector = samples::detector("b", 7_100, 7_100)?;
    let mut encrypting = samples::encrypting_detector(7_100)?;
    let mut inputs = 0;
    let from = ([127, 0, 0, 1], 7_000).into();
    Ok(Box::new(move |payload| {
        inputs += 1;
        if inputs % INPUTS_PER_INSTANCE == 0
            && let Ok(fresh) = samples::detector("b", 7_100, inputs)
            && let Ok(fresh_encrypting) = samples::encrypting_detector(inputs)
        {
            (detector, encrypting) = (fresh, fresh_encrypting);
        }
        let now = MonoTime::default();
        // The input is also given as it is with the flags of encryption, and correctly encrypted.
        let mut forged = payload.to_vec();
        if let Some(flags) = forged.get_mut(1) {
            *flags |= 0b101;
        }
        let encrypted = rivven_swim::fuzzing::encrypt(&encrypting, payload);
        for payload in encrypted.iter().chain([&forged]) {
            encrypting.handle(now, Input::Datagram { from, payload }, &mut Vec::new());
        }
        rivven_swim::fuzzing::application_message(payload);
        let mut out = Vec::new();
        detector.handle(now, Input::Datagram { from, payload }, &mut out);
        // A datagram that is dropped for any other reason has been decoded.
        let unread = |output: &Output| {
            let Output::Event(Event::Dropped { reason }) = output else {
                return false;
            };
            [
                DropReason::Malformed,
                DropReason::ForeignCluster,
                DropReason::Unauthenticated,
                DropReason::NotForThisNode,
            ]
            .contains(reason)
        };
        !out.iter().any(unread)
    }))
}

fn command() -> Result<Decode, Failure> {
    let fresh = samples::metadata()?;
    let mut machine = fresh.clone();
    let mut index = 100;
    Ok(Box::new(move |input| {
        index += 1;
        if index % INPUTS_PER_INSTANCE == 0 {
            machine = fresh.clone();
        }
        let applied = machine.apply(&entry(index, input));
        let decoded = Command::decode(input);
        let understood = decoded.is_ok();
        match applied {
            Ok(results) => assert!(
                understood && results.len() == 1 && results.iter().all(|r| !r.is_empty()),
                "a command without a result"
            ),
            Err(stop) if understood => {
                // Brokers of a later build may raise the level above what this one understands.
                assert!(
                    matches!(
                        decoded,
                        Ok(Command::Level(LevelCommand::Raise { to, .. })) if to > LevelRange::SUPPORTED.max
                    ),
                    "stopped at a command it understands: {stop}"
                );
                machine = fresh.clone();
            }
            Err(_) => {}
        }
        understood
    }))
}

/// Applies each command to a state that has users, ACLs, quotas and endpoints.
fn security_command() -> Result<Decode, Failure> {
    /// Later than every entry in the image.
    const INDEX: u64 = 1_000_000;
    let (image, entropy) = (samples::security::image()?, SeededEntropy::new(INDEX));
    let prototype = MetadataStateMachine::new(Arc::new(|_| ()));
    Ok(Box::new(move |input| {
        let Ok(Command::Security(request)) = Command::decode(input) else {
            return false;
        };
        // The state has seen the samples' ids, and would skip a command with one of them.
        let request = SecurityRequest::new(request.command().clone(), &entropy);
        let command = Command::Security(request).encode();
        let (Ok(command), Ok(mut state)) = (command, prototype.restore(&mut image.as_slice()))
        else {
            return false;
        };
        let applied = state.apply(&entry(INDEX, &command));
        assert!(applied.is_ok(), "stopped at a command it understands");
        assert_restorable(&*state);
        true
    }))
}

/// Where the checksum of a batch is and what it covers (message format 2).
const CRC_AT: usize = 17;
const CRC_FROM: usize = 21;

fn repair_checksum(rng: &mut Rng, input: &mut [u8]) {
    if rng.below(2) == 0 {
        return;
    }
    let sum = crc32c::crc32c(input.get(CRC_FROM..).unwrap_or_default());
    if let Some(place) = input.get_mut(CRC_AT..CRC_FROM) {
        place.copy_from_slice(&sum.to_be_bytes());
    }
}

fn batch(input: &[u8]) -> bool {
    let as_produced = split_batches(Bytes::copy_from_slice(input));
    let Ok(batches) = split_stored_batches(Bytes::copy_from_slice(input)) else {
        assert!(as_produced.is_err(), "a producer's batch that no log reads");
        return false;
    };
    for batch in &batches {
        let valid = batch.records().verify().is_ok();
        let read = batch.records().filter_map(Result::ok).count();
        let count = usize::try_from(batch.record_count()).unwrap_or(usize::MAX);
        assert!(!valid || read == count, "a valid batch with other records");
    }
    true
}

/// The first of all targets with this name.
pub(super) fn find(name: &str) -> Result<Target, Failure> {
    let found = targets().into_iter().find(|target| target.name == name);
    let names = || targets().map(|target| target.name).join(", ");
    found
        .ok_or_else(|| format!("there are {}", names()))
        .doing(|| format!("no target {name:?}"))
}
