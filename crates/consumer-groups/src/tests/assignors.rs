//! The assignors' properties on random groups, and the lower bound of moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{PartitionId, RackId, Rng, TopicId};

use super::world::member;
use crate::{
    AssignError, AssignorKind, GroupSpec, InstanceId, MAX_GROUP_MEMBERS, MemberSpec, Partitions,
    TopicSpec, assign_cooperatively,
};

const KINDS: [AssignorKind; 3] = [
    AssignorKind::Uniform,
    AssignorKind::Range,
    AssignorKind::RoundRobin,
];

fn topic(n: u8, partitions: u32) -> TopicSpec {
    TopicSpec {
        id: TopicId::from_bytes([n; 16]),
        partitions,
        racks: Vec::new(),
    }
}

fn spec_member(n: u64, topics: impl Into<Arc<[u32]>>, owned: Vec<PartitionId>) -> MemberSpec {
    MemberSpec {
        id: member(&format!("m{n:05}")),
        instance: None,
        rack: None,
        topics: topics.into(),
        owned: Partitions::new(owned),
        generation: 0,
    }
}

fn below(rng: &mut Rng, bound: u64) -> u32 {
    u32::try_from(rng.below(bound)).unwrap()
}

/// A group whose members own random, disjoint partitions.
fn random(rng: &mut Rng, same: bool) -> GroupSpec {
    let topics: Vec<TopicSpec> = (0..=below(rng, 4))
        .map(|n| topic(u8::try_from(n).unwrap(), below(rng, 30)))
        .collect();
    let count = 1 + rng.below(12);
    let every: Vec<u32> = (0..u32::try_from(topics.len()).unwrap()).collect();
    let mut owned = vec![Vec::new(); usize::try_from(count).unwrap()];
    for topic in &topics {
        for index in 0..topic.partitions {
            // Ownership is skewed, and some partitions have no owner.
            let owner = rng.below(count).min(rng.below(count + 3));
            if let Some(owned) = owned.get_mut(usize::try_from(owner).unwrap()) {
                owned.push(PartitionId::new(topic.id, index));
            }
        }
    }
    let members = (0..count).zip(owned).map(|(n, owned)| {
        let wanted = every.iter().copied();
        let wanted: Vec<u32> = wanted.filter(|_| same || rng.below(3) > 0).collect();
        spec_member(n, wanted, owned)
    });
    let members = members.collect();
    GroupSpec::new(members, topics).unwrap()
}

fn check_complete(spec: &GroupSpec, lists: &[Vec<PartitionId>]) {
    let mut owners: BTreeMap<PartitionId, usize> = BTreeMap::new();
    for (at, list) in lists.iter().enumerate() {
        assert!(list.is_sorted());
        for partition in list {
            assert_eq!(owners.insert(*partition, at), None);
            let position = spec.position(partition.topic).unwrap();
            let position = u32::try_from(position).unwrap();
            assert!(spec.members()[at].topics.contains(&position));
        }
    }
    for (position, members) in spec.subscribers().iter().enumerate() {
        let topic = &spec.topics[position];
        let expected = if members.is_empty() {
            0
        } else {
            topic.partitions
        };
        let got = owners.keys().filter(|p| p.topic == topic.id).count();
        assert_eq!(u32::try_from(got).unwrap(), expected);
    }
}

#[test]
fn uniform_is_even_and_moves_exactly_the_lower_bound_in_ten_thousand_random_groups() {
    let mut rng = Rng::new(1);
    for _ in 0..10_000 {
        let spec = random(&mut rng, true);
        let lists = AssignorKind::Uniform.assign(&spec).lists();
        check_complete(&spec, &lists);
        let total: usize = lists.iter().map(Vec::len).sum();
        let members = lists.len();
        let (share, mut longer) = (total / members, total % members);
        let mut owned: Vec<usize> = spec.members().iter().map(|m| m.owned.len()).collect();
        owned.sort_unstable_by(|a, b| b.cmp(a));
        // The optimum gives the larger shares to the members that own the most.
        let kept: usize = owned
            .iter()
            .map(|owned| {
                let quota = share + usize::from(longer > 0);
                longer = longer.saturating_sub(1);
                (*owned).min(quota)
            })
            .sum();
        let stays = |(m, list): (&MemberSpec, &Vec<PartitionId>)| {
            list.iter().filter(|p| m.owned.contains(p)).count()
        };
        let stayed: usize = spec.members().iter().zip(&lists).map(stays).sum();
        assert_eq!(stayed, kept, "moved more than it had to");
        assert!(
            lists
                .iter()
                .all(|l| l.len() == share || l.len() == share + 1)
        );
    }
}

