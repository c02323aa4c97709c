//! Arbitrary bytes in a command or a snapshot cause an error, never a panic.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use rivven_core_types::{
    CommittedEntry, FrozenState, LogIndex, NodeName, PartitionId, RaftNodeId, RestoreError,
    StateMachine, Term,
};

use super::levels::range;
use super::support::{Cluster, b, ids, machine, registration, topic_id};
use crate::snapshot;
use crate::{ClusterState, Command, CommandResult, LevelRange, MetadataLevel, Reassignment};

fn busy_cluster() -> Cluster {
    let mut c = Cluster::with_brokers(3);
    c.topic(1, &[1, 2, 3], 2);
    c.topic(2, &[2, 1], 1);
    c.topic(3, &[3], 1);
    c.fence(2);
    c.register(3, 2, &[]);
    let node_epoch = c.epoch(1);
    c.ok(&Command::AllocateProducerIds {
        broker: b(1),
        node_epoch,
    });
    c
}

#[test]
fn a_command_of_another_version_stops_the_machine_and_is_never_proposed() {
    let mut c = Cluster::with_brokers(1);
    let (before, published) = (c.machine.hash(), c.published.lock().unwrap().len());
    let known = registration(1, 1, &[]).encode().unwrap().to_vec();
    let mut earlier = known.clone();
    earlier[0] = 1;
    let mut later = known.clone();
    later[0] = 3;
    let mut unknown_variant = known.clone();
    unknown_variant[1] = 100;
    let mut longer = known;
    longer.push(0);
    for bytes in [earlier, later, unknown_variant, longer] {
        assert!((c.machine.admission())(&bytes).is_err());
        let stop = c.machine.apply(&[CommittedEntry {
            index: LogIndex::new(50),
            term: Term::new(1),
            command: Bytes::from(bytes),
        }]);
        let stop = stop.unwrap_err();
        assert_eq!(stop.index, LogIndex::new(50));
        assert!(stop.to_string().contains("index 50"), "{stop}");
        assert_eq!(c.machine.hash(), before);
    }
    assert_eq!(c.published.lock().unwrap().len(), published);
}

#[test]
fn an_image_gives_back_the_state_and_its_behaviour() {
    let mut c = busy_cluster();
    let bytes = c.image();
    let (fresh, published) = machine();
    let mut restored = fresh.restore(&mut bytes.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
    restored.installed();
    let state = Arc::clone(&published.lock().unwrap()[0]);
    assert_eq!(state.applied(), c.state().applied());
    assert!(state.changed_since(c.state()).is_empty());
    // The restored state has no change feed, only the index of each partition's last change.
    let unformed = ClusterState::default();
    let changed = c.state().changed_since(&unformed);
    assert_eq!(changed.len(), c.state().partition_count());
    assert_eq!(state.changed_since(&unformed), changed);
    let command = registration(1, 2, &[]);
    let entry = super::support::entry(c.index + 1, &command);
    let theirs = restored.apply(std::slice::from_ref(&entry));
    assert_eq!(theirs, c.machine.apply(&[entry]));
    assert!(theirs.is_ok());
    assert_eq!(restored.hash(), c.machine.hash());
    let mut again = Vec::new();
    restored.freeze().write_to(&mut again).unwrap();
    assert_eq!(again, c.image());
}

#[test]
fn a_frozen_image_does_not_move_with_the_state() {
    let mut c = busy_cluster();
    let (before, frozen) = (c.image(), c.machine.freeze());
    c.fence(1);
    let mut bytes = Vec::new();
    frozen.write_to(&mut bytes).unwrap();
    assert_eq!(bytes, before);
    assert_ne!(c.image(), before);
}

#[test]
fn a_truncated_or_corrupt_snapshot_is_rejected() {
    let c = busy_cluster();
    let bytes = c.image();
    for length in 0..bytes.len() {
        assert!(
            snapshot::read(&mut &bytes[..length], LevelRange::SUPPORTED).is_err(),
            "truncated to {length} bytes"
        );
    }
    // Every bit counts in the hash, except the applied index and the hash in the end record.
    let mut refused = 0usize;
    for place in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[place] ^= 0x10;
        refused +=
            usize::from(snapshot::read(&mut flipped.as_slice(), LevelRange::SUPPORTED).is_err());
    }
    assert!(refused + 4 >= bytes.len(), "{refused} of {}", bytes.len());
}

#[test]
fn a_restored_state_reports_only_new_changes_to_an_earlier_reader() {
    let mut c = Cluster::with_brokers(1);
    c.topic(1, &[1], 1);
    let earlier = c.state().clone();
    let new = c.topic(2, &[1], 1);
    let restored = snapshot::read(&mut c.image().as_slice(), LevelRange::SUPPORTED).unwrap();
    assert_eq!(restored.changed_since(&earlier), [new]);
}

#[track_caller]
fn assert_malformed(mut bytes: &[u8], why: &str) {
    let error = snapshot::read(&mut bytes, LevelRange::SUPPORTED).unwrap_err();
    assert!(
        matches!(&error, RestoreError::Malformed(what) if what.contains(why)),
        "{error}"
    );
}

