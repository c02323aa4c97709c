//! Groups with members of both protocols, and the other extensions.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use rivven_core_types::PartitionId;

use super::classic::{beat, join, joined, sync, synced};
use super::rules;
use super::world::{World, commit_op, group, member, to_commit};
use crate::coordinator::embedded::parse_assignment;
use crate::{
    Epoch, GroupError, GroupId, GroupOverrides, GroupPhase, Heartbeat, InstanceId, JoinRequest,
    Joined, MAX_GROUP_ID_BYTES, Op, Partitions, Request, Response, SyncRequest,
};

fn put_partitions(bytes: &mut Vec<u8>, partitions: &Partitions) {
    bytes.put_slice(b"\0\0\0\x01\0\x01t");
    bytes.put_u32(u32::try_from(partitions.len()).unwrap());
    partitions.iter().for_each(|p| bytes.put_u32(p.index.get()));
}

/// A subscription of version 1 to the topic `t`.
pub(super) fn subscription(owned: &Partitions) -> Bytes {
    let mut bytes = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff".to_vec();
    put_partitions(&mut bytes, owned);
    bytes.into()
}

/// An assignment of partitions of the topic `t`.
pub(super) fn assignment(assigned: &Partitions, user_data: &[u8]) -> Bytes {
    let mut bytes = vec![0, 1];
    put_partitions(&mut bytes, assigned);
    bytes.put_u32(u32::try_from(user_data.len()).unwrap());
    bytes.put_slice(user_data);
    bytes.into()
}

/// A world with the extensions, and the four partitions of its topic `t`.
fn world() -> (World, Partitions) {
    let world = World::new();
    world.topics.allow_extensions();
    world.topics.put("t", 4);
    let all = Partitions::new(world.topics.partitions("t"));
    (world, all)
}

fn consumer(id: Option<&str>, owned: &Partitions) -> JoinRequest {
    JoinRequest {
        protocols: vec![("range".to_owned(), subscription(owned))],
        ..join(id, "a")
    }
}

/// Makes `a` the only member of a classic group, with this assignment.
fn alone(world: &mut World, request: JoinRequest, assignment: Bytes) -> Joined {
    let ticket = world.ask(Request::Join(request));
    world.pass(Duration::from_secs(1));
    let a = joined(world, ticket);
    let Request::Sync(empty) = sync(&a, &[]) else {
        unreachable!()
    };
    let assignments = vec![(member("a"), assignment)];
    synced(world.call(Request::Sync(SyncRequest {
        assignments,
        ..empty
    })));
    a
}

/// `a` owns all partitions, and then `n` joins with the consumer protocol.
fn upgraded() -> (World, Partitions, Joined) {
    let (mut world, all) = world();
    let first = consumer(None, &Partitions::default());
    let a = alone(&mut world, first, assignment(&all, b""));
    world.ask(Request::Heartbeat(Box::new(newer())));
    world.pass(Duration::from_secs(1));
    (world, all, a)
}

fn newer() -> Heartbeat {
    rules::beat("n", Epoch::JOIN, &[])
}

fn rejoin(world: &mut World, owned: &Partitions) -> (Joined, Partitions) {
    let ticket = world.ask(Request::Join(consumer(Some("a"), owned)));
    world.settle();
    let a = joined(world, ticket);
    let bytes = synced(world.call(sync(&a, &[])));
    (a, parse_assignment(&bytes, &world.topics).unwrap().0)
}

