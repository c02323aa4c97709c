//! A request that exceeds a limit gets an error that names it, and changes nothing.

use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::PartitionId;

use super::fencing::fixed;
use super::rules::{beat, call};
use super::world::{World, commit_op, group, member, to_commit};
use crate::{
    AssignError, Batch, Committer, Epoch, GroupError, GroupId, Heartbeat, InstanceId, JoinRequest,
    MAX_GROUP_ID_BYTES, MAX_GROUP_MEMBERS, MAX_ID_BYTES, MAX_OFFSET_METADATA_BYTES, MAX_QUEUED_OPS,
    MemberId, OffsetToCommit, Op, Request, Response,
};

pub(super) fn join(id: &str) -> JoinRequest {
    JoinRequest {
        group: group("c"),
        ..super::classic::join(None, id)
    }
}

pub(super) fn refused(world: &mut World, request: JoinRequest) -> GroupError {
    match world.call(Request::Join(request)) {
        Some(Response::Joined(Err(error))) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn ids_are_as_long_as_they_may_be_and_no_longer() {
    for (length, fits) in [
        (0, false),
        (1, true),
        (MAX_GROUP_ID_BYTES, true),
        (MAX_GROUP_ID_BYTES + 1, false),
    ] {
        assert_eq!(GroupId::new("g".repeat(length)).is_ok(), fits, "{length}");
    }
    let long = "m".repeat(MAX_ID_BYTES + 1);
    let too_long = |what| AssignError::IdTooLong {
        what,
        length: long.len(),
        max: MAX_ID_BYTES,
    };
    assert_eq!(MemberId::new(&long), Err(too_long("member id")));
    assert_eq!(InstanceId::new(&long), Err(too_long("instance id")));
    assert!(MemberId::new(&long[1..]).is_ok());
}

#[test]
fn a_group_takes_ten_thousand_members_of_the_consumer_protocol() {
    let mut world = World::new();
    world.topics.put("t", 1);
    for n in 0..=MAX_GROUP_MEMBERS {
        let ticket = world.ask(Request::Heartbeat(Box::new(beat(
            &format!("m{n}"),
            Epoch::JOIN,
            &[],
        ))));
        if n % 1_000 == 0 {
            let batch = world.take_batch();
            world.commit(batch);
        }
        if n == MAX_GROUP_MEMBERS {
            world.settle();
            let full = GroupError::GroupMaxSize(MAX_GROUP_MEMBERS);
            assert_eq!(
                world.replies.remove(&ticket),
                Some(Response::Heartbeat(Err(full.clone())))
            );
            assert!(full.is_retriable() && full.code() == 81);
        }
    }
    let state = world.state();
    let found = state.group(&group("g")).unwrap();
    assert_eq!(found.member_count(), MAX_GROUP_MEMBERS);
}

#[test]
fn a_group_takes_ten_thousand_members_of_the_classic_protocol() {
    let mut world = World::new();
    for n in 0..MAX_GROUP_MEMBERS {
        world.ask(Request::Join(join(&format!("m{n}"))));
    }
    let full = GroupError::GroupMaxSize(MAX_GROUP_MEMBERS);
    assert_eq!(refused(&mut world, join("one-more")), full);
    world.pass(Duration::from_secs(4));
    let state = world.state();
    let found = state.group(&group("c")).unwrap();
    assert_eq!(found.member_count(), MAX_GROUP_MEMBERS);
    assert_eq!(refused(&mut world, join("one-more")), full);
}

/// Regression: rejoining members were counted twice, so a half-full group rejected new members.
#[test]
fn members_that_join_again_count_once() {
    let mut world = World::new();
    let members = MAX_GROUP_MEMBERS / 2 + 1;
    for n in 0..members {
        world.ask(Request::Join(join(&format!("m{n}"))));
    }
    world.pass(Duration::from_secs(4));
    world.ask(Request::Join(join("first")));
    for n in 1..members {
        let again = JoinRequest {
            member: Some(member(&format!("m{n}"))),
            ..join("x")
        };
        world.ask(Request::Join(again));
    }
    let second = world.ask(Request::Join(join("second")));
    world.settle();
    assert_eq!(world.replies.get(&second), None, "it waits for m0");
    // As long as its session lasts.
    world.pass(Duration::from_secs(10));
    let joined = world.replies.remove(&second);
    assert!(
        matches!(joined, Some(Response::Joined(Ok(_)))),
        "{joined:?}"
    );
}

#[test]
fn subscriptions_have_a_known_assignor_and_a_pattern_that_parses() {
    let mut world = World::new();
    world.topics.put("t", 1);
    let unknown = Heartbeat {
        assignor: Some("best".to_owned()),
        ..beat("a", Epoch::JOIN, &[])
    };
    assert_eq!(
        call(&mut world, unknown),
        Err(GroupError::UnsupportedAssignor("best".to_owned()))
    );
    for pattern in [
        "[".to_owned(),
        "a)|(b".to_owned(),
        "(a{99}){99}".to_owned(),
        "x".repeat(1_025),
    ] {
        let bad = Heartbeat {
            pattern: Some(pattern),
            ..beat("a", Epoch::JOIN, &[])
        };
        let outcome = call(&mut world, bad);
        assert!(
            matches!(outcome, Err(GroupError::InvalidRegex(_))),
            "{outcome:?}"
        );
    }
    let longest = Heartbeat {
        group: group("other"),
        pattern: Some("x".repeat(1_024)),
        ..beat("a", Epoch::JOIN, &[])
    };
    assert!(call(&mut world, longest).is_ok());
    // RE2/J accepts this, and Java clients validate their patterns with it.
    let quoted = Heartbeat {
        group: group("quoted"),
        topics: None,
        pattern: Some(r"\Qt.\E[uv]".to_owned()),
        ..beat("a", Epoch::JOIN, &[])
    };
    for name in ["t.u", "txu"] {
        world.topics.put(name, 1);
    }
    let found = call(&mut world, quoted).unwrap().assignment;
    assert_eq!(found.map(|partitions| partitions.len()), Some(1));
    let nothing = Heartbeat {
        topics: None,
        ..beat("a", Epoch::JOIN, &[])
    };
    let outcome = call(&mut world, nothing);
    assert!(matches!(outcome, Err(GroupError::InvalidRequest(_))));
    assert!(
        world.state().group(&group("g")).is_none(),
        "nothing changed"
    );
}

#[test]
fn classic_members_keep_to_the_limits_of_sessions_and_subscriptions() {
    let mut world = World::new();
    for session_timeout_ms in [5_999, 1_800_001] {
        let odd = JoinRequest {
            session_timeout_ms,
            ..join("a")
        };
        let range = GroupError::InvalidSessionTimeout {
            min_ms: 6_000,
            max_ms: 1_800_000,
        };
        assert_eq!(refused(&mut world, odd), range);
    }
    let long = JoinRequest {
        protocols: vec![("range".to_owned(), Bytes::from(vec![0; 1024 * 1024]))],
        ..join("a")
    };
    let outcome = refused(&mut world, long);
    assert!(
        matches!(outcome, GroupError::InvalidRequest(_)),
        "{outcome}"
    );
    let none = JoinRequest {
        protocols: Vec::new(),
        ..join("a")
    };
    assert_eq!(refused(&mut world, none), GroupError::InconsistentProtocol);
    assert!(
        world.state().group(&group("c")).is_none(),
        "nothing changed"
    );
}

#[test]
fn metadata_of_an_offset_is_as_long_as_it_may_be_and_no_longer() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let commit = |length: usize| {
        let offset = to_commit(partition, 1, -1, &"x".repeat(length));
        Request::Propose(commit_op(group("g"), None, Epoch::LEAVE, offset))
    };
    let too_long = GroupError::MetadataTooLarge(MAX_OFFSET_METADATA_BYTES);
    assert_eq!(
        world.call(commit(MAX_OFFSET_METADATA_BYTES + 1)),
        Some(Response::Done(Err(too_long)))
    );
    assert!(
        world.state().group(&group("g")).is_none(),
        "nothing changed"
    );
    assert_eq!(
        world.call(commit(MAX_OFFSET_METADATA_BYTES)),
        Some(Response::Done(Ok(())))
    );
}

#[test]
fn a_change_that_is_too_long_for_the_log_is_refused_before_it_gets_there() {
    let partition = PartitionId::new(rivven_core_types::TopicId::from_bytes([1; 16]), 0);
    let offset = OffsetToCommit {
        partition,
        offset: 1,
        leader_epoch: -1,
        metadata: "x".repeat(MAX_OFFSET_METADATA_BYTES).into(),
    };
    let limit = rivven_core_types::limits::MAX_COMMAND_BYTES;
    let op = Op::Commit {
        group: group("g"),
        by: Committer {
            member: None,
            instance: None,
            epoch: Epoch::LEAVE,
        },
        offsets: vec![offset; limit / MAX_OFFSET_METADATA_BYTES + 1],
    };
    let at = rivven_core_types::UnixMillis(1);
    assert!(Batch::encode_ops(at, [&op]).is_err());
}

/// The log stalls while clients keep committing. A member that sends heartbeats keeps its session.
#[test]
fn members_stay_while_too_much_waits_for_the_log() {
    let mut world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 1), 0);
    let a = call(&mut world, fixed("a", Epoch::JOIN)).unwrap();
    let commit = || {
        let offset = to_commit(partition, 1, -1, "");
        Request::Propose(commit_op(group("g"), Some(member("a")), a.epoch, offset))
    };
    for _ in 0..MAX_QUEUED_OPS {
        world.ask(commit());
    }
    let loading = GroupError::LoadInProgress;
    let full = world.ask(commit());
    assert_eq!(
        world.replies.remove(&full),
        Some(Response::Done(Err(loading.clone())))
    );
    let heartbeat = beat("a", a.epoch, &super::rules::owned(&a));
    let unchanged = world.ask(Request::Heartbeat(Box::new(heartbeat.clone())));
    let answer = world.replies.remove(&unchanged);
    assert!(
        matches!(answer, Some(Response::Heartbeat(Ok(_)))),
        "{answer:?}"
    );
    // One that changes something must wait for its turn.
    let changes = world.ask(Request::Heartbeat(Box::new(Heartbeat {
        rebalance_timeout_ms: Some(7_000),
        ..heartbeat
    })));
    assert_eq!(
        world.replies.remove(&changes),
        Some(Response::Heartbeat(Err(loading.clone())))
    );
    // Whether an instance id is free may depend on queued operations.
    let next = world.ask(Request::Heartbeat(Box::new(fixed("b", Epoch::JOIN))));
    assert_eq!(world.replies[&next], Response::Heartbeat(Err(loading)));
    for _ in 0..3 {
        world.jump(Duration::from_secs(30));
        world.ask(commit());
    }
    assert_eq!(
        world.coordinator.queued(),
        MAX_QUEUED_OPS,
        "nobody is fenced"
    );
}

