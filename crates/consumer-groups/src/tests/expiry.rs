//! When committed offsets expire (KIP-211), and when they do not.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use rivven_core_types::{PartitionId, TopicName, UnixMillis};

use super::classic::joined;
use super::heartbeats::ask;
use super::rules::{beat, call};
use super::world::{World, commit_op, group, member, to_commit};
use crate::{
    CommittedOffset, Epoch, GroupError, Heartbeat, JoinRequest, Op, Request, Response, SyncRequest,
};

const DAY: Duration = Duration::from_secs(24 * 3_600);

fn commit(world: &mut World, name: &str, by: Option<(&str, Epoch)>, partition: PartitionId) {
    let offset = to_commit(partition, 7, -1, "");
    let answer = world.call(Request::Propose(commit_op(
        group(name),
        by.map(|(id, _)| member(id)),
        by.map_or(Epoch::LEAVE, |(_, epoch)| epoch),
        offset,
    )));
    assert_eq!(answer, Some(Response::Done(Ok(()))));
}

/// Commits an offset as a mirror link does.
fn copy(world: &mut World, name: &str, partition: PartitionId) {
    let offset = to_commit(partition, 7, CommittedOffset::COPIED, "");
    let op = commit_op(group(name), None, Epoch::LEAVE, offset);
    assert_eq!(
        world.call(Request::Propose(op)),
        Some(Response::Done(Ok(())))
    );
}

fn has(world: &World, name: &str, partition: PartitionId) -> bool {
    let state = world.state();
    let found = state.group(&group(name));
    found.is_some_and(|g| g.offset(&partition).is_some())
}

/// Advances time by hours, and calls `alive` once per hour.
fn hours(world: &mut World, hours: u64, mut alive: impl FnMut(&mut World)) {
    for _ in 0..hours {
        for _ in 0..6 {
            world.now = world.now + Duration::from_secs(600);
            alive(world);
            world.step(|c, view| c.tick(view));
            world.settle();
        }
    }
}

#[test]
fn offsets_of_a_group_that_nobody_joined_expire_a_retention_after_their_commit() {
    let mut world = World::new();
    let id = world.topics.put("t", 2);
    let [early, late] = [0, 1].map(|n| PartitionId::new(id, n));
    commit(&mut world, "g", None, early);
    hours(&mut world, 5 * 24, |_| {});
    commit(&mut world, "g", None, late);
    hours(&mut world, 24, |_| {});
    assert!(has(&world, "g", early), "six days");
    // The state's clock must advance even if no client commits.
    hours(&mut world, 30, |_| {});
    assert!(!has(&world, "g", early) && has(&world, "g", late));
    hours(&mut world, 5 * 24, |_| {});
    assert!(world.state().group(&group("g")).is_none());
}

#[test]
fn copied_offsets_outlive_an_idle_link_and_expire_a_retention_after_its_promotion() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    world.topics.mirror_until(UnixMillis(i64::MAX));
    copy(&mut world, "copied", partition);
    commit(&mut world, "own", None, partition);
    hours(&mut world, 9 * 24, |_| {});
    assert!(has(&world, "copied", partition) && !has(&world, "own", partition));
    world.topics.mirror_until(world.state().clock());
    hours(&mut world, 6 * 24, |_| {});
    assert!(has(&world, "copied", partition));
    hours(&mut world, 2 * 24, |_| {});
    assert!(!has(&world, "copied", partition));
}

#[test]
fn a_copied_offset_expires_while_its_link_renews_the_others() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    world.topics.mirror_until(UnixMillis(i64::MAX));
    copy(&mut world, "gone", partition);
    hours(&mut world, 6 * 24, |world| copy(world, "live", partition));
    assert!(has(&world, "gone", partition));
    hours(&mut world, 2 * 24, |world| copy(world, "live", partition));
    assert!(!has(&world, "gone", partition) && has(&world, "live", partition));
}

#[test]
fn offsets_of_a_group_outlive_its_last_member_by_a_retention() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    commit(&mut world, "g", Some(("a", a.epoch)), partition);
    let alive = |world: &mut World| {
        call(
            world,
            Heartbeat {
                owned: None,
                ..beat("a", a.epoch, &[])
            },
        )
        .unwrap();
    };
    // The offset is already old when the member leaves, and is still kept.
    for _ in 0..20 * 24 * 60 * 2 {
        world.now = world.now + Duration::from_secs(30);
        alive(&mut world);
    }
    assert!(has(&world, "g", partition), "it is subscribed");
    call(&mut world, beat("a", Epoch::LEAVE, &[])).unwrap();
    hours(&mut world, 6 * 24, |_| {});
    assert!(has(&world, "g", partition));
    hours(&mut world, 2 * 24, |_| {});
    assert!(world.state().group(&group("g")).is_none());
}

