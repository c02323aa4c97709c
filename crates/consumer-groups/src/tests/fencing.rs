//! Requests of members that were removed or replaced, or that lost a response.

use std::time::Duration;

use rivven_core_types::PartitionId;

use super::rules::{beat, call, owned};
use super::world::{World, commit_op, group, member, to_commit};
use crate::{Epoch, GroupConfig, GroupError, Heartbeat, InstanceId, Op, Request, Response};

fn commit(world: &mut World, id: &str, epoch: Epoch, partition: PartitionId) -> crate::OpResult {
    let offset = to_commit(partition, 1, -1, "");
    let answer = world.call(Request::Propose(commit_op(
        group("g"),
        Some(member(id)),
        epoch,
        offset,
    )));
    match answer {
        Some(Response::Done(outcome)) => outcome,
        other => panic!("{other:?}"),
    }
}

pub(super) fn is_member(world: &World, id: &str) -> bool {
    let state = world.state();
    let found = state.group(&group("g")).and_then(|g| g.consumer());
    found.is_some_and(|c| c.member(&member(id)).is_some())
}

pub(super) fn fixed(id: &str, epoch: Epoch) -> Heartbeat {
    Heartbeat {
        instance: Some(InstanceId::new("i").unwrap()),
        ..beat(id, epoch, &[])
    }
}

/// Regression: a join had an unknown outcome, so the client got an error, but the join was
/// committed later. The member had no session, and its partitions went unconsumed until the next
/// failover.
#[test]
fn a_member_whose_join_had_an_unknown_outcome_expires_when_silent() {
    let mut world = World::new();
    world.topics.put("t", 2);
    let joining = world.ask(Request::Heartbeat(Box::new(beat("a", Epoch::JOIN, &[]))));
    let joined = world.take_batch();
    world.apply(&joined);
    world.lose(joined);
    let refused = Response::Heartbeat(Err(GroupError::LoadInProgress));
    assert_eq!(world.replies.remove(&joining), Some(refused));
    let session = GroupConfig::default().consumer_session_timeout;
    world.pass(session - Duration::from_secs(1));
    assert!(is_member(&world, "a"), "it has a whole session");
    world.pass(Duration::from_secs(30));
    assert!(!is_member(&world, "a"));
}

#[test]
fn a_step_of_the_time_of_day_ends_no_session() {
    let mut world = World::new();
    world.topics.put("t", 1);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let session = GroupConfig::default().consumer_session_timeout;
    for ahead in [24 * 3_600, 0] {
        world.wall_ahead = Duration::from_secs(ahead);
        world.pass(session / 3);
        assert!(is_member(&world, "a"));
    }
    world.pass(session);
    assert!(!is_member(&world, "a"), "it was silent for a whole session");
}

#[test]
fn who_leaves_before_its_join_is_answered_does_not_come_back() {
    // The coordinator repeats a join once a plan includes the member. Regression: a consumer that
    // had closed meanwhile became a member again, and its partitions went unconsumed for a session.
    let mut world = World::new();
    world.topics.put("t", 2);
    let joining = world.ask(Request::Heartbeat(Box::new(beat("a", Epoch::JOIN, &[]))));
    let joined = world.take_batch();
    world.commit(joined);
    let planned = world.take_batch();
    let leaving = Heartbeat {
        owned: None,
        ..beat("a", Epoch::LEAVE, &[])
    };
    let leaving = world.ask(Request::Heartbeat(Box::new(leaving)));
    let left = world.take_batch();
    let both: Vec<_> = planned.into_iter().chain(left).collect();
    assert_eq!(both.len(), 2, "the plan and the leave");
    world.commit(both);
    world.settle();
    assert!(!is_member(&world, "a"));
    let refused = Response::Heartbeat(Err(GroupError::UnknownMember));
    assert_eq!(world.replies.remove(&joining), Some(refused));
    let Some(Response::Heartbeat(Ok(_))) = world.replies.remove(&leaving) else {
        panic!("the leave is not answered");
    };
}

/// Three members, of which `a` has everything and the others wait for the first plan with them in it.
fn waiting(world: &mut World, others: [Heartbeat; 2]) -> [crate::Ticket; 2] {
    world.topics.put("t", 3);
    call(world, beat("a", Epoch::JOIN, &[])).unwrap();
    let joins = others.map(|beat| world.ask(Request::Heartbeat(Box::new(beat))));
    world.settle();
    assert!(joins.iter().all(|join| !world.replies.contains_key(join)));
    joins
}