#[test]
fn an_id_that_was_handed_out_is_no_place_in_a_group_that_is_full_since() {
    let mut world = World::new();
    let asks = JoinRequest {
        knows_member_id_required: true,
        ..join("late")
    };
    assert_eq!(
        refused(&mut world, asks),
        GroupError::MemberIdRequired(member("late"))
    );
    for n in 0..MAX_GROUP_MEMBERS {
        world.ask(Request::Join(join(&format!("m{n}"))));
    }
    assert_eq!(
        refused(&mut world, join("new")),
        GroupError::GroupMaxSize(MAX_GROUP_MEMBERS)
    );
    let comes = JoinRequest {
        member: Some(member("late")),
        ..join("x")
    };
    assert_eq!(
        refused(&mut world, comes),
        GroupError::GroupMaxSize(MAX_GROUP_MEMBERS)
    );
}

#[test]
fn the_member_that_makes_a_round_too_long_is_refused_and_the_others_go_on() {
    let mut world = World::new();
    let long = |id: &str| JoinRequest {
        protocols: vec![("range".to_owned(), Bytes::from(vec![0; 1_000_000]))],
        ..join(id)
    };
    let fit = ["a", "b", "c", "d"];
    let mut joins = fit.map(|id| world.ask(Request::Join(long(id))));
    for small in ["x", "y"] {
        // While a round is open, and after it.
        assert!(matches!(
            refused(&mut world, long("e")),
            GroupError::TooLarge { .. }
        ));
        world.pass(Duration::from_secs(4));
        assert!(matches!(
            refused(&mut world, long("e")),
            GroupError::TooLarge { .. }
        ));
        for ticket in joins {
            super::classic::joined(&mut world, ticket);
        }
        world.ask(Request::Join(join(small)));
        joins = fit.map(|id| {
            world.ask(Request::Join(JoinRequest {
                member: Some(member(id)),
                ..long(id)
            }))
        });
    }
}