#[test]
fn an_offset_that_is_committed_after_the_group_was_left_is_kept_for_a_retention_too() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    call(&mut world, beat("a", Epoch::LEAVE, &[])).unwrap();
    hours(&mut world, 6 * 24, |_| {});
    commit(&mut world, "g", None, partition);
    hours(&mut world, 6 * 24, |_| {});
    assert!(has(&world, "g", partition));
    hours(&mut world, 2 * 24, |_| {});
    assert!(!has(&world, "g", partition));
}

/// Regression: the state's clock never goes back, so a brief jump of the wall clock expired all
/// groups that were empty at that moment.
#[test]
fn a_clock_that_was_days_ahead_for_a_moment_has_nothing_expire() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    commit(&mut world, "g", None, partition);
    world.wall_ahead = DAY * 8;
    commit(&mut world, "other", None, partition);
    world.wall_ahead = Duration::ZERO;
    hours(&mut world, 6 * 24, |_| {});
    assert!(has(&world, "g", partition));
    hours(&mut world, 2 * 24, |_| {});
    assert!(!has(&world, "g", partition));
}

/// The joining members ask for the offsets next.
#[test]
fn a_group_whose_first_members_are_joining_is_not_deleted() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    commit(&mut world, "c", None, partition);
    world.ask(Request::Join(join("c", "m", subscription(&["t"]))));
    let group = group("c");
    let refused = GroupError::NonEmptyGroup(group.clone());
    let delete = Request::Propose(Op::DeleteGroup { group });
    let answer = world.call(delete.clone());
    assert_eq!(answer, Some(Response::Done(Err(refused.clone()))));
    world.pass(Duration::from_secs(1));
    assert_eq!(world.call(delete), Some(Response::Done(Err(refused))));
    assert!(has(&world, "c", partition));
}

fn subscription(topics: &[&str]) -> Bytes {
    let mut subscription = BytesMut::new();
    subscription.put_i16(1);
    subscription.put_i32(i32::try_from(topics.len()).unwrap());
    for topic in topics {
        subscription.put_i16(i16::try_from(topic.len()).unwrap());
        subscription.put_slice(topic.as_bytes());
    }
    subscription.freeze()
}

fn join(name: &str, id: &str, subscription: Bytes) -> JoinRequest {
    JoinRequest {
        group: group(name),
        session_timeout_ms: 1_800_000,
        rebalance_timeout_ms: 1_800_000,
        protocols: vec![("range".to_owned(), subscription)],
        ..super::classic::join(None, id)
    }
}

/// A member whose session outlasts the steps of the test, of a group that reads `topics`.
fn classic(world: &mut World, name: &str, topics: &[&str]) -> Epoch {
    let join = world.ask(Request::Join(join(name, "m", subscription(topics))));
    world.pass(Duration::from_secs(1));
    let generation = joined(world, join).generation;
    world.call(Request::Sync(SyncRequest {
        group: group(name),
        member: member("m"),
        instance: None,
        generation,
        protocol_type: None,
        protocol: None,
        assignments: vec![(member("m"), Bytes::from_static(b"all"))],
    }));
    generation
}

fn classic_beat(name: &str, generation: Epoch) -> Request {
    Request::ClassicHeartbeat(crate::ClassicHeartbeat {
        group: group(name),
        member: member("m"),
        instance: None,
        generation,
    })
}

#[test]
fn of_a_stable_group_only_what_it_no_longer_subscribes_to_expires() {
    let mut world = World::new();
    let read = PartitionId::new(world.topics.put("read", 1), 0);
    let left = PartitionId::new(world.topics.put("left", 1), 0);
    let generation = classic(&mut world, "c", &["read"]);
    let subscribed = Heartbeat {
        topics: Some(vec![TopicName::new("read").unwrap()]),
        ..beat("a", Epoch::JOIN, &[])
    };
    let a = call(&mut world, subscribed).unwrap();
    for partition in [read, left] {
        commit(&mut world, "c", Some(("m", generation)), partition);
        commit(&mut world, "g", Some(("a", a.epoch)), partition);
    }
    let alive = |world: &mut World| {
        world.call(classic_beat("c", generation));
        // Sessions of the consumer protocol are shorter than the steps here.
        for _ in 0..20 {
            world.now = world.now + Duration::from_secs(30);
            call(
                world,
                Heartbeat {
                    owned: None,
                    ..beat("a", a.epoch, &[])
                },
            )
            .unwrap();
        }
    };
    let days = |world: &mut World, days: u32| {
        let until = world.now + DAY * days;
        while world.now < until {
            alive(world);
            world.step(|c, view| c.tick(view));
            world.settle();
        }
    };
    days(&mut world, 6);
    for name in ["c", "g"] {
        assert!(has(&world, name, left) && has(&world, name, read), "{name}");
    }
    days(&mut world, 2);
    for name in ["c", "g"] {
        assert!(
            !has(&world, name, left) && has(&world, name, read),
            "{name}"
        );
    }
}

