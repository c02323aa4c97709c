//! Properties that hold for any cluster and any history.

use super::*;

/// Nodes are added, removed and drained, and topics are created and deleted.
#[test]
fn after_any_history_the_plan_is_exact_and_minimal() {
    let mut state = 3u64;
    let mut random = move |below: usize| {
        state = crate::hash::xxh64(&state.to_le_bytes(), 11);
        usize::try_from(state % below as u64).unwrap()
    };
    let mut view = view(12, 3);
    let mut current = table(unplaced(0, 50, 3));
    let mut next_node = 12;
    for step in 1..=150u8 {
        match random(6) {
            0 | 1 if view.nodes.len() < 40 => {
                view.nodes.push(node(next_node, random(3)));
                next_node += 1;
            }
            2 => {
                let at = random(view.nodes.len());
                let rack = view.nodes[at].rack.clone();
                // At least two nodes stay in each rack.
                if view.nodes.iter().filter(|n| n.rack == rack).count() > 2 {
                    view.nodes.remove(at);
                }
            }
            3 => {
                let gone = topic(u8::try_from(random(usize::from(step))).unwrap());
                current.partitions.retain(|p| p.id.topic != gone);
            }
            _ => {
                current
                    .partitions
                    .extend(unplaced(step, 1 + u32::try_from(random(30)).unwrap(), 3))
            }
        }
        if current.partitions.is_empty() {
            continue;
        }
        let plan = run(&current, &view);
        let before = loads(&current, &view);
        current = after(&current, &plan);
        let (spread, leaders) = evenness(&current, &view);
        assert!(spread <= 1, "{step}: {spread}");
        let most = current.partitions.len().div_ceil(view.nodes.len()) as u64;
        assert!(leaders <= most, "{step}: {leaders} > {most}");
        assert_eq!(violations(&current, &view), 0);
        // No node both gains and loses replicas, so no plan reaches these loads with fewer moves.
        let gained: u64 = loads(&current, &view)
            .iter()
            .map(|(id, load)| load.0.saturating_sub(before.get(id).map_or(0, |b| b.0)))
            .sum();
        assert_eq!(plan.moves.len() as u64, gained, "{step}");
        assert!(run(&current, &view).is_empty(), "{step}");
    }
}