#[test]
fn different_subscriptions_are_covered_and_no_single_move_makes_them_more_even() {
    let mut rng = Rng::new(2);
    for _ in 0..2_000 {
        let spec = random(&mut rng, false);
        for kind in KINDS {
            check_complete(&spec, &kind.assign(&spec).lists());
        }
        let lists = AssignorKind::Uniform.assign(&spec).lists();
        for (at, list) in lists.iter().enumerate() {
            for partition in list {
                let position = u32::try_from(spec.position(partition.topic).unwrap()).unwrap();
                for (other, m) in spec.members().iter().enumerate() {
                    let takes = m.topics.contains(&position);
                    assert!(
                        !takes || lists[other].len() + 1 >= list.len(),
                        "{at} has {} and {other} {}",
                        list.len(),
                        lists[other].len()
                    );
                }
            }
        }
        // A balanced assignment stays unchanged.
        let members = spec
            .members()
            .iter()
            .zip(&lists)
            .map(|(m, list)| MemberSpec {
                owned: Partitions::new(list.clone()),
                ..m.clone()
            });
        let again = GroupSpec::new(members.collect(), spec.topics.clone()).unwrap();
        assert_eq!(AssignorKind::Uniform.assign(&again).lists(), lists);
    }
}

#[test]
fn a_balanced_group_gives_a_newcomer_its_share_and_moves_nothing_else() {
    // KAFKA-18688: the larger shares went to the first members, regardless of who owned them.
    let topics = vec![topic(1, 11)];
    let members = (0..3).map(|n| spec_member(n, vec![0], Vec::new()));
    let spec = GroupSpec::new(members.collect(), topics.clone()).unwrap();
    let lists = AssignorKind::Uniform.assign(&spec).lists();
    let mut members: Vec<MemberSpec> = (0..3)
        .map(|n| spec_member(n + 1, vec![0], lists[usize::try_from(n).unwrap()].clone()))
        .collect();
    members.insert(0, spec_member(0, vec![0], Vec::new()));
    let spec = GroupSpec::new(members, topics).unwrap();
    let after = AssignorKind::Uniform.assign(&spec).lists();
    assert_eq!(after[0].len(), 2, "the newcomer gets the short share");
    for (before, after) in lists.iter().zip(&after[1..]) {
        assert!(after.iter().all(|p| before.contains(p)));
    }
}

#[test]
fn range_gives_contiguous_parts_and_keeps_equal_topics_together() {
    let topics = vec![topic(1, 7), topic(2, 7)];
    let members = (0..3).map(|n| spec_member(n, vec![0, 1], Vec::new()));
    let spec = GroupSpec::new(members.collect(), topics).unwrap();
    let indexes = |list: &[PartitionId], n: u8| -> Vec<u32> {
        let of = list
            .iter()
            .filter(|p| p.topic == TopicId::from_bytes([n; 16]));
        of.map(|p| p.index.get()).collect()
    };
    let lists = AssignorKind::Range.assign(&spec).lists();
    assert_eq!(indexes(&lists[0], 1), [0, 1, 2]);
    assert_eq!(indexes(&lists[1], 1), [3, 4]);
    assert!(
        lists
            .iter()
            .all(|list| indexes(list, 1) == indexes(list, 2))
    );
}

#[test]
fn two_claims_of_one_generation_cancel_out_and_an_older_one_yields() {
    let partition = |i| PartitionId::new(TopicId::from_bytes([1; 16]), i);
    let claim = |n, generation, owned| MemberSpec {
        generation,
        ..spec_member(n, vec![0], owned)
    };
    let older = claim(0, 1, vec![partition(0), partition(1)]);
    let newer = claim(1, 2, vec![partition(0), partition(1)]);
    let spec = GroupSpec::new(vec![older, newer], vec![topic(1, 2)]).unwrap();
    assert_eq!(spec.claims().owners, [1, 1]);
    let same = [
        claim(0, 2, vec![partition(0)]),
        claim(1, 2, vec![partition(0)]),
    ];
    let spec = GroupSpec::new(same.to_vec(), vec![topic(1, 2)]).unwrap();
    assert!(
        spec.claims()
            .owners
            .iter()
            .all(|owner| *owner == super::super::assignor::no_member())
    );
}

