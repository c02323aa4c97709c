//! How a plan is split into waves.

use super::*;

#[test]
fn waves_stay_within_their_limits_and_hold_everything() {
    let mut view = view(30, 3);
    let current = table(unplaced(1, 300, 3));
    let current = after(&current, &run(&current, &view));
    for gone in [3, 4, 5] {
        view.nodes[gone].state = NodeState::Draining;
    }
    let plan = run(&current, &view);
    let limits = Limits {
        max_moves_per_node: 2,
        max_concurrent: 5,
        max_bytes_in_flight: 4_000,
        max_misplaced_percent: 1,
        ..Limits::default()
    };
    let waves = plan.waves(&limits);
    assert_eq!(waves.iter().flatten().count(), plan.moves.len());
    for wave in &waves {
        assert!(!wave.is_empty() && wave.len() <= 4, "four of 1,000 bytes");
        let partitions: BTreeSet<PartitionId> = wave.iter().map(|m| m.partition).collect();
        assert_eq!(partitions.len(), wave.len());
        let mut busy: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for step in wave {
            *busy.entry(step.to).or_default() += 1;
            *busy.entry(step.from.unwrap()).or_default() += 1;
        }
        assert!(busy.values().all(|n| *n <= 2));
    }
    let first = plan.next_wave(&[], &limits, false);
    assert_eq!(first, waves[0]);
    assert!(plan.next_wave(&first, &limits, false).is_empty());
    assert!(
        plan.next_wave(&[], &limits, true).is_empty(),
        "a partition is in danger"
    );
    view.nodes[3].state = NodeState::Gone;
    let plan = run(&current, &view);
    let urgent = plan.next_wave(&[], &limits, true);
    assert!(!urgent.is_empty() && urgent.iter().all(|m| m.phase == Phase::Repair));
}

/// No node sends or receives more bytes at once than allowed, but a single larger replica still
/// moves.
#[test]
fn waves_heed_the_bytes_of_each_node() {
    let mut view = view(30, 3);
    let mut current = table(unplaced(1, 300, 3));
    current.partitions[7].bytes = 50_000;
    let current = after(&current, &run(&current, &view));
    for gone in [3, 4, 5] {
        view.nodes[gone].state = NodeState::Draining;
    }
    let plan = run(&current, &view);
    for (into, out_of) in [(2_500, 0), (0, 3_000), (1_000, 2_000)] {
        let limits = Limits {
            max_moves_per_node: 20,
            max_misplaced_percent: 100,
            max_bytes_in_per_node: into,
            max_bytes_out_per_node: out_of,
            ..Limits::default()
        };
        let waves = plan.waves(&limits);
        assert_eq!(waves.iter().flatten().count(), plan.moves.len());
        for wave in &waves {
            let mut bytes: BTreeMap<(BrokerId, bool), (u64, usize)> = BTreeMap::new();
            for step in wave {
                for key in [(step.to, true), (step.from.unwrap(), false)] {
                    let busy = bytes.entry(key).or_default();
                    *busy = (busy.0 + step.bytes, busy.1 + 1);
                }
            }
            for ((_, incoming), (bytes, moves)) in bytes {
                let most = if incoming { into } else { out_of };
                assert!(
                    most == 0 || bytes <= most || moves == 1,
                    "{bytes} of {most}"
                );
            }
        }
    }
}
