//! Level 6: what the metadata remembers of the past, and leaders that resign.

use rivven_core_types::{ClusterId, IsrMember, LeaderEpoch, Offset, PartitionId, StateMachine};

use super::levels::{raise, upgrade};
use super::support::{Cluster, b, ids, machine, topic_id, topic_name};
use crate::{Command, LevelCommand, PlacementCommand, Rejection, ReplicaClaim, ReplicaTarget};

fn cluster(level: u16) -> Cluster {
    let mut c = Cluster::unformed();
    let cluster_id = ClusterId::from_bytes([1; 16]);
    c.ok(&Command::FormCluster { cluster_id });
    for broker in 1..=4 {
        c.ok(&upgrade(broker, 1, 1, level));
        c.unfence(broker);
    }
    c.ok(&raise(1, level));
    c
}

fn restart_lossy(c: &mut Cluster, broker: i32, partition: PartitionId) {
    let mut command = upgrade(broker, 1, 1, 6);
    if let Command::Level(LevelCommand::Register(registration)) = &mut command {
        registration.lossy.push(partition);
    }
    c.ok(&command);
}

pub(super) fn delete(c: &mut Cluster, n: u8) {
    let name = topic_name(&format!("topic-{n}"));
    c.ok(&Command::DeleteTopic { name });
}

pub(super) fn reassign(c: &mut Cluster, partition: PartitionId, replicas: &[i32]) {
    let changes = vec![ReplicaTarget {
        partition,
        partition_epoch: c.partition(partition).partition_epoch,
        target: Some(ids(replicas)),
    }];
    c.ok(&Command::Place(PlacementCommand::Reassign { changes }));
}

pub(super) fn resign(c: &Cluster, partition: PartitionId, holder: i32, lacking: &[i32]) -> Command {
    let record = c.partition(partition);
    Command::ResignLeader {
        broker: record.leader.unwrap(),
        partition,
        leader_epoch: record.leader_epoch,
        holder: IsrMember {
            broker: b(holder),
            node_epoch: c.epoch(holder),
        },
        lacking: ids(lacking),
        holder_leads: false,
    }
}

fn survives_a_snapshot(c: &Cluster) {
    let image = c.image();
    let restored = machine().0.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), c.machine.hash());
}

#[test]
fn every_election_that_may_lose_records_is_recorded_from_level_6_on() {
    for (level, kind) in [5, 6].into_iter().flat_map(|l| (0..3).map(move |k| (l, k))) {
        let mut c = cluster(level);
        let partition = c.topic(1, &[1, 2], 1);
        c.fence(1);
        assert_eq!(c.state().last_unclean_election(&partition), None);
        restart_lossy(&mut c, 2, partition);
        c.unfence(2);
        let partition_epoch = c.partition(partition).partition_epoch;
        let claims = vec![ReplicaClaim {
            broker: b(2),
            node_epoch: c.epoch(2),
            last_epoch: None,
            log_end: Offset::ZERO,
        }];
        c.ok(&match kind {
            0 => Command::ElectUnclean { partition },
            1 => Command::ElectLongest {
                partition,
                partition_epoch,
                claims,
            },
            _ => Command::RecoverPartition {
                partition,
                partition_epoch,
                claims,
            },
        });
        let epoch = (level == 6).then_some(c.partition(partition).leader_epoch);
        c.fence(2);
        c.unfence(2);
        assert_eq!(c.state().last_unclean_election(&partition), epoch);
        let ahead_of = |c: &Cluster| c.state().unclean_election_ahead_of(&partition, b(1));
        assert_eq!(ahead_of(&c), epoch);
        c.unfence(1);
        let mut recovered = c.proposal(partition, &[1, 2]);
        recovered.recovery = rivven_core_types::RecoveryState::Recovered;
        c.propose(2, recovered).unwrap();
        c.fence(1);
        assert_eq!(ahead_of(&c), None, "it has been in sync since");
        restart_lossy(&mut c, 1, partition);
        assert_eq!(ahead_of(&c), epoch, "it may have been restored");
        survives_a_snapshot(&c);
        delete(&mut c, 1);
        assert_eq!(c.state().partition_histories().count(), 0);
    }
}