#[test]
fn a_cooperative_round_withholds_what_another_member_still_has() {
    let partition = |i| PartitionId::new(TopicId::from_bytes([1; 16]), i);
    let has_all = spec_member(0, vec![0], (0..4).map(partition).collect());
    let newcomer = spec_member(1, vec![0], Vec::new());
    let spec = GroupSpec::new(vec![has_all, newcomer], vec![topic(1, 4)]).unwrap();
    let first = assign_cooperatively(&spec).lists();
    assert_eq!((first[0].len(), first[1].len()), (2, 0));
    let kept = spec_member(0, vec![0], first[0].clone());
    let newcomer = spec_member(1, vec![0], Vec::new());
    let spec = GroupSpec::new(vec![kept, newcomer], vec![topic(1, 4)]).unwrap();
    let second = assign_cooperatively(&spec).lists();
    assert_eq!((second[0].len(), second[1].len()), (2, 2));
}

#[test]
fn partitions_go_to_members_of_their_rack_as_far_as_shares_allow() {
    let rack = |n: u32| RackId::new(format!("rack-{n}")).unwrap();
    let mut one = topic(1, 12);
    one.racks = (0..12).map(|p| vec![rack(p % 3)]).collect();
    let members = (0..3).map(|n| MemberSpec {
        rack: Some(rack(u32::try_from(n).unwrap())),
        ..spec_member(n, vec![0], Vec::new())
    });
    let spec = GroupSpec::new(members.collect(), vec![one]).unwrap();
    let lists = AssignorKind::Uniform.assign(&spec).lists();
    for (n, list) in (0u32..).zip(&lists) {
        assert_eq!(list.len(), 4);
        assert!(list.iter().all(|p| p.index.get() % 3 == n));
    }
}

fn is_near(spec: &GroupSpec, member: usize, partition: &PartitionId) -> bool {
    let position = spec.position(partition.topic).unwrap();
    let racks = &spec.topics[position].racks[partition.index.get() as usize];
    let rack = &spec.members()[member].rack;
    racks.is_empty() || rack.as_ref().is_none_or(|rack| racks.contains(rack))
}

fn wants(spec: &GroupSpec, member: usize, partition: &PartitionId) -> bool {
    let position = spec.position(partition.topic).unwrap();
    let position = u32::try_from(position).unwrap();
    spec.members()[member].topics.contains(&position)
}

/// Puts replicas and members into three racks, some members into none.
fn in_racks(spec: GroupSpec, rng: &mut Rng) -> GroupSpec {
    let racks: Vec<RackId> = (0..3)
        .map(|n| RackId::new(format!("rack-{n}")).unwrap())
        .collect();
    let mut topics = spec.topics.clone();
    for topic in &mut topics {
        let replicas = 1 + rng.below(2);
        let mut some = || {
            let some = (0..replicas).map(|_| racks[below(rng, 3) as usize].clone());
            some.collect()
        };
        topic.racks = (0..topic.partitions).map(|_| some()).collect();
    }
    let members = spec.members().iter().map(|m| MemberSpec {
        rack: racks.get(below(rng, 4) as usize).cloned(),
        ..m.clone()
    });
    GroupSpec::new(members.collect(), topics).unwrap()
}

#[test]
fn no_move_and_no_exchange_brings_more_partitions_near_whatever_members_want() {
    let mut rng = Rng::new(3);
    for round in 0..1_000 {
        let spec = in_racks(random(&mut rng, round % 2 == 0), &mut rng);
        let lists = AssignorKind::Uniform.assign(&spec).lists();
        check_complete(&spec, &lists);
        let all = || (0..lists.len()).flat_map(|at| lists[at].iter().map(move |p| (at, p)));
        for (at, far) in all() {
            for other in (0..lists.len()).filter(|other| wants(&spec, *other, far)) {
                assert!(lists[other].len() + 1 >= lists[at].len(), "uneven");
                // A member without a rack is not near any partition.
                let has_rack = spec.members()[other].rack.is_some();
                if is_near(&spec, at, far) || !has_rack || !is_near(&spec, other, far) {
                    continue;
                }
                assert!(lists[other].len() >= lists[at].len(), "{far} could move");
                let fits = |p: &&PartitionId| {
                    let farther = is_near(&spec, other, p) && !is_near(&spec, at, p);
                    wants(&spec, at, p) && !farther
                };
                assert_eq!(lists[other].iter().find(fits), None, "for {far}");
            }
        }
        let members = spec.members().iter().zip(&lists);
        let members = members.map(|(m, list)| MemberSpec {
            owned: Partitions::new(list.clone()),
            ..m.clone()
        });
        let again = GroupSpec::new(members.collect(), spec.topics.clone()).unwrap();
        assert_eq!(
            AssignorKind::Uniform.assign(&again).lists(),
            lists,
            "it stays"
        );
    }
}

