//! Each goal is reached, and then nothing moves.

use super::*;

/// Sizes from 1 to 400 MiB, most of them small.
fn skewed(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(|n| (1 + (n * 37 % 20).pow(2)) * MIB)
}

#[test]
fn a_new_node_gets_its_share_for_little_more_than_its_bytes() {
    let mut w = World::new(6, 5, skewed(120));
    let waiting = w.assert_at_rest(4 * MINUTE).obstacles;
    let (reason, node, left) = (MoveReason::Fill, b(6), MINUTE);
    assert_eq!(waiting, [Obstacle::Delay { reason, node, left }]);
    w.run(20 * MINUTE);
    let mean = (1..=6).map(|n| w.bytes(n)).sum::<u64>() / 6;
    for n in 1..=6 {
        assert!(
            w.bytes(n).abs_diff(mean) <= mean / 10,
            "{n}: {} of {mean}",
            w.bytes(n)
        );
    }
    assert!(w.held(6).count().abs_diff(60) <= 6, "{}", w.held(6).count());
    assert!(w.held(6).filter(|p| p.replicas[0] == b(6)).count() >= 18);
    assert!(w.copied.iter().all(|step| step.to == b(6)));
    assert_eq!(w.assert_at_rest(180 * MINUTE).obstacles, []);
    assert_eq!(w.balancer.filling().count(), 0);
}

#[test]
fn a_node_of_twice_the_weight_gets_twice_the_bytes() {
    let mut w = World::new(7, 6, [10 * MIB; 80]);
    w.node(7).weight = 200;
    w.run(30 * MINUTE);
    assert!(w.held(7).count().abs_diff(60) <= 2, "{}", w.held(7).count());
}

#[test]
fn a_successor_finishes_filling_a_node() {
    let mut w = World::new(4, 3, [MIB; 40]);
    w.run(5 * MINUTE + 30 * SECOND);
    let held = w.held(4).count();
    assert!((1..28).contains(&held), "{held}");
    w.balancer = Balancer::resuming(w.balancer.filling());
    w.run(20 * MINUTE);
    assert_eq!(w.held(4).count(), 30);
}

#[test]
fn even_counts_with_all_bytes_on_two_nodes_are_balanced() {
    let mut w = World::new(4, 2, (0..16).map(|n| if n < 8 { 100 * MIB } else { 0 }));
    for empty in &mut w.cluster.partitions[8..] {
        *empty = Partition::new(empty.id, [b(3), b(4)], 0);
    }
    w.run(20 * MINUTE);
    assert_eq!([1, 2, 3, 4].map(|n| w.bytes(n) / MIB), [400; 4]);
    w.assert_at_rest(180 * MINUTE);
}

#[test]
fn a_lost_node_is_repaired_once_and_filled_when_it_returns() {
    let mut w = World::new(5, 5, skewed(100));
    let lost = w.held(5).count();
    w.set_up(5, false);
    w.assert_at_rest(14 * MINUTE);
    w.run(20 * MINUTE);
    assert_eq!((w.held(5).count(), w.copied.len()), (0, lost));
    let mean = (1..=4).map(|n| w.bytes(n)).sum::<u64>() / 4;
    assert!((1..=4).all(|n| w.bytes(n).abs_diff(mean) <= mean / 10));
    w.set_up(5, true);
    w.run(20 * MINUTE);
    assert!(w.bytes(5).abs_diff(mean * 4 / 5) <= mean / 10);
}

#[test]
fn the_partitions_with_the_fewest_copies_are_repaired_first() {
    let mut w = World::new(7, 7, [MIB; 70]);
    w.set_up(1, false);
    w.set_up(2, false);
    w.run(14 * MINUTE + 50 * SECOND);
    w.now += MINUTE;
    let copies = w.plan().copies;
    let left = |step: &Step| {
        w.cluster.partitions[step.partition.index.get() as usize]
            .in_sync
            .len()
    };
    assert_eq!((left(&copies[0]), copies.len()), (1, 60));
    assert!(copies.is_sorted_by_key(left));
}

#[test]
fn a_full_disk_in_the_only_other_rack_is_relieved_for_good() {
    let mut w = World::new(4, 3, (0..40).map(|n| (15 + n % 11) * MIB));
    w.racks(&["a", "b", "a", "a"]);
    w.disks(4_000 * MIB);
    w.node(2).disk = Some(Disk::new(0, 950 * MIB));
    w.run(30 * MINUTE);
    assert!(
        (630..=665).contains(&(w.bytes(2) / MIB)),
        "{}",
        w.bytes(2) / MIB
    );
    w.run(300 * MINUTE);
    assert!(w.copied.iter().all(|step| step.to != b(2)));
}

#[test]
fn replicas_spread_over_a_new_rack() {
    let mut w = World::new(5, 3, [MIB; 12]);
    w.racks(&["a", "a", "b", "c", "c"]);
    w.run(30 * MINUTE);
    for partition in &w.cluster.partitions {
        let mut racks: Vec<_> = partition
            .replicas
            .iter()
            .map(|n| [0, 0, 1, 2, 2][usize::try_from(n.get() - 1).unwrap()])
            .collect();
        racks.sort_unstable();
        assert_eq!(racks, [0, 1, 2]);
    }
    w.assert_at_rest(180 * MINUTE);
}

#[test]
fn leaders_leave_a_hot_node_but_not_for_a_burst() {
    let mut w = World::new(3, 3, [MIB; 18]);
    let heat = |w: &mut World, rate| {
        (w.cluster.partitions.iter_mut().step_by(3)).for_each(|p| p.rate_in = rate)
    };
    heat(&mut w, MIB);
    w.assert_at_rest(MINUTE);
    heat(&mut w, 0);
    w.assert_at_rest(20 * MINUTE);
    heat(&mut w, MIB);
    w.run(11 * MINUTE);
    assert_eq!([1, 2, 3].map(|n| w.traffic(n)), [2 * MIB; 3]);
    assert_eq!(w.copied, []);
    w.assert_at_rest(180 * MINUTE);
}

#[test]
fn replicas_move_for_traffic_only_if_leaders_cannot_help() {
    let mut w = World::new(2, 1, [MIB; 8]);
    for (index, partition) in w.cluster.partitions.iter_mut().enumerate() {
        *partition = Partition::new(partition.id, [b(if index < 4 { 1 } else { 2 })], MIB);
        partition.rate_out = if index < 4 { MIB } else { 0 };
    }
    w.run(20 * MINUTE);
    assert_eq!([1, 2].map(|n| w.traffic(n)), [2 * MIB; 2]);
}

#[test]
fn a_single_hot_partition_is_reported_and_stays() {
    let mut w = World::new(4, 4, [MIB; 8]);
    w.cluster.partitions[1].rate_in = 10 * MIB;
    let (partition, node) = (id(1), b(2));
    assert_eq!(
        w.assert_at_rest(180 * MINUTE).obstacles,
        [Obstacle::HotPartition { partition, node }]
    );
}