/// Any cluster: nodes in any state, of any weight, partitions anywhere.
fn anything() -> impl Strategy<Value = (Assignment, ClusterView, Goals)> {
    let state = prop_oneof![
        8 => Just(NodeState::Active), 1 => Just(NodeState::Draining), 1 => Just(NodeState::Gone)
    ];
    let weight = prop_oneof![6 => Just(100u32), 1 => Just(0), 2 => 1u32..400, 1 => Just(u32::MAX)];
    let nodes = proptest::collection::vec((0usize..4, weight, state), 1..14);
    let partition = (
        0u8..4,
        proptest::collection::vec(0usize..15, 0..5),
        1usize..5,
        0u64..9,
    );
    let partitions = proptest::collection::vec(partition, 1..30);
    let mode = prop_oneof![
        Just(RackMode::Strict),
        Just(RackMode::Prefer),
        Just(RackMode::Off)
    ];
    let cap = prop_oneof![3 => Just(0u32), 1 => 1u32..12];
    (nodes, partitions, mode, cap).prop_map(|(nodes, partitions, rack_mode, cap)| {
        let nodes = nodes
            .into_iter()
            .enumerate()
            .map(|(id, (rack, weight, state))| ViewNode {
                weight,
                state,
                ..node(id, rack)
            });
        let partitions =
            partitions
                .into_iter()
                .zip(0u32..)
                .map(|((topic, mut replicas, rf, bytes), p)| {
                    let mut seen = BTreeSet::new();
                    replicas.retain(|replica| seen.insert(*replica));
                    PlacedPartition {
                        bytes,
                        ..place(topic, p, &replicas, rf)
                    }
                });
        let goals = Goals {
            rack_mode,
            max_partitions_per_node: cap,
            ..Goals::default()
        };
        let view = ClusterView {
            nodes: nodes.collect(),
        };
        (table(partitions.collect()), view, goals)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn the_plan_keeps_every_promise_in_any_cluster((current, view, goals) in anything()) {
        let plan = make(&current, &view, &goals);
        let done = after(&current, &plan);
        let usable: BTreeSet<BrokerId> = view.nodes.iter()
            .filter(|n| n.state == NodeState::Active && n.weight > 0).map(|n| n.id).collect();
        prop_assert!(plan.moves.iter().all(|m| usable.contains(&m.to)));
        let partitions: BTreeSet<(PartitionId, BrokerId)> =
            plan.moves.iter().map(|m| (m.partition, m.to)).collect();
        prop_assert_eq!(partitions.len(), plan.moves.len());
        for (old, new) in current.partitions.iter().zip(&done.partitions) {
            // No healthy replica is lost, and no replication factor is lowered.
            prop_assert!(new.replicas.len() >= old.replicas.len());
            let given: Vec<BrokerId> = plan.moves.iter()
                .filter(|m| m.partition == old.id).map(|m| m.to).collect();
            for broker in given {
                prop_assert_eq!(new.replicas.iter().filter(|r| **r == broker).count(), 1);
            }
        }
        if goals.max_partitions_per_node > 0 {
            let cap = u64::from(goals.max_partitions_per_node);
            let before = loads(&current, &view);
            for (id, load) in loads(&done, &view) {
                prop_assert!(load.0 <= cap.max(before.get(&id).map_or(0, |b| b.0)));
            }
        }
        if plan.shortages.is_empty() {
            prop_assert_eq!((plan.after.missing, plan.after.to_drain), (0, 0));
        }
        prop_assert!(plan.after.rack_violations <= plan.before.rack_violations
            || plan.moves.iter().any(|m| m.phase <= Phase::Drain));
        // Once done there is nothing more to do. Where racks stand in the way, or a node is pinned, a
        // little more balance may have become possible; the test below shows that it ends.
        let again = make(&done, &view, &goals);
        if plan.shortages.is_empty() {
            prop_assert!(again.moves.iter().all(|m| m.phase == Phase::Balance));
        }
        let pinned = view.nodes.iter().any(|n| n.weight == 0);
        if goals.rack_mode == RackMode::Off && !pinned && plan.shortages.is_empty() {
            prop_assert_eq!(&again.moves, &[]);
        }
    }

}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_500))]

    /// Executed wave by wave, with a new plan for each, it comes to an end.
    #[test]
    fn planning_again_after_each_wave_ends((current, view, goals) in anything()) {
        let limits = Limits { max_concurrent: 2, ..Limits::default() };
        let first = make(&current, &view, &goals);
        let mut now = current;
        let mut made = 0;
        loop {
            let wave = make(&now, &view, &goals).next_wave(&[], &limits, false);
            if wave.is_empty() {
                break;
            }
            made += wave.len();
            now = after_moves(&now, &wave);
            prop_assert!(made <= first.moves.len() * 2 + 4, "{} of {}", made, first.moves.len());
        }
        let end = make(&now, &view, &goals);
        prop_assert!(end.moves.is_empty());
    }

    /// After a plan is partly executed, a new plan has exactly as many moves as remained.
    #[test]
    fn planning_again_half_way_gives_the_rest(
        (current, view, goals) in anything(), waves in 0usize..6, racks in 1usize..4,
    ) {
        // Enough nodes in as many racks as there are replicas, so that racks never stand in the way.
        let nodes = view.nodes.iter().enumerate().map(|(i, n)| ViewNode {
            weight: 100,
            state: if n.state == NodeState::Gone { NodeState::Draining } else { n.state },
            ..node(i, i % racks)
        });
        let active = (20..20 + racks * 3).map(|i| node(i, i % racks));
        let view = ClusterView { nodes: nodes.chain(active).collect() };
        let mut current = current;
        for partition in &mut current.partitions {
            let mut used = BTreeSet::new();
            partition.replication_factor = racks;
            partition.replicas.retain(|r| used.insert(usize::try_from(r.get()).unwrap() % racks));
        }
        let goals = Goals { max_partitions_per_node: 0, ..goals };
        let whole = make(&current, &view, &goals);
        let limits = Limits { max_concurrent: 2, ..Limits::default() };
        let done: Vec<Move> = whole.waves(&limits).into_iter().take(waves).flatten().collect();
        let rest = make(&after_moves(&current, &done), &view, &goals);
        prop_assert_eq!(done.len() + rest.moves.len(), whole.moves.len());
    }

    #[test]
    fn the_order_of_nodes_and_partitions_does_not_matter(
        (current, view, goals) in anything(), seed in any::<u64>(),
    ) {
        let plan = make(&current, &view, &goals);
        let (mut partitions, mut nodes) = (current.partitions.clone(), view.nodes);
        let key = |n: u64| crate::hash::pair_hash(n, seed);
        partitions.sort_by_key(|p| key(u64::from(p.id.index.get())));
        nodes.sort_by_key(|n| key(u64::try_from(n.id.get()).unwrap()));
        let shuffled = Assignment { partitions, version: current.version };
        prop_assert_eq!(make(&shuffled, &ClusterView { nodes }, &goals), plan);
    }
}
