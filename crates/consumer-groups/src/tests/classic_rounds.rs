//! Which members enter a round of the classic protocol, when it ends, and what each response
//! contains.

use std::time::Duration;

use bytes::Bytes;

use super::classic::{beat, join, joined, leave, sync, synced, two};
use super::classic_rejoin::{of_client, round};
use super::limits::refused;
use super::state::removal;
use super::world::{World, group, member};
use crate::{
    ClassicHeartbeat, GroupError, GroupPhase, InstanceId, JoinRequest, Joined, LeaveRequest,
    Leaving, OpResult, Request, Response, SubscribedTopics,
};

fn of_instance(fresh: &str) -> JoinRequest {
    JoinRequest {
        instance: InstanceId::new("i").ok(),
        ..join(None, fresh)
    }
}

/// Joins a round that does not wait for other members.
fn enter(world: &mut World, request: JoinRequest) -> Joined {
    let ticket = world.ask(Request::Join(request));
    world.pass(Duration::from_millis(300));
    joined(world, ticket)
}

fn left(outcome: OpResult) -> Option<Response> {
    Some(Response::Left(Ok(vec![outcome])))
}

#[test]
fn a_group_is_for_one_purpose_while_anybody_is_in_it_or_joins() {
    let mut world = World::new();
    let worker = || JoinRequest {
        protocol_type: "connect".to_owned(),
        ..join(None, "w")
    };
    world.ask(Request::Join(join(None, "a")));
    assert_eq!(
        refused(&mut world, worker()),
        GroupError::InconsistentProtocol
    );
    assert_eq!(world.call(leave("a")), left(Ok(())));
    assert_eq!(world.proposals, 0, "it never was in the state");
    assert_eq!(enter(&mut world, worker()).protocol_type, "connect");
    world.call(leave("w"));
    assert!(SubscribedTopics::of(&world.group()).is_some());
    assert_eq!(enter(&mut world, join(None, "b")).protocol_type, "consumer");
}

#[test]
fn the_last_member_leaves_an_empty_group_of_the_next_generation_and_no_round() {
    let mut world = World::new();
    let a = enter(&mut world, join(None, "a"));
    assert_eq!(world.group().phase(), GroupPhase::CompletingRebalance);
    let proposals = world.proposals;
    world.call(leave("a"));
    assert_eq!(world.group().phase(), GroupPhase::Empty);
    assert_eq!(Some(world.group().epoch()), a.generation.next());
    assert_eq!(world.proposals, proposals + 1);
}

#[test]
fn the_first_round_is_extended_by_new_members_but_not_by_repeated_joins() {
    let mut world = World::new();
    world.ask(Request::Join(join(None, "a")));
    world.pass(Duration::from_millis(200));
    let b = world.ask(Request::Join(join(None, "b")));
    world.pass(Duration::from_millis(299));
    assert!(world.replies.is_empty());
    world.ask(Request::Join(join(Some("a"), "a")));
    world.pass(Duration::from_millis(1));
    joined(&mut world, b);
}

#[test]
fn a_round_has_only_the_latest_id_of_a_static_member() {
    let mut world = World::new();
    let first = world.ask(Request::Join(of_instance("s1")));
    assert_eq!(enter(&mut world, of_instance("s2")).members.len(), 1);
    assert_eq!(
        world.replies[&first],
        Response::Joined(Err(GroupError::FencedInstance))
    );
    // Nor does the round wait for a process that has become a member.
    assert_eq!(enter(&mut world, of_instance("s3")).members.len(), 1);
}

#[test]
fn a_leader_that_missed_its_answer_is_given_the_subscriptions_again_and_assigns() {
    let mut world = World::new();
    let request = |id| JoinRequest {
        knows_skip_assignment: true,
        ..join(id, "a")
    };
    let first = enter(&mut world, request(None));
    assert_eq!(first.members, [(member("a"), None, Bytes::from("topics"))]);
    assert_eq!(world.group().classic().unwrap().protocol(), "range");
    assert!(!first.skip_assignment);
    assert_eq!(enter(&mut world, request(Some("a"))), first);
}

/// KIP-814. An older client is told that another member is the leader.
#[test]
fn a_static_leader_that_comes_back_does_not_assign() {
    for (knows, leader) in [(true, "s2"), (false, "s1")] {
        let mut world = World::new();
        let first = world.ask(Request::Join(of_instance("s1")));
        round(&mut world, &[first]);
        let back = JoinRequest {
            knows_skip_assignment: knows,
            ..of_instance("s2")
        };
        let back = enter(&mut world, back);
        assert_eq!(
            (back.leader.as_str(), back.skip_assignment),
            (leader, knows)
        );
    }
}

