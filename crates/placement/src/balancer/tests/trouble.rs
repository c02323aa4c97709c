//! Trouble does not stop its own cure, and what has to wait has a true reason.

use super::*;

fn held(reason: MoveReason, n: i32, cause: Hold) -> Obstacle {
    Obstacle::Held {
        reason,
        node: b(n),
        cause,
    }
}

#[test]
fn a_full_cluster_uses_a_new_node() {
    let mut w = World::second(3, 3, [32 * MIB; 6]);
    w.disks(200 * MIB);
    w.lag(2);
    w.lag(3);
    let obstacles = w.assert_at_rest(MINUTE).obstacles;
    assert!(obstacles.contains(&held(MoveReason::Relieve, 1, Hold::UnderMinIsr(id(5)))));
    w.cluster.nodes.push(Node::new(b(4)));
    w.run(2 * MINUTE);
    assert!(w.bytes(2).max(w.bytes(3)) <= 140 * MIB);
}

#[test]
fn a_lost_partition_stops_neither_relief_nor_filling() {
    let mut w = World::second(5, 3, [10 * MIB; 12]);
    w.cluster
        .partitions
        .push(Partition::new(id(12), [b(5)], MIB));
    w.set_up(5, false);
    w.node(1).disk = Some(Disk::new(0, 145 * MIB));
    w.run(MINUTE);
    assert_eq!(w.held(1).count(), 10);
    let obstacles = w.run(30 * MINUTE).obstacles;
    assert!(w.held(4).count() >= 8, "{}", w.held(4).count());
    assert!(obstacles.contains(&held(MoveReason::Repair, 5, Hold::NoSource(id(12)))));
}

#[test]
fn a_node_in_a_crash_loop_is_repaired_although_the_balancer_keeps_changing() {
    let mut w = World::second(4, 3, [MIB; 2]);
    w.lag(3);
    for round in 0..8 {
        assert_eq!(w.copied, [], "{round}");
        w.balancer = Balancer::default();
        for condition in [Condition::Up, Condition::Down] {
            w.node(3).condition = condition;
            let new = w.run(MINUTE).absences;
            for stored in &mut w.cluster.absences {
                stored.time += MINUTE;
            }
            w.cluster.absences.extend(new);
        }
    }
    assert_eq!(w.held(3).count(), 0);
}

#[test]
fn a_replica_that_was_in_sync_between_two_plans_waits_anew() {
    let mut w = World::second(4, 3, [MIB]);
    w.set_up(3, false);
    w.cluster.absences = vec![Absence::new(id(0), b(3), 600 * MINUTE)];
    w.assert_at_rest(50 * SECOND);
    w.cluster.absences.clear();
    w.assert_at_rest(14 * MINUTE);
}

#[test]
fn a_running_node_is_repaired_unless_it_is_kept_out_on_purpose() {
    let mut w = World::second(4, 3, [MIB]);
    w.lag(3);
    w.node(3).is_demoted = true;
    w.assert_at_rest(60 * MINUTE);
    w.node(3).is_demoted = false;
    w.assert_at_rest(50 * SECOND);
    w.run(MINUTE);
    assert_eq!(w.held(3).count(), 0);
}

#[test]
fn restarts_and_a_network_partition_move_nothing() {
    let mut w = World::second(6, 6, [500 * MIB; 24]);
    w.racks(&["a", "b", "c", "a", "b", "c"]);
    for (nodes, minutes) in [
        (&[1][..], 14),
        (&[2], 14),
        (&[1], 14),
        (&[1, 4], 90),
        (&[1, 2, 6], 90),
    ] {
        nodes.iter().for_each(|n| w.set_up(*n, false));
        w.assert_at_rest(minutes * MINUTE);
        nodes.iter().for_each(|n| w.set_up(*n, true));
        assert_eq!(w.assert_at_rest(10 * SECOND).obstacles, []);
    }
}

#[test]
fn a_stalled_copy_gets_another_target_unless_it_is_paused() {
    let mut w = World::second(5, 3, [MIB]);
    w.set_up(3, false);
    w.plan();
    w.cluster.partitions[0].replicas[2] = b(4);
    let running = Transfer::new(id(0), Some(b(3)), b(4), Some(MoveReason::Repair), MIB);
    w.cluster.transfers = vec![running];
    w.cluster.is_paused = true;
    assert_eq!(w.run(30 * MINUTE).cancel, []);
    w.cluster.is_paused = false;
    assert_eq!(w.run(14 * MINUTE).cancel, []);
    assert_eq!(w.run(MINUTE).cancel, [(running, Cancellation::Stalled)]);
    w.cluster.transfers.clear();
    w.cluster.partitions[0].replicas[2] = b(3);
    assert_eq!(w.plan().start[0].to, b(5));
}

#[test]
fn relief_gives_up_a_rack_only_for_a_critical_disk_and_the_rack_returns() {
    let mut w = World::second(4, 3, [10 * MIB; 12]);
    w.racks(&["a", "b", "c", "c"]);
    w.node(1).disk = Some(Disk::new(0, 200 * MIB));
    w.foreign.insert(b(1), 52 * MIB);
    let obstacles = w.run(30 * MINUTE).obstacles;
    assert!(
        matches!(
            obstacles[..],
            [Obstacle::Held {
                cause: Hold::Racks(_),
                ..
            }]
        ),
        "{obstacles:?}"
    );
    assert_eq!(w.held(1).count(), 12);
    w.foreign.insert(b(1), 75 * MIB);
    w.run(MINUTE);
    assert_eq!(w.held(1).count(), 10);
    w.foreign.clear();
    w.run(MINUTE);
    assert_eq!(w.held(1).count(), 12);
}

#[test]
fn a_relieved_node_gets_its_share_back() {
    let mut w = World::second(4, 4, [MIB; 16]);
    w.disks(40 * MIB);
    w.foreign.insert(b(1), 22 * MIB);
    let obstacles = w.run(90 * MINUTE).obstacles;
    assert_eq!(obstacles, [held(MoveReason::Fill, 1, Hold::NoSpace(b(1)))]);
    w.foreign.clear();
    assert_eq!(w.run(10 * MINUTE).obstacles, []);
    for n in 1..=4 {
        assert_eq!(w.held(n).count(), 12);
        assert_eq!(w.held(n).filter(|p| p.replicas[0] == b(n)).count(), 4);
    }
    assert_eq!(w.balancer.filling().count(), 0);
}

#[test]
fn a_delay_is_reported_exactly_while_its_goal_is_not_met() {
    let mut w = World::second(4, 4, [MIB; 16]);
    w.balancer = Balancer::resuming([b(2)]);
    assert_eq!(w.plan().obstacles, []);
    w.node(1).disk = Some(Disk::new(0, 12 * MIB));
    w.run(Duration::ZERO);
    let deleting = Obstacle::Delay {
        reason: MoveReason::Relieve,
        node: b(1),
        left: 5 * SECOND,
    };
    assert_eq!(w.plan().obstacles, [deleting]);
}
