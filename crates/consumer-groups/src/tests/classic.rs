//! The classic protocol: barriers, generations, static members, and change of coordinator.

use std::time::Duration;

use bytes::Bytes;

use super::world::{World, commit_op, group, member, to_commit};
use crate::{
    ClassicHeartbeat, ClientInfo, Epoch, GroupError, GroupPhase, InstanceId, JoinRequest, Joined,
    LeaveRequest, Leaving, Op, Request, Response, SyncRequest, Synced, Ticket,
};

pub(super) fn join(id: Option<&str>, fresh: &str) -> JoinRequest {
    JoinRequest {
        group: group("g"),
        member: id.map(member),
        fresh_id: member(fresh),
        instance: None,
        client: ClientInfo::default(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 20_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from_static(b"topics"))],
        knows_member_id_required: false,
        knows_skip_assignment: false,
    }
}

pub(super) fn joined(world: &mut World, ticket: Ticket) -> Joined {
    match world.replies.remove(&ticket) {
        Some(Response::Joined(Ok(joined))) => joined,
        other => panic!("{other:?}"),
    }
}

pub(super) fn sync(joined: &Joined, assignments: &[(&str, &'static [u8])]) -> Request {
    let assignments = assignments.iter();
    Request::Sync(SyncRequest {
        group: group("g"),
        member: joined.member.clone(),
        instance: None,
        generation: joined.generation,
        protocol_type: None,
        protocol: None,
        assignments: assignments
            .map(|(id, bytes)| (member(id), Bytes::from_static(bytes)))
            .collect(),
    })
}

pub(super) fn synced(response: Option<Response>) -> Bytes {
    match response {
        Some(Response::Synced(Ok(Synced { assignment, .. }))) => assignment,
        other => panic!("{other:?}"),
    }
}

pub(super) fn beat(joined: &Joined) -> Request {
    Request::ClassicHeartbeat(ClassicHeartbeat {
        group: group("g"),
        member: joined.member.clone(),
        instance: None,
        generation: joined.generation,
    })
}

/// Two members, a leads; both have their assignment.
pub(super) fn two(world: &mut World) -> (Joined, Joined) {
    let a = world.ask(Request::Join(join(None, "a")));
    let b = world.ask(Request::Join(join(None, "b")));
    world.pass(Duration::from_secs(1));
    let (a, b) = (joined(world, a), joined(world, b));
    assert_eq!(
        (a.leader.as_str(), a.members.len(), b.members.len()),
        ("a", 2, 0)
    );
    let waits = world.ask(sync(&b, &[]));
    world.settle();
    assert!(
        !world.replies.contains_key(&waits),
        "the leader has not assigned"
    );
    let own = world.call(sync(&a, &[("a", b"A"), ("b", b"B")]));
    assert_eq!(synced(own), "A");
    assert_eq!(synced(world.replies.remove(&waits)), "B");
    (a, b)
}

#[test]
fn members_join_together_and_get_what_the_leader_assigns() {
    let mut world = World::new();
    let (a, b) = two(&mut world);
    assert_eq!(world.call(beat(&a)), Some(Response::Done(Ok(()))));
    let proposals = world.proposals;
    assert_eq!(world.call(beat(&b)), Some(Response::Done(Ok(()))));
    assert_eq!(world.proposals, proposals, "a heartbeat writes nothing");
}

#[test]
fn a_third_member_makes_the_others_join_again_and_commits_go_on_meanwhile() {
    let mut world = World::new();
    let (a, b) = two(&mut world);
    let c = world.ask(Request::Join(join(None, "c")));
    world.settle();
    let again = Err(GroupError::RebalanceInProgress);
    assert_eq!(world.call(beat(&a)), Some(Response::Done(again)));
    let id = world.topics.put("t", 1);
    let commit = |j: &Joined| {
        let offset = to_commit(rivven_core_types::PartitionId::new(id, 0), 5, -1, "");
        Request::Propose(commit_op(
            group("g"),
            Some(j.member.clone()),
            j.generation,
            offset,
        ))
    };
    assert_eq!(world.call(commit(&a)), Some(Response::Done(Ok(()))));
    let a2 = world.ask(Request::Join(join(Some("a"), "x")));
    let b2 = world.ask(Request::Join(join(Some("b"), "x")));
    world.settle();
    let (a2, b2, c) = (
        joined(&mut world, a2),
        joined(&mut world, b2),
        joined(&mut world, c),
    );
    assert!(a2.generation > a.generation);
    assert_eq!(
        (b2.generation, c.generation),
        (a2.generation, a2.generation)
    );
    assert_eq!(a2.members.len(), 3);
    // The old generation is fenced; the new one must have its assignment first.
    let fenced = world.call(commit(&b));
    assert_eq!(
        fenced,
        Some(Response::Done(Err(GroupError::IllegalGeneration)))
    );
    let early = world.call(commit(&b2));
    assert_eq!(
        early,
        Some(Response::Done(Err(GroupError::RebalanceInProgress)))
    );
}

#[test]
fn a_change_of_coordinator_asks_nobody_to_rejoin_not_even_in_the_middle_of_a_round() {
    let mut world = World::new();
    let (a, b) = two(&mut world);
    world.fail_over_to_snapshot();
    assert_eq!(world.call(beat(&a)), Some(Response::Done(Ok(()))));
    assert_eq!(world.call(beat(&b)), Some(Response::Done(Ok(()))));
    // A member that is silent from now on has a whole session.
    world.pass(Duration::from_secs(9));
    assert_eq!(world.state().group(&group("g")).unwrap().member_count(), 2);
    world.pass(Duration::from_secs(2));
    assert_eq!(world.state().group(&group("g")).unwrap().member_count(), 0);

    let mut world = World::new();
    let a = world.ask(Request::Join(join(None, "a")));
    world.pass(Duration::from_secs(1));
    let a = joined(&mut world, a);
    world.fail_over();
    let own = world.call(sync(&a, &[("a", b"A")]));
    assert_eq!(synced(own), "A", "the generation goes on where it was");
}

#[test]
fn a_silent_member_is_out_and_the_others_join_again_also_after_a_change_of_coordinator() {
    let mut world = World::new();
    let (a, _) = two(&mut world);
    for _ in 0..3 {
        world.pass(Duration::from_secs(4));
        world.call(beat(&a));
    }
    let found = world.state();
    let found = found.group(&group("g")).unwrap();
    assert_eq!(found.member_count(), 1);
    assert_eq!(
        world.coordinator.phase(found),
        GroupPhase::PreparingRebalance
    );
    world.fail_over();
    let again = Err(GroupError::RebalanceInProgress);
    assert_eq!(world.call(beat(&a)), Some(Response::Done(again)));
}

#[test]
fn generations_go_on_when_the_group_was_empty_or_deleted() {
    let mut world = World::new();
    let (a, b) = two(&mut world);
    let leaving = [&a, &b].map(|j| Leaving {
        member: Some(j.member.clone()),
        instance: None,
    });
    let left = world.call(Request::Leave(LeaveRequest {
        group: group("g"),
        members: leaving.to_vec(),
    }));
    assert_eq!(left, Some(Response::Left(Ok(vec![Ok(()), Ok(())]))));
    let delete = Request::Propose(Op::DeleteGroup { group: group("g") });
    assert_eq!(world.call(delete), Some(Response::Done(Ok(()))));
    let c = world.ask(Request::Join(join(None, "c")));
    world.pass(Duration::from_secs(1));
    let c = joined(&mut world, c);
    assert!(c.generation > a.generation);
    let zombie = Err(GroupError::UnknownMember);
    assert_eq!(world.call(beat(&a)), Some(Response::Done(zombie)));
}

#[test]
fn a_static_member_returns_to_its_assignment_and_fences_its_old_id() {
    let mut world = World::new();
    let fixed = |id, fresh| JoinRequest {
        instance: Some(InstanceId::new("i").unwrap()),
        ..join(id, fresh)
    };
    let first = world.ask(Request::Join(fixed(None, "a")));
    world.pass(Duration::from_secs(1));
    let first = joined(&mut world, first);
    let own = world.call(sync(&first, &[("a", b"A")]));
    assert_eq!(synced(own), "A");
    let second = world.ask(Request::Join(fixed(None, "b")));
    world.settle();
    let second = joined(&mut world, second);
    assert_eq!(second.generation, first.generation, "no rebalance");
    assert_ne!(
        second.leader,
        second.member.as_str(),
        "it must not assign anew"
    );
    assert_eq!(synced(world.call(sync(&second, &[]))), "A");
    let old = Request::Join(fixed(Some("a"), "x"));
    let fenced = Some(Response::Joined(Err(GroupError::FencedInstance)));
    assert_eq!(world.call(old), fenced);
}

#[test]
fn a_member_that_never_asks_for_its_assignment_is_taken_out() {
    // KAFKA-12890: its heartbeats alone kept the group waiting for ever.
    let mut world = World::new();
    let a = world.ask(Request::Join(join(None, "a")));
    let b = world.ask(Request::Join(join(None, "b")));
    world.pass(Duration::from_secs(1));
    let (a, b) = (joined(&mut world, a), joined(&mut world, b));
    let waits = world.ask(sync(&b, &[]));
    for _ in 0..6 {
        world.pass(Duration::from_secs(4));
        world.call(beat(&a));
    }
    let refused = Some(Response::Synced(Err(GroupError::RebalanceInProgress)));
    assert_eq!(world.replies.remove(&waits), refused);
    let state = world.state();
    let classic = state.group(&group("g")).unwrap().classic().unwrap();
    assert!(classic.member(&a.member).is_none() && classic.member(&b.member).is_some());
}

#[test]
fn a_client_that_knows_it_joins_twice_to_get_its_id() {
    let mut world = World::new();
    let twice = |id| JoinRequest {
        knows_member_id_required: true,
        ..join(id, "fresh")
    };
    let required = Err(GroupError::MemberIdRequired(member("fresh")));
    let first = world.call(Request::Join(twice(None)));
    assert_eq!(first, Some(Response::Joined(required)));
    let second = world.ask(Request::Join(twice(Some("fresh"))));
    world.pass(Duration::from_secs(1));
    assert_eq!(joined(&mut world, second).member, member("fresh"));
    let unknown = Some(Response::Joined(Err(GroupError::UnknownMember)));
    assert_eq!(world.call(Request::Join(twice(Some("other")))), unknown);
}

#[test]
fn groups_that_clients_only_name_are_forgotten() {
    let mut world = World::new();
    for n in 0..100 {
        let named = |id, knows| JoinRequest {
            group: group(&format!("g-{n}")),
            knows_member_id_required: knows,
            ..join(id, "fresh")
        };
        let unknown = Some(Response::Joined(Err(GroupError::UnknownMember)));
        assert_eq!(world.call(Request::Join(named(Some("x"), false))), unknown);
        world.call(Request::Join(named(None, true)));
    }
    assert_eq!(world.coordinator.tracked_groups(), 100);
    world.pass(Duration::from_secs(90));
    assert_eq!(world.coordinator.tracked_groups(), 0);
}

#[test]
fn who_does_not_rejoin_in_time_is_out() {
    let mut world = World::new();
    two(&mut world);
    let a = world.ask(Request::Join(join(Some("a"), "x")));
    world.settle();
    assert!(
        !world.replies.contains_key(&a),
        "the leader rejoins: all shall"
    );
    world.pass(Duration::from_secs(21));
    let a = joined(&mut world, a);
    assert_eq!((a.members.len(), a.leader.as_str()), (1, "a"));
    assert!(a.generation > Epoch::new(1));
}

/// Their metadata may still look like a consumer's.
#[test]
fn the_topics_of_members_that_are_not_consumers_are_unknown() {
    for (protocol_type, known) in [("consumer", true), ("connect", false)] {
        let mut world = World::new();
        let metadata = Bytes::from_static(b"\0\x01\0\0\0\x01\0\x01t");
        let joining = JoinRequest {
            protocol_type: protocol_type.to_owned(),
            protocols: vec![("p".to_owned(), metadata)],
            ..join(None, "a")
        };
        world.ask(Request::Join(joining));
        world.pass(Duration::from_secs(1));
        let state = world.state();
        let read = crate::SubscribedTopics::of(state.group(&group("g")).unwrap());
        let is_read = read.map(|topics| (topics.contains("t"), topics.contains("u")));
        assert_eq!(is_read, known.then_some((true, false)));
    }
}

/// Regression: a new member with an incompatible assignor forced a rebalance, and the existing
/// members were then rejected in its place.
#[test]
fn who_has_no_assignor_in_common_with_all_others_is_refused_and_disturbs_nobody() {
    let mut world = World::new();
    let (a, b) = two(&mut world);
    let odd = |id| {
        let protocols = vec![("best".to_owned(), Bytes::from_static(b"topics"))];
        Request::Join(JoinRequest {
            protocols,
            ..join(id, "odd")
        })
    };
    let refused = Some(Response::Joined(Err(GroupError::InconsistentProtocol)));
    assert_eq!(world.call(odd(None)), refused);
    assert_eq!(world.call(odd(Some("b"))), refused);
    for member in [&a, &b] {
        assert_eq!(world.call(beat(member)), Some(Response::Done(Ok(()))));
    }
    // It is also rejected if it joins before the others have rejoined.
    world.call(Request::Leave(LeaveRequest {
        group: group("g"),
        members: vec![Leaving {
            member: Some(member("a")),
            instance: None,
        }],
    }));
    assert_eq!(world.call(odd(None)), refused);
    let b = world.ask(Request::Join(join(Some("b"), "x")));
    world.settle();
    assert_eq!(joined(&mut world, b).protocol, "range");
    // The only member may change its assignors.
    let b = world.ask(odd(Some("b")));
    world.settle();
    assert_eq!(joined(&mut world, b).protocol, "best");
}

/// Regression: each join extended the round's deadline, so one stuck member blocked all others
/// forever.
#[test]
fn clients_that_come_again_and_again_do_not_put_the_end_of_a_round_off() {
    let mut world = World::new();
    let (_, hangs) = two(&mut world);
    let a = world.ask(Request::Join(join(Some("a"), "x")));
    for life in 0..7 {
        assert!(!world.replies.contains_key(&a));
        world.ask(Request::Join(join(None, &format!("c{life}"))));
        let again = Err(GroupError::RebalanceInProgress);
        assert_eq!(world.call(beat(&hangs)), Some(Response::Done(again)));
        world.pass(Duration::from_secs(3));
    }
    assert_eq!(joined(&mut world, a).members.len(), 8);
}

/// With several proposals in flight, a round may commit after its joins were rejected along with an
/// earlier proposal. It must not respond to joins that arrived since.
#[test]
fn the_end_of_a_round_that_was_refused_does_not_end_the_next() {
    let mut world = World::new();
    let a = world.ask(Request::Join(join(None, "a")));
    let b = world.ask(Request::Join(join(None, "b")));
    world.pass(Duration::from_secs(1));
    let (a, b) = (joined(&mut world, a), joined(&mut world, b));
    let _synced = world.ask(sync(&a, &[("a", b"1"), ("b", b"2")]));
    let stalled = world.take_batch();
    assert_eq!(stalled.len(), 1);
    // Their subscriptions have changed.
    let anew = |member: &Joined| {
        let mut join = join(Some(member.member.as_str()), "x");
        join.protocols = vec![("range".to_owned(), Bytes::from_static(b"others"))];
        Request::Join(join)
    };
    let again = [&a, &b].map(|member| world.ask(anew(member)));
    let round = world.take_batch();
    assert_eq!(round.len(), 1);
    world.lose(stalled);
    for ticket in again {
        let refused = world.replies.remove(&ticket);
        assert!(
            matches!(refused, Some(Response::Joined(Err(_)))),
            "{refused:?}"
        );
    }
    let c = world.ask(Request::Join(join(None, "c")));
    world.commit(round);
    assert_eq!(world.replies.get(&c), None);
    let again = [&a, &b].map(|member| world.ask(anew(member)));
    world.settle();
    let [a, b] = again.map(|ticket| joined(&mut world, ticket));
    let c = joined(&mut world, c);
    assert_eq!((a.generation, b.generation), (c.generation, c.generation));
    assert_eq!(a.members.len(), 3);
}

pub(super) fn leave(id: &str) -> Request {
    Request::Leave(LeaveRequest {
        group: group("g"),
        members: vec![Leaving {
            member: Some(member(id)),
            instance: None,
        }],
    })
}

/// Regression: the next round started when the first removal was applied, and waited for the member
/// that the second one removed.
#[test]
fn nobody_is_waited_for_whose_removal_is_on_its_way() {
    let mut world = World::new();
    two(&mut world);
    let newcomers = ["c", "d"].map(|id| world.ask(Request::Join(join(None, id))));
    let _rejoined = ["a", "b"].map(|id| world.ask(Request::Join(join(Some(id), "x"))));
    world.settle();
    let _joined = newcomers.map(|ticket| joined(&mut world, ticket));
    world.ask(leave("b"));
    let first = world.take_batch();
    world.ask(leave("c"));
    let second = world.take_batch();
    world.commit(first);
    world.commit(second);
    let rest = ["a", "d"].map(|id| world.ask(Request::Join(join(Some(id), "x"))));
    world.settle();
    let [a, d] = rest.map(|ticket| joined(&mut world, ticket));
    assert_eq!((a.members.len(), d.generation), (2, a.generation));
}

/// Regression: the round added a member that had left. Without a session, it would have stayed
/// forever.
#[test]
fn who_leaves_while_its_round_is_on_its_way_is_no_member() {
    let mut world = World::new();
    world.ask(Request::Join(join(None, "a")));
    let b = world.ask(Request::Join(join(None, "b")));
    world.now = world.now + Duration::from_secs(5);
    world.step(|c, view| c.tick(view));
    let round = world.take_batch();
    assert_eq!(round.len(), 1);
    world.ask(leave("a"));
    world.commit(round);
    world.settle();
    let first = joined(&mut world, b);
    let again = Err(GroupError::RebalanceInProgress);
    assert_eq!(world.call(beat(&first)), Some(Response::Done(again)));
    let b = world.ask(Request::Join(join(Some("b"), "x")));
    world.settle();
    let b = joined(&mut world, b);
    assert_eq!((b.members.len(), b.leader.as_str()), (1, "b"));
}

/// A consumer's subscription of the topic `t`, as the Java client writes it, with what it owns.
fn subscription(owned: &[u8]) -> Vec<(String, Bytes)> {
    let mut metadata = b"\0\x01\0\0\0\x01\0\x01t".to_vec();
    metadata.extend_from_slice(owned);
    vec![("range".to_owned(), metadata.into())]
}

fn fixed(fresh: &str, owned: &[u8]) -> Request {
    Request::Join(JoinRequest {
        instance: Some(InstanceId::new("i").unwrap()),
        protocols: subscription(owned),
        ..join(None, fresh)
    })
}

#[test]
fn a_static_member_that_comes_back_owning_nothing_causes_no_rebalance() {
    let mut world = World::new();
    let first = world.ask(fixed("a", b"\0\0\0\x01 its partitions"));
    world.pass(Duration::from_secs(1));
    let first = joined(&mut world, first);
    world.call(sync(&first, &[("a", b"A")]));
    let second = world.ask(fixed("b", b"\0\0\0\0"));
    world.settle();
    let second = joined(&mut world, second);
    assert_eq!(second.generation, first.generation);
}

/// Regression: the round started while the static member was being replaced, and waited for its old
/// member id.
#[test]
fn a_round_waits_for_a_static_member_under_its_new_id() {
    let mut world = World::new();
    let first = world.ask(fixed("a", b""));
    world.pass(Duration::from_secs(1));
    let first = joined(&mut world, first);
    world.call(sync(&first, &[("a", b"A")]));
    let second = world.ask(fixed("b", b""));
    let replacement = world.take_batch();
    let other = world.ask(Request::Join(JoinRequest {
        protocols: subscription(b""),
        ..join(None, "c")
    }));
    world.commit(replacement);
    let second = joined(&mut world, second);
    assert_eq!(second.member, member("b"));
    world.settle();
    assert!(!world.replies.contains_key(&other), "b is to join too");
    let again = Request::Join(JoinRequest {
        instance: Some(InstanceId::new("i").unwrap()),
        protocols: subscription(b""),
        ..join(Some("b"), "x")
    });
    let again = world.ask(again);
    world.settle();
    let generation = joined(&mut world, again).generation;
    assert_eq!(joined(&mut world, other).generation, generation);
}

/// Regression: the member's session ran while it waited for the leader, and expired just after the
/// response.
#[test]
fn a_member_has_a_whole_session_from_when_it_hears_of_its_assignment() {
    let mut world = World::new();
    let joins = ["a", "b"].map(|id| world.ask(Request::Join(join(None, id))));
    world.pass(Duration::from_secs(1));
    let [a, b] = joins.map(|ticket| joined(&mut world, ticket));
    let waits = world.ask(sync(&b, &[]));
    for _ in 0..2 {
        world.pass(Duration::from_millis(4_900));
        world.call(beat(&a));
    }
    world.call(sync(&a, &[("a", b"A"), ("b", b"B")]));
    assert_eq!(synced(world.replies.remove(&waits)), "B");
    world.pass(Duration::from_secs(5));
    assert_eq!(world.call(beat(&b)), Some(Response::Done(Ok(()))));
}

/// Regression: each new member that returned with its id slightly late cost all others another
/// round.
#[test]
fn a_round_waits_a_moment_for_whom_was_handed_an_id() {
    let mut world = World::new();
    two(&mut world);
    let newcomer = |id| JoinRequest {
        knows_member_id_required: true,
        ..join(id, "c")
    };
    let first = world.ask(Request::Join(join(Some("a"), "x")));
    world.call(Request::Join(newcomer(None)));
    let second = world.ask(Request::Join(join(Some("b"), "x")));
    world.settle();
    assert!(!world.replies.contains_key(&first));
    let third = world.ask(Request::Join(newcomer(Some("c"))));
    world.settle();
    let first = joined(&mut world, first);
    assert_eq!(first.members.len(), 3);
    for other in [second, third] {
        assert_eq!(joined(&mut world, other).generation, first.generation);
    }
    world.call(sync(&first, &[]));
    // A member that never returns delays the round by a second.
    world.call(Request::Join(JoinRequest {
        fresh_id: member("d"),
        ..newcomer(None)
    }));
    let again = ["a", "b", "c"].map(|id| world.ask(Request::Join(join(Some(id), "x"))));
    world.settle();
    assert!(!world.replies.contains_key(&again[0]));
    world.pass(Duration::from_secs(1));
    assert_eq!(joined(&mut world, again[0]).members.len(), 3);
}

/// Regression: all members were removed, and their partitions were assigned without their
/// knowledge.
#[test]
fn static_members_that_are_away_keep_their_place_when_nobody_rejoins() {
    let mut world = World::new();
    let fixed = |id, fresh: &str, instance: &str| {
        Request::Join(JoinRequest {
            instance: Some(InstanceId::new(instance).unwrap()),
            session_timeout_ms: 60_000,
            ..join(id, fresh)
        })
    };
    let joins = ["a", "b", "c"].map(|id| world.ask(fixed(None, id, &format!("i-{id}"))));
    world.pass(Duration::from_secs(1));
    let [a, b, _] = joins.map(|ticket| joined(&mut world, ticket));
    world.call(sync(&a, &[("a", b"A"), ("b", b"B"), ("c", b"C")]));
    world.call(leave("a"));
    world.pass(Duration::from_secs(25));
    let members = |world: &World| world.state().group(&group("g")).unwrap().member_count();
    assert_eq!(members(&world), 2);
    // The partitions of `a` have no owner, so the first member to return starts a new round.
    let rejoin = Err(GroupError::RebalanceInProgress);
    assert_eq!(world.call(beat(&b)), Some(Response::Done(rejoin)));
    let b = world.ask(fixed(Some("b"), "x", "i-b"));
    world.pass(Duration::from_secs(20));
    assert_eq!(joined(&mut world, b).members.len(), 2);
}

/// Regression: some issued member id was always pending, so the round never ended.
#[test]
fn a_round_does_not_wait_for_one_fresh_id_after_the_other() {
    let mut world = World::new();
    two(&mut world);
    let newcomer = |n: u32| {
        Request::Join(JoinRequest {
            knows_member_id_required: true,
            ..join(None, &format!("c{n}"))
        })
    };
    world.call(newcomer(0));
    let again = ["a", "b"].map(|id| world.ask(Request::Join(join(Some(id), "x"))));
    for n in 1..=3 {
        world.call(newcomer(n));
        world.pass(Duration::from_millis(400));
    }
    assert_eq!(joined(&mut world, again[0]).members.len(), 2);
}

/// Regression: no leader was left, and the member waited for its assignment forever.
#[test]
fn a_static_member_that_comes_back_to_a_group_without_leader_begins_a_round() {
    let mut world = World::new();
    let fixed = |id| {
        Request::Join(JoinRequest {
            instance: Some(InstanceId::new("i-b").unwrap()),
            session_timeout_ms: 60_000,
            ..join(id, "b")
        })
    };
    let a = world.ask(Request::Join(join(None, "a")));
    let b = world.ask(fixed(None));
    world.pass(Duration::from_secs(1));
    assert_eq!(joined(&mut world, a).leader, "a");
    let first = joined(&mut world, b);
    world.call(leave("a"));
    world.pass(Duration::from_secs(25));
    let b = world.ask(fixed(Some("b")));
    world.settle();
    let b = joined(&mut world, b);
    assert!(b.generation > first.generation);
    assert_eq!(b.leader, "b");
    assert_eq!(synced(world.call(sync(&b, &[("b", b"B")]))), "B");
}
