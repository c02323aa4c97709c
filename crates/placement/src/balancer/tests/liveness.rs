//! From random bad states the policy comes to rest, and a search then finds no goal that it has missed.
//!
//! The search knows only the documented limits, and shares no code with the policy. It tries every move
//! of one replica. It does not try moves that only make room for another, which the policy never makes.

use rivven_core_types::Rng;

use super::*;

const CAPACITY: u64 = 1_000 * MIB;

struct Trial {
    world: World,
    dead: Option<BrokerId>,
    looping: Option<BrokerId>,
    /// The disks that have passed 80 %, and have not been at 70 % since.
    relieved: BTreeSet<BrokerId>,
}

impl Trial {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let count = 4 + i32::try_from(rng.below(4)).unwrap();
        let mut world = World::second(count, 3, []);
        // The last node is new.
        let mut nodes = Vec::from_iter((1..count).map(b));
        for index in 0..6 + usize::try_from(rng.below(8)).unwrap() {
            rng.shuffle(&mut nodes);
            let factor = [1, 2, 3, 3, 3][index % 5];
            let mut partition =
                Partition::new(id(index), &nodes[..factor], (10 + rng.below(60)) * MIB);
            partition.min_in_sync = factor.div_ceil(2);
            world.cluster.partitions.push(partition);
        }
        world.disks(CAPACITY);
        let racks = 1 + rng.below(4);
        for n in 1..=count {
            world.node(n).rack = Some(RackId::new(format!("r{}", rng.below(racks))).unwrap());
            if rng.below(3) == 0 {
                let used = CAPACITY / 100 * (75 + rng.below(25));
                world
                    .foreign
                    .insert(b(n), used.saturating_sub(world.bytes(n)));
            }
        }
        world.settings.repair_delay = 2 * MINUTE;
        world.settings.fill_delay = MINUTE;
        world.settings.rest = MINUTE;
        rng.shuffle(&mut nodes);
        let dead = (rng.below(2) == 0).then_some(nodes[0]);
        // Two such nodes must not look like a network partition.
        let rack = |id: BrokerId| {
            &world
                .cluster
                .nodes
                .iter()
                .find(|node| node.id == id)
                .unwrap()
                .rack
        };
        let may_loop = dead.is_none() || count >= 6 && rack(nodes[0]) != rack(nodes[1]);
        let looping = (may_loop && rng.below(2) == 0).then_some(nodes[1]);
        for id in dead.iter().chain(&looping) {
            world.set_up(id.get(), false);
        }
        Self {
            world,
            dead,
            looping,
            relieved: BTreeSet::new(),
        }
    }

    fn is_above(&self, node: BrokerId, more: u64, percent: u64) -> bool {
        let used = self.world.bytes(node.get()) + self.world.foreign.get(&node).unwrap_or(&0);
        used + more > CAPACITY / 100 * percent
    }

    fn healthy(&self) -> Vec<BrokerId> {
        let all = self.world.cluster.nodes.iter().map(|node| node.id);
        all.filter(|id| ![self.dead, self.looping].contains(&Some(*id)))
            .collect()
    }

    /// Plays 10 s. The looping node runs in one round of three, and never catches up.
    fn round(&mut self, round: u32) -> Proposal {
        if let Some(id) = self.looping {
            self.world.set_up(id.get(), round % 3 == 1);
            self.world.lag(id.get());
        }
        for node in self.healthy() {
            if self.is_above(node, 0, 80) {
                self.relieved.insert(node);
            } else if !self.is_above(node, 0, 70) {
                self.relieved.remove(&node);
            }
            let is_full = self.is_above(node, 0, 95);
            for partition in &mut self.world.cluster.partitions {
                if partition.in_sync.iter().any(|other| *other != node) {
                    partition.in_sync.retain(|other| *other != node);
                    if !is_full && partition.replicas.contains(&node) {
                        partition.in_sync.push(node);
                    }
                }
            }
        }
        self.world.now += 10 * SECOND;
        let proposal = self.world.run(Duration::ZERO);
        for step in &proposal.start {
            assert!(!self.is_above(step.to, 0, 90), "{step:?}");
        }
        proposal
    }

    /// The number of pairs of `replicas` that share a rack.
    fn pairs(&self, replicas: &[BrokerId]) -> usize {
        let nodes = self
            .world
            .cluster
            .nodes
            .iter()
            .filter(|node| replicas.contains(&node.id));
        let mates = |own: &Node| {
            nodes
                .clone()
                .filter(|other| other.id < own.id && other.rack == own.rack)
                .count()
        };
        nodes.clone().map(mates).sum()
    }

    /// The goal that this move would serve within its limits, if any.
    fn serves(&self, partition: &Partition, from: BrokerId, to: BrokerId) -> Option<MoveReason> {
        let fits = |percent| !self.is_above(to, partition.bytes.unwrap(), percent);
        let after = Vec::from_iter(
            partition
                .replicas
                .iter()
                .map(|n| if *n == from { to } else { *n }),
        );
        let crowding = self.pairs(&after).cmp(&self.pairs(&partition.replicas));
        if !partition.in_sync.contains(&from) {
            return fits(90).then_some(MoveReason::Repair);
        }
        if self.relieved.contains(&to) || partition.in_sync.len() < partition.min_in_sync {
            return None;
        }
        let limit = if crowding.is_gt() { 90 } else { 80 };
        if self.is_above(from, 0, limit) && fits(75) {
            return Some(MoveReason::Relieve);
        }
        if partition.in_sync.len() < partition.replicas.len() || !fits(65) {
            return None;
        }
        if crowding.is_lt() {
            return Some(MoveReason::Rack);
        }
        let is_unused = self.world.bytes(to.get()) == 0 && self.world.held(from.get()).count() >= 8;
        (is_unused && self.pairs(&[from, to]) == 1).then_some(MoveReason::Fill)
    }
}

fn explains(proposal: &Proposal, goal: MoveReason) -> bool {
    proposal.obstacles.iter().any(|obstacle| {
        matches!(obstacle, Obstacle::Held { reason, .. } | Obstacle::NoSpace { reason, .. } | Obstacle::NoNode { reason, .. } if *reason == goal)
    })
}

fn heals(seed: u64) {
    let mut trial = Trial::new(seed);
    for round in 0..210 {
        trial.round(round);
    }
    let mut last = Proposal::default();
    for round in 0..60 {
        last = trial.round(round);
        assert!(
            last.copies.is_empty() && last.leaders.is_empty(),
            "{seed}: {last:?}"
        );
    }
    for partition in &trial.world.cluster.partitions {
        if partition.in_sync.len() < partition.replicas.len() {
            assert!(explains(&last, MoveReason::Repair), "{seed}: {last:?}");
        }
        if partition.in_sync.is_empty() {
            continue;
        }
        let mut free = trial.healthy();
        free.retain(|to| !partition.replicas.contains(to));
        for from in &partition.replicas {
            for to in &free {
                let missed = trial.serves(partition, *from, *to);
                assert_eq!(
                    missed, None,
                    "{seed}: {from} to {to}, {partition:?}, {last:?}"
                );
            }
        }
    }
    if trial
        .healthy()
        .iter()
        .any(|node| trial.is_above(*node, 0, 80))
    {
        assert!(explains(&last, MoveReason::Relieve), "{seed}: {last:?}");
    }
}

/// `BALANCER_SEEDS` runs more seeds.
#[test]
fn every_goal_that_a_move_can_serve_is_reached_and_the_others_are_explained() {
    let count = std::env::var("BALANCER_SEEDS").map_or(100, |count| count.parse().unwrap());
    (0..count).for_each(heals);
}