/// Regression: repeating the first join, whose client was gone, fenced a live member.
#[test]
fn of_a_member_that_joins_again_before_the_plan_the_first_join_is_done_with() {
    let mut world = World::new();
    let joining = || beat("b", Epoch::JOIN, &[]);
    let [first, _] = waiting(&mut world, [joining(), beat("c", Epoch::JOIN, &[])]);
    let second = world.call(Request::Heartbeat(Box::new(joining())));
    assert!(
        matches!(second, Some(Response::Heartbeat(Ok(_)))),
        "{second:?}"
    );
    let refused = Response::Heartbeat(Err(GroupError::LoadInProgress));
    assert_eq!(world.replies.remove(&first), Some(refused));
}

#[test]
fn a_static_member_that_leaves_for_a_while_before_the_plan_is_not_brought_back() {
    let mut world = World::new();
    waiting(
        &mut world,
        [fixed("old", Epoch::JOIN), beat("c", Epoch::JOIN, &[])],
    );
    let left = world.call(Request::Heartbeat(Box::new(fixed(
        "old",
        Epoch::LEAVE_STATIC,
    ))));
    assert!(matches!(left, Some(Response::Heartbeat(Ok(_)))), "{left:?}");
    world.pass(Duration::from_secs(1));
    // The restarted process need not wait for the old one's session to expire.
    assert!(call(&mut world, fixed("new", Epoch::JOIN)).is_ok());
}

/// A plan lists only the members whose targets change. Regression: the next plan was based on the
/// old targets, and a partition went unconsumed in a stable group.
#[test]
fn a_plan_that_comes_through_after_it_was_given_up_leaves_no_partition_to_nobody() {
    let mut world = World::new();
    world.topics.put("t", 4);
    for id in ["a", "b"] {
        call(&mut world, beat(id, Epoch::JOIN, &[])).unwrap();
    }
    let targets = |world: &World| -> Vec<usize> {
        let state = world.state();
        let consumer = state.group(&group("g")).and_then(|g| g.consumer());
        let members = consumer.unwrap().members();
        members.map(|m| m.target.as_slice().len()).collect()
    };
    assert_eq!(targets(&world), [2, 2]);
    world.ask(Request::Heartbeat(Box::new(beat("c", Epoch::JOIN, &[]))));
    let joined = world.take_batch();
    world.commit(joined);
    // The member leaves, and a plan includes it before the leave is committed.
    world.ask(Request::Heartbeat(Box::new(beat("c", Epoch::LEAVE, &[]))));
    let left = world.take_batch();
    let plan = |world: &mut World| {
        world.now = world.now + Duration::from_millis(150);
        world.step(|c, view| c.tick(view));
        world.take_batch()
    };
    let first = plan(&mut world);
    assert!(matches!(&first[..], [only] if matches!(only.op, Op::SetTarget(_))));
    world.commit(left);
    let late: Vec<_> = first.iter().map(|plan| plan.op.clone()).collect();
    world.lose(first);
    let second = plan(&mut world);
    world.apply_ops(late);
    world.commit(second);
    world.pass(Duration::from_secs(2));
    assert_eq!(targets(&world), [2, 2]);
}

#[test]
fn a_member_that_has_joined_and_has_nothing_yet_commits_nothing() {
    // Every joining client sends epoch 0, so that epoch proves nothing about ownership.
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    world.ask(Request::Heartbeat(Box::new(beat("b", Epoch::JOIN, &[]))));
    let joined = world.take_batch();
    world.apply(&joined);
    let stale = Err(GroupError::StaleMemberEpoch);
    assert_eq!(commit(&mut world, "b", Epoch::JOIN, partition), stale);
    assert_eq!(commit(&mut world, "a", a.epoch, partition), Ok(()));
}

#[test]
fn a_static_member_that_is_away_commits_nothing() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let a = call(&mut world, fixed("a", Epoch::JOIN)).unwrap();
    assert_eq!(commit(&mut world, "a", a.epoch, partition), Ok(()));
    call(&mut world, fixed("a", Epoch::LEAVE_STATIC)).unwrap();
    let stale = Err(GroupError::StaleMemberEpoch);
    for epoch in [Epoch::LEAVE_STATIC, Epoch::LEAVE, a.epoch] {
        assert_eq!(commit(&mut world, "a", epoch, partition), stale);
    }
}

#[test]
fn a_static_member_that_was_replaced_is_told_so_and_commits_nothing() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let old = call(&mut world, fixed("old", Epoch::JOIN)).unwrap();
    call(&mut world, fixed("old", Epoch::LEAVE_STATIC)).unwrap();
    let new = call(&mut world, fixed("new", Epoch::JOIN)).unwrap();
    assert_eq!(owned(&new), [partition]);
    // The error must not be `UnknownMember`: the client would rejoin and compete with its successor
    // for the instance id.
    let zombie = call(&mut world, fixed("old", old.epoch));
    assert_eq!(zombie, Err(GroupError::FencedInstance));
    let leaves = call(&mut world, fixed("old", Epoch::LEAVE));
    assert_eq!(leaves, Err(GroupError::FencedInstance));
    let committed = commit(&mut world, "old", old.epoch, partition);
    assert_eq!(committed, Err(GroupError::UnknownMember));
    assert_eq!(commit(&mut world, "new", new.epoch, partition), Ok(()));
}

