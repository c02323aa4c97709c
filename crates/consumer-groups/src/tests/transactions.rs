//! Offsets in transactions: who may stage them, and what happens to them until their transaction ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rivven_core_types::transaction::Outcome::{Abort, Commit};
use rivven_core_types::transaction::Participant as _;
use rivven_core_types::{LogIndex, PartitionId, ProducerId, StateMachine as _, UnixMillis};

use super::fencing::fixed;
use super::golden::{blank, classic};
use super::heartbeats::alone;
use super::migration::done;
use super::rules::{beat, call};
use super::state::{removal, round_of};
use super::world::{World, commit_op, group, member, to_commit};
use crate::transaction::encode_payload;
use crate::{
    Committer, Epoch, GroupError, GroupOffsets, GroupsStateMachine, GroupsWatch, InstanceId, Op,
    OpResult, Request,
};

pub(super) const NOBODY: Committer = Committer {
    member: None,
    instance: None,
    epoch: Epoch::LEAVE,
};

pub(super) fn by(id: &str, epoch: Epoch) -> Committer {
    Committer {
        member: Some(member(id)),
        instance: None,
        epoch,
    }
}

pub(super) fn offsets(by: Committer, partition: PartitionId, offset: i64) -> GroupOffsets {
    GroupOffsets::new(group("g"), by, vec![to_commit(partition, offset, -1, "")])
}

/// Stages an offset past the leader's checks, which must agree with those of the state machine.
pub(super) fn stage(world: &mut World, producer: i64, request: GroupOffsets) -> OpResult {
    let early = world.step(|c, view| c.prepare_offsets(view, request.clone()));
    let payload = encode_payload(&request.by, &request.offsets).unwrap();
    let result = world.stage(producer, &request.group, &payload);
    let result = rivven_core_types::wire::decode(1, &result, usize::MAX).unwrap();
    assert_eq!(early.map(drop), result);
    result
}

/// Stages offsets as a transaction coordinator does.
fn admit(world: &mut World, producer: i64, request: GroupOffsets) -> Vec<OpResult> {
    match world.step(|c, view| c.prepare_offsets(view, request)) {
        Ok(prepared) => {
            let payload = prepared.payload();
            let staged = payload.map(|data| world.stage(producer, prepared.group(), &data));
            prepared.results(&staged.unwrap_or_default())
        }
        Err(error) => vec![Err(error)],
    }
}

pub(super) fn commit_plainly(world: &mut World, partition: PartitionId, offset: i64) {
    let offset = to_commit(partition, offset, -1, "");
    let op = commit_op(group("g"), None, Epoch::LEAVE, offset);
    assert_eq!(done(world, Request::Propose(op)), Ok(()));
}

/// The committed offset, and whether a transaction may still change it.
pub(super) fn seen(world: &World, partition: PartitionId) -> (Option<i64>, bool) {
    let state = world.state();
    state.group(&group("g")).map_or((None, false), |group| {
        let offset = group.offset(&partition).map(|o| o.offset);
        (offset, group.has_staged_offset(&partition))
    })
}

fn with_topic() -> (World, PartitionId) {
    let world = World::new();
    let partition = PartitionId::new(world.topics.put("t", 2), 0);
    (world, partition)
}

#[test]
fn a_staged_offset_is_invisible_until_its_transaction_commits() {
    let (mut world, p) = with_topic();
    commit_plainly(&mut world, p, 1);
    let before = world.state();
    for (outcome, after) in [(Abort, 1), (Commit, 5)] {
        stage(&mut world, 7, offsets(NOBODY, p, 5)).unwrap();
        assert_eq!(seen(&world, p), (Some(1), true));
        assert_eq!(world.state().staged_offset_count(), 1);
        assert!(world.state().size_bytes() > before.size_bytes());
        world.resolve(8, Commit);
        world.fail_over_to_snapshot();
        assert_eq!(seen(&world, p), (Some(1), true), "another producer's end");
        world.resolve(7, outcome);
        assert_eq!(seen(&world, p), (Some(after), false));
        assert_eq!(world.state().size_bytes(), before.size_bytes());
        assert_eq!(world.state().hash() == before.hash(), outcome == Abort);
    }
}

