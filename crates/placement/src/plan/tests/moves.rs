//! Which replicas and leaders a plan moves.

use super::*;

#[test]
fn nothing_placed_becomes_even_at_once() {
    let view = view(10, 3);
    let current = table([unplaced(1, 100, 3), unplaced(2, 7, 2)].concat());
    let plan = run(&current, &view);
    assert_eq!(plan.moves.len(), 314);
    let after = after(&current, &plan);
    let (spread, leaders) = evenness(&after, &view);
    assert!(spread <= 1 && leaders <= 11, "{spread} {leaders}");
    assert_eq!(violations(&after, &view), 0);
    assert!(run(&after, &view).is_empty());
    assert_eq!(plan.base_version, 7);
}

/// Public rivven-cluster 0.0.22: a new node stayed empty for ever.
#[test]
fn a_new_node_gets_its_share_and_not_one_move_more_is_made() {
    let small = view(99, 3);
    let current = table(unplaced(1, 1_000, 3));
    let current = after(&current, &run(&current, &small));
    let large = view(100, 3);
    let plan = run(&current, &large);
    // Node 99 is the 34th of its rack, which holds 1,000 replicas: 29 for it.
    assert_eq!(plan.moves.len(), 29);
    assert!(
        plan.moves
            .iter()
            .all(|m| m.to == b(99) && m.phase == Phase::Balance)
    );
    let after = after(&current, &plan);
    let (spread, leaders) = evenness(&after, &large);
    assert!(spread <= 1 && leaders <= 10, "{spread} {leaders}");
    assert_eq!(violations(&after, &large), 0);
}

#[test]
fn a_lost_node_costs_what_it_held() {
    let mut view = view(100, 3);
    let current = table(unplaced(1, 1_000, 3));
    let current = after(&current, &run(&current, &view));
    let lost = loads(&current, &view)[&b(50)].0;
    view.nodes[50].state = NodeState::Gone;
    let plan = run(&current, &view);
    assert_eq!(plan.moves.len() as u64, lost);
    assert!(
        plan.moves
            .iter()
            .all(|m| m.from == Some(b(50)) && m.phase == Phase::Repair)
    );
    assert_eq!(plan.before.missing, lost);
    let after = after(&current, &plan);
    let (spread, leaders) = evenness(&after, &view);
    assert!(spread <= 1 && leaders <= 11, "{spread} {leaders}");
    assert_eq!((plan.after.missing, violations(&after, &view)), (0, 0));
    // A node that is missing from the view is also lost.
    view.nodes.remove(50);
    assert_eq!(run(&current, &view).moves.len(), plan.moves.len());
}

#[test]
fn a_draining_node_gives_everything_away_and_gets_nothing() {
    let mut view = view(9, 3);
    let current = table(unplaced(1, 60, 3));
    let current = after(&current, &run(&current, &view));
    view.nodes[4].state = NodeState::Draining;
    let plan = run(&current, &view);
    assert_eq!((plan.moves.len(), plan.before.to_drain), (20, 20));
    assert!(
        plan.moves
            .iter()
            .all(|m| m.from == Some(b(4)) && m.phase == Phase::Drain)
    );
    let after = after(&current, &plan);
    assert_eq!(loads(&after, &view)[&b(4)], (0, 0));
    assert_eq!(plan.after.to_drain, 0);
    assert!(run(&after, &view).is_empty());
}

#[test]
fn a_crowded_rack_is_spread_and_no_leader_moves_without_need() {
    let view = view(6, 3);
    // Nodes 0 and 3 are of rack 0.
    let current = table(vec![place(1, 0, &[0, 3, 1], 3)]);
    let plan = run(&current, &view);
    assert_eq!(
        (plan.before.rack_violations, plan.after.rack_violations),
        (1, 0)
    );
    assert_eq!(plan.moves.len(), 1);
    assert_eq!(
        (plan.moves[0].from, plan.moves[0].phase),
        (Some(b(3)), Phase::Rack)
    );
    assert!(plan.leader_moves.is_empty());
}

#[test]
fn a_change_of_rack_is_followed() {
    let before = view(6, 3);
    let current = table(unplaced(1, 30, 3));
    let current = after(&current, &run(&current, &before));
    let mut moved = before;
    moved.nodes[3].rack = Some(RackId::new("r1").unwrap());
    let plan = run(&current, &moved);
    let after = after(&current, &plan);
    assert_eq!(violations(&after, &moved), 0);
    assert!(run(&after, &moved).is_empty());
}

