//! Draining, rebalancing, reassignments and added partitions.

use super::*;

#[test]
fn nothing_is_done_unless_asked_for() {
    let world = World::new(4);
    assert!(steps(&world).is_empty());
    assert_eq!(world.loads()[3], (0, 0));
}

#[test]
fn a_rebalance_evens_replicas_and_leaders_out_and_ends() {
    let mut world = World::new(4);
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    world.settle();
    assert_eq!(world.loads(), [(9, 3); 4]);
    assert!(!world.state().is_rebalancing());
}

#[test]
fn a_rebalance_follows_a_new_node_and_a_change_of_rack() {
    let mut world = World::new(4);
    for n in 1..=4 {
        world.register(n, Some(["a", "b", "c", "a"][usize::from(n) - 1]));
        world.catch_up();
    }
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    world.settle();
    assert_eq!(
        world.loads()[3].0,
        6,
        "the new node shares the rack of the first"
    );
    // Broker 3 moves to the rack of broker 2, and a new broker joins its old rack.
    world.register(3, Some("b"));
    world.register(5, Some("c"));
    world.catch_up();
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    world.settle();
    let racks = |p: &rivven_core_types::PartitionState| -> Vec<String> {
        let rack = |id: &BrokerId| world.state().broker(*id).unwrap().info.rack.clone();
        let mut racks: Vec<String> = p
            .replicas
            .iter()
            .map(|id| rack(id).unwrap().to_string())
            .collect();
        racks.sort();
        racks
    };
    for partition in world.state().partitions() {
        assert_eq!(racks(partition), ["a", "b", "c"]);
    }
    let replicas: Vec<usize> = world.loads().iter().map(|load| load.0).collect();
    assert_eq!(replicas, [6, 6, 6, 6, 12]);
    assert!(!world.state().is_rebalancing());
}

/// Added partitions use the topic's recorded strategy, not the configured one, and are balanced
/// against its existing partitions.
#[test]
fn added_partitions_follow_the_strategy_of_their_topic() {
    use crate::topics::place_more;
    let mut world = World::new(6);
    let strategy = |strategy: &str, algorithm_version| {
        Some(rivven_metadata::TopicPlacement {
            strategy: strategy.to_owned(),
            algorithm_version,
        })
    };
    let state = world.state().clone();
    let mut topic = state.topic(&TopicName::new("t").unwrap()).unwrap().clone();
    let config = PlacementConfig::default();
    topic.placement = strategy("balanced", 1);
    // The first three hold 12 replicas of the topic, the others get as many.
    let more = place_more(&topic, 24, &config, &state).unwrap();
    for n in 4..=6 {
        let held = more.iter().filter(|replicas| replicas.contains(&b(n)));
        assert_eq!(held.count(), 12, "{more:?}");
    }
    topic.placement = strategy("balanced", rivven_placement::ALGORITHM_VERSION + 1);
    let error = place_more(&topic, 24, &config, &state).unwrap_err();
    assert!(error.to_string().contains("upgrade"), "{error}");
    topic.placement = strategy("newest", 1);
    let error = place_more(&topic, 24, &config, &state).unwrap_err();
    assert!(error.to_string().contains("newest"), "{error}");
    world.fence(4);
    topic.placement = None;
    let more = place_more(&topic, 24, &config, world.state()).unwrap();
    assert!(more.iter().all(|replicas| !replicas.contains(&b(4))));
}

/// A request that forbids changing the replication factor is checked against the metadata whose
/// epoch it names.
#[test]
fn a_fixed_replication_factor_is_checked_against_the_target() {
    use crate::admin::reassignments::{ReassignTo, target};
    let mut world = World::new(4);
    let id = PartitionId::new(TopicId::from_bytes([7; 16]), 0);
    let to = |brokers: &[i32], may_change_count| ReassignTo {
        partition: id,
        target: Some(brokers.iter().map(|n| b(*n)).collect()),
        may_change_count,
    };
    assert!(target(world.state(), &to(&[4, 2, 3], false)).is_ok());
    world.fence(3);
    let free = target(world.state(), &to(&[3], true)).unwrap();
    world.place(PlacementCommand::Reassign {
        changes: vec![free],
    });
    assert!(world.state().reassignment(&id).is_some());
    assert_eq!(
        target(world.state(), &to(&[4, 2, 3], false)),
        Err(Rejection::InvalidReplicationFactor {
            index: 0,
            found: 3,
            expected: 1,
            max: 15
        })
    );
    let epoch = world.state().partition(&id).unwrap().partition_epoch;
    let taken = target(world.state(), &to(&[4], false)).unwrap();
    assert_eq!(taken.partition_epoch, epoch);
}

