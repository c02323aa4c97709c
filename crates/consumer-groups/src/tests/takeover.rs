//! A coordinator that resigns, takes over again, or never learns the outcome of a proposal.

use std::time::Duration;

use rivven_core_types::PartitionId;

use super::classic::{beat as classic_beat, join, joined};
use super::golden::topic;
use super::heartbeats::{alone, ask};
use super::rules::{beat, commit};
use super::state::removal;
use super::world::World;
use crate::{Epoch, GroupError, Request, Response};

fn commit_of_a() -> Request {
    commit(Epoch::new(1), Some("a"), "", PartitionId::new(topic(1), 0))
}

fn lose(world: &mut World, request: Request) {
    world.ask(request);
    let batch = world.take_batch();
    assert_eq!(batch.len(), 1);
    world.lose(batch);
}

#[test]
fn who_steps_down_sends_all_that_wait_to_the_next() {
    let mut world = World::new();
    let requests = [
        Request::Join(join(None, "a")),
        Request::Propose(removal("b")),
    ];
    let tickets = requests.clone().map(|request| world.ask(request));
    world.step(|c, _| c.resign());
    for (ticket, request) in tickets.iter().zip(requests) {
        assert_eq!(
            world.replies[ticket],
            request.refusal(GroupError::NotCoordinator)
        );
    }
    assert_eq!(world.coordinator.next_tick(), None);
}

#[test]
fn of_an_earlier_term_a_commit_is_answered_and_a_join_is_not() {
    let mut world = alone();
    let commits = world.ask(commit_of_a());
    let joins = ask(&mut world, beat("b", Epoch::JOIN, &[]));
    let batch = world.take_batch();
    world.lead();
    world.commit(batch);
    assert_eq!(world.replies[&commits], Response::Done(Ok(())));
    assert_eq!(
        world.replies[&joins],
        Response::Heartbeat(Err(GroupError::NotCoordinator))
    );
}

#[test]
fn a_lost_round_of_an_earlier_term_does_not_end_the_present_one() {
    let mut world = World::new();
    world.ask(Request::Join(join(None, "a")));
    world.jump(Duration::from_secs(1));
    let batch = world.take_batch();
    world.lead();
    let again = world.ask(Request::Join(join(None, "a")));
    world.lose(batch);
    world.pass(Duration::from_secs(1));
    joined(&mut world, again);
}

#[test]
fn a_second_after_a_change_of_members_was_lost_the_log_is_probed() {
    for (request, probes) in [(Request::Propose(removal("a")), 1), (commit_of_a(), 0)] {
        let mut world = alone();
        lose(&mut world, request);
        world.jump(Duration::from_millis(999));
        assert_eq!(world.coordinator.queued(), 0);
        world.jump(Duration::from_millis(1));
        assert_eq!(world.coordinator.queued(), probes);
    }
}

#[test]
fn a_lost_commit_does_not_repeat_a_topic_change() {
    let mut world = alone();
    world.topics.put("t", 7);
    world.jump(Duration::from_secs(1));
    assert_eq!(world.take_batch().len(), 1);
    lose(&mut world, commit_of_a());
    world.jump(Duration::from_secs(1));
    assert_eq!(world.coordinator.queued(), 0);
}

#[test]
fn a_lost_change_has_no_assignment_awaited_of_members_that_are_joining_again() {
    let mut world = World::new();
    let a = world.ask(Request::Join(join(None, "a")));
    world.pass(Duration::from_secs(1));
    let a = joined(&mut world, a);
    // This round may take longer than a's assignment could have.
    let mut patient = join(None, "b");
    patient.rebalance_timeout_ms = 60_000;
    world.ask(Request::Join(patient));
    lose(&mut world, Request::Propose(removal("stranger")));
    for _ in 0..5 {
        world.pass(Duration::from_secs(5));
        assert_eq!(
            world.call(classic_beat(&a)),
            Some(Response::Done(Err(GroupError::RebalanceInProgress)))
        );
    }
}