#[test]
fn the_later_write_wins_whenever_the_transactions_end() {
    let (mut world, p) = with_topic();
    stage(&mut world, 7, offsets(NOBODY, p, 1)).unwrap();
    commit_plainly(&mut world, p, 2);
    world.resolve(7, Commit);
    assert_eq!(seen(&world, p), (Some(2), false));
    for (ends, last) in [([7, 8], 10), ([8, 7], 20)] {
        stage(&mut world, 8, offsets(NOBODY, p, 3)).unwrap();
        stage(&mut world, 7, offsets(NOBODY, p, last)).unwrap();
        for producer in ends {
            world.resolve(producer, Commit);
        }
        assert_eq!(seen(&world, p), (Some(last), false));
    }
}

#[test]
fn a_classic_member_stages_during_a_rebalance_but_not_after_it_was_replaced() {
    let (mut world, p) = with_topic();
    let try_as = |world: &mut World, by| stage(world, 7, offsets(by, p, 1));
    let illegal = Err(GroupError::IllegalGeneration);
    assert_eq!(try_as(&mut world, by("m0", Epoch::new(1))), illegal);
    world.apply_ops(vec![round_of("g", Epoch::JOIN, 2)]);
    let generation = world.group().epoch();
    assert_eq!(try_as(&mut world, by("m0", generation)), Ok(()));
    assert_eq!(try_as(&mut world, NOBODY), Ok(()));
    assert_eq!(try_as(&mut world, by("m0", Epoch::LEAVE)), illegal);

    let replace = |old: &str, new: &str| Op::ClassicReplace {
        group: group("g"),
        generation,
        old: member(old),
        member: Box::new(classic(new, Some("i"))),
    };
    world.apply_ops(vec![replace("m1", "old"), replace("old", "new")]);
    let of_instance = |id| Committer {
        instance: Some(InstanceId::new("i").unwrap()),
        ..by(id, generation)
    };
    let fenced = Err(GroupError::FencedInstance);
    assert_eq!(try_as(&mut world, of_instance("old")), fenced);
    assert_eq!(try_as(&mut world, of_instance("new")), Ok(()));

    world.apply_ops(vec![round_of("g", generation, 1)]);
    assert_eq!(try_as(&mut world, by("m0", generation)), illegal);
    let unknown = Err(GroupError::UnknownMember);
    assert_eq!(try_as(&mut world, by("new", generation)), unknown);
}

fn confirm(world: &mut World, id: &str) {
    let known = world.consumer(id);
    call(world, beat(id, known.epoch, known.assigned.as_slice())).unwrap();
}

#[test]
fn an_old_member_epoch_stages_only_for_partitions_owned_ever_since() {
    let mut world = alone();
    let (all, old) = (world.topics.partitions("t"), world.consumer("a").epoch);
    let try_at = |world: &mut World, epoch, p| stage(world, 7, offsets(by("a", epoch), p, 1));
    assert_eq!(try_at(&mut world, old, all[0]), Ok(()));
    call(&mut world, beat("b", Epoch::JOIN, &[])).unwrap();
    for id in ["a", "a", "b"] {
        confirm(&mut world, id);
    }
    let [kept, moved] = ["a", "b"].map(|id| world.consumer(id).assigned.as_slice()[0]);
    call(&mut world, beat("b", Epoch::LEAVE, &[])).unwrap();
    confirm(&mut world, "a");
    world.fail_over_to_snapshot();

    let now = world.consumer("a").epoch;
    assert!(now.get() >= old.get() + 2 && world.consumer("a").assigned.contains(&moved));
    let illegal = Err(GroupError::IllegalGeneration);
    assert_eq!(try_at(&mut world, old, kept), Ok(()));
    assert_eq!(try_at(&mut world, old, moved), illegal);
    assert_eq!(try_at(&mut world, now, moved), Ok(()));
    assert_eq!(try_at(&mut world, now.next().unwrap(), kept), illegal);
    assert_eq!(stage(&mut world, 7, offsets(NOBODY, kept, 1)), Ok(()));
    call(&mut world, fixed("a", Epoch::LEAVE_STATIC)).unwrap();
    for epoch in [old, now, Epoch::LEAVE_STATIC] {
        assert_eq!(try_at(&mut world, epoch, kept), illegal);
    }
}

