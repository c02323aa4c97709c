//! The safety rules.

use super::*;

#[test]
fn a_repair_waits_for_space_and_a_new_node_completes_it() {
    let mut w = World::new(4, 4, [100 * MIB; 4]);
    w.disks(400 * MIB);
    w.set_up(4, false);
    let obstacles = w.assert_at_rest(30 * MINUTE).obstacles;
    let [
        Obstacle::NoSpace {
            replicas,
            bytes,
            missing,
            ..
        },
    ] = obstacles[..]
    else {
        panic!("{obstacles:?}");
    };
    assert_eq!((replicas, bytes, missing), (3, 300 * MIB, 40 * MIB));
    w.cluster.nodes.push(Node::new(b(5)));
    w.run(MINUTE);
    assert_eq!((w.held(4).count(), w.held(5).count()), (0, 3));
}

#[test]
fn running_copies_and_growth_take_space() {
    let mut w = World::new(4, 3, [100 * MIB; 2]);
    w.node(4).disk = Some(Disk::new(0, 350 * MIB));
    w.set_up(3, false);
    w.plan();
    w.now += 15 * MINUTE;
    assert_eq!(w.plan().copies.len(), 2);
    // At the rate of the copy, a partition doubles while it is copied.
    (w.cluster.partitions.iter_mut()).for_each(|p| p.rate_in = 50 * MIB);
    let first = w.plan().copies;
    assert_eq!(first.len(), 1);
    let partition = &mut w.cluster.partitions[0];
    partition.replicas = first[0].apply(&partition.replicas);
    let reason = Some(MoveReason::Repair);
    w.cluster.transfers = vec![Transfer::new(id(0), Some(b(3)), b(4), reason, 100 * MIB)];
    assert_eq!(w.balancer.plan(w.now, &w.cluster, &w.settings).copies, []);
}

#[test]
fn restarts_within_the_delay_move_nothing() {
    let mut w = World::new(5, 5, [MIB; 20]);
    for n in [1, 2, 3, 4, 5, 1] {
        w.set_up(n, false);
        w.assert_at_rest(14 * MINUTE + 50 * SECOND);
        w.set_up(n, true);
        w.assert_at_rest(10 * SECOND);
    }
}

#[test]
fn nothing_moves_while_over_a_third_or_a_whole_rack_is_down() {
    for (nodes, racks) in [(5, &[][..]), (8, &["a", "a", "b", "b", "c", "c", "d", "d"])] {
        let mut w = World::new(nodes, nodes, [MIB; 40]);
        w.racks(racks);
        w.set_up(1, false);
        w.set_up(2, false);
        let down = vec![b(1), b(2)];
        assert_eq!(
            w.assert_at_rest(60 * MINUTE).obstacles[0],
            Obstacle::Outage { down }
        );
        w.set_up(2, true);
        w.run(10 * MINUTE);
        assert_eq!(w.held(1).count(), 0);
    }
}

#[test]
fn only_repairs_run_while_the_cluster_is_unsettled() {
    type Disturb = fn(&mut World);
    let cases: [(Disturb, Obstacle); 4] = [
        (|w| w.cluster.is_upgrading = true, Obstacle::Upgrading),
        (
            |w| w.cluster.is_operator_at_work = true,
            Obstacle::OperatorAtWork,
        ),
        (
            |w| w.cluster.partitions[0].in_sync.truncate(1),
            Obstacle::UnderMinIsr { example: id(0) },
        ),
        (|w| w.set_up(1, false), Obstacle::Restarting { node: b(1) }),
    ];
    for (disturb, expected) in cases {
        let mut w = World::new(6, 5, [MIB; 20]);
        disturb(&mut w);
        assert_eq!(
            w.assert_at_rest(10 * MINUTE).obstacles.last(),
            Some(&expected)
        );
        assert!(w.balancer.filling().eq([b(6)]));
    }
}

#[test]
fn a_pinned_partition_and_one_of_unknown_size_stay() {
    let mut w = World::new(4, 3, [MIB; 2]);
    w.cluster.partitions[0].is_pinned = true;
    w.cluster.partitions[1].bytes = None;
    w.set_up(3, false);
    assert_eq!(
        w.assert_at_rest(30 * MINUTE).obstacles,
        [Obstacle::Pinned { example: id(0) }]
    );
}

#[test]
fn only_the_controllers_hopeless_copies_are_cancelled() {
    type Disturb = fn(&mut World);
    let cases: [(Disturb, Cancellation); 3] = [
        (|w| w.set_up(4, false), Cancellation::TargetDown),
        (
            |w| w.node(4).disk = Some(Disk::new(0, 105 * MIB)),
            Cancellation::TargetFull,
        ),
        (
            |w| w.cluster.partitions[0].in_sync.push(b(3)),
            Cancellation::SourceBack,
        ),
    ];
    for ((disturb, why), reason) in cases
        .into_iter()
        .flat_map(|case| [(case, None), (case, Some(MoveReason::Repair))])
    {
        let mut w = World::new(7, 3, [100 * MIB]);
        w.cluster.partitions[0].replicas[2] = b(4);
        w.cluster.partitions[0].in_sync.pop();
        let running = Transfer::new(id(0), Some(b(3)), b(4), reason, MIB);
        w.cluster.transfers = vec![running];
        assert_eq!(w.assert_at_rest(30 * MINUTE).cancel, []);
        disturb(&mut w);
        let expected = Vec::from_iter(reason.map(|_| (running, why)));
        assert_eq!(w.assert_at_rest(30 * MINUTE).cancel, expected);
    }
}

#[test]
fn a_drain_takes_another_target_or_waits() {
    let mut w = World::new(5, 3, [100 * MIB; 2]);
    w.node(3).condition = Condition::Draining;
    w.node(4).disk = Some(Disk::new(0, 100 * MIB));
    w.node(5).disk = Some(Disk::new(0, 200 * MIB));
    let step = |index, phase| Move {
        partition: id(index),
        from: Some(b(3)),
        to: b(4),
        phase,
        bytes: 0,
    };
    let mut moves = vec![step(0, Phase::Drain), step(1, Phase::Drain)];
    let obstacles = fit(&mut moves, &w.cluster, &w.settings);
    assert_eq!(
        moves,
        [Move {
            to: b(5),
            ..step(0, Phase::Drain)
        }]
    );
    assert!(matches!(obstacles[..], [Obstacle::NoSpace { missing, .. }] if missing == 20 * MIB));

    let mut moves = vec![step(0, Phase::Balance)];
    assert_eq!(
        (fit(&mut moves, &w.cluster, &w.settings).len(), moves),
        (1, vec![])
    );
}

#[test]
fn the_last_node_to_return_from_an_outage_gets_a_minute() {
    let mut w = World::new(5, 5, [MIB; 10]);
    w.set_up(1, false);
    w.set_up(3, false);
    w.assert_at_rest(60 * MINUTE);
    w.set_up(1, true);
    w.assert_at_rest(50 * SECOND);
    w.run(MINUTE);
    assert!(!w.copied.is_empty());
}