/// A pending shrink does not count as a move in flight, and a rebalance does not redirect it.
#[test]
fn a_rebalance_does_not_undo_a_requested_reassignment() {
    let mut world = World::new(4);
    let id = PartitionId::new(TopicId::from_bytes([7; 16]), 0);
    world.fence(3);
    let shrink = |partition: &rivven_core_types::PartitionState| ReplicaTarget {
        partition: partition.id,
        partition_epoch: partition.partition_epoch,
        target: Some(vec![b(3)]),
    };
    let changes = world.state().partitions().map(shrink).collect();
    world.place(PlacementCommand::Reassign { changes });
    world.unfence(3);
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    let before = world.state().reassignment(&id).cloned();
    assert!(before.is_some());
    assert!(steps(&world).is_empty(), "nor is it over");
    // Draining is a later operator request, so it takes precedence.
    world.set_draining(b(3), true);
    assert!(!steps(&world).is_empty());
    world.set_draining(b(3), false);
    world.catch_up();
    assert!(world.state().reassignments().next().is_none());
    assert!(!steps(&world).is_empty(), "now they are evened out");
}

/// A dead broker may never return, so a rebalance does not wait for moves that depend on it.
#[test]
fn a_rebalance_ends_while_a_reassignment_waits_for_a_dead_broker() {
    let mut world = World::new(4);
    world.fence(3);
    let fewer = |partition: &rivven_core_types::PartitionState| ReplicaTarget {
        partition: partition.id,
        partition_epoch: partition.partition_epoch,
        target: Some(vec![b(1), b(3)]),
    };
    let changes: Vec<_> = world.state().partitions().map(fewer).collect();
    let waiting = changes.len();
    world.place(PlacementCommand::Reassign { changes });
    let goals = Goals::default();
    let plan = plan_for(world.state(), &goals, &world.sizes);
    assert!(!plan.moves.is_empty(), "there is something to even out");
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    for _ in 0..3 {
        world.round(&Limits::default());
        world.catch_up();
    }
    assert!(!world.state().is_rebalancing());
    assert_eq!(world.state().reassignments().count(), waiting);

    world.unfence(3);
    world.catch_up();
    assert!(world.state().reassignments().next().is_none());
    world.place(PlacementCommand::SetRebalancing { rebalancing: true });
    world.settle();
    assert_eq!(world.loads(), [(6, 3); 4]);
}

/// During a move both the old and the new replica count, which would exceed the limit.
#[test]
fn a_partition_at_the_replica_limit_is_reported_as_blocking() {
    let mut world = World::new(16);
    let id = TopicId::from_bytes([8; 16]);
    let replicas = vec![(1..=15).map(b).collect()];
    world.apply(&creation("wide", id, replicas, 2));
    world.set_draining(b(15), true);
    assert!(steps(&world).is_empty());
    let goals = Goals::default();
    let plan = plan_for(world.state(), &goals, &world.sizes);
    assert!(plan.moves.iter().all(|step| step.partition.topic != id));
    let [shortage] = plan.shortages.as_slice() else {
        panic!("{:?}", plan.shortages);
    };
    assert_eq!((shortage.needed, shortage.available), (16, 15));
    assert_eq!(shortage.example, Some(PartitionId::new(id, 0)));
}

/// After a lost response, only the caller's own change counts as success.
#[test]
fn a_lost_response_is_distinguished_from_changes_by_others() {
    use crate::admin::reassignments::{ReassignTo, cancelled_since, is_grown};
    let mut world = World::new(4);
    let name = TopicName::new("t").unwrap();
    let id = PartitionId::new(TopicId::from_bytes([7; 16]), 0);
    let reassign = |world: &mut World, target: Option<Vec<BrokerId>>| {
        let partition_epoch = world.state().partition(&id).unwrap().partition_epoch;
        let changes = vec![ReplicaTarget {
            partition: id,
            partition_epoch,
            target,
        }];
        world.place(PlacementCommand::Reassign { changes });
    };
    let to = |target: Option<Vec<BrokerId>>| ReassignTo {
        partition: id,
        target,
        may_change_count: false,
    };
    let (target, cancel) = (Some(vec![b(1), b(2), b(4)]), to(None));
    let idle = world.state().clone();
    reassign(&mut world, target.clone());
    let moving = world.state().clone();
    assert!(!cancelled_since(&moving, &moving, &cancel));
    reassign(&mut world, None);
    assert!(cancelled_since(&moving, world.state(), &cancel));
    assert!(!cancelled_since(&idle, world.state(), &cancel));
    assert!(!cancelled_since(
        &moving,
        world.state(),
        &to(target.clone())
    ));
    reassign(&mut world, target);
    world.catch_up();
    assert!(world.state().reassignment(&id).is_none());
    assert!(
        !cancelled_since(&moving, world.state(), &cancel),
        "it was completed"
    );

    let added = vec![vec![b(1), b(2), b(3)], vec![b(2), b(3), b(4)]];
    assert!(!is_grown(world.state(), &name, 14, None));
    world.place(PlacementCommand::AddPartitions {
        topic: name.clone(),
        partitions_now: 12,
        replicas: added.clone(),
    });
    assert!(is_grown(world.state(), &name, 14, None));
    assert!(is_grown(world.state(), &name, 14, Some(&added)));
    let other: Vec<_> = added.into_iter().rev().collect();
    assert!(!is_grown(world.state(), &name, 14, Some(&other)));
}