#[test]
fn shortages_are_named_with_their_figures() {
    let mut few = view(3, 3);
    few.nodes[2].state = NodeState::Gone;
    let current = table(vec![place(1, 0, &[0, 1, 2], 3), place(1, 1, &[2, 1, 0], 3)]);
    let plan = run(&current, &few);
    assert!(plan.moves.is_empty());
    let expected = Shortage {
        limiting: Limiting::Nodes,
        needed: 3,
        available: 2,
        replicas: 2,
        example: Some(PartitionId::new(topic(1), 0)),
    };
    assert_eq!(plan.shortages, [expected]);

    let full = Goals {
        max_partitions_per_node: 2,
        ..Goals::default()
    };
    let current = table(unplaced(1, 3, 3));
    let plan = make(&current, &view(4, 2), &full);
    assert_eq!(plan.moves.len(), 8);
    let total = plan
        .shortages
        .iter()
        .find(|s| s.limiting == Limiting::TotalCapacity)
        .unwrap();
    assert_eq!((total.needed, total.available), (9, 8));

    let strict = Goals {
        rack_mode: RackMode::Strict,
        max_partitions_per_node: 1,
        ..Goals::default()
    };
    let mut lopsided = view(4, 1);
    lopsided.nodes[0].rack = Some(RackId::new("lone").unwrap());
    let plan = make(&table(unplaced(1, 2, 2)), &lopsided, &strict);
    assert_eq!(plan.moves.len(), 3);
    assert_eq!(plan.shortages[0].limiting, Limiting::Racks);
    let relaxed = Goals {
        rack_mode: RackMode::Prefer,
        ..strict
    };
    assert!(
        make(&table(unplaced(1, 2, 2)), &lopsided, &relaxed)
            .shortages
            .is_empty()
    );
}

#[test]
fn racks_of_one_five_and_six_nodes_put_no_more_on_the_lone_one_than_they_must() {
    let mut nodes = vec![node(0, 0)];
    nodes.extend((1..6).map(|i| node(i, 1)));
    nodes.extend((6..12).map(|i| node(i, 2)));
    let view = ClusterView { nodes };
    let current = table(unplaced(1, 120, 3));
    let plan = run(&current, &view);
    assert_eq!(
        loads(&after(&current, &plan), &view)[&b(0)].0,
        120,
        "one of each"
    );
    let capped = Goals {
        max_partitions_per_node: 40,
        ..Goals::default()
    };
    let plan = make(&current, &view, &capped);
    let after = after(&current, &plan);
    assert!(loads(&after, &view).values().all(|load| load.0 <= 40));
    assert_eq!((plan.moves.len(), plan.after.missing), (360, 0));
}

#[test]
fn a_giant_weight_holds_one_of_each() {
    let mut view = view(5, 5);
    view.nodes[2].weight = u32::MAX;
    let current = table(unplaced(1, 40, 3));
    let plan = run(&current, &view);
    let loads = loads(&after(&current, &plan), &view);
    assert_eq!(loads[&b(2)].0, 40);
    assert!(loads.values().all(|load| load.0 >= 20));
}

#[test]
fn a_node_of_weight_zero_keeps_what_it_has_but_does_not_lead() {
    let mut view = view(4, 1);
    let current = table(unplaced(1, 20, 2));
    let current = after(&current, &run(&current, &view));
    view.nodes[1].weight = 0;
    let plan = run(&current, &view);
    assert!(plan.moves.is_empty());
    assert_eq!(loads(&after(&current, &plan), &view)[&b(1)], (10, 0));
}

#[test]
fn some_unevenness_is_tolerated_and_then_all_of_it_is_removed() {
    let view = view(3, 1);
    let mut partitions: Vec<PlacedPartition> = (0..100)
        .map(|p| place(1, p, &[usize::try_from(p).unwrap() % 3], 1))
        .collect();
    let goals = Goals {
        tolerance_percent: 10,
        ..Goals::default()
    };
    for p in [1, 4, 7] {
        partitions[p].replicas = vec![b(0)];
    }
    // 37, 30, 33: the share is 33 to 34.
    assert!(make(&table(partitions.clone()), &view, &goals).is_empty());
    partitions[10].replicas = vec![b(0)];
    let plan = make(&table(partitions), &view, &goals);
    assert_eq!(plan.moves.len(), 4);
    assert_eq!(plan.after.replicas, (33, 34));
}

#[test]
fn what_moves_is_of_crowded_topics_small_and_not_a_leader() {
    let view = view(3, 1);
    let mut partitions = vec![
        place(1, 0, &[0, 1], 2),
        place(1, 1, &[1, 0], 2),
        place(1, 2, &[1, 0], 2),
        place(2, 0, &[0, 1], 2),
        place(2, 1, &[1, 0], 2),
    ];
    partitions[1].bytes = 10;
    let plan = run(&table(partitions), &view);
    // Ten replicas on three nodes: three for the new one.
    assert_eq!(plan.moves.len(), 3);
    assert_eq!(plan.moves[0].partition, PartitionId::new(topic(1), 1));
    assert_eq!(plan.after.leaders, (1, 2));
}