pub(super) fn done(world: &mut World, request: Request) -> Result<(), GroupError> {
    match world.call(request) {
        Some(Response::Done(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

fn commit(group: GroupId, by: Option<&Joined>, partition: PartitionId) -> Request {
    let offset = to_commit(partition, 5, -1, "");
    Request::Propose(commit_op(
        group,
        by.map(|joined| joined.member.clone()),
        by.map_or(Epoch::LEAVE, |joined| joined.generation),
        offset,
    ))
}

#[test]
fn a_classic_member_hands_partitions_over_and_commits_throughout() {
    let (mut world, all, a) = upgraded();
    let commits =
        |world: &mut World, by| done(world, commit(group("g"), Some(by), all.as_slice()[0]));
    world.fail_over_to_snapshot();
    assert!(world.consumer("n").assigned.is_empty());
    let again = Err(GroupError::RebalanceInProgress);
    assert_eq!(done(&mut world, beat(&a)), again);
    assert_eq!(commits(&mut world, &a), Ok(()));
    // A cooperative member first learns what to release, and then reports that it has.
    let (_, kept) = rejoin(&mut world, &all);
    assert_eq!((kept.len(), world.consumer("a").revoking.len()), (2, 2));
    let (later, assigned) = rejoin(&mut world, &kept);
    assert_eq!(assigned, kept);
    assert_eq!(done(&mut world, beat(&later)), Ok(()));
    assert_eq!(commits(&mut world, &a), Err(GroupError::IllegalGeneration));
    let n = rules::beat("n", world.consumer("n").epoch, &[]);
    assert_eq!(
        rules::call(&mut world, n)
            .unwrap()
            .assignment
            .unwrap()
            .len(),
        2
    );

    rules::call(&mut world, rules::beat("n", Epoch::LEAVE, &[])).unwrap();
    world.pass(Duration::from_secs(1));
    let ticket = world.ask(Request::Join(consumer(Some("a"), &kept)));
    world.settle();
    let last = joined(&mut world, ticket);
    assert_eq!(world.group().classic().unwrap().protocol(), "range");
    assert_eq!(commits(&mut world, &last), Ok(()));
    assert_eq!(done(&mut world, beat(&last)), again);
}

#[test]
fn a_classic_member_that_heartbeats_but_never_rejoins_is_removed() {
    let (mut world, _, a) = upgraded();
    for _ in 0..=21 {
        assert_eq!(
            done(&mut world, beat(&a)),
            Err(GroupError::RebalanceInProgress)
        );
        world.pass(Duration::from_secs(1));
    }
    assert_eq!(done(&mut world, beat(&a)), Err(GroupError::UnknownMember));
}

#[test]
fn a_static_member_keeps_its_partitions_when_it_changes_its_protocol() {
    let (mut world, all) = world();
    let instance = Some(InstanceId::new("s").unwrap());
    let older = || JoinRequest {
        instance: instance.clone(),
        ..consumer(None, &Partitions::default())
    };
    alone(&mut world, older(), assignment(&all, b""));
    let instance = instance.clone();
    world.ask(Request::Heartbeat(Box::new(Heartbeat {
        instance,
        ..newer()
    })));
    world.pass(Duration::from_secs(1));
    assert_eq!(
        (world.group().member_count(), &world.consumer("n").assigned),
        (1, &all)
    );
    world.call(Request::Join(older()));
    let classic = world.group().classic().unwrap().clone();
    let stored = &classic.member(&member("a")).unwrap().assignment;
    assert_eq!(parse_assignment(stored, &world.topics), Some((all, false)));
}

#[test]
fn a_group_whose_assignment_would_lose_its_meaning_is_not_converted() {
    let nothing = Partitions::default();
    let connect = JoinRequest {
        protocol_type: "connect".to_owned(),
        ..consumer(None, &nothing)
    };
    for (request, user_data, reason) in [
        (consumer(None, &nothing), &b"tasks"[..], "user data"),
        (connect.clone(), b"", "not consumers"),
        (join(None, "a"), b"", "malformed"),
    ] {
        let (mut world, all) = world();
        let a = alone(&mut world, request, assignment(&all, user_data));
        let refused = rules::call(&mut world, newer()).unwrap_err();
        assert!(refused.to_string().contains(reason), "{refused}");
        assert_eq!((refused.code(), done(&mut world, beat(&a))), (69, Ok(())));
    }
    let (mut world, ..) = upgraded();
    let other_assignor = JoinRequest {
        protocols: vec![("other".to_owned(), subscription(&nothing))],
        ..join(None, "b")
    };
    for request in [connect, other_assignor] {
        let refused = Response::Joined(Err(GroupError::InconsistentProtocol));
        assert_eq!(world.call(Request::Join(request)), Some(refused));
    }
}

#[test]
fn long_ids_and_empty_groups_need_the_extensions() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let long = group(&"g".repeat(MAX_GROUP_ID_BYTES));
    for allowed in [false, true] {
        let outcome = done(&mut world, commit(long.clone(), None, partition));
        assert_eq!(outcome.err().map(|e| e.code()), (!allowed).then_some(24));
        done(&mut world, commit(group("g"), None, partition)).unwrap();
        let remove = Op::RemoveOffsets {
            group: group("g"),
            epoch: world.group().epoch(),
            partitions: vec![partition],
        };
        done(&mut world, Request::Propose(remove)).unwrap();
        let state = world.state();
        let left = state
            .group(&group("g"))
            .map(|g| (g.phase(), g.offset_count()));
        assert_eq!(left, allowed.then_some((GroupPhase::Empty, 0)));
        world.topics.allow_extensions();
    }
    world.fail_over_to_snapshot();
}

#[test]
fn a_groups_own_settings_apply_to_its_present_members() {
    let (mut world, _) = world();
    let epoch = rules::call(&mut world, newer()).unwrap().epoch;
    world.topics.set_overrides(GroupOverrides {
        session_timeout: Some(Duration::from_secs(7)),
        heartbeat_interval: Some(Duration::from_secs(3)),
        assignment_interval: Some(Duration::from_secs(5)),
    });
    let answer = rules::call(&mut world, rules::beat("n", epoch, &[])).unwrap();
    assert_eq!(answer.interval_ms, 3_000);
    world.ask(Request::Heartbeat(Box::new(rules::beat(
        "m",
        Epoch::JOIN,
        &[],
    ))));
    world.settle();
    world.pass(Duration::from_secs(4));
    assert_eq!(world.group().phase(), GroupPhase::Assigning);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.group().phase(), GroupPhase::Reconciling);
    world.pass(Duration::from_secs(2));
    assert!(
        world
            .group()
            .consumer()
            .unwrap()
            .member(&member("n"))
            .is_none()
    );
}