#[test]
fn a_drained_broker_is_emptied_and_a_dead_one_replaced() {
    let mut world = World::new(5);
    world.set_draining(b(2), true);
    world.settle();
    assert_eq!(world.loads()[1], (0, 0));
    world.fence(3);
    world.set_draining(b(3), true);
    world.settle();
    assert_eq!(world.loads()[2], (0, 0));
    let replicas: usize = world.loads().iter().map(|load| load.0).sum();
    assert_eq!(replicas, 36);
}

/// A move to a broker that is permanently lost is redirected.
#[test]
fn a_move_to_a_broker_that_is_given_up_is_redirected() {
    let mut world = World::new(5);
    world.set_draining(b(1), true);
    assert!(world.round(&Limits::default()));
    let target = in_flight(world.state(), &world.sizes)[0].to;
    world.fence(target.get());
    world.set_draining(target, true);
    world.settle();
    assert_eq!(world.loads()[0], (0, 0));
    assert_eq!(world.state().partitions_of(target).count(), 0);
}

/// The other target broker already has the replica, so the move does not wait for it.
#[test]
fn a_reassignment_to_two_brokers_of_which_one_is_given_up_is_redirected() {
    let mut world = World::new(5);
    let first = world.state().partitions().next().unwrap().clone();
    world.fence(5);
    let change = ReplicaTarget {
        partition: first.id,
        partition_epoch: first.partition_epoch,
        target: Some(vec![b(1), b(4), b(5)]),
    };
    world.place(PlacementCommand::Reassign {
        changes: vec![change],
    });
    world.catch_up();
    assert!(world.state().reassignment(&first.id).is_some());
    world.set_draining(b(5), true);
    world.settle();
    assert_eq!(world.state().partitions_of(b(5)).count(), 0);
    assert!(world.state().reassignment(&first.id).is_none());
}

#[test]
fn nothing_but_repair_begins_while_a_partition_is_under_its_min_isr() {
    let mut world = World::new(5);
    world.fence(2);
    world.fence(3);
    world.set_draining(b(1), true);
    assert!(steps(&world).is_empty());
    world.set_draining(b(2), true);
    let steps = steps(&world);
    assert!(!steps.is_empty(), "the lost replicas of 2 are replaced");
}

/// The reported log sizes limit the bytes in flight, across rounds. A log without a report counts
/// as the whole limit, and so is copied alone.
#[test]
fn bytes_in_flight_stay_within_their_limits() {
    let limits = Limits {
        max_misplaced_percent: 100,
        max_bytes_in_flight: 250,
        max_bytes_in_per_node: 200,
        ..Limits::default()
    };
    let mut world = World::new(5);
    let drain = |draining| PlacementCommand::SetDraining {
        broker: b(1),
        draining,
    };
    world.place(drain(true));
    world.sizes.unknown = unknown_size(&limits);
    assert!(world.round(&limits));
    assert_eq!(in_flight(world.state(), &world.sizes).len(), 1);
    assert!(!world.round(&limits), "the log in flight may have any size");

    // Its leader now reports the size, which leaves capacity for one more log of that size.
    world.sizes.known = world.state().partitions().map(|p| (p.id, 100)).collect();
    let mut rounds = 0;
    while world.round(&limits) || world.state().reassignments().next().is_some() {
        let moves = in_flight(world.state(), &world.sizes);
        let into = |to| {
            moves
                .iter()
                .filter(|m| m.to == to)
                .map(|m| m.bytes)
                .sum::<u64>()
        };
        assert!(moves.len() <= 2 && moves.iter().all(|m| m.bytes == 100));
        assert!([4, 5].into_iter().all(|n| into(b(n)) <= 200));
        world.catch_up();
        rounds += 1;
        assert!(rounds < 100, "it never ends");
    }
    assert!(rounds >= 6, "two of twelve at a time: {rounds}");
    assert_eq!(world.loads()[0], (0, 0));
}

/// Only one move may run in so small a cluster, and that of the lost partition never ends.
#[test]
fn a_lost_partition_does_not_hold_up_a_drain() {
    let mut world = World::new(5);
    world.apply(&creation(
        "scratch",
        TopicId::from_bytes([1; 16]),
        vec![vec![b(5)]],
        1,
    ));
    world.fence(5);
    world.set_draining(b(5), true);
    world.set_draining(b(1), true);
    while world.round(&Limits::default()) {
        world.catch_up();
    }
    assert_eq!(world.loads()[0], (0, 0));
    assert_eq!(world.state().reassignments().count(), 1);
}