#[test]
fn a_revocation_goes_on_under_a_new_coordinator() {
    let mut world = World::new();
    world.topics.put("t", 2);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let has = owned(&a);
    call(&mut world, beat("a", a.epoch, &has)).unwrap();
    let b = call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    let told = call(&mut world, beat("a", a.epoch, &has)).unwrap();
    assert_eq!(owned(&told).len(), 1);
    world.fail_over_to_snapshot();
    // The response was lost with the old coordinator, so it is repeated.
    let again = call(
        &mut world,
        Heartbeat {
            owned: None,
            ..beat("a", a.epoch, &[])
        },
    )
    .unwrap();
    assert_eq!((again.epoch, owned(&again)), (told.epoch, owned(&told)));
    let waits = call(&mut world, beat("b", b.epoch, &[])).unwrap();
    assert!(owned(&waits).is_empty(), "a has not given it up");
    // Only a complete revocation counts as an acknowledgement.
    let still = call(&mut world, beat("a", a.epoch, &has)).unwrap();
    assert_eq!(still.epoch, a.epoch);
    world.fail_over();
    let given = call(&mut world, beat("a", a.epoch, &owned(&told))).unwrap();
    assert!(given.epoch > a.epoch);
    let gets = call(&mut world, beat("b", b.epoch, &[])).unwrap();
    assert_eq!(owned(&gets).len(), 1);
}

#[test]
fn who_dawdles_over_a_revocation_is_fenced_by_the_new_coordinator_too() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 2), 0);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let has = owned(&a);
    let b = call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    call(&mut world, beat("a", a.epoch, &has)).unwrap();
    world.fail_over();
    // The rebalance timeout restarts at the failover.
    world.pass(Duration::from_secs(4));
    assert!(is_member(&world, "a"));
    world.pass(Duration::from_secs(2));
    assert!(!is_member(&world, "a"));
    let late = commit(&mut world, "a", a.epoch, partition);
    assert_eq!(late, Err(GroupError::UnknownMember));
    let all = call(&mut world, beat("b", b.epoch, &[])).unwrap();
    assert_eq!(owned(&all).len(), 2);
}

#[test]
fn an_answer_that_comes_twice_changes_nothing() {
    let mut world = World::new();
    world.topics.put("t", 2);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let has = owned(&a);
    call(&mut world, beat("a", a.epoch, &has)).unwrap();
    let b = call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    let told = call(&mut world, beat("a", a.epoch, &has)).unwrap();
    let given = beat("a", a.epoch, &owned(&told));
    let first = call(&mut world, given.clone()).unwrap();
    // The response was lost, and the client repeats the heartbeat with its previous epoch.
    let second = call(&mut world, given).unwrap();
    assert_eq!((first.epoch, owned(&first)), (second.epoch, owned(&second)));
    // A client that reports partitions it has already released has missed more than one response.
    let zombie = call(&mut world, beat("a", a.epoch, &has));
    assert_eq!(zombie, Err(GroupError::FencedMemberEpoch(first.epoch)));
    call(&mut world, beat("b", b.epoch, &[])).unwrap();
}

#[test]
fn a_heartbeat_that_waits_for_the_log_is_a_sign_of_life() {
    let mut world = World::new();
    world.topics.put("t", 2);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    world.pass(Duration::from_secs(44));
    // The heartbeat changes something, and the log stalls for longer than the remaining session.
    let changed = Heartbeat {
        rebalance_timeout_ms: Some(6_000),
        ..beat("a", a.epoch, &owned(&a))
    };
    world.ask(Request::Heartbeat(Box::new(changed)));
    let stalled = world.take_batch();
    assert_eq!(stalled.len(), 1);
    world.now = world.now + Duration::from_secs(3);
    world.step(|c, view| c.tick(view));
    assert!(world.take_batch().is_empty(), "nobody is fenced");
    world.commit(stalled);
    world.settle();
    assert!(is_member(&world, "a"));
}

