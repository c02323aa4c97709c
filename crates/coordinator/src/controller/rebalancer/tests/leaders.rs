//! Balancing and restoring preferred leaders.

use super::*;

impl World {
    fn create(&mut self, n: u8, partitions: usize, placed: bool) {
        self.apply(&Command::CreateTopic {
            name: TopicName::new(format!("topic-{n}")).unwrap(),
            id: TopicId::from_bytes([n; 16]),
            replicas: vec![vec![b(1), b(2), b(3)]; partitions],
            min_isr: 2,
            durability: Durability::Fsync,
            log: LogConfig::default(),
            placement: placed.then(|| rivven_metadata::TopicPlacement {
                strategy: PlacementStrategy::Balanced.to_string(),
                algorithm_version: rivven_placement::ALGORITHM_VERSION,
            }),
        });
    }

    /// Does what the controller does every 30 seconds.
    fn leader_round(&mut self) -> bool {
        let even = even_leaders(self.state(), &PlacementConfig::default());
        let changed = !even.is_empty();
        even.into_iter().for_each(|command| self.place(command));
        if let Some(command) = bring_leaders_back(self.state(), &BTreeSet::new()) {
            self.place(command);
        }
        changed
    }
}

/// One round balances the leaders of topics placed by the balanced strategy, and copies no data.
/// Other topics count towards the load but do not change.
#[test]
fn leaders_of_balanced_topics_are_evened_out_after_any_history() {
    let mut world = World::new(3);
    assert!(
        !world.leader_round(),
        "its creator has placed it: all led by 1"
    );
    world.create(8, 12, true);
    assert_eq!(world.loads()[0].1, 24);
    let fixed: Vec<_> = world.state().partitions().cloned().collect();
    world.fence(3);
    assert!(!world.leader_round(), "it will be back");
    world.unfence(3);
    world.catch_up();
    assert!(world.leader_round());
    assert!(!world.leader_round(), "and then it is even");
    // Of 24 leaders, 12 stay on broker 1. Neither other broker gets more than its share of 8.
    let leaders: Vec<usize> = world.loads().iter().map(|load| load.1).collect();
    assert!(
        leaders[0] == 12 && leaders[1..].iter().all(|led| *led <= 8),
        "{leaders:?}"
    );
    assert!(world.state().reassignments().next().is_none());
    for before in fixed
        .iter()
        .filter(|p| p.id.topic == TopicId::from_bytes([7; 16]))
    {
        assert_eq!(
            world.state().partition(&before.id).unwrap().replicas,
            before.replicas
        );
    }
    // Deleting the other topic removes the reason for the imbalance.
    world.apply(&Command::DeleteTopic {
        name: TopicName::new("t").unwrap(),
    });
    assert!(world.leader_round());
    assert!(world.loads().iter().all(|load| load.1 == 4));
    world.create(9, 50, true);
    world.create(10, 1, false);
    for _ in 0..3 {
        world.leader_round();
    }
    // 63 leaders on three brokers.
    assert!(
        world.loads().iter().all(|load| load.1 == 21),
        "{:?}",
        world.loads()
    );
    // A drained broker stays marked as draining, even after removal. That must not stop balancing.
    world.register(4, None);
    world.set_draining(b(4), true);
    world.create(11, 9, true);
    assert!(world.leader_round());
    world.fence(4);
    let node_epoch = world.state().broker(b(4)).unwrap().node_epoch;
    let removed = world.apply(&Command::RemoveBroker {
        broker: b(4),
        node_epoch,
        accept_loss: false,
    });
    assert!(removed.into_result().is_ok() && world.state().is_draining(b(4)));
    world.create(12, 9, true);
    assert!(world.leader_round());
    let leaders: Vec<usize> = world.loads().iter().map(|load| load.1).collect();
    assert_eq!(leaders, [27, 27, 27, 0]);
}

/// Otherwise a rolling restart would leave the wrong leaders in place for hours.
#[test]
fn each_broker_is_given_leaders_back_at_its_own_pace() {
    let mut world = World::new(3);
    let (first, second) = (vec![b(1), b(3), b(2)], vec![b(2), b(3), b(1)]);
    let replicas = [vec![first; 138], vec![second; 150]].concat();
    let id = TopicId::from_bytes([8; 16]);
    world.apply(&creation("large", id, replicas, 1));
    let led = |world: &World| [1, 2, 3].map(|n| world.state().leaderships_of(b(n)));
    assert_eq!(led(&world), [150, 150, 0]);
    for n in [1, 2] {
        world.fence(n);
    }
    for n in [1, 2] {
        world.unfence(n);
    }
    world.catch_up();
    assert_eq!(led(&world), [0, 0, 300]);
    world.leader_round();
    assert_eq!(led(&world), [100, 100, 100]);
    world.leader_round();
    assert_eq!(led(&world), [150, 150, 0]);
}

/// Otherwise it would refuse all records that other in-sync replicas could accept.
#[test]
fn a_broker_with_a_full_disk_gives_up_its_leaderships() {
    let mut world = World::new(3);
    let leaders = |world: &World| -> BTreeSet<BrokerId> {
        let led = world.state().partitions().filter_map(|p| p.leader);
        led.collect()
    };
    assert_eq!(leaders(&world), [b(1)].into());
    let low = BTreeSet::from([b(1), b(2)]);
    for _ in 0..2 {
        let commands = hand_over(world.state(), &low);
        assert!(!commands.is_empty());
        commands
            .into_iter()
            .for_each(|command| world.commit(&command));
    }
    assert_eq!(leaders(&world), [b(3)].into());
    assert!(world.state().partitions().all(|p| p.isr.len() == 3));
    assert_eq!(hand_over(world.state(), &low), []);
    // If all disks are full, no leadership moves.
    let all = BTreeSet::from([b(1), b(2), b(3)]);
    assert_eq!(hand_over(world.state(), &all), []);
}

/// Otherwise the rebalance would return leaderships to the full broker, which refuses all records.
#[test]
fn a_rebalancing_gives_a_full_disk_neither_leaders_nor_replicas() {
    let mut world = World::new(4);
    world.sizes.low_disks = BTreeSet::from([b(1), b(4)]);
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    for _ in 0..10 {
        world.round(&Limits::default());
        let commands = hand_over(world.state(), &world.sizes.low_disks);
        commands
            .into_iter()
            .for_each(|command| world.commit(&command));
        world.catch_up();
    }
    let loads = world.loads();
    assert_eq!((loads[0].1, loads[3].0), (0, 0), "{loads:?}");
    assert!(
        world.state().is_rebalancing(),
        "the rebalance continues when there is free space"
    );
    world.sizes.low_disks.clear();
    while world.round(&Limits::default()) {
        world.catch_up();
    }
    let loads = world.loads();
    assert!(
        !world.state().is_rebalancing() && loads.iter().all(|l| *l == (9, 3)),
        "{loads:?}"
    );
}

#[test]
fn leaders_return_to_a_disk_that_has_space_again() {
    let mut world = World::new(3);
    world.upgrade();
    world.leader_round();
    let low = BTreeSet::from([b(1)]);
    for command in hand_over(world.state(), &low) {
        world.commit(&command);
    }
    assert_eq!(world.loads()[0], (12, 0));
    assert_eq!(bring_leaders_back(world.state(), &low), None);
    world.place(bring_leaders_back(world.state(), &[b(3)].into()).unwrap());
    assert_eq!(world.loads()[0], (12, 12));
}
