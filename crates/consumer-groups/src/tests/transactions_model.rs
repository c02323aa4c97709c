//! Random histories of offsets in transactions, compared with simple models.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use rivven_core_types::PartitionId;
use rivven_core_types::transaction::Outcome;

use super::fencing::is_member;
use super::heartbeats::{alone, ask};
use super::rules::beat;
use super::transactions::{NOBODY, by, commit_plainly, offsets, seen, stage};
use super::world::{World, group};
use crate::{Epoch, Op};

/// Kafka's way: every write keeps its position in the log, and the highest position wins. Each
/// write's offset is its position.
#[derive(Default)]
struct Kafka {
    committed: BTreeMap<PartitionId, i64>,
    pending: BTreeMap<(i64, PartitionId), i64>,
}

impl Kafka {
    fn delete(&mut self, is_gone: impl Fn(&PartitionId) -> bool) {
        self.committed.retain(|p, _| !is_gone(p));
        self.pending.retain(|(_, p), _| !is_gone(p));
    }

    fn end(&mut self, producer: i64, outcome: Outcome) {
        self.pending.retain(|(owner, partition), position| {
            if *owner == producer && outcome.is_commit() {
                let committed = self.committed.entry(*partition).or_insert(*position);
                *committed = (*position).max(*committed);
            }
            *owner != producer
        });
    }

    fn may_change(&self, partition: PartitionId) -> bool {
        let committed = self.committed.get(&partition);
        (self.pending.iter())
            .any(|((_, p), position)| *p == partition && Some(position) > committed)
    }
}

/// What a member knew when it read a record.
struct Read {
    member: &'static str,
    epoch: Epoch,
    partition: PartitionId,
    is_revoking: bool,
    was_released: bool,
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn offsets_agree_with_kafkas_through_deletions_and_snapshots(
        steps in prop::collection::vec((0..20u8, 0..3i64, 0..4usize), 1..80),
    ) {
        let (mut world, mut kafka) = (World::new(), Kafka::default());
        world.topics.put("t", 2);
        world.topics.put("u", 2);
        let all = [world.topics.partitions("t"), world.topics.partitions("u")].concat();
        for (position, (kind, producer, index)) in (0..).zip(steps) {
            let p = all[index];
            match kind {
                0..8 => {
                    stage(&mut world, producer, offsets(NOBODY, p, position)).unwrap();
                    kafka.pending.insert((producer, p), position);
                }
                8..13 => {
                    let outcome = if kind < 11 { Outcome::Commit } else { Outcome::Abort };
                    world.resolve(producer, outcome);
                    kafka.end(producer, outcome);
                }
                13..15 => {
                    commit_plainly(&mut world, p, position);
                    kafka.committed.insert(p, position);
                }
                15 => {
                    let (group, partitions) = (group("g"), vec![p]);
                    world.apply_ops(vec![Op::DeleteOffsets { group, partitions }]);
                    kafka.delete(|other| *other == p);
                }
                16 => {
                    world.apply_ops(vec![Op::DeleteTopics { topics: vec![p.topic] }]);
                    kafka.delete(|other| other.topic == p.topic);
                }
                17 => {
                    world.apply_ops(vec![Op::DeleteGroup { group: group("g") }]);
                    kafka.delete(|_| true);
                    prop_assert_eq!((world.state().hash(), world.state().size_bytes()), (0, 0));
                }
                _ => world.fail_over_to_snapshot(),
            }
            for p in &all {
                let expected = (kafka.committed.get(p).copied(), kafka.may_change(*p));
                prop_assert_eq!(seen(&world, *p), expected);
            }
            let state = world.state();
            let staged = state.groups().flat_map(|group| group.staged_partitions());
            prop_assert_eq!(state.staged_offset_count(), staged.count());
        }
    }

    #[test]
    fn an_old_epoch_is_accepted_exactly_if_its_member_never_released_the_partition(
        steps in prop::collection::vec((0..10u8, 0..3usize, 0..6usize), 1..50),
    ) {
        let (mut world, mut reads) = (alone(), Vec::<Read>::new());
        let all = world.topics.partitions("t");
        let first = offsets(by("a", world.consumer("a").epoch), all[0], 1);
        stage(&mut world, 7, first).unwrap();
        for (kind, who, index) in steps {
            let id = ["a", "b", "c"][who];
            match is_member(&world, id).then(|| world.consumer(id)) {
                None => drop(ask(&mut world, beat(id, Epoch::JOIN, &[]))),
                Some(_) if kind == 0 => world.fail_over_to_snapshot(),
                Some(_) if kind < 3 && id != "a" => drop(ask(&mut world, beat(id, Epoch::LEAVE, &[]))),
                Some(known) => {
                    let (epoch, partition) = (known.epoch, all[index]);
                    reads.extend(known.assigned.contains(&partition).then_some(Read {
                        member: id, epoch, partition, is_revoking: false, was_released: false,
                    }));
                    ask(&mut world, beat(id, epoch, known.assigned.as_slice()));
                }
            }
            world.pass(Duration::from_millis(100));
            for read in &mut reads {
                let now = is_member(&world, read.member).then(|| world.consumer(read.member));
                let revokes = now.as_ref().is_some_and(|m| m.revoking.contains(&read.partition));
                let has = now.as_ref().is_some_and(|m| m.assigned.contains(&read.partition));
                read.was_released |= !revokes && (!has || read.is_revoking);
                read.is_revoking = revokes;
                let request = offsets(by(read.member, read.epoch), read.partition, 1);
                prop_assert_eq!(stage(&mut world, 7, request).is_err(), read.was_released);
            }
        }
    }
}
