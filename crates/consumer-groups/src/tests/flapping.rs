//! A client that joins and leaves repeatedly has to wait, and other members do not.

use std::time::Duration;

use rivven_core_types::TopicName;

use super::heartbeats::ask;
use super::rules::{beat, call, owned};
use super::world::{World, group, member};
use crate::{ClientInfo, Epoch, GroupError, GroupPhase, Heartbeat, InstanceId, Op, Request};

/// How often the client has left.
const RESTARTS: u32 = 6;

/// Returns a heartbeat of a flapping client, which has a new member id after each restart.
fn of_client(name: &str, restart: u32, epoch: Epoch) -> Heartbeat {
    Heartbeat {
        instance: Some(InstanceId::new(name).unwrap()),
        ..beat(&format!("{name}{restart}"), epoch, &[])
    }
}

fn flapping(restart: u32, epoch: Epoch) -> Heartbeat {
    of_client("f", restart, epoch)
}

/// A client joins and leaves repeatedly, while members `a` and `b` stay.
fn flap(world: &mut World, name: &str, restarts: u32) {
    for restart in 0..restarts {
        let joined = call(world, of_client(name, restart, Epoch::JOIN)).unwrap();
        assert!(joined.epoch.get() > 0);
        settle(world, &["a", "b"]);
        call(world, of_client(name, restart, Epoch::LEAVE)).unwrap();
        settle(world, &["a", "b"]);
    }
}

/// Members `a` and `b`, and a client that has left so often that it waits for eight seconds.
fn flapped(world: &mut World) {
    world.topics.put("t", 6);
    call(world, beat("a", Epoch::JOIN, &[])).unwrap();
    call(world, beat("b", Epoch::JOIN, &[])).unwrap();
    flap(world, "f", RESTARTS);
}

fn known(world: &World, id: &str) -> (Epoch, usize) {
    let state = world.state();
    let consumer = state.group(&group("g")).unwrap().consumer().unwrap();
    let m = consumer.member(&member(id)).unwrap();
    (m.epoch, m.assigned.len())
}

/// The members follow their assignments for a few rounds.
fn settle(world: &mut World, ids: &[&str]) {
    for _ in 0..4 {
        for id in ids {
            let state = world.state();
            let found = state.group(&group("g")).and_then(|g| g.consumer());
            let m = found.and_then(|c| c.member(&member(id))).unwrap();
            call(world, beat(id, m.epoch, m.assigned.as_slice())).unwrap();
        }
    }
}

#[test]
fn a_dead_members_partitions_do_not_wait_for_a_client_that_flaps() {
    let mut world = World::new();
    flapped(&mut world);
    let before = world.now;
    // The client rejoins and gets a response at once, but no partitions yet.
    let joined = call(&mut world, flapping(RESTARTS, Epoch::JOIN)).unwrap();
    assert!(joined.epoch.get() > 0 && owned(&joined).is_empty());
    settle(&mut world, &["a", "b"]);
    assert_eq!(
        [known(&world, "a").1, known(&world, "b").1],
        [3, 3],
        "nothing was taken from anybody"
    );
    // A member dies. Its partitions go to the other member while the client still waits.
    let (epoch, _) = known(&world, "a");
    call(&mut world, beat("a", epoch, &[])).unwrap();
    let leave = Heartbeat {
        owned: None,
        ..beat("a", Epoch::LEAVE, &[])
    };
    call(&mut world, leave).unwrap();
    settle(&mut world, &["b"]);
    assert_eq!(known(&world, "b").1, 6);
    assert!(world.now.since(before) < Duration::from_secs(5));
    let last = format!("f{RESTARTS}");
    assert_eq!(known(&world, &last).1, 0);
    // In the end it gets its share.
    for _ in 0..40 {
        world.pass(Duration::from_millis(500));
        settle(&mut world, &["b", &last]);
    }
    assert_eq!([known(&world, "b").1, known(&world, &last).1], [3, 3]);
    let state = world.state();
    let found = state.group(&group("g")).unwrap();
    assert_eq!(found.phase(), GroupPhase::Stable);
}

#[test]
fn a_client_that_flaps_is_not_kept_waiting_where_nobody_else_reads() {
    let mut world = World::new();
    world.topics.put("t", 6);
    for restart in 0..5 {
        let joined = call(&mut world, flapping(restart, Epoch::JOIN)).unwrap();
        assert_eq!(owned(&joined).len(), 6, "life {restart}");
        call(&mut world, flapping(restart, Epoch::LEAVE)).unwrap();
    }
}