/// The snapshot of a state that no commands can produce. Its counts and its hash are correct.
fn forged(change: impl FnOnce(&mut ClusterState)) -> Vec<u8> {
    let mut state = busy_cluster().state().clone();
    change(&mut state);
    let mut bytes = Vec::new();
    snapshot::FrozenMetadata::new(state)
        .write_to(&mut bytes)
        .unwrap();
    bytes
}

#[test]
fn an_image_that_refers_to_what_it_does_not_hold_is_refused() {
    let beyond = PartitionId::new(topic_id(1), 1);
    let bytes = forged(|state| {
        let mut partition = state.partitions().next().unwrap().clone();
        partition.id = beyond;
        state.put_partition(partition, state.applied());
    });
    assert_malformed(&bytes, "of no topic");
    let moving = Reassignment {
        target: ids(&[2]),
        original: ids(&[1]),
    };
    let bytes = forged(|state| state.set_reassignment(beyond, Some(moving)));
    assert_malformed(&bytes, "a reassignment");
    let bytes = forged(|state| state.set_draining(b(9), true));
    assert_malformed(&bytes, "drained but unknown");
    let bytes = forged(|state| state.set_levels(b(9), range(1, 2)));
    assert_malformed(&bytes, "of broker");
}

#[test]
fn an_image_in_which_a_topic_lacks_partitions_is_refused() {
    for partitions in [0, 2, u32::MAX] {
        let bytes = forged(|state| {
            let mut topic = state.topics().next().unwrap().clone();
            (topic.id, topic.name) = (topic_id(9), "other".parse().unwrap());
            topic.partitions = partitions;
            state.put_topic(topic);
        });
        assert_malformed(&bytes, "partitions");
    }
}

#[test]
fn an_image_with_senseless_levels_is_refused() {
    let bytes = forged(|state| state.set_level(MetadataLevel::new(0)));
    assert_malformed(&bytes, "level 0");
    for levels in [range(0, 2), range(2, 1)] {
        assert_malformed(&forged(|state| state.set_levels(b(1), levels)), "levels");
    }
}

#[test]
fn an_image_in_which_two_brokers_share_a_name_or_a_raft_id_is_refused() {
    for shares_name in [true, false] {
        let bytes = forged(|state| {
            let mut twin = state.broker(b(1)).unwrap().clone();
            twin.id = b(4);
            let other = NodeName::new("other").unwrap();
            if shares_name {
                twin.raft_id = RaftNodeId::derive(&other, &twin.incarnation);
            } else {
                twin.info.name = other;
            }
            state.put_broker(twin);
        });
        assert_malformed(&bytes, "twice");
    }
}

#[test]
fn an_image_in_which_two_topics_share_a_name_is_refused() {
    let mut bytes = busy_cluster().image();
    let name = bytes.windows(7).position(|w| w == b"topic-2").unwrap();
    bytes[name..name + 7].copy_from_slice(b"topic-1");
    assert_malformed(&bytes, "topic-1 twice");
}

/// A corrupt length must not determine how much memory is allocated.
#[test]
fn a_record_beyond_the_limit_is_refused_before_it_is_read() {
    let limit = 64 * 1024u32;
    for length in [limit, limit + 1] {
        let mut bytes = length.to_le_bytes().to_vec();
        bytes.resize(4 + usize::try_from(length).unwrap(), 0);
        let mut rest = bytes.as_slice();
        assert!(snapshot::read(&mut rest, LevelRange::SUPPORTED).is_err());
        assert_eq!(rest.is_empty(), length == limit);
    }
}

/// Applies `bytes` as a command, and returns whether the state is unchanged.
fn apply_raw(c: &mut Cluster, bytes: Vec<u8>) -> bool {
    c.index += 1;
    let admitted = (c.machine.admission())(&bytes);
    let results = c.machine.apply(&[CommittedEntry {
        index: LogIndex::new(c.index),
        term: Term::new(1),
        command: Bytes::from(bytes),
    }]);
    assert_eq!(results.is_ok(), admitted.is_ok());
    results.map_or(true, |results| {
        let result = CommandResult::decode(&results[0]).unwrap();
        matches!(result, CommandResult::Rejected(_))
    })
}

proptest! {
    #[test]
    fn arbitrary_bytes_are_a_stop_or_a_refusal(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut c = busy_cluster();
        let before = c.state().clone();
        let is_refused = apply_raw(&mut c, bytes);
        super::support::check(&before, c.state());
        if is_refused {
            prop_assert_eq!(before.hash(), c.state().hash());
        }
    }

    #[test]
    fn a_valid_envelope_with_arbitrary_content_keeps_the_invariants(
        variant in 0u8..15,
        content in proptest::collection::vec(0u8..4, 0..120),
    ) {
        let mut c = busy_cluster();
        let before = c.state().clone();
        let mut bytes = vec![2, variant];
        bytes.extend(content);
        let is_refused = apply_raw(&mut c, bytes);
        super::support::check(&before, c.state());
        if is_refused {
            prop_assert_eq!(before.hash(), c.state().hash());
        }
    }

    #[test]
    fn an_arbitrary_image_is_refused(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        prop_assert!(snapshot::read(&mut bytes.as_slice(), LevelRange::SUPPORTED).is_err());
    }
}