#[test]
fn sessions_subscriptions_and_rounds_may_reach_their_limits() {
    let mut world = World::new();
    let most = 1024 * 1024 - "range".len();
    let of = |id, bytes| JoinRequest {
        session_timeout_ms: 6_000,
        protocols: vec![("range".to_owned(), Bytes::from(vec![0; bytes]))],
        ..join(id)
    };
    for id in ["a", "b", "c"] {
        assert_eq!(world.call(Request::Join(of(id, most))), None);
    }
    let GroupError::TooLarge { length, max } = refused(&mut world, of("d", most)) else {
        panic!("another error")
    };
    assert_eq!(
        world.call(Request::Join(of("d", most - (length - max)))),
        None
    );
}

#[test]
fn no_more_joins_wait_behind_a_round_than_a_group_has_members() {
    let mut world = World::new();
    world.ask(Request::Join(join("a")));
    world.jump(Duration::from_secs(1));
    for _ in 0..MAX_GROUP_MEMBERS {
        world.ask(Request::Join(join("b")));
    }
    assert!(world.replies.is_empty());
    let last = world.ask(Request::Join(join("b")));
    let full = GroupError::GroupMaxSize(MAX_GROUP_MEMBERS);
    assert_eq!(world.replies[&last], Response::Joined(Err(full)));
}

#[test]
fn only_so_many_ids_are_handed_out_that_nobody_uses() {
    let mut world = World::new();
    let refusal = |n| {
        let asks = JoinRequest {
            knows_member_id_required: true,
            ..join(&format!("m{n}"))
        };
        refused(&mut world, asks)
    };
    let first = (0..=20_000)
        .map(refusal)
        .position(|e| e == GroupError::GroupMaxSize(20_000));
    assert_eq!(first, Some(20_000));
}