#[test]
fn a_member_that_is_fenced_between_admission_and_apply_stages_nothing() {
    let mut world = alone();
    let p = world.topics.partitions("t")[0];
    let request = offsets(by("a", world.consumer("a").epoch), p, 1);
    let prepared = world.step(|c, view| c.prepare_offsets(view, request));
    let prepared = prepared.unwrap();
    world.apply_ops(vec![removal("a")]);
    let staged = world.stage(7, prepared.group(), &prepared.payload().unwrap());
    assert_eq!(prepared.results(&staged), [Err(GroupError::UnknownMember)]);
    world.resolve(7, Commit);
    assert_eq!(seen(&world, p), (None, false));
}

#[test]
fn invalid_offsets_get_their_own_errors_and_the_others_are_staged() {
    let (mut world, p) = with_topic();
    let (second, missing) = (PartitionId::new(p.topic, 1), PartitionId::new(p.topic, 2));
    let unknown = Err(GroupError::UnknownPartition);
    let results = admit(&mut world, 7, offsets(NOBODY, missing, 1));
    assert_eq!(results, std::slice::from_ref(&unknown));
    assert_eq!(world.state().group_count(), 0);

    let mut request = offsets(NOBODY, missing, 1);
    let long = to_commit(second, 1, -1, &"m".repeat(4_097));
    request.offsets.extend([to_commit(p, 1, -1, ""), long]);
    let too_long = Err(GroupError::MetadataTooLarge(4_096));
    assert_eq!(admit(&mut world, 7, request), [unknown, Ok(()), too_long]);
    let staged: Vec<_> = world.group().staged_partitions().collect();
    assert_eq!(staged, [(p, ProducerId::new(7))]);

    let mut huge = offsets(NOBODY, p, 1);
    huge.offsets = vec![to_commit(p, 1, -1, &"m".repeat(4_096)); 1_024];
    let results = admit(&mut world, 7, huge);
    assert!(matches!(results[..], [Err(GroupError::TooLarge { .. })]));
    world.step(|c, _| c.resign());
    let results = admit(&mut world, 7, offsets(NOBODY, p, 1));
    assert_eq!(results, [Err(GroupError::NotCoordinator)]);
}

#[test]
fn staged_offsets_keep_their_group_and_the_committed_offset_from_expiring() {
    let days = |world: &mut World, days: u64| {
        for _ in 0..days {
            world.jump(Duration::from_secs(24 * 3_600));
            world.settle();
        }
    };
    for committed in [None, Some(1)] {
        let (mut world, p) = with_topic();
        committed.inspect(|offset| commit_plainly(&mut world, p, *offset));
        stage(&mut world, 7, offsets(NOBODY, p, 5)).unwrap();
        days(&mut world, 10);
        // The leader decided on this expiry before the offset was staged.
        world.apply_ops(vec![Op::Expire {
            group: group("g"),
            epoch: world.group().epoch(),
            before: world.state().clock(),
            partitions: vec![p],
        }]);
        assert_eq!(seen(&world, p), (committed, true));
        world.resolve(7, Abort);
        days(&mut world, 1);
        assert_eq!(world.state().group_count(), 0);
    }
}

#[test]
fn a_commit_brings_back_no_deleted_offset_topic_or_group() {
    let deletions: [fn(&mut World, PartitionId); 4] = [
        |world, p| {
            let op = Op::RemoveOffsets {
                group: group("g"),
                epoch: world.group().epoch(),
                partitions: vec![p],
            };
            done(world, Request::Propose(op)).unwrap();
        },
        |world, _| {
            let op = Op::DeleteGroup { group: group("g") };
            done(world, Request::Propose(op)).unwrap();
        },
        |world, _| {
            world.topics.remove("t");
            world.pass(Duration::from_secs(1));
        },
        // No coordinator saw the topic disappear.
        |world, _| {
            world.topics.remove("t");
            world.fail_over();
            for _ in 0..2 {
                world.jump(Duration::from_secs(3_600));
                world.settle();
            }
        },
    ];
    for (n, delete) in deletions.into_iter().enumerate() {
        for has_extensions in [false, true] {
            let (mut world, p) = with_topic();
            if has_extensions {
                world.topics.allow_extensions();
            }
            world.pass(Duration::from_secs(1));
            stage(&mut world, 7, offsets(NOBODY, p, 5)).unwrap();
            delete(&mut world, p);
            assert_eq!(world.state().staged_offset_count(), 0, "{n}");
            world.resolve(7, Commit);
            assert_eq!(seen(&world, p), (None, false), "{n}");
        }
    }
}