/// With few members and many partitions, a search that restarted for each partition would exhaust
/// its budget early.
#[test]
fn nearly_all_of_a_hundred_thousand_partitions_come_near_their_few_readers() {
    let racks: Vec<RackId> = (0..3)
        .map(|n| RackId::new(format!("rack-{n}")).unwrap())
        .collect();
    let mut rng = Rng::new(4);
    let topics = (1..=10).map(|n| {
        let racks = (0..10_000).map(|_| vec![racks[below(&mut rng, 3) as usize].clone()]);
        TopicSpec {
            racks: racks.collect(),
            ..topic(n, 10_000)
        }
    });
    let topics: Vec<TopicSpec> = topics.collect();
    let members = (0..9).map(|n| MemberSpec {
        rack: racks.get(usize::try_from(n % 3).unwrap()).cloned(),
        ..spec_member(n, (0..10).collect::<Vec<_>>(), Vec::new())
    });
    let spec = GroupSpec::new(members.collect(), topics).unwrap();
    let lists = AssignorKind::Uniform.assign(&spec).lists();
    check_complete(&spec, &lists);
    let near = lists.iter().enumerate().map(|(at, list)| {
        let near = list.iter().filter(|p| is_near(&spec, at, p));
        near.count()
    });
    let near: usize = near.sum();
    assert!(near > 99_000, "{near}");
}

#[test]
fn the_order_in_which_members_are_given_changes_nothing() {
    let mut rng = Rng::new(5);
    for round in 0..500 {
        let spec = in_racks(random(&mut rng, round % 2 == 0), &mut rng);
        let mut members = spec.members().to_vec();
        for at in (1..members.len()).rev() {
            members.swap(at, below(&mut rng, at as u64 + 1) as usize);
        }
        let shuffled = GroupSpec::new(members, spec.topics.clone()).unwrap();
        for kind in KINDS {
            let lists = kind.assign(&shuffled).lists();
            assert_eq!(lists, kind.assign(&spec).lists(), "{kind:?}");
        }
        let lists = assign_cooperatively(&shuffled).lists();
        assert_eq!(lists, assign_cooperatively(&spec).lists());
    }
}

#[test]
fn duplicates_are_refused() {
    let twice = vec![
        spec_member(1, vec![], vec![]),
        spec_member(1, vec![], vec![]),
    ];
    assert!(GroupSpec::new(twice, Vec::new()).is_err());
}

fn partitions(of: u8, indexes: impl IntoIterator<Item = u32>) -> Vec<PartitionId> {
    let id = topic(of, 0).id;
    indexes
        .into_iter()
        .map(|i| PartitionId::new(id, i))
        .collect()
}

#[test]
fn the_static_member_that_is_given_twice_is_the_one_that_is_named() {
    let members = [(0, "i"), (1, "j"), (1, "k")].map(|(n, instance)| MemberSpec {
        instance: Some(InstanceId::new(instance).unwrap()),
        ..spec_member(n, [], vec![])
    });
    let member = members[1].id.clone();
    let refused = GroupSpec::new(members.to_vec(), vec![]).unwrap_err();
    assert_eq!(refused, AssignError::DuplicateMember { member });
}

#[test]
fn to_want_a_topic_that_is_not_there_is_no_claim_to_another() {
    let members = vec![spec_member(0, [0, 2], partitions(2, 0..2))];
    let spec = GroupSpec::new(members, vec![topic(1, 2), topic(2, 2)]).unwrap();
    for kind in KINDS {
        assert_eq!(kind.assign(&spec).lists(), [partitions(1, 0..2)]);
    }
}