#[test]
fn while_members_are_to_join_again_nothing_expires() {
    let mut world = World::new();
    let left = PartitionId::new(world.topics.put("left", 1), 0);
    let generation = classic(&mut world, "c", &["read"]);
    commit(&mut world, "c", Some(("m", generation)), left);
    // Another member joins and this one is slow to rejoin, so the group is preparing a rebalance.
    hours(&mut world, 7 * 24 - 1, |world| {
        world.call(classic_beat("c", generation));
    });
    world.ask(Request::Join(JoinRequest {
        rebalance_timeout_ms: u32::MAX,
        ..join("c", "n", subscription(&[]))
    }));
    hours(&mut world, 3, |world| {
        let again = Response::Done(Err(GroupError::RebalanceInProgress));
        assert_eq!(world.call(classic_beat("c", generation)), Some(again));
    });
    assert!(has(&world, "c", left));
}

/// A client may delete the offsets of topics without subscribers. Regression: a member that joined
/// after that check lost its offsets and read from the start.
#[test]
fn offsets_stay_when_somebody_subscribes_after_the_client_was_checked() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    commit(&mut world, "g", None, partition);
    let seen = world.state().group(&group("g")).unwrap().epoch();
    let delete = |epoch| {
        Request::Propose(Op::Expire {
            group: group("g"),
            epoch,
            before: UnixMillis(i64::MAX),
            partitions: vec![partition],
        })
    };
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let refused = world.call(delete(seen));
    assert_eq!(refused, Some(Response::Done(Err(GroupError::Superseded))));
    assert!(has(&world, "g", partition));
}

/// The first members are joining, which the replicated state does not show yet.
#[test]
fn offsets_stay_while_the_first_members_join() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    commit(&mut world, "g", None, partition);
    let epoch = world.state().group(&group("g")).unwrap().epoch();
    world.ask(Request::Join(join("g", "m", subscription(&["t"]))));
    let refused = world.call(Request::Propose(Op::Expire {
        group: group("g"),
        epoch,
        before: UnixMillis(i64::MAX),
        partitions: vec![partition],
    }));
    let later = GroupError::LoadInProgress;
    assert_eq!(refused, Some(Response::Done(Err(later))));
    assert!(has(&world, "g", partition));
}

/// Regression: clients that use a new group for each run filled the cluster with empty groups for a
/// week.
#[test]
fn a_group_without_members_and_offsets_is_deleted_at_the_next_check() {
    let mut world = World::new();
    world.topics.put("t", 1);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    hours(&mut world, 1, |world| {
        let state = world.state();
        let consumer = state.group(&group("g")).unwrap().consumer().unwrap();
        let epoch = consumer.member(&member("a")).unwrap().epoch;
        call(world, beat("a", epoch, &[])).unwrap();
    });
    let leave = Heartbeat {
        owned: None,
        ..beat("a", Epoch::LEAVE, &[])
    };
    call(&mut world, leave).unwrap();
    assert!(world.state().group(&group("g")).is_some());
    hours(&mut world, 1, |_| {});
    assert!(world.state().group(&group("g")).is_none());
}

/// A recreated topic has another id, so its consumers start where their reset policy says.
#[test]
fn the_offsets_of_a_deleted_topic_go_with_it_whoever_coordinates_then() {
    for fails_over in [false, true] {
        let mut world = World::new();
        let [gone, stays] = ["t", "u"].map(|name| PartitionId::new(world.topics.put(name, 1), 0));
        for partition in [gone, stays] {
            commit(&mut world, "g", None, partition);
        }
        world.pass(Duration::from_secs(1));
        world.topics.remove("t");
        if fails_over {
            // The new coordinator never saw the topic. It waits until it can distinguish a deleted
            // topic from a lagging catalog.
            world.fail_over();
            hours(&mut world, 1, |_| {});
        } else {
            world.pass(Duration::from_secs(1));
        }
        let left = [gone, stays].map(|partition| has(&world, "g", partition));
        assert_eq!(left, [false, true], "fails over: {fails_over}");
    }
}

#[test]
fn the_retention_ends_on_the_millisecond() {
    for (early_ms, groups) in [(1, 1), (0, 0)] {
        let mut world = World::new();
        let partition = PartitionId::new(world.topics.put("t", 1), 0);
        let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
        commit(&mut world, "g", Some(("a", a.epoch)), partition);
        ask(&mut world, beat("a", Epoch::LEAVE, &[]));
        world.settle();
        world.now = world.now + (7 * DAY - Duration::from_millis(early_ms));
        // Sets the state's clock.
        world.apply_ops(Vec::new());
        world.jump(Duration::ZERO);
        world.settle();
        assert_eq!(world.state().group_count(), groups);
    }
}

#[test]
fn each_offset_check_advances_the_clock_unless_there_is_no_group() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    hours(&mut world, 1, |_| {});
    assert_eq!(world.proposals, 0);
    commit(&mut world, "g", None, partition);
    hours(&mut world, 1, |_| {});
    assert_eq!(world.proposals, 1 + 6);
}
