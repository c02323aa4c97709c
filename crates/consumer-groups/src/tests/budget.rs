//! The byte limit on the state of all groups.

use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{PartitionId, TopicId};

use super::limits::{join, refused};
use super::migration::done;
use super::rules::{beat, call};
use super::world::{World, commit_op, group, to_commit};
use crate::{Epoch, GroupError, Heartbeat, JoinRequest, Op, Request, Response};

const LIMIT: usize = 100_000;
const FULL: GroupError = GroupError::StateFull(LIMIT);

fn world() -> (World, TopicId) {
    let mut world = World::new();
    world.coordinator.set_max_state_bytes(LIMIT);
    let topic = world.topics.put("t", 4);
    (world, topic)
}

fn commit(name: &str, partition: PartitionId, metadata_bytes: usize) -> Request {
    let offset = to_commit(partition, 1, 0, &"m".repeat(metadata_bytes));
    Request::Propose(commit_op(group(name), None, Epoch::new(-1), offset))
}

/// Commits under new group names until nothing more is admitted.
fn fill(world: &mut World, partition: PartitionId) {
    for size in [4_000, 0] {
        let mut results =
            (0..100).map(|n| done(world, commit(&format!("{size}-{n}"), partition, size)));
        assert_eq!(results.find_map(Result::err), Some(FULL));
    }
}

#[test]
fn at_the_limit_offsets_are_overwritten_and_deleted_but_not_added() {
    let (mut world, topic) = world();
    let (first, second) = (PartitionId::new(topic, 0), PartitionId::new(topic, 1));
    fill(&mut world, first);
    let size = world.state().size_bytes();
    assert!((LIMIT * 3 / 4..=LIMIT).contains(&size), "{size}");
    world.fail_over_to_snapshot();
    world.coordinator.set_max_state_bytes(LIMIT);
    assert_eq!(world.state().size_bytes(), size);

    assert_eq!(done(&mut world, commit("4000-0", first, 4_000)), Ok(()));
    assert_eq!(done(&mut world, commit("4000-0", second, 2_000)), Err(FULL));
    let names: Vec<_> = world.state().groups().map(|g| g.id().clone()).collect();
    for group in names {
        assert_eq!(
            done(&mut world, Request::Propose(Op::DeleteGroup { group })),
            Ok(())
        );
    }
    assert_eq!(world.state().size_bytes(), 0);
    assert_eq!(done(&mut world, commit("new", second, 4_000)), Ok(()));
}

#[test]
fn changes_that_are_not_applied_yet_count_against_the_limit() {
    let (mut world, topic) = world();
    for n in 0..100 {
        world.ask(commit(&format!("g{n}"), PartitionId::new(topic, 0), 4_000));
        let protocols = vec![("range".to_owned(), Bytes::from(vec![0; 4_000]))];
        world.ask(Request::Join(JoinRequest {
            group: group(&format!("c{n}")),
            protocols,
            ..join("m")
        }));
    }
    let retry = Response::Done(Err(GroupError::LoadInProgress));
    assert!(world.replies.values().any(|reply| *reply == retry));
    world.pass(Duration::from_secs(4));
    let size = world.state().size_bytes();
    assert!((LIMIT / 2..=LIMIT).contains(&size), "{size}");
}

#[test]
fn at_the_limit_members_join_existing_groups_but_no_new_ones() {
    let (mut world, topic) = world();
    fill(&mut world, PartitionId::new(topic, 0));
    assert_eq!(refused(&mut world, join("m")), FULL);
    assert_eq!(
        call(&mut world, beat("m", Epoch::JOIN, &[])).err(),
        Some(FULL)
    );
    let existing = Heartbeat {
        group: group("4000-0"),
        ..beat("m", Epoch::JOIN, &[])
    };
    assert_eq!(
        call(&mut world, existing)
            .unwrap()
            .assignment
            .unwrap()
            .len(),
        4
    );
}

#[test]
fn large_assignments_of_many_small_joins_stop_at_the_limit() {
    let (mut world, _) = world();
    world.topics.put("t", 500);
    for n in 0..50 {
        world.ask(Request::Heartbeat(Box::new(Heartbeat {
            group: group(&format!("g{n}")),
            ..beat("m", Epoch::JOIN, &[])
        })));
    }
    world.pass(Duration::from_secs(3));
    let size = world.state().size_bytes();
    assert!((LIMIT / 2..LIMIT * 5 / 4).contains(&size), "{size}");
}
