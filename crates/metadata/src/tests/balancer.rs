//! The balancer's commands, and the rules that the metadata enforces on them.

use rivven_core_types::{Ailment, AlterPartitionError, MoveReason, PartitionId, StateMachine};

use super::configs::set;
use super::history::reassign;
use super::levels::{raise, upgrade};
use super::support::{Cluster, b, ids};
use crate::{
    BalancerCommand, BalancerMode, Command, CommandResult, ConfigResource, PlacementCommand,
    Rejection, ReplicaTarget,
};

fn change(c: &Cluster, id: PartitionId, target: Option<&[i32]>) -> ReplicaTarget {
    ReplicaTarget {
        partition: id,
        partition_epoch: c.partition(id).partition_epoch,
        target: target.map(ids),
    }
}

pub(super) fn repair(c: &Cluster, id: PartitionId, target: &[i32]) -> Command {
    let (change, reason) = (change(c, id, Some(target)), MoveReason::Repair);
    Command::Balance(BalancerCommand::Move { change, reason })
}

pub(super) fn undo(c: &Cluster, id: PartitionId) -> Command {
    let change = change(c, id, None);
    Command::Balance(BalancerCommand::Undo { change })
}

pub(super) fn demote(broker: i32) -> Command {
    let (broker, ailment) = (b(broker), Ailment::Disk);
    Command::Balance(BalancerCommand::Demote { broker, ailment })
}

/// Five brokers that have reached level 11 through `levels`, and a partition on the first three.
fn cluster(levels: &[u16]) -> (Cluster, PartitionId) {
    let mut c = Cluster::with_brokers(5);
    (1..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 11))));
    for pair in levels.windows(2) {
        c.ok(&raise(pair[0], pair[1]));
    }
    (1..=5).for_each(|broker| c.unfence(broker));
    let id = c.topic(1, &[1, 2, 3], 2);
    (c, id)
}

#[track_caller]
fn assert_forbidden(c: &mut Cluster, command: &Command) {
    let refusal = c.refused(command);
    assert!(
        matches!(refusal, Rejection::BalancerRefused { .. }),
        "{refusal}"
    );
}

#[test]
fn a_new_cluster_acts_and_an_upgraded_one_advises() {
    let mode = |c: &Cluster| c.state().balancer_options().mode;
    assert_eq!(mode(&cluster(&[1, 10]).0), BalancerMode::Off);
    assert_eq!(mode(&cluster(&[1, 11]).0), BalancerMode::Auto);
    let (mut c, id) = cluster(&[1, 9, 11]);
    assert_eq!(mode(&c), BalancerMode::Advise);
    let command = repair(&c, id, &[1, 2, 4]);
    assert_forbidden(&mut c, &command);
    assert_forbidden(&mut c, &demote(1));
    c.ok(&set(ConfigResource::Cluster, "balancer.mode", "auto"));
    c.ok(&command);
}

#[test]
fn a_pause_a_pin_and_an_operators_move_stop_a_plan_in_flight() {
    let (mut c, id) = cluster(&[1, 11]);
    for (resource, key) in [
        (ConfigResource::Cluster, "balancer.paused"),
        (ConfigResource::Topic(id.topic), "balancer.pinned"),
    ] {
        c.ok(&set(resource.clone(), key, "true"));
        let command = repair(&c, id, &[1, 2, 4]);
        assert_forbidden(&mut c, &command);
        c.ok(&set(resource, key, "false"));
    }
    let fewer = repair(&c, id, &[1, 2]);
    assert_forbidden(&mut c, &fewer);
    c.ok(&repair(&c, id, &[1, 2, 4]));
    assert_eq!(c.state().move_reason(&id), Some(MoveReason::Repair));

    reassign(&mut c, id, &[1, 2, 5]);
    assert_eq!(c.state().move_reason(&id), None);
    for command in [repair(&c, id, &[1, 2, 4]), undo(&c, id)] {
        assert_forbidden(&mut c, &command);
    }
}

#[test]
fn a_reason_ends_with_its_move_and_survives_a_snapshot() {
    let (mut c, id) = cluster(&[1, 11]);
    c.ok(&repair(&c, id, &[1, 2, 4]));
    c.ok(&demote(5));
    let image = c.image();
    let restored = c.machine.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
    c.alter(id, &[1, 2, 3, 4]);
    assert_eq!(c.partition(id).replicas, ids(&[1, 2, 4]));
    assert_eq!(c.state().move_reason(&id), None);
}

#[test]
fn a_new_order_also_elects_the_preferred_leader() {
    let (mut c, id) = cluster(&[1, 11]);
    c.ok(&repair(&c, id, &[3, 2, 1]));
    assert_eq!(c.partition(id).leader, Some(b(3)));
}

#[test]
fn a_slow_broker_leaves_only_what_can_spare_it() {
    let (mut c, spares) = cluster(&[1, 11]);
    let (needs, alone) = (c.topic(2, &[1, 2], 2), c.topic(3, &[1], 1));
    c.ok(&demote(1));
    let led = |c: &Cluster, id| (c.partition(id).leader.unwrap().get(), c.partition(id).isr);
    assert_eq!(led(&c, spares), (2, ids(&[2, 3])));
    assert_eq!(led(&c, needs), (2, ids(&[1, 2])));
    assert_eq!(led(&c, alone), (1, ids(&[1])));
    assert!(!c.state().is_demotion_due(b(1)));
    let partitions = vec![needs];
    c.ok(&Command::Place(PlacementCommand::ElectPreferred {
        partitions,
    }));
    assert_eq!(led(&c, needs).0, 2);
}

#[test]
fn a_slow_broker_joins_only_below_the_min_isr_until_it_is_restored() {
    let (mut c, id) = cluster(&[1, 11]);
    c.ok(&demote(3));
    let (broker, node_epoch, proposals) = (b(1), c.epoch(1), vec![c.proposal(id, &[1, 2, 3])]);
    let result = c.ok(&Command::AlterPartitions {
        broker,
        node_epoch,
        proposals,
    });
    let CommandResult::PartitionsAltered { outcomes } = result else {
        panic!("{result:?}");
    };
    assert_eq!(
        outcomes[0].result,
        Err(AlterPartitionError::IneligibleReplica)
    );

    c.fence(2);
    c.alter(id, &[1, 3]);
    c.unfence(2);
    c.alter(id, &[1, 2, 3]);
    assert!(c.state().is_demotion_due(b(3)));
    c.ok(&demote(3));
    c.ok(&Command::Balance(BalancerCommand::Restore { broker: b(3) }));
    assert_eq!(c.alter(id, &[1, 2, 3]).isr, ids(&[1, 2, 3]));
}

#[test]
fn only_a_minority_is_demoted() {
    let (mut c, _) = cluster(&[1, 11]);
    c.ok(&demote(1));
    c.ok(&demote(2));
    assert_forbidden(&mut c, &demote(3));
}
