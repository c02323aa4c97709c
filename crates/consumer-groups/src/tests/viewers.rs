//! A subscription pattern matches only the topics that its member may describe.

use std::net::Ipv4Addr;
use std::time::Duration;

use rivven_core_types::{PartitionId, TopicId};

use super::rules::beat;
use super::world::{World, member};
use crate::{Epoch, Heartbeat, InstanceId, Request, Response, TopicCatalog as _, Viewer};

/// Long enough for the coordinator to notice a change and to assign again.
const A_WHILE: Duration = Duration::from_secs(1);

/// Both users may describe `open`, and only `bob` may describe `secret`.
fn world() -> World {
    let world = World::new();
    world.topics.put("open", 4);
    world.topics.put("secret", 2);
    world.topics.hide(&[("alice", "secret")]);
    world
}

fn send(world: &mut World, user: &str, beat: Heartbeat) -> Option<Response> {
    let viewer = Viewer::new(user, Ipv4Addr::LOCALHOST.into());
    world.call(Request::HeartbeatOf(Box::new(beat), viewer))
}

fn joining(id: &str) -> Heartbeat {
    Heartbeat {
        topics: Some(Vec::new()),
        pattern: Some(".*".to_owned()),
        ..beat(id, Epoch::JOIN, &[])
    }
}

fn join(world: &mut World, user: &str) {
    send(world, user, joining(user));
    world.pass(A_WHILE);
}

/// Sends a heartbeat that does not repeat the subscription.
fn confirm(world: &mut World, user: &str) {
    let known = world.consumer(user);
    let beat = Heartbeat {
        topics: None,
        pattern: None,
        ..beat(user, known.epoch, known.assigned.as_slice())
    };
    let response = send(world, user, beat);
    assert!(matches!(response, Some(Response::Heartbeat(Ok(_)))));
    world.pass(A_WHILE);
}

/// The topic of each partition in the member's target assignment.
fn target(world: &World, id: &str) -> Vec<String> {
    let name = |id: TopicId| world.topics.by_id(id).unwrap().name.to_string();
    let member = world.consumer(id);
    let partitions = member.target.iter();
    partitions.map(|p: &PartitionId| name(p.topic)).collect()
}

#[test]
fn a_pattern_assigns_a_topic_only_to_the_members_that_may_describe_it() {
    let mut world = world();
    join(&mut world, "alice");
    assert_eq!(target(&world, "alice"), ["open"; 4]);
    join(&mut world, "bob");
    assert_eq!(target(&world, "alice"), ["open"; 3]);
    assert_eq!(target(&world, "bob"), ["open", "secret", "secret"]);

    // The members swap their rights, and then both lose them.
    world.topics.hide(&[("bob", "secret")]);
    world.pass(A_WHILE);
    assert_eq!(target(&world, "alice"), ["open", "secret", "secret"]);
    world.topics.hide(&[("alice", "secret"), ("bob", "secret")]);
    world.pass(A_WHILE);
    assert_eq!(target(&world, "alice"), ["open"; 2]);

    // A change to a topic that no member sees causes no rebalance.
    let epoch = world.group().epoch();
    world.topics.put("secret", 8);
    world.pass(A_WHILE);
    assert_eq!(world.group().epoch(), epoch);
}

#[test]
fn a_failover_neither_reveals_a_topic_nor_rebalances() {
    let mut world = world();
    join(&mut world, "alice");
    join(&mut world, "bob");
    let epoch = world.group().epoch();
    world.fail_over();
    world.pass(A_WHILE);
    for user in ["bob", "alice"] {
        confirm(&mut world, user);
        assert_eq!(world.group().epoch(), epoch);
    }

    // Bob leaves, and a topic appears, before the new coordinator knows who alice is.
    world.fail_over();
    world.topics.put("new", 1);
    send(&mut world, "bob", beat("bob", Epoch::LEAVE, &[]));
    world.pass(A_WHILE);
    assert_eq!(target(&world, "alice"), ["open"; 4]);
    confirm(&mut world, "alice");
    assert_eq!(
        target(&world, "alice"),
        ["new", "open", "open", "open", "open"]
    );
}

#[test]
fn a_static_member_does_not_keep_the_topics_of_a_predecessor_with_more_rights() {
    let mut world = world();
    let instance = Some(InstanceId::new("i").unwrap());
    let fixed = |beat| Heartbeat {
        instance: instance.clone(),
        ..beat
    };
    send(&mut world, "bob", fixed(joining("bob")));
    assert_eq!(target(&world, "bob").len(), 6);
    world.pass(A_WHILE);
    let leave = beat("bob", Epoch::LEAVE_STATIC, &[]);
    send(&mut world, "bob", fixed(leave));
    send(&mut world, "alice", fixed(joining("alice")));
    world.pass(A_WHILE);
    let group = world.group();
    assert!(group.consumer().unwrap().member(&member("bob")).is_none());
    assert_eq!(target(&world, "alice"), ["open"; 4]);
}
