//! Filling and a rebalance reach the same shares, by racks and by topics.

use rivven_core_types::Rng;

use super::*;
use crate::{Assignment, ClusterView, Goals, Plan};

impl World {
    /// Gives each `size` partitions a topic of their own.
    fn topics(&mut self, size: usize) {
        for (topic, partitions) in (0..).zip(self.cluster.partitions.chunks_mut(size)) {
            for partition in partitions {
                partition.id.topic = TopicId::from_bytes([topic; 16]);
            }
        }
    }

    fn requested(&self) -> Plan {
        let mut plan = crate::plan(
            &Assignment::default(),
            &ClusterView::default(),
            &Goals::default(),
        );
        rebalance(&mut plan, &self.cluster, &self.settings);
        plan
    }

    /// Rebalances to the end, with a new plan after each copy. Returns the number of copies.
    fn rebalance(&mut self) -> usize {
        let mut copies = 0;
        for _ in 0..1_000 {
            let plan = self.requested();
            if plan.is_empty() {
                return copies;
            }
            for partition in &mut self.cluster.partitions {
                if let Some(step) = plan.moves.first() {
                    if step.partition == partition.id {
                        partition.replicas = step.apply(&partition.replicas);
                        partition.in_sync = partition.replicas.clone();
                        copies += 1;
                    }
                } else if let Some(step) = plan
                    .leader_moves
                    .iter()
                    .find(|step| step.partition == partition.id)
                {
                    partition.replicas = step.apply(&partition.replicas);
                }
            }
        }
        panic!("it never ends");
    }
}

/// The replicas and the leaders of node `n`.
fn counts(partitions: &[Partition], n: i32) -> (usize, usize) {
    let held = partitions.iter().filter(|p| p.replicas.contains(&b(n)));
    (
        held.clone().count(),
        held.filter(|p| p.replicas[0] == b(n)).count(),
    )
}

#[test]
fn filling_and_a_rebalance_spread_each_topic_alike() {
    let [mut filled, mut rebalanced] = [(); 2].map(|()| {
        let mut w = World::second(4, 3, (0..48).map(|n| (1 + n / 12) * 100 * MIB));
        w.topics(12);
        w
    });
    filled.run(30 * MINUTE);
    assert_eq!(filled.copied.len(), 36);
    assert_eq!(rebalanced.rebalance(), 36);
    for mut w in [filled, rebalanced] {
        for topic in w.cluster.partitions.chunks(12) {
            assert_eq!([1, 2, 3, 4].map(|n| counts(topic, n)), [(9, 3); 4]);
        }
        assert!(w.requested().is_empty());
        assert_eq!(w.assert_at_rest(90 * MINUTE).obstacles, []);
    }
}

#[test]
fn the_nodes_of_a_rack_share_its_replicas() {
    let mut w = World::second(4, 3, [100 * MIB; 24]);
    w.racks(&["a", "b", "c", "c"]);
    assert_eq!(w.run(30 * MINUTE).obstacles, []);
    assert_eq!([1, 2, 3, 4].map(|n| w.held(n).count()), [24, 24, 12, 12]);
    assert!(w.requested().is_empty());
}

#[test]
fn two_sites_get_two_of_four_replicas_each() {
    let mut w = World::second(5, 3, []);
    w.racks(&["a", "a", "a", "b", "b"]);
    w.cluster
        .partitions
        .push(Partition::new(id(0), [1, 2, 3, 4].map(b), MIB));
    w.run(10 * MINUTE);
    assert_eq!([4, 5].map(|n| w.held(n).count()), [1, 1]);
}

#[test]
fn a_new_node_gets_its_bytes_from_partitions_of_any_size() {
    let mut w = World::second(
        6,
        5,
        (0..120).map(|n: u64| (1 + (n * 37 % 20).pow(2)) * MIB),
    );
    w.run(30 * MINUTE);
    let mean = (1..=6).map(|n| w.bytes(n)).sum::<u64>() / 6;
    let bytes = [1, 2, 3, 4, 5, 6].map(|n| w.bytes(n));
    assert!(
        bytes.iter().all(|own| own.abs_diff(mean) <= mean / 10),
        "{bytes:?}"
    );
    assert!(w.held(6).count().abs_diff(60) <= 6);
    assert!(w.copied.iter().all(|step| step.to == b(6)));
}

#[test]
fn bytes_count_more_than_numbers() {
    let mut w = World::second(4, 2, [100 * MIB; 16]);
    for empty in &mut w.cluster.partitions[8..] {
        *empty = Partition::new(empty.id, [b(3), b(4)], 0);
    }
    w.run(20 * MINUTE);
    assert_eq!([1, 2, 3, 4].map(|n| w.bytes(n) / MIB), [400; 4]);
}

#[test]
fn every_rebalance_ends_and_leaves_the_balancer_nothing_to_do() {
    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let is_plain = seed % 2 == 0;
        let nodes = 4 + i32::try_from(rng.below(4)).unwrap();
        let size = 1 + usize::try_from(rng.below(14)).unwrap();
        let unit = if is_plain { 1 } else { MIB };
        let mut w = World::second(nodes, 3, (0..40).map(|_| rng.below(30).pow(2) * unit));
        w.topics(size);
        if !is_plain {
            for node in &mut w.cluster.nodes {
                node.rack = Some(RackId::new(format!("r{}", rng.below(3))).unwrap());
                node.weight = 50 << rng.below(3);
            }
        }
        w.rebalance();
        w.assert_at_rest(10 * MINUTE);
        if is_plain {
            let is_even =
                |counts: Vec<usize>| counts.iter().all(|a| counts.iter().all(|b| *a <= b + 1));
            let all = &w.cluster.partitions[..];
            for group in all.chunks(size).chain([all]) {
                assert!(is_even((1..=nodes).map(|n| counts(group, n).0).collect()));
            }
            assert!(is_even((1..=nodes).map(|n| counts(all, n).1).collect()));
        }
    }
}

#[test]
fn a_new_node_leads_a_quiet_partition_whichever_ones_are_too_busy_for_it() {
    for busy in 0..10 {
        let mut world = World::second(6, 5, [100 * MIB; 10]);
        world.cluster.partitions[busy].rate_out = 10 * MIB;
        world.run(8 * MINUTE);
        let led = world.held(6).filter(|p| p.replicas[0] == b(6));
        assert_eq!(led.count(), 1, "partition {busy} is busy");
        assert_eq!(world.traffic(6), 0, "partition {busy} is busy");
        world.assert_at_rest(60 * MINUTE);
    }
}
