//! What the state machine validates regardless of the coordinator, and its snapshots.

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{FrozenState as _, PartitionId, StateMachine as _, UnixMillis};

use super::golden::{blank, classic, topic};
use super::heartbeats::alone;
use super::rules::{beat, commit};
use super::world::{World, group, member};
use crate::snapshot::FrozenGroups;
use crate::{
    Batch, ClassicRound, Epoch, GroupError, GroupsState, GroupsStateMachine, GroupsWatch, Op,
    Request, Response, SetTarget, Shared,
};

pub(super) fn removal(id: &str) -> Op {
    Op::RemoveMembers {
        group: group("g"),
        epoch: None,
        members: vec![member(id)],
    }
}

pub(super) fn round_of(name: &str, after: Epoch, members: usize) -> Op {
    Op::ClassicRound(Box::new(ClassicRound {
        group: group(name),
        after,
        protocol_type: "consumer".to_owned(),
        protocol: "range".to_owned(),
        leader: member("m0"),
        members: (0..members)
            .map(|n| classic(&format!("m{n}"), None))
            .collect(),
    }))
}

fn joining() -> Op {
    Op::Heartbeat(Shared::new(beat("a", Epoch::JOIN, &[])))
}

fn plan(epoch: i32, indexes: Vec<u32>) -> Op {
    Op::SetTarget(Box::new(SetTarget {
        group: group("g"),
        epoch: Epoch::new(epoch),
        fingerprint: 0,
        topics: vec![topic(1)],
        members: vec![(member("a"), vec![(0, indexes)])],
    }))
}

#[test]
fn a_plan_counts_once_and_only_for_an_epoch_that_the_group_has_reached() {
    let ops = vec![
        joining(),
        plan(2, vec![0]),
        plan(1, vec![0]),
        plan(1, vec![1]),
    ];
    let lost = Err(GroupError::Superseded);
    assert_eq!(
        World::new().apply_ops(ops),
        [Ok(()), lost.clone(), Ok(()), lost]
    );
}

#[test]
fn a_plan_gives_no_partition_that_no_topic_can_have() {
    let mut world = World::new();
    let last = MAX_PARTITIONS_PER_TOPIC - 1;
    world.apply_ops(vec![joining(), plan(1, vec![last, last + 1])]);
    assert_eq!(
        world.consumer("a").target.by_topic(),
        [(topic(1), vec![last])]
    );
}

#[test]
fn a_round_does_not_replace_members_of_the_other_protocol() {
    let mut world = alone();
    let round = round_of("g", world.group().epoch(), 1);
    assert_eq!(
        world.apply_ops(vec![round]),
        [Err(GroupError::OtherProtocol(group("g")))]
    );
}

#[test]
fn the_removal_of_an_unknown_member_changes_nothing() {
    for members in [0, 2] {
        let mut world = World::new();
        world.apply_ops(vec![round_of("g", Epoch::JOIN, members)]);
        let before = world.state().hash();
        assert_eq!(world.apply_ops(vec![removal("stranger")]), [Ok(())]);
        assert_eq!(world.state().hash(), before);
    }
}

#[test]
fn a_commit_with_an_epoch_neither_makes_a_group_nor_gets_into_nobodys() {
    let mut world = World::new();
    let partition = PartitionId::new(topic(1), 0);
    for error in [
        GroupError::GroupNotFound(group("g")),
        GroupError::UnknownMember,
    ] {
        let request = commit(Epoch::JOIN, Some("a"), "", partition);
        let ticket = world.ask(request.clone());
        assert_eq!(world.replies[&ticket], Response::Done(Err(error.clone())));
        let Request::Propose(op) = request else {
            panic!("{request:?}")
        };
        assert_eq!(world.apply_ops(vec![op]), [Err(error)]);
        world.call(commit(Epoch::LEAVE, None, "", partition));
    }
}

#[test]
fn a_command_is_read_as_it_was_written() {
    let batch = Batch {
        at: UnixMillis(1),
        ops: vec![joining(), plan(1, vec![0])],
    };
    assert_eq!(Batch::decode(&batch.encode().unwrap()).unwrap(), batch);
}

#[test]
fn an_image_is_published_when_it_is_installed_and_not_before() {
    let state = alone().state();
    let mut image = Vec::new();
    FrozenGroups::new(GroupsState::clone(&state))
        .write_to(&mut image)
        .unwrap();
    let watch = GroupsWatch::default();
    let machine = GroupsStateMachine::new(watch.publisher());
    let mut restored = machine.restore(&mut image.as_slice()).unwrap();
    assert_eq!(watch.current().group_count(), 0);
    restored.installed();
    assert_eq!(watch.current().hash(), state.hash());
}

#[test]
fn truncated_and_oversized_snapshot_records_give_different_errors() {
    let most: u32 = 16 * 1024 * 1024;
    for (length, why) in [(most, "ends within"), (most + 1, "exceeds the limit")] {
        let image = length.to_le_bytes();
        let error = blank().restore(&mut image.as_slice()).err().unwrap();
        assert!(error.to_string().contains(why), "{error}");
    }
}