/// The coordinator fails during a revocation. The Java consumer then reports all its partitions
/// again, with the epoch that it knows. Regression: it was fenced and lost them all.
#[test]
fn a_lost_revocation_is_repeated() {
    let mut world = World::new();
    world.topics.put("t", 6);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    assert_eq!(owned(&a).len(), 6);
    call(&mut world, beat("a", a.epoch, &owned(&a))).unwrap();
    world.ask(Request::Heartbeat(Box::new(beat("b", Epoch::JOIN, &[]))));
    world.pass(Duration::from_secs(1));
    let first = call(&mut world, beat("a", a.epoch, &owned(&a))).unwrap();
    assert_eq!(owned(&first).len(), 3);
    world.ask(Request::Heartbeat(Box::new(beat("c", Epoch::JOIN, &[]))));
    world.pass(Duration::from_secs(1));
    // The member has released three partitions. The response that revokes a fourth is lost.
    let lost = call(&mut world, beat("a", first.epoch, &owned(&first))).unwrap();
    assert!(lost.epoch > first.epoch);
    assert_eq!(owned(&lost).len(), 2);
    world.fail_over();
    let told = call(&mut world, beat("a", first.epoch, &owned(&first))).unwrap();
    assert_eq!((told.epoch, owned(&told)), (lost.epoch, owned(&lost)));
    let done = call(&mut world, beat("a", told.epoch, &owned(&told))).unwrap();
    assert!(done.epoch > told.epoch);
}

/// librdkafka waits at most one heartbeat interval for a response, and then repeats the request.
#[test]
fn a_member_that_has_to_repeat_itself_while_the_group_moves_on_is_not_fenced() {
    let mut world = World::new();
    world.topics.put("t", 4);
    let a = call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let b = call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    let told = call(&mut world, beat("a", a.epoch, &owned(&a))).unwrap();
    let given = beat("a", a.epoch, &owned(&told));
    let lost = call(&mut world, given.clone()).unwrap();
    // Another member's heartbeat starts a new epoch, and changes nothing for this member.
    let moves = Heartbeat {
        rack: Some(rivven_core_types::RackId::new("x").unwrap()),
        ..beat("b", b.epoch, &[])
    };
    call(&mut world, moves).unwrap();
    let lost_too = call(&mut world, given.clone()).unwrap();
    assert!(a.epoch < lost.epoch && lost.epoch < lost_too.epoch);
    let heard = call(&mut world, given).unwrap();
    assert_eq!(heard.epoch, lost_too.epoch);
    // The member may have received either epoch.
    for epoch in [lost.epoch, heard.epoch] {
        call(&mut world, beat("a", epoch, &owned(&told))).unwrap();
    }
}

/// The Java consumer sends its leave while its join is in flight. Regression: the leave was
/// rejected, and the member's partitions went unconsumed for a session.
#[test]
fn who_leaves_before_its_join_is_in_the_log_is_out() {
    let mut world = World::new();
    world.topics.put("t", 2);
    world.ask(Request::Heartbeat(Box::new(beat("a", Epoch::JOIN, &[]))));
    let leave = Heartbeat {
        owned: None,
        ..beat("a", Epoch::LEAVE, &[])
    };
    let left = world.ask(Request::Heartbeat(Box::new(leave)));
    world.pass(Duration::from_secs(1));
    let left = world.replies.remove(&left);
    assert!(matches!(left, Some(Response::Heartbeat(Ok(_)))), "{left:?}");
    assert!(!is_member(&world, "a"));
}

/// `UnreleasedInstance` is fatal to a client.
#[test]
fn a_static_member_may_come_back_while_its_leave_is_on_its_way() {
    let mut world = World::new();
    world.topics.put("t", 2);
    call(&mut world, fixed("old", Epoch::JOIN)).unwrap();
    world.ask(Request::Heartbeat(Box::new(fixed(
        "old",
        Epoch::LEAVE_STATIC,
    ))));
    assert_eq!(
        call(&mut world, fixed("new", Epoch::JOIN))
            .unwrap()
            .epoch
            .get(),
        1
    );
    let second = call(&mut world, fixed("third", Epoch::JOIN));
    assert_eq!(second, Err(GroupError::UnreleasedInstance));
}

#[test]
fn what_a_static_member_was_giving_up_is_free_when_it_leaves_for_a_while() {
    let mut world = World::new();
    world.topics.put("t", 2);
    let old = call(&mut world, fixed("old", Epoch::JOIN)).unwrap();
    let b = call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    let told = call(
        &mut world,
        Heartbeat {
            owned: None,
            ..fixed("old", old.epoch)
        },
    )
    .unwrap();
    assert_eq!(owned(&told).len(), 1);
    assert!(owned(&b).is_empty());
    call(&mut world, fixed("old", Epoch::LEAVE_STATIC)).unwrap();
    let gets = call(&mut world, beat("b", b.epoch, &[])).unwrap();
    assert_eq!(owned(&gets).len(), 1);
    let back = call(&mut world, fixed("new", Epoch::JOIN)).unwrap();
    assert_eq!(owned(&back).len(), 1);
}