/// Services that share a group's name read different topics.
#[test]
fn a_client_that_flaps_gets_at_once_what_nobody_else_wants() {
    let mut world = World::new();
    world.topics.put("t", 2);
    world.topics.put("u", 3);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    for restart in 0..5 {
        let joins = Heartbeat {
            topics: Some(vec![TopicName::new("u").unwrap()]),
            ..flapping(restart, Epoch::JOIN)
        };
        let joined = call(&mut world, joins).unwrap();
        assert_eq!(owned(&joined).len(), 3, "life {restart}");
        call(&mut world, flapping(restart, Epoch::LEAVE)).unwrap();
    }
}

#[test]
fn of_two_clients_that_flap_neither_waits_for_the_other() {
    let mut world = World::new();
    flapped(&mut world);
    flap(&mut world, "f", RESTARTS);
    // Half a minute for the one, two seconds for the other.
    flap(&mut world, "o", 4);
    for client in ["f", "o"] {
        let joined = call(&mut world, of_client(client, RESTARTS, Epoch::JOIN)).unwrap();
        assert_eq!(owned(&joined), []);
    }
    let (f, o) = (format!("f{RESTARTS}"), format!("o{RESTARTS}"));
    settle(&mut world, &["a", "b", &f, &o]);
    settle(&mut world, &["a", "b", &f, &o]);
    assert_eq!([&f, &o].map(|id| known(&world, id).1), [0, 2]);
}

#[test]
fn a_member_keeps_its_static_id() {
    let mut world = World::new();
    world.topics.put("t", 2);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    let away = Heartbeat {
        owned: None,
        ..flapping(0, Epoch::LEAVE_STATIC)
    };
    call(&mut world, flapping(0, Epoch::JOIN)).unwrap();
    call(&mut world, away).unwrap();
    let takes = Heartbeat {
        instance: flapping(0, Epoch::JOIN).instance,
        ..beat("a", Epoch::JOIN, &[])
    };
    let refused = call(&mut world, takes).unwrap_err();
    assert!(
        matches!(refused, GroupError::InvalidRequest(_)),
        "{refused}"
    );
}

#[test]
fn members_of_one_client_id_that_are_restarted_one_after_another_are_not_one_that_flaps() {
    let mut world = World::new();
    world.topics.put("t", 8);
    let ids = ["a", "b", "c", "d"];
    for id in ids {
        call(&mut world, beat(id, Epoch::JOIN, &[])).unwrap();
        world.pass(Duration::from_millis(500));
    }
    settle(&mut world, &ids);
    for (at, id) in ids.iter().enumerate() {
        call(&mut world, beat(id, Epoch::LEAVE, &[])).unwrap();
        let again = format!("{id}-again");
        call(&mut world, beat(&again, Epoch::JOIN, &[])).unwrap();
        let present: Vec<String> = ids
            .iter()
            .enumerate()
            .map(|(n, id)| {
                if n <= at {
                    format!("{id}-again")
                } else {
                    (*id).to_owned()
                }
            })
            .collect();
        let present: Vec<&str> = present.iter().map(String::as_str).collect();
        settle(&mut world, &present);
        assert_eq!(known(&world, &again).1, 2);
    }
}

#[test]
fn a_static_member_that_leaves_for_a_while_again_and_again_disturbs_nobody() {
    let mut world = World::new();
    world.topics.put("t", 6);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    call(&mut world, flapping(0, Epoch::JOIN)).unwrap();
    settle(&mut world, &["a", "f0"]);
    for restart in 0..6 {
        call(&mut world, flapping(restart, Epoch::LEAVE_STATIC)).unwrap();
        let back = call(&mut world, flapping(restart + 1, Epoch::JOIN)).unwrap();
        assert_eq!(owned(&back).len(), 3, "life {restart}");
    }
}

#[test]
fn new_partitions_do_not_wait_for_a_client_that_flaps() {
    let mut world = World::new();
    flapped(&mut world);
    let before = world.now;
    call(&mut world, flapping(RESTARTS, Epoch::JOIN)).unwrap();
    world.topics.put("t", 10);
    settle(&mut world, &["a", "b"]);
    assert_eq!([known(&world, "a").1, known(&world, "b").1], [5, 5]);
    assert!(world.now.since(before) < Duration::from_secs(5));
}

