//! The balancer's commands, and the rules that the metadata enforces on them.

use rivven_core_types::{Ailment, AlterPartitionError, MoveReason, PartitionId, StateMachine};

use super::configs::set;
use super::history::reassign;
use super::levels::{raise, upgrade};
use super::support::{Cluster, b, ids};
use crate::{
    BalancerCommand, BalancerMode, Command, CommandResult, ConfigResource, LevelCommand,
    PlacementCommand, RackId, Rejection, ReplicaTarget, UnixMillis,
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

pub(super) fn note_absent(id: PartitionId, broker: i32, since: i64) -> Command {
    Command::Balance(BalancerCommand::NoteAbsent {
        broker: b(broker),
        since: UnixMillis(since),
        partitions: vec![id],
    })
}

pub(super) fn hand_over(c: &Cluster, id: PartitionId, to: i32) -> Command {
    Command::Balance(BalancerCommand::HandOver {
        partition: id,
        partition_epoch: c.partition(id).partition_epoch,
        to: b(to),
    })
}

/// Five brokers that have gone through `levels`, and a partition on the first three.
fn cluster(levels: &[u16]) -> (Cluster, PartitionId) {
    let mut c = Cluster::with_brokers(5);
    (1..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 16))));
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

#[test]
fn an_absence_outlasts_restarts_and_ends_with_its_replica_or_in_the_isr() {
    type End = fn(&mut Cluster, PartitionId);
    let ends: [End; 3] = [
        |c, id| drop(c.alter(id, &[1, 2, 3])),
        |c, id| reassign(c, id, &[1, 2]),
        |c, _| super::history::delete(c, 1),
    ];
    for end in ends {
        let (mut c, id) = cluster(&[1, 16]);
        c.ok(&note_absent(id, 3, 1));
        c.fence(3);
        c.ok(&note_absent(id, 3, 2));
        c.ok(&upgrade(3, 1, 1, 16));
        c.unfence(3);
        c.ok(&note_absent(id, 3, 3));
        assert!(c.state().absences().eq([(id, b(3), UnixMillis(2))]));
        end(&mut c, id);
        assert_eq!(c.state().absences().count(), 0);
        let image = c.image();
        c.machine.restore(&mut image.as_slice()).unwrap();
    }
}

#[test]
fn a_leader_gives_way_only_to_an_isr_member_and_stays_preferred() {
    let (mut c, id) = cluster(&[1, 16]);
    c.alter(id, &[1, 2]);
    let behind = hand_over(&c, id, 3);
    assert_forbidden(&mut c, &behind);
    c.ok(&hand_over(&c, id, 2));
    assert_eq!(c.partition(id).leader, Some(b(2)));
    assert_eq!(c.partition(id).replicas, ids(&[1, 2, 3]));
}

#[test]
fn an_automatic_move_waits_only_for_its_own_replica_and_the_min_isr() {
    for (level, target, is_done) in [
        (16, [1, 4, 3], true),
        (16, [4, 2, 3], false),
        (15, [1, 4, 3], false),
    ] {
        let (mut c, id) = cluster(&[1, level]);
        c.alter(id, &[1]);
        c.ok(&repair(&c, id, &target));
        assert!(c.state().reassignment(&id).is_some());
        c.alter(id, &[1, 4]);
        assert_eq!(c.state().reassignment(&id).is_none(), is_done);
        assert_eq!(c.partition(id).isr, ids(&[1, 4]));
    }
}

#[test]
fn a_demotion_leaves_two_racks_in_sync() {
    for level in [15, 16] {
        let (mut c, _) = cluster(&[1, level]);
        for (broker, rack) in (1..).zip(["a", "a", "b", "c", "c"]) {
            let mut command = upgrade(broker, 1, 1, 16);
            if let Command::Level(LevelCommand::Register(registration)) = &mut command {
                registration.info.rack = Some(RackId::new(rack).unwrap());
            }
            c.ok(&command);
            c.unfence(broker);
        }
        let two_racks = c.topic(2, &[3, 1, 2], 2);
        let three_racks = c.topic(3, &[3, 1, 4], 2);
        c.ok(&demote(3));
        assert_eq!(c.partition(three_racks).isr, ids(&[1, 4]));
        assert_eq!(c.partition(two_racks).leader, Some(b(1)));
        assert_eq!(c.partition(two_racks).isr.contains(&b(3)), level == 16);
        if level == 16 {
            c.alter(two_racks, &[1, 2]);
            assert_eq!(c.alter(two_racks, &[3, 1, 2]).isr.len(), 3);
        }
    }
}

#[test]
fn the_removal_of_an_empty_broker_ends_its_drain() {
    for (level, n, is_draining) in [(16, 5, false), (16, 3, true), (15, 5, true)] {
        let (mut c, _) = cluster(&[1, level]);
        let broker = b(n);
        c.ok(&Command::Place(PlacementCommand::SetDraining {
            broker,
            draining: true,
        }));
        c.fence(n);
        c.ok(&Command::RemoveBroker {
            broker,
            node_epoch: c.epoch(n),
            accept_loss: false,
        });
        assert_eq!(c.state().is_draining(broker), is_draining);
    }
}

pub(super) fn starve(broker: i32) -> Command {
    Command::Balance(BalancerCommand::Demote {
        broker: b(broker),
        ailment: Ailment::Replication,
    })
}

pub(super) fn maintain(broker: i32, until: Option<i64>) -> Command {
    Command::Balance(BalancerCommand::SetMaintenance {
        broker: b(broker),
        until: until.map(UnixMillis),
    })
}

#[test]
fn a_broker_in_maintenance_is_not_repaired_and_leads_only_if_it_must() {
    let (mut c, id) = cluster(&[1, 16]);
    c.ok(&maintain(2, Some(7)));
    let image = c.image();
    let restored = c.machine.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
    for command in [repair(&c, id, &[1, 4, 3]), hand_over(&c, id, 2)] {
        assert_forbidden(&mut c, &command);
    }
    c.fence(3);
    c.fence(1);
    assert_eq!(c.partition(id).leader, Some(b(2)));
    c.ok(&maintain(2, None));
    c.ok(&repair(&c, id, &[1, 4, 3]));
}

#[test]
fn a_leader_that_starves_its_followers_is_demoted_in_any_mode() {
    let (mut c, id) = cluster(&[1, 16]);
    c.ok(&set(ConfigResource::Cluster, "balancer.mode", "off"));
    c.ok(&starve(1));
    assert_eq!(c.partition(id).isr, ids(&[2, 3]));
}