#[test]
fn only_the_member_that_has_an_instance_beats_and_leaves_in_its_name() {
    let mut world = World::new();
    let generation = enter(&mut world, of_instance("s")).generation;
    let instance = || InstanceId::new("i").ok();
    let beats = || {
        Request::ClassicHeartbeat(ClassicHeartbeat {
            group: group("g"),
            member: member("old"),
            instance: instance(),
            generation,
        })
    };
    let leaves = |id| {
        Request::Leave(LeaveRequest {
            group: group("g"),
            members: vec![Leaving {
                member: Some(member(id)),
                instance: instance(),
            }],
        })
    };
    let fenced = Err(GroupError::FencedInstance);
    assert_eq!(world.call(beats()), Some(Response::Done(fenced.clone())));
    assert_eq!(world.call(leaves("old")), left(fenced));
    assert_eq!(world.call(leaves("s")), left(Ok(())));
    assert_eq!(
        world.call(beats()),
        Some(Response::Done(Err(GroupError::UnknownMember)))
    );
}

#[test]
fn a_member_removed_before_its_round_completes_gets_an_error() {
    let mut world = World::new();
    let a = world.ask(Request::Join(join(None, "a")));
    world.jump(Duration::from_secs(1));
    let batch = world.take_batch();
    let results = world.apply(&batch);
    world.apply_ops(vec![removal("a")]);
    world.step(|c, view| c.applied(view, batch, results));
    assert_eq!(
        world.replies[&a],
        Response::Joined(Err(GroupError::UnknownMember))
    );
}

#[test]
fn an_assignment_that_is_sent_twice_is_written_once() {
    let mut world = World::new();
    let a = enter(&mut world, join(None, "a"));
    let [_, again] = [(); 2].map(|()| world.ask(sync(&a, &[("a", b"A")])));
    assert_eq!(world.coordinator.queued(), 1);
    world.settle();
    assert_eq!(synced(world.replies.remove(&again)), "A");
}

#[test]
fn who_believes_in_another_purpose_or_assignor_gets_no_assignment() {
    let mut world = World::new();
    let (a, _) = two(&mut world);
    let mut believes = |purpose: &str, assignor: &str| {
        let mut request = sync(&a, &[]);
        if let Request::Sync(sync) = &mut request {
            sync.protocol_type = Some(purpose.to_owned());
            sync.protocol = Some(assignor.to_owned());
        }
        world.call(request)
    };
    let refusal = Some(Response::Synced(Err(GroupError::InconsistentProtocol)));
    assert_eq!(believes("connect", "range"), refusal);
    assert_eq!(believes("consumer", "sticky"), refusal);
    assert_eq!(synced(believes("consumer", "range")), "A");
}

#[test]
fn a_new_coordinator_waits_a_rebalance_timeout_for_the_assignment() {
    let mut world = World::new();
    let a = enter(&mut world, join(None, "a"));
    world.fail_over();
    for _ in 0..3 {
        assert_eq!(world.call(beat(&a)), Some(Response::Done(Ok(()))));
        world.jump(Duration::from_secs(7));
        world.settle();
    }
    assert_eq!(world.group().member_count(), 0);
}

#[test]
fn a_new_coordinator_begins_the_round_that_a_removal_calls_for() {
    for gone in ["a", "b"] {
        let mut world = World::new();
        two(&mut world);
        world.apply_ops(vec![removal(gone)]);
        world.fail_over();
        assert_eq!(
            world.coordinator.phase(&world.group()),
            GroupPhase::PreparingRebalance
        );
    }
}

#[test]
fn an_id_that_was_handed_out_lasts_for_a_session() {
    let mut world = World::new();
    for id in ["early", "late"] {
        let asks = JoinRequest {
            knows_member_id_required: true,
            ..join(None, id)
        };
        refused(&mut world, asks);
        world.pass(Duration::from_secs(5));
    }
    assert_eq!(
        refused(&mut world, join(Some("early"), "x")),
        GroupError::UnknownMember
    );
    enter(&mut world, join(Some("late"), "x"));
}

#[test]
fn a_client_waits_a_second_after_its_third_leave_unless_very_many_went_at_once() {
    for (members, after_ms, waits) in [(16, 999, true), (16, 1_000, false), (17, 0, false)] {
        let mut world = World::new();
        enter(&mut world, join(None, "a"));
        let ids = || (0..members).map(|n| member(&format!("m{n}")));
        for _ in 0..3 {
            for fresh_id in ids() {
                world.ask(Request::Join(JoinRequest {
                    fresh_id,
                    ..of_client(None, "flaps")
                }));
            }
            enter(&mut world, join(Some("a"), "a"));
            let members = ids().map(|id| Leaving {
                member: Some(id),
                instance: None,
            });
            world.call(Request::Leave(LeaveRequest {
                group: group("g"),
                members: members.collect(),
            }));
        }
        world.pass(Duration::from_millis(after_ms));
        let later = waits.then_some(Response::Joined(Err(GroupError::LoadInProgress)));
        assert_eq!(world.call(Request::Join(of_client(None, "flaps"))), later);
    }
}