#[test]
fn a_host_whose_members_are_restarted_together_is_not_one_that_flaps() {
    for together in [true, false] {
        let mut world = World::new();
        world.topics.put("t", 10);
        let on_host = |id: &str, epoch| Heartbeat {
            client: ClientInfo {
                id: "reader".to_owned(),
                host: "10.0.0.1".to_owned(),
            },
            ..beat(id, epoch, &[])
        };
        call(&mut world, beat("other", Epoch::JOIN, &[])).unwrap();
        let ids = ["a", "b", "c", "d"];
        for id in ids {
            call(&mut world, on_host(id, Epoch::JOIN)).unwrap();
        }
        settle(&mut world, &["other", "a", "b", "c", "d"]);
        for id in ids {
            world.ask(Request::Heartbeat(Box::new(on_host(id, Epoch::LEAVE))));
            if !together {
                world.settle();
            }
        }
        world.settle();
        settle(&mut world, &["other"]);
        // The first one that is back gets its share at once.
        call(&mut world, on_host("a2", Epoch::JOIN)).unwrap();
        settle(&mut world, &["other", "a2"]);
        assert_eq!(known(&world, "a2").1, 5, "together: {together}");
    }
}

/// The client is killed each time, so it never sends a leave.
#[test]
fn a_client_that_dies_again_and_again_waits_too() {
    let mut world = World::new();
    world.topics.put("t", 6);
    call(&mut world, beat("a", Epoch::JOIN, &[])).unwrap();
    call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    for restart in 0..RESTARTS {
        let died = format!("f{restart}");
        let joined = call(&mut world, flapping(restart, Epoch::JOIN)).unwrap();
        assert!(joined.epoch.get() > 0);
        let is_there = |world: &World| {
            let state = world.state();
            let consumer = state.group(&group("g")).unwrap().consumer().unwrap();
            consumer.member(&member(&died)).is_some()
        };
        while is_there(&world) {
            world.pass(Duration::from_secs(1));
            settle(&mut world, &["a", "b"]);
        }
    }
    let joined = call(&mut world, flapping(RESTARTS, Epoch::JOIN)).unwrap();
    settle(&mut world, &["a", "b"]);
    assert!(owned(&joined).is_empty());
    assert_eq!([known(&world, "a").1, known(&world, "b").1], [3, 3]);
}

#[test]
fn a_client_that_flaps_waits_only_if_its_pattern_is_anothers_too() {
    for (pattern, waits) in [("u.*", true), ("v.*", false)] {
        let mut world = World::new();
        flapped(&mut world);
        let with = |pattern: &str, beat| Heartbeat {
            pattern: Some(pattern.to_owned()),
            ..beat
        };
        call(&mut world, with("u.*", beat("c", Epoch::JOIN, &[]))).unwrap();
        call(&mut world, with(pattern, flapping(0, Epoch::JOIN))).unwrap();
        assert_eq!(world.consumer("f0").target.is_empty(), waits, "{pattern}");
    }
}

#[test]
fn no_plan_is_written_for_the_join_of_a_client_that_waits() {
    let mut world = World::new();
    flapped(&mut world);
    ask(&mut world, flapping(0, Epoch::JOIN));
    for _ in 0..3 {
        let batch = world.take_batch();
        assert!(batch.iter().all(|p| matches!(p.op, Op::Heartbeat(_))));
        world.commit(batch);
    }
}

#[test]
fn a_second_member_of_a_client_that_waits_does_not_wait() {
    let mut world = World::new();
    world.topics.put("t", 6);
    call(&mut world, of_client("other", 0, Epoch::JOIN)).unwrap();
    for epoch in [Epoch::JOIN, Epoch::LEAVE].repeat(3) {
        call(&mut world, beat("a", epoch, &[])).unwrap();
    }
    for (id, share) in [("a", 0), ("b", 3)] {
        call(&mut world, beat(id, Epoch::JOIN, &[])).unwrap();
        assert_eq!(world.consumer(id).target.len(), share);
    }
}

#[test]
fn a_client_that_waits_does_so_no_longer_once_it_is_alone_even_if_it_wants_nothing() {
    let mut world = World::new();
    flapped(&mut world);
    let idle = Heartbeat {
        topics: Some(Vec::new()),
        ..flapping(0, Epoch::JOIN)
    };
    call(&mut world, idle).unwrap();
    for id in ["a", "b"] {
        assert_eq!(world.group().phase(), GroupPhase::Assigning);
        call(&mut world, beat(id, Epoch::LEAVE, &[])).unwrap();
    }
    settle(&mut world, &["f0"]);
    assert_eq!(world.group().phase(), GroupPhase::Stable);
}

#[test]
fn a_leave_is_remembered_for_five_minutes() {
    let mut world = World::new();
    call(&mut world, flapping(0, Epoch::JOIN)).unwrap();
    ask(&mut world, flapping(0, Epoch::LEAVE));
    world.settle();
    world.jump(Duration::from_secs(290));
    assert_eq!(world.coordinator.tracked_groups(), 1);
    world.jump(Duration::from_secs(10));
    assert_eq!(world.coordinator.tracked_groups(), 0);
}
