//! The released encoding of every operation, its result and a snapshot. A build with another
//! encoding would diverge from the nodes that run this one.
//!
//! After a purely additive change, `UPDATE_GOLDEN=1 cargo xtask test -p rivven-consumer-groups golden`
//! rewrites the file. Existing lines must not change.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::test_util::golden::{self, hex, unhex};
use rivven_core_types::transaction::Participant as _;
use rivven_core_types::{
    CommittedEntry, LogIndex, PartitionId, ProducerId, StateMachine, Term, TopicId, TopicName,
    UnixMillis,
};

use super::world::{group, member};
use crate::command::{ClassicDetails, ClassicJoin, Downgrade, Upgrade, UpgradedMember};
use crate::transaction::encode_payload;
use crate::{
    Batch, ClassicMember, ClassicRound, ClientInfo, Committer, Epoch, GroupsStateMachine,
    Heartbeat, InstanceId, OffsetToCommit, Op, Partitions, SetTarget, Shared,
};

const GOLDEN: &str = include_str!("golden.txt");
const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/golden.txt");
const EXTENSIONS: &str = include_str!("golden_extensions.txt");
const EXTENSIONS_PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/tests/golden_extensions.txt"
);

const TRANSACTIONS: &str = include_str!("golden_transactions.txt");
const TRANSACTIONS_PATH: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/src/tests/golden_transactions.txt"
);

/// Exhaustive on purpose: a new operation needs its bytes here.
const fn name(op: &Op) -> &'static str {
    match op {
        Op::Heartbeat(_) => "Heartbeat",
        Op::SetTarget(_) => "SetTarget",
        Op::TopicsChanged { .. } => "TopicsChanged",
        Op::Fence { .. } => "Fence",
        Op::ClassicRound(_) => "ClassicRound",
        Op::ClassicSync { .. } => "ClassicSync",
        Op::ClassicReplace { .. } => "ClassicReplace",
        Op::RemoveMembers { .. } => "RemoveMembers",
        Op::Commit { .. } => "Commit",
        Op::DeleteOffsets { .. } => "DeleteOffsets",
        Op::DeleteTopics { .. } => "DeleteTopics",
        Op::Expire { .. } => "Expire",
        Op::DeleteGroup { .. } => "DeleteGroup",
        Op::RemoveOffsets { .. } => "RemoveOffsets",
        Op::Upgrade(_) => "Upgrade",
        Op::ClassicJoin(_) => "ClassicJoin",
        Op::Downgrade(_) => "Downgrade",
    }
}

const OPERATIONS: usize = 17;

pub(super) fn topic(n: u8) -> TopicId {
    TopicId::from_bytes([n; 16])
}

fn heartbeat(id: &str, epoch: i32) -> Heartbeat {
    let joins = epoch == 0;
    Heartbeat {
        group: group("modern"),
        member: member(id),
        instance: (id == "s").then(|| InstanceId::new("static").unwrap()),
        epoch: Epoch::new(epoch),
        rack: joins.then(|| "rack-1".parse().unwrap()),
        client: ClientInfo {
            id: "client".to_owned(),
            host: "/127.0.0.1".to_owned(),
        },
        rebalance_timeout_ms: joins.then_some(300_000),
        topics: joins.then(|| vec![TopicName::new("t").unwrap(), TopicName::new("u").unwrap()]),
        pattern: joins.then(|| "orders-.*".to_owned()),
        assignor: joins.then(|| "uniform".to_owned()),
        owned: Some(Partitions::default()),
    }
}

fn target(epoch: i32, of: &str, indexes: Vec<u32>) -> Op {
    Op::SetTarget(Box::new(SetTarget {
        group: group("modern"),
        epoch: Epoch::new(epoch),
        fingerprint: 0x0123_4567_89ab_cdef,
        topics: vec![topic(1), topic(2)],
        members: vec![(member(of), vec![(0, indexes), (1, vec![7])])],
    }))
}

pub(super) fn classic(id: &str, instance: Option<&str>) -> ClassicMember {
    ClassicMember {
        id: member(id),
        instance: instance.map(|i| InstanceId::new(i).unwrap()),
        client: ClientInfo {
            id: "client".to_owned(),
            host: String::new(),
        },
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        protocols: vec![("range".to_owned(), Bytes::from_static(b"subscription"))],
        assignment: Bytes::new(),
    }
}