#[test]
fn staged_offsets_reservations_and_other_state_count_against_the_limit() {
    const LIMIT: usize = 80_000;
    let (mut world, p) = with_topic();
    let new = PartitionId::new(p.topic, 1);
    let other = Arc::new(AtomicUsize::new(0));
    world.coordinator.set_max_state_bytes(LIMIT);
    world.coordinator.share_state_limit(Arc::clone(&other));
    commit_plainly(&mut world, p, 1);
    for n in 0..8 {
        let offset = to_commit(p, 1, -1, "");
        let filler = commit_op(group(&format!("f{n}")), None, Epoch::LEAVE, offset);
        done(&mut world, Request::Propose(filler)).unwrap();
    }
    // The groups fill 7/8 of what the other state leaves them.
    let room = world.state().size_bytes() / 7 * 8;
    other.store(LIMIT - room, Ordering::Relaxed);

    let full = Err(GroupError::StateFull(LIMIT));
    let plain = commit_op(group("g"), None, Epoch::LEAVE, to_commit(new, 1, -1, ""));
    assert_eq!(done(&mut world, Request::Propose(plain)), full);
    assert_eq!(admit(&mut world, 7, offsets(NOBODY, new, 1))[0], full);

    let prepare =
        |world: &mut World| world.step(|c, v| c.prepare_offsets(v, offsets(NOBODY, p, 2)));
    let reserved: Vec<_> = (0..100).map_while(|_| prepare(&mut world).ok()).collect();
    assert_eq!(prepare(&mut world).err(), Some(GroupError::LoadInProgress));
    drop(reserved);
    let mut results = (0..100).map(|n| admit(&mut world, n, offsets(NOBODY, p, 2)).remove(0));
    assert_eq!(results.next(), Some(Ok(())), "an existing consumer goes on");
    assert_eq!(results.find(Result::is_err), Some(full));
    assert!(world.state().size_bytes() <= room);
    (0..100).for_each(|n| world.resolve(n, Commit));
    assert_eq!(admit(&mut world, 7, offsets(NOBODY, p, 3)), [Ok(())]);
}

#[test]
fn a_malformed_key_or_payload_changes_nothing() {
    let (_, p) = with_topic();
    let payload = encode_payload(&NOBODY, &[to_commit(p, 1, -1, "")]).unwrap();
    let (mut machine, producer) = (blank(), ProducerId::new(7));
    let cuts = (0..payload.len()).map(|end| ("g", &payload[..end]));
    for (key, data) in cuts.chain([("", &payload[..])]) {
        let result = machine.stage(producer, key, data, UnixMillis(1));
        let result: OpResult = rivven_core_types::wire::decode(1, &result, usize::MAX).unwrap();
        assert!(result.is_err());
        machine.resolve(producer, key, Commit, UnixMillis(1));
        assert_eq!(machine.state().group_count(), 0);
    }
}

#[test]
fn an_embedded_machine_publishes_on_demand_and_leaves_the_rest_of_an_image() {
    let (_, p) = with_topic();
    let watch = GroupsWatch::default();
    let mut machine = GroupsStateMachine::new(watch.publisher());
    let payload = encode_payload(&NOBODY, &[to_commit(p, 1, -1, "")]).unwrap();
    machine.stage(ProducerId::new(7), "g", &payload, UnixMillis(1));
    machine.advance(LogIndex::new(9));
    assert_eq!(watch.current().group_count(), 0);
    machine.publish();
    assert_eq!(watch.current().applied(), LogIndex::new(9));

    let mut image = Vec::new();
    machine.freeze().write_to(&mut image).unwrap();
    image.extend(b"transactions");
    let mut rest = image.as_slice();
    let restored = machine.restored(&mut rest).unwrap();
    assert_eq!(rest, b"transactions");
    assert_eq!(restored.state().staged_offset_count(), 1);
    assert_eq!(restored.state().applied(), LogIndex::new(9));
}
