//! Clients of the classic protocol that come back, come and go, or meet the other protocol.

use std::time::Duration;

use bytes::Bytes;

use super::classic::{beat, join, joined, leave, sync, synced, two};
use super::world::World;
use super::{rules, world};
use crate::{
    ClientInfo, Epoch, GroupError, InstanceId, JoinRequest, Joined, Request, Response, Ticket,
};

/// Returns the join request of a member with this client name.
pub(super) fn of_client(id: Option<&str>, name: &str) -> JoinRequest {
    JoinRequest {
        client: ClientInfo {
            id: name.to_owned(),
            host: "10.0.0.1".to_owned(),
        },
        ..join(id, name)
    }
}

/// Runs a round of these members, with the first as leader.
pub(super) fn round(world: &mut World, joins: &[Ticket]) -> Vec<Joined> {
    world.pass(Duration::from_millis(400));
    let all: Vec<Joined> = joins.iter().map(|join| joined(world, *join)).collect();
    let leads = |j: &&Joined| j.leader == j.member.as_str();
    let leader = all.iter().find(leads).unwrap();
    synced(world.call(sync(leader, &[])));
    all
}

/// Each join and each leave forces all other members to stop consuming and rejoin.
#[test]
fn a_client_that_comes_and_goes_has_to_wait_and_disturbs_nobody() {
    let mut world = World::new();
    let a = world.ask(Request::Join(of_client(None, "a")));
    round(&mut world, &[a]);
    let rejoin = |world: &mut World| world.ask(Request::Join(of_client(Some("a"), "a")));
    for life in 0..3 {
        let comes = world.ask(Request::Join(of_client(None, "flaps")));
        let a = rejoin(&mut world);
        assert_eq!(round(&mut world, &[a, comes]).len(), 2, "life {life}");
        world.call(leave("flaps"));
        let a = rejoin(&mut world);
        round(&mut world, &[a]);
    }
    let generation = world.state().group(&world::group("g")).unwrap().epoch;
    let later = Some(Response::Joined(Err(GroupError::LoadInProgress)));
    assert_eq!(world.call(Request::Join(of_client(None, "flaps"))), later);
    let state = world.state();
    assert_eq!(state.group(&world::group("g")).unwrap().epoch, generation);
    // Another client is admitted at once, and the flapping one after a while.
    let other = world.ask(Request::Join(of_client(None, "b")));
    let a = rejoin(&mut world);
    round(&mut world, &[a, other]);
    world.pass(Duration::from_secs(2));
    let comes = world.ask(Request::Join(of_client(None, "flaps")));
    let others = ["a", "b"].map(|id| world.ask(Request::Join(of_client(Some(id), id))));
    assert_eq!(round(&mut world, &[others[0], others[1], comes]).len(), 3);
}

/// KAFKA-7196: the timer of a member that had left went on, and when it ended the others had to join again.
#[test]
fn a_member_that_has_left_causes_no_further_round_when_its_session_would_end() {
    let mut world = World::new();
    two(&mut world);
    world.call(leave("b"));
    let a = world.ask(Request::Join(join(Some("a"), "a")));
    let a = round(&mut world, &[a]).remove(0);
    for _ in 0..5 {
        world.pass(Duration::from_secs(4));
        assert_eq!(world.call(beat(&a)), Some(Response::Done(Ok(()))));
    }
}

/// Only the leader's assignment counts: the other members now own this member's partitions.
#[test]
fn a_static_member_that_missed_a_round_gets_only_what_the_leader_gives_it() {
    let mut world = World::new();
    let fixed = |id| {
        Request::Join(JoinRequest {
            instance: Some(InstanceId::new("i").unwrap()),
            session_timeout_ms: 60_000,
            ..join(id, "s")
        })
    };
    let a = world.ask(Request::Join(join(None, "a")));
    let s = world.ask(fixed(None));
    world.pass(Duration::from_secs(1));
    let (a, s) = (joined(&mut world, a), joined(&mut world, s));
    synced(world.call(sync(&a, &[("a", b"A"), ("s", b"S")])));
    assert_eq!(synced(world.call(sync(&s, &[]))), "S");
    // A third one comes, and the static member does not take part.
    let b = world.ask(Request::Join(join(None, "b")));
    let a = world.ask(Request::Join(join(Some("a"), "a")));
    for _ in 0..21 {
        world.pass(Duration::from_secs(1));
    }
    let (a, _) = (joined(&mut world, a), joined(&mut world, b));
    synced(world.call(sync(&a, &[("a", b"A"), ("b", b"S")])));
    let s = world.ask(fixed(Some("s")));
    world.settle();
    let s = joined(&mut world, s);
    assert_eq!(synced(world.call(sync(&s, &[]))), Bytes::new());
}