#[test]
fn a_removed_replica_is_remembered_until_it_is_added_again() {
    let mut c = cluster(6);
    let id = c.topic(1, &[1, 2, 3], 1);
    reassign(&mut c, id, &[1, 2]);
    let removed_in = |c: &Cluster| [2, 3, 4].map(|n| c.state().replica_removed_in(&id, b(n)));
    assert_eq!(removed_in(&c), [None, Some(LeaderEpoch::new(1)), None]);
    survives_a_snapshot(&c);
    reassign(&mut c, id, &[1, 3]);
    assert_eq!(removed_in(&c), [None, None, None]);
    c.alter(id, &[1, 2, 3]);
    assert_eq!(removed_in(&c), [Some(LeaderEpoch::new(2)), None, None]);
}

#[test]
fn the_latest_deleted_topics_are_remembered() {
    for level in [5, 6] {
        let mut c = cluster(level);
        for n in (1..=10).rev() {
            c.topic(n, &[1], 1);
            assert!(!c.state().is_deleted_topic(&topic_id(n)));
            delete(&mut c, n);
        }
        let known = (1..=11).filter(|n| c.state().is_deleted_topic(&topic_id(*n)));
        assert!(known.eq((1..=8).filter(|_| level == 6)));
        survives_a_snapshot(&c);
    }
}

#[test]
fn a_leader_that_lacks_records_gives_way_to_an_electable_replica_before_any_other() {
    let mut c = cluster(6);
    let id = c.topic(1, &[1, 2, 3], 2);
    c.fence(3);
    c.fence(2);
    c.unfence(3);
    c.expect(id, Some(1), &[1], &[2], &[1, 2]);
    let command = resign(&c, id, 3, &[]);
    c.ok(&command);
    c.expect(id, None, &[], &[2], &[2]);
    c.unfence(2);
    c.ok(&command);
    c.expect(id, Some(2), &[2], &[], &[2]);
    assert_eq!(c.state().last_unclean_election(&id), None);
}

#[test]
fn the_holder_leads_if_all_electable_replicas_lack_records() {
    let mut c = cluster(6);
    let id = c.topic(1, &[1, 2, 3], 2);
    c.alter(id, &[1, 2]);
    let refusal = c.refused(&resign(&c, id, 3, &[3]));
    assert_eq!(refusal, Rejection::InvalidClaim { broker: b(3) });
    c.ok(&resign(&c, id, 3, &[2]));
    c.expect(id, Some(3), &[3], &[], &[3]);
}

#[test]
fn a_holder_that_has_restarted_is_not_elected_and_the_leader_continues() {
    let mut c = cluster(6);
    let id = c.topic(1, &[1, 2], 1);
    c.alter(id, &[1]);
    let command = resign(&c, id, 2, &[]);
    restart_lossy(&mut c, 2, id);
    c.unfence(2);
    c.machine.execute(command).unwrap();
    c.expect(id, Some(1), &[1], &[], &[1]);
    assert_eq!(c.partition(id).leader_epoch, LeaderEpoch::new(1));
}

#[test]
fn a_holder_whose_log_extends_the_leaders_need_not_wait_for_an_eligible_replica() {
    let mut c = cluster(6);
    let id = c.topic(1, &[1, 2, 3], 2);
    c.fence(3);
    c.fence(2);
    c.unfence(3);
    let mut command = resign(&c, id, 3, &[]);
    if let Command::ResignLeader { holder_leads, .. } = &mut command {
        *holder_leads = true;
    }
    c.ok(&command);
    c.expect(id, Some(3), &[3], &[2], &[2, 3]);
}
