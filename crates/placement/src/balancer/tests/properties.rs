//! Random clusters come to rest, and no move breaks a rule on the way.

use rivven_core_types::Rng;

use super::*;

/// Seeds in which two goals have undone each other.
const ONCE_OSCILLATED: [u64; 3] = [491, 659, 8_919_061_197_047_565_530];

fn random(seed: u64) -> World {
    let mut rng = Rng::new(seed);
    let mut small = |below: u64| i32::try_from(rng.below(below)).unwrap();
    let used = 3 + small(5);
    let sizes: Vec<u64> = (0..10 + small(50))
        .map(|_| u64::try_from(small(30).pow(2)).unwrap() * MIB)
        .collect();
    let mut w = World::new(used + small(3), used, sizes);
    let racks = 1 + rng.below(3);
    for n in 1..=i32::try_from(w.cluster.nodes.len()).unwrap() {
        let capacity = w.bytes(n).max(w.bytes(1) / 2) * (105 + rng.below(200)) / 100;
        let node = w.node(n);
        node.disk = Some(Disk::new(0, capacity));
        node.rack = Some(RackId::new(format!("r{}", rng.below(racks))).unwrap());
        node.weight = [100, 100, 100, 50, 200][usize::try_from(rng.below(5)).unwrap()];
    }
    for partition in &mut w.cluster.partitions {
        partition.rate_out = rng.below(4).pow(4) * MIB;
    }
    if rng.below(2) == 0 {
        w.set_up(1, false);
    }
    // The goals must agree without the help of a long rest.
    w.settings.rest = MINUTE;
    (
        w.settings.repair_delay,
        w.settings.fill_delay,
        w.settings.hot_delay,
    ) = (MINUTE, MINUTE, MINUTE);
    w
}

fn comes_to_rest(seed: u64, rules: Rules) {
    println!("seed {seed}");
    let mut w = random(seed);
    w.settings.rules = rules;
    for _ in 0..400 {
        let before = w.copied.len();
        w.run(Duration::ZERO);
        w.now += 10 * SECOND;
        let steps = w.copied[before..].to_vec();
        for step in &steps {
            let used = w.bytes(step.to.get());
            let capacity = w.node(step.to.get()).disk.unwrap().capacity;
            assert!(used * 100 <= capacity * 90, "{step:?}");
        }
    }
    for partition in &w.cluster.partitions {
        assert_eq!(BTreeSet::from_iter(&partition.replicas).len(), 3);
    }
    w.assert_at_rest(20 * MINUTE);
}

/// `BALANCER_SEEDS` runs more seeds.
#[test]
fn every_cluster_comes_to_rest_without_filling_a_disk() {
    let count = std::env::var("BALANCER_SEEDS").map_or(200, |count| count.parse().unwrap());
    // A plan by the second rules takes much longer in a build without optimisation.
    for (rules, count) in [(Rules::First, count), (Rules::Second, count / 10)] {
        let fails = |seed: &u64| std::panic::catch_unwind(|| comes_to_rest(*seed, rules)).is_err();
        let seeds = ONCE_OSCILLATED.into_iter().chain(0..count);
        assert_eq!(Vec::from_iter(seeds.filter(fails)), [], "{rules:?}");
    }
}

/// A program that has not chosen other rules gets the results of release 0.1.7.
#[test]
fn the_first_rules_keep_their_results() {
    let mut digest = 0;
    for seed in 0..100 {
        let mut w = random(seed);
        for _ in 0..10 {
            let obstacles = w.run(MINUTE).obstacles;
            let text = format!("{digest} {:?} {:?} {obstacles:?}", w.copied, w.led);
            digest = rivven_core_types::wire::hash(0, &text);
        }
    }
    assert_eq!(digest, 10_107_472_840_022_855_449);
}
