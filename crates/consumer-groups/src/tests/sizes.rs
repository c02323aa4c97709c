//! Batches and rounds are sized by estimates. If those are too low the log rejects them, and if too
//! high they are needlessly small.

use bytes::Bytes;
use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{PartitionId, RackId, TopicName, UnixMillis};

use super::golden::topic;
use super::world::{World, group, member};
use crate::{
    ClassicMember, ClassicRound, ClientInfo, Committer, Epoch, Heartbeat, InstanceId, MAX_ID_BYTES,
    OffsetToCommit, Op, Request, SetTarget, Shared,
};

fn encoded_bytes(value: &impl serde::Serialize) -> usize {
    postcard::serialized_size(value).unwrap()
}

fn client(text: &str) -> ClientInfo {
    ClientInfo {
        id: text.to_owned(),
        host: text.to_owned(),
    }
}

fn classic_member(text: &str, protocols: usize) -> ClassicMember {
    let bytes = Bytes::from(text.to_owned());
    ClassicMember {
        id: member(text),
        instance: InstanceId::new(text).ok(),
        client: client(text),
        session_timeout_ms: u32::MAX,
        rebalance_timeout_ms: u32::MAX,
        protocols: vec![(text.to_owned(), bytes.clone()); protocols],
        assignment: bytes,
    }
}

/// Operations with this text everywhere, lists of so many items, and the longest numbers.
fn operations(text: &str, items: u8) -> Vec<Op> {
    let (epoch, index) = (Epoch::new(i32::MAX), MAX_PARTITIONS_PER_TOPIC - 1);
    let topics = || (0..items).map(topic);
    let partitions = || topics().map(|topic| PartitionId::new(topic, index));
    let items = usize::from(items);
    let offset = |partition| OffsetToCommit {
        partition,
        offset: i64::MAX,
        leader_epoch: i32::MAX,
        metadata: text.into(),
    };
    vec![
        Op::Heartbeat(Shared::new(Heartbeat {
            group: group(text),
            member: member(text),
            instance: InstanceId::new(text).ok(),
            epoch,
            rack: RackId::new(text).ok(),
            client: client(text),
            rebalance_timeout_ms: Some(u32::MAX),
            topics: Some(vec![TopicName::new(text).unwrap(); items]),
            pattern: Some(text.to_owned()),
            assignor: Some(text.to_owned()),
            owned: Some(partitions().collect()),
        })),
        Op::SetTarget(Box::new(SetTarget {
            group: group(text),
            epoch,
            fingerprint: u64::MAX,
            topics: topics().collect(),
            members: vec![(member(text), vec![(0, vec![index; items])])],
        })),
        Op::ClassicRound(Box::new(ClassicRound {
            group: group(text),
            after: epoch,
            protocol_type: text.to_owned(),
            protocol: text.to_owned(),
            leader: member(text),
            members: vec![classic_member(text, items)],
        })),
        Op::ClassicSync {
            group: group(text),
            generation: epoch,
            assignments: vec![(member(text), text.to_owned().into()); items],
        },
        Op::ClassicReplace {
            group: group(text),
            generation: epoch,
            old: member(text),
            member: Box::new(classic_member(text, items)),
        },
        Op::RemoveMembers {
            group: group(text),
            epoch: Some(epoch),
            members: vec![member(text); items],
        },
        Op::Commit {
            group: group(text),
            by: Committer {
                member: Some(member(text)),
                instance: InstanceId::new(text).ok(),
                epoch,
            },
            offsets: partitions().map(offset).collect(),
        },
        Op::Expire {
            group: group(text),
            epoch,
            before: UnixMillis(i64::MAX),
            partitions: partitions().collect(),
        },
        Op::DeleteTopics {
            topics: topics().collect(),
        },
    ]
}

#[test]
fn an_estimate_is_never_too_low_and_only_a_few_bytes_an_item_too_high() {
    for (length, items) in [(1, 1), (128, 1), (1, 200), (128, 200)] {
        for op in operations(&"x".repeat(length), items) {
            let (bytes, estimate) = (encoded_bytes(&op), op.estimated_bytes());
            let most = bytes + 128 + 16 * usize::from(items);
            assert!(
                (bytes..=most).contains(&estimate),
                "{estimate} for {bytes}: {op:?}"
            );
        }
    }
}

#[test]
fn a_member_takes_no_more_of_a_round_than_is_counted() {
    for protocols in [0, 1, 20] {
        let member = ClassicMember {
            assignment: Bytes::new(),
            ..classic_member(&"x".repeat(MAX_ID_BYTES), protocols)
        };
        assert!(encoded_bytes(&member) <= member.bytes_in_a_round());
    }
}

#[test]
fn a_batch_ends_at_either_limit_and_has_one_operation_at_least() {
    let op = Op::DeleteGroup { group: group("g") };
    let bytes = op.estimated_bytes();
    for (max_ops, max_bytes, taken) in [(2, usize::MAX, 2), (9, 3 * bytes, 3), (9, 0, 1)] {
        let mut world = World::new();
        for _ in 0..5 {
            world.ask(Request::Propose(op.clone()));
        }
        let batch = world.coordinator.take_batch(max_ops, max_bytes);
        assert_eq!(
            (batch.len(), world.coordinator.queued()),
            (taken, 5 - taken)
        );
    }
}