fn commit(name: &str, by: Option<&str>, epoch: i32) -> Op {
    let offset = |n: u32| OffsetToCommit {
        partition: PartitionId::new(topic(1), n),
        offset: 1_000 + i64::from(n),
        leader_epoch: 3,
        metadata: "note".into(),
    };
    Op::Commit {
        group: group(name),
        by: Committer {
            member: by.map(member),
            instance: None,
            epoch: Epoch::new(epoch),
        },
        offsets: (0..3).map(offset).collect(),
    }
}

/// A history in which every operation except the extensions occurs, accepted or refused.
fn history() -> Vec<Op> {
    let modern = || group("modern");
    let beat = |id, epoch| Op::Heartbeat(Shared::new(heartbeat(id, epoch)));
    let leaves = Op::Heartbeat(Shared::new(Heartbeat {
        topics: None,
        ..heartbeat("a", -1)
    }));
    vec![
        beat("a", 0),
        target(1, "a", vec![0, 1, 2]),
        beat("a", 0),
        commit("modern", Some("a"), 1),
        commit("modern", Some("a"), 9),
        beat("s", 0),
        target(2, "a", vec![0]),
        beat("a", 1),
        beat("a", 7),
        Op::TopicsChanged {
            group: modern(),
            epoch: Epoch::new(2),
            fingerprint: 77,
        },
        Op::Fence {
            group: modern(),
            member: member("s"),
            epoch: Epoch::new(0),
        },
        leaves,
        beat("b", 0),
        target(6, "b", vec![0, 1]),
        beat("b", 0),
        commit("simple", None, -1),
        Op::DeleteOffsets {
            group: group("simple"),
            partitions: vec![PartitionId::new(topic(1), 2)],
        },
        commit("gone", None, -1),
        Op::DeleteGroup {
            group: group("gone"),
        },
        Op::ClassicRound(Box::new(ClassicRound {
            group: group("classic"),
            after: Epoch::new(0),
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            leader: member("x"),
            members: vec![classic("x", None), classic("y", Some("fixed"))],
        })),
        Op::ClassicSync {
            group: group("classic"),
            generation: Epoch::new(1),
            assignments: vec![(member("x"), Bytes::from_static(b"X"))],
        },
        Op::ClassicReplace {
            group: group("classic"),
            generation: Epoch::new(1),
            old: member("y"),
            member: Box::new(classic("z", Some("fixed"))),
        },
        commit("classic", Some("z"), 1),
        Op::RemoveMembers {
            group: group("classic"),
            epoch: Some(Epoch::new(1)),
            members: vec![member("x")],
        },
        Op::DeleteTopics {
            topics: vec![topic(9)],
        },
        Op::Expire {
            group: group("simple"),
            epoch: Epoch::new(0),
            before: UnixMillis(1_700_000_000_017),
            partitions: vec![PartitionId::new(topic(1), 0)],
        },
    ]
}

/// A history with the extensions: a group is upgraded, downgraded and upgraded again.
fn extended_history() -> Vec<Op> {
    let partitions = |n| Partitions::new(vec![PartitionId::new(topic(1), n)]);
    let upgrade = |generation, settled| {
        Op::Upgrade(Box::new(Upgrade {
            join: heartbeat("a", 0),
            generation: Epoch::new(generation),
            settled,
            members: vec![UpgradedMember {
                id: member("x"),
                topics: vec![TopicName::new("t").unwrap()],
                rack: Some("rack-1".parse().unwrap()),
                assigned: partitions(0),
                revoking: partitions(1),
            }],
        }))
    };
    let rejoin = Op::ClassicJoin(Box::new(ClassicJoin {
        heartbeat: heartbeat("x", 1),
        is_new: false,
        details: ClassicDetails {
            session_timeout_ms: 10_000,
            protocols: classic("x", None).protocols,
        },
    }));
    vec![
        Op::ClassicRound(Box::new(ClassicRound {
            group: group("modern"),
            after: Epoch::new(0),
            protocol_type: "consumer".to_owned(),
            protocol: "range".to_owned(),
            leader: member("x"),
            members: vec![classic("x", None)],
        })),
        upgrade(1, false),
        commit("modern", Some("x"), 1),
        Op::Heartbeat(Shared::new(heartbeat("a", -1))),
        target(4, "x", vec![0, 1]),
        rejoin,
        Op::Downgrade(Box::new(Downgrade {
            group: group("modern"),
            epoch: Epoch::new(4),
            protocol: "range".to_owned(),
            assignments: vec![(member("x"), Bytes::from_static(b"X"))],
        })),
        Op::RemoveOffsets {
            group: group("modern"),
            epoch: Epoch::new(4),
            partitions: vec![PartitionId::new(topic(1), 2)],
        },
        upgrade(4, true),
    ]
}