#[test]
fn the_changes_are_the_lists_that_differ_whatever_members_claim() {
    let mut rng = Rng::new(6);
    for round in 0..60 {
        let spec = random(&mut rng, round % 2 == 0);
        let mut members = spec.members().to_vec();
        for member in &mut members {
            // The claimed partition is the member's own, another member's, or nonexistent.
            let more = partitions(0, [below(&mut rng, 20)]);
            member.owned = member.owned.iter().copied().chain(more).collect();
            member.generation = i32::from(rng.below(2) == 0);
        }
        // In the second run, most members already own their share.
        for kind in KINDS.into_iter().flat_map(|kind| [kind; 2]) {
            let spec = GroupSpec::new(members.clone(), spec.topics().to_vec()).unwrap();
            let assignment = kind.assign(&spec);
            let lists = assignment.lists();
            check_complete(&spec, &lists);
            assert!(lists.iter().all(|l| l.capacity() == l.len()), "miscounted");
            let mut differ: Vec<_> = lists.into_iter().enumerate().collect();
            differ.retain(|(at, list)| members[*at].owned.as_slice() != list);
            assert_eq!(assignment.changes(), differ);
            for (at, list) in differ {
                members[at].owned = Partitions::new(list);
            }
        }
    }
}

#[test]
fn among_different_subscriptions_free_and_surplus_partitions_go_to_who_has_least() {
    for owned in [[0..2, 2..5, 5..9], [0..8, 8..12, 0..0]] {
        let members = (0..)
            .zip(owned)
            .map(|(n, owned)| spec_member(n, [0], partitions(1, owned)));
        let members = members.chain([spec_member(3, [], vec![])]).collect();
        let spec = GroupSpec::new(members, vec![topic(1, 12)]).unwrap();
        let lists = AssignorKind::Uniform.assign(&spec).lists();
        for (member, list) in spec.members().iter().zip(&lists[..3]) {
            let kept = list.iter().filter(|p| member.owned.contains(p)).count();
            assert_eq!((list.len(), kept), (4, member.owned.len().min(4)));
        }
    }
}

#[test]
fn round_robin_goes_on_from_topic_to_topic_and_passes_over_who_does_not_want_one() {
    let members = vec![
        spec_member(0, [0, 1, 2], vec![]),
        spec_member(1, [0, 1], vec![]),
        spec_member(2, [0, 1, 2], vec![]),
    ];
    let spec = GroupSpec::new(members, vec![topic(1, 5), topic(2, 2), topic(3, 3)]).unwrap();
    let lists = AssignorKind::RoundRobin.assign(&spec).lists();
    let all = [
        partitions(1, 0..5),
        partitions(2, 0..2),
        partitions(3, 0..3),
    ]
    .concat();
    let owner = |p| lists.iter().position(|list| list.contains(p)).unwrap();
    let owners: Vec<usize> = all.iter().map(owner).collect();
    assert_eq!(owners, [0, 1, 2, 0, 1, 2, 0, 2, 0, 2]);
}

#[test]
fn assignors_are_found_by_their_names() {
    for kind in KINDS {
        assert_eq!(AssignorKind::by_name(kind.name()), Some(kind));
    }
    for alias in ["sticky", "cooperative-sticky"] {
        assert_eq!(AssignorKind::by_name(alias), Some(AssignorKind::Uniform));
    }
}

#[test]
fn a_group_of_nobody_is_assigned_nothing() {
    let spec = GroupSpec::new(vec![], vec![topic(1, 3)]).unwrap();
    assert_eq!(spec.topics(), [topic(1, 3)]);
    assert!(
        KINDS
            .iter()
            .all(|kind| kind.assign(&spec).lists().is_empty())
    );
}

#[test]
fn members_and_partitions_are_assigned_up_to_their_limits() {
    for (more, fits) in [(0, true), (1, false)] {
        let topics = vec![topic(1, MAX_PARTITIONS_PER_TOPIC + more)];
        assert_eq!(GroupSpec::new(vec![], topics).is_ok(), fits);
        let members = (0..).map(|n| spec_member(n, [], vec![]));
        let members = members.take(MAX_GROUP_MEMBERS + more as usize).collect();
        assert_eq!(GroupSpec::new(members, vec![]).is_ok(), fits);
    }
}