/// Kafka's own error codes, 69 and 23, are fatal to clients, so a rolling restart could not change
/// the protocol.
#[test]
fn who_speaks_the_other_protocol_joins_once_those_of_the_first_have_left() {
    let mut world = World::new();
    world.topics.put("t", 2);
    two(&mut world);
    let newer = || rules::beat("n", Epoch::JOIN, &[]);
    let refused = rules::call(&mut world, newer()).unwrap_err();
    assert_eq!(refused, GroupError::OtherProtocol(world::group("g")));
    assert_eq!((refused.code(), refused.is_retriable()), (14, true));
    world.call(leave("a"));
    assert!(rules::call(&mut world, newer()).is_err());
    world.call(leave("b"));
    assert!(rules::call(&mut world, newer()).is_ok());
    // And back.
    let older = || Request::Join(join(None, "o"));
    let refused = Response::Joined(Err(refused));
    assert_eq!(world.call(older()), Some(refused));
    let other_kind = JoinRequest {
        protocol_type: "connect".to_owned(),
        ..join(None, "o")
    };
    let never = Response::Joined(Err(GroupError::InconsistentProtocol));
    assert_eq!(world.call(Request::Join(other_kind)), Some(never));
    rules::call(&mut world, rules::beat("n", Epoch::LEAVE, &[])).unwrap();
    let back = world.ask(older());
    world.pass(Duration::from_secs(1));
    let back = joined(&mut world, back);
    synced(world.call(sync(&back, &[])));
    assert_eq!(world.call(beat(&back)), Some(Response::Done(Ok(()))));
}

/// Under KIP-429 a member rejoins after it has revoked. After a restart it has nothing to revoke.
#[test]
fn a_static_member_that_dies_while_it_revokes_comes_back_to_a_round() {
    // Version 1, topic "t", no user data, and what is owned of "t".
    const OWNS_NOTHING: &[u8] = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\0";
    const OWNS_0_AND_1: &[u8] =
        b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x01";
    const KEEPS_0: &[u8] = b"\0\x01\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0\xff\xff\xff\xff";
    const KEEPS_BOTH: &[u8] =
        b"\0\x01\0\0\0\x01\0\x01t\0\0\0\x02\0\0\0\0\0\0\0\x01\xff\xff\xff\xff";
    let life = |id, version, subscription: &[u8]| {
        let mut subscription = subscription.to_vec();
        subscription[1] = version;
        Request::Join(JoinRequest {
            instance: Some(InstanceId::new("i").unwrap()),
            protocols: vec![("range".to_owned(), subscription.into())],
            ..join(None, id)
        })
    };
    for (version, assignment, told) in [
        (1, KEEPS_BOTH, Ok(())),
        (1, KEEPS_0, Err(GroupError::RebalanceInProgress)),
        (3, KEEPS_0, Err(GroupError::RebalanceInProgress)),
    ] {
        let mut world = World::new();
        let a = world.ask(Request::Join(join(None, "a")));
        let s = world.ask(life("s", version, OWNS_0_AND_1));
        world.pass(Duration::from_secs(1));
        let (a, s) = (joined(&mut world, a), joined(&mut world, s));
        synced(world.call(sync(&a, &[("s", assignment)])));
        synced(world.call(sync(&s, &[])));
        world.call(life("s2", version, OWNS_NOTHING));
        assert_eq!(world.call(beat(&a)), Some(Response::Done(told)));
    }
}