pub(super) fn blank() -> GroupsStateMachine {
    GroupsStateMachine::new(Arc::new(|_| {}))
}

fn apply(machine: &mut GroupsStateMachine, index: u64, command: Bytes) -> Bytes {
    let entry = CommittedEntry {
        index: LogIndex::new(index),
        term: Term::new(1),
        command,
    };
    machine.apply(&[entry]).unwrap().remove(0)
}

#[test]
fn golden_bytes_of_operations_results_and_images_never_change() {
    let all = [history(), extended_history()];
    let names: BTreeSet<_> = all.iter().flatten().map(name).collect();
    assert_eq!(names.len(), OPERATIONS, "{names:?}");
    golden::hold(&encoded(history()), GOLDEN, PATH).unwrap();
    golden::hold(&encoded(extended_history()), EXTENSIONS, EXTENSIONS_PATH).unwrap();
    golden::hold(&encoded_staging(), TRANSACTIONS, TRANSACTIONS_PATH).unwrap();
}

fn encoded(history: Vec<Op>) -> String {
    let mut machine = blank();
    let lines = apply_all(&mut machine, history);
    with_image(&machine, lines)
}

fn stage(machine: &mut GroupsStateMachine, producer: u64, payload: &[u8]) -> Bytes {
    let producer = ProducerId::new(producer.try_into().unwrap());
    machine.stage(producer, "modern", payload, UnixMillis(1_700_000_001_000))
}

/// Offsets that a member, a stranger and a client without a member stage.
fn encoded_staging() -> String {
    let mut machine = blank();
    let beat = |epoch| Op::Heartbeat(Shared::new(heartbeat("a", epoch)));
    let mut lines = apply_all(
        &mut machine,
        vec![beat(0), target(1, "a", vec![2]), beat(0)],
    );
    for (by, epoch) in [(Some("a"), 1), (Some("b"), 1), (None, -1)] {
        let Op::Commit { by, offsets, .. } = commit("modern", by, epoch) else {
            panic!("not a commit")
        };
        let payload = encode_payload(&by, &offsets).unwrap();
        let result = stage(&mut machine, lines.len() as u64 + 1, &payload);
        lines.push(format!("Stage {} {}", hex(&payload), hex(&result)));
    }
    assert_eq!(machine.state().staged_offset_count(), 2 * 3);
    with_image(&machine, lines)
}

fn apply_all(machine: &mut GroupsStateMachine, history: Vec<Op>) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, op) in (1..).zip(history) {
        let name = name(&op);
        let at = UnixMillis(1_700_000_000_000 + i64::try_from(index).unwrap());
        let command = Batch { at, ops: vec![op] }.encode().unwrap();
        let result = apply(machine, index, command.clone());
        lines.push(format!("{name} {} {}", hex(&command), hex(&result)));
    }
    lines
}

fn with_image(machine: &GroupsStateMachine, mut lines: Vec<String>) -> String {
    let mut image = Vec::new();
    machine.freeze().write_to(&mut image).unwrap();
    lines.push(format!("Image {}", hex(&image)));
    lines.push(format!("Hash {:016x}", machine.hash()));
    lines.join("\n") + "\n"
}

/// Reading is the other half: the golden bytes, applied and restored, give the golden state.
#[test]
fn golden_bytes_are_understood() {
    understand(GOLDEN);
    understand(EXTENSIONS);
    understand(TRANSACTIONS);
}

fn understand(golden: &str) {
    let mut machine = blank();
    let mut restored = None;
    for (index, line) in (1..).zip(golden.lines()) {
        let words: Vec<&str> = line.split(' ').collect();
        let bytes = |word: &str| unhex(word).unwrap();
        match words.as_slice() {
            ["Image", image] => {
                let image = bytes(image);
                restored = Some(machine.restore(&mut image.as_slice()).unwrap().hash());
            }
            ["Hash", hash] => {
                let hash = u64::from_str_radix(hash, 16).unwrap();
                assert_eq!((machine.hash(), restored), (hash, Some(hash)));
            }
            ["Stage", payload, result] => {
                assert_eq!(stage(&mut machine, index, &bytes(payload)), bytes(result));
            }
            [name, command, result] => {
                let found = apply(&mut machine, index, bytes(command).into());
                assert_eq!(found, bytes(result), "{name}");
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(restored.is_some());
}
