//! The released encoding of every command, its result, and a snapshot. A build that encodes them
//! differently would diverge from nodes that run the release.
//!
//! After a change that only adds, `UPDATE_GOLDEN=1 cargo xtask test -p rivven-metadata golden` rewrites
//! the file. Existing lines must not change.

use rivven_core_types::StateMachine;
use rivven_core_types::test_util::golden::{self, hex, unhex};

use super::configs::{alter, create, set};
use super::levels::{later_command, raise, unformed, upgrade};
use super::security::{request, samples};
use super::support::{Cluster, b, ids, registration, topic_id, topic_name};
use super::topic_options::{configure, spec};
use crate::command::Origin;
use crate::placement::{PlacementCommand, ReplicaTarget};
use crate::security::SecurityCommand;
use crate::{
    BalancerCommand, Command, CommandResult, ConfigChange, ConfigOperation, ConfigResource,
    Counters, LevelCommand, ReplicaClaim, TopicAction, TopicChange, TopicOption,
};
use rivven_core_types::{ClusterId, Durability, LeaderEpoch, Offset};

const GOLDEN: &str = include_str!("golden.txt");
const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/golden.txt");

/// The match is deliberately exhaustive, so that a new command must be added to the golden file.
pub(super) const fn name(command: &Command) -> &'static str {
    match command {
        Command::FormCluster { .. } => "FormCluster",
        Command::RegisterBroker { .. } => "RegisterBroker",
        Command::UnfenceBroker { .. } => "UnfenceBroker",
        Command::FenceBroker { .. } => "FenceBroker",
        Command::BeginControlledShutdown { .. } => "BeginControlledShutdown",
        Command::CreateTopic { .. } => "CreateTopic",
        Command::DeleteTopic { .. } => "DeleteTopic",
        Command::AlterPartitions { .. } => "AlterPartitions",
        Command::AllocateProducerIds { .. } => "AllocateProducerIds",
        Command::RecoverPartition { .. } => "RecoverPartition",
        Command::ElectUnclean { .. } => "ElectUnclean",
        Command::ElectLongest { .. } => "ElectLongest",
        Command::ResignLeader { .. } => "ResignLeader",
        Command::RaiseCounters(_) => "RaiseCounters",
        Command::Balance(BalancerCommand::Move { .. }) => "Balance.Move",
        Command::Balance(BalancerCommand::Undo { .. }) => "Balance.Undo",
        Command::Balance(BalancerCommand::Demote { .. }) => "Balance.Demote",
        Command::Balance(BalancerCommand::Restore { .. }) => "Balance.Restore",
        Command::Balance(BalancerCommand::SetFilling { .. }) => "Balance.SetFilling",
        Command::Balance(BalancerCommand::NoteAbsent { .. }) => "Balance.NoteAbsent",
        Command::Balance(BalancerCommand::HandOver { .. }) => "Balance.HandOver",
        Command::Balance(BalancerCommand::SetMaintenance { .. }) => "Balance.SetMaintenance",
        Command::Mirror(_) => "Mirror",
        Command::Bucket(_) => "Bucket",
        Command::RemoveBroker { .. } => "RemoveBroker",
        Command::AlterTopic { .. } => "AlterTopic",
        Command::Place(PlacementCommand::Reassign { .. }) => "Place.Reassign",
        Command::Place(PlacementCommand::ElectPreferred { .. }) => "Place.ElectPreferred",
        Command::Place(PlacementCommand::SetDraining { .. }) => "Place.SetDraining",
        Command::Place(PlacementCommand::SetRebalancing { .. }) => "Place.SetRebalancing",
        Command::Place(PlacementCommand::AddPartitions { .. }) => "Place.AddPartitions",
        Command::Level(LevelCommand::Register(_)) => "Level.Register",
        Command::Level(LevelCommand::Raise { .. }) => "Level.Raise",
        Command::Level(LevelCommand::SettleConfigs(_)) => "Level.SettleConfigs",
        Command::Level(LevelCommand::ReportMinIsr(_)) => "Level.ReportMinIsr",
        Command::Topic {
            action: TopicAction::Delete,
            ..
        } => "Topic.Delete",
        Command::Topic {
            action: TopicAction::Alter(_),
            ..
        } => "Topic.Alter",
        Command::Topic {
            action: TopicAction::Configure(..),
            ..
        } => "Topic.Configure",
        Command::CreateTopicWithOptions(..) => "CreateTopicWithOptions",
        Command::CreateTopicWithConfigs(..) => "CreateTopicWithConfigs",
        Command::AlterConfigs { .. } => "AlterConfigs",
        Command::Security(request) => match request.command() {
            SecurityCommand::CreateAcls(_) => "Security.CreateAcls",
            SecurityCommand::DeleteAcls(_) => "Security.DeleteAcls",
            SecurityCommand::AlterUser { .. } => "Security.AlterUser",
            SecurityCommand::AlterQuotas(_) => "Security.AlterQuotas",
            SecurityCommand::SetEndpoints { .. } => "Security.SetEndpoints",
            SecurityCommand::Bootstrap { .. } => "Security.Bootstrap",
            _ => panic!("a security command has no name"),
        },
    }
}

pub(super) const COMMANDS: usize = 47;

/// A history in which every command occurs, accepted or refused.
fn history() -> Cluster {
    let mut c = unformed(1, 16);
    c.ok(&Command::FormCluster {
        cluster_id: ClusterId::from_bytes([1; 16]),
    });
    for broker in 1..=4 {
        c.register(broker, 1, &[]);
        c.unfence(broker);
    }
    let p = c.topic(1, &[1, 2, 3], 2);
    let q = c.topic(2, &[2, 1], 1);
    c.topic(3, &[3], 1);
    c.alter(p, &[1, 2]);
    let node_epoch = c.epoch(1);
    c.ok(&Command::AllocateProducerIds {
        broker: b(1),
        node_epoch,
    });
    c.ok(&Command::AlterTopic {
        name: topic_name("topic-1"),
        change: TopicChange {
            retention_ms: Some(Some(60_000)),
            ..TopicChange::default()
        },
    });
    let partition_epoch = c.partition(q).partition_epoch;
    c.ok(&Command::Place(PlacementCommand::Reassign {
        changes: vec![ReplicaTarget {
            partition: q,
            partition_epoch,
            target: Some(ids(&[4, 1])),
        }],
    }));
    c.ok(&Command::Place(PlacementCommand::ElectPreferred {
        partitions: vec![p],
    }));
    c.ok(&Command::Place(PlacementCommand::SetDraining {
        broker: b(3),
        draining: true,
    }));
    c.ok(&Command::Place(PlacementCommand::SetRebalancing {
        rebalancing: true,
    }));
    c.ok(&Command::Place(PlacementCommand::AddPartitions {
        topic: topic_name("topic-1"),
        partitions_now: 1,
        replicas: vec![ids(&[2, 4, 1])],
    }));
    c.ok(&Command::DeleteTopic {
        name: topic_name("topic-3"),
    });
    c.fence(1);
    c.shut_down(2);
    let partition_epoch = c.partition(p).partition_epoch;
    c.run(&Command::RecoverPartition {
        partition: p,
        partition_epoch,
        claims: vec![ReplicaClaim {
            broker: b(1),
            node_epoch,
            last_epoch: Some(LeaderEpoch::new(2)),
            log_end: Offset::new(77).unwrap(),
        }],
    });
    c.run(&Command::ElectUnclean { partition: p });
    c.run(&Command::RemoveBroker {
        broker: b(1),
        node_epoch,
        accept_loss: true,
    });
    c
}

/// Brokers that register their supported metadata levels.
fn later(c: &mut Cluster) {
    c.ok(&upgrade(3, 1, 1, 1));
    c.ok(&upgrade(5, 1, 1, 2));
    c.run(&raise(1, 2));
}

/// Raising the level, with the commands and brokers that are rejected before and after.
fn raised(c: &mut Cluster) {
    c.run(&later_command());
    for broker in 2..=4 {
        c.ok(&upgrade(broker, 1, 1, 2));
    }
    c.ok(&raise(1, 2));
    c.run(&later_command());
    c.run(&raise(1, 2));
    c.run(&raise(1, 3));
    c.run(&raise(2, 3));
    c.run(&registration(4, 1, &[]));
    c.run(&upgrade(6, 1, 3, 4));
}

/// Topic commands by id, and the other features of the second level.
fn second(c: &mut Cluster) {
    let topic = |n: u8, action| Command::Topic {
        name: topic_name(&format!("topic-{n}")),
        id: topic_id(n),
        action,
    };
    c.ok(&topic(
        1,
        TopicAction::Alter(TopicChange {
            durability: Some(Durability::Replicated),
            ..TopicChange::default()
        }),
    ));
    c.ok(&topic(2, TopicAction::Delete));
}

/// An unclean election by claims.
fn longest(c: &mut Cluster) {
    let record = c.state().partitions().next().unwrap().clone();
    c.run(&Command::ElectLongest {
        partition: record.id,
        partition_epoch: record.partition_epoch,
        claims: vec![ReplicaClaim {
            broker: b(2),
            node_epoch: c.state().broker(b(2)).unwrap().node_epoch,
            last_epoch: Some(record.leader_epoch),
            log_end: Offset::new(78).unwrap(),
        }],
    });
}

/// Topic options.
fn third(c: &mut Cluster) {
    for broker in 2..=5 {
        c.ok(&upgrade(broker, 1, 1, 3));
    }
    c.ok(&raise(2, 3));
    c.unfence(4);
    c.ok(&spec(7, 4).into_command(vec![TopicOption::TimestampBeforeMaxMs(Some(1_000))]));
    c.ok(&configure(1, TopicOption::TimestampAfterMaxMs(Some(2_000))));
}

/// Config overrides.
fn fourth(c: &mut Cluster) {
    for broker in 2..=5 {
        c.ok(&upgrade(broker, 1, 1, 4));
    }
    c.ok(&raise(3, 4));
    c.unfence(4);
    c.ok(&create(spec(8, 4), &[("cleanup.policy", "compact")]));
    let change = ConfigChange::default()
        .with("cleanup.policy", ConfigOperation::Append("delete".into()))
        .with(
            "cleanup.policy",
            ConfigOperation::Subtract("compact".into()),
        )
        .with("retention.ms", ConfigOperation::Delete);
    c.ok(&alter(ConfigResource::Topic(topic_id(8)), change));
    c.ok(&set(ConfigResource::Cluster, "log.retention.ms", "5000"));
    c.ok(&set(
        ConfigResource::Broker(b(4)),
        "leader.replication.throttled.rate",
        "9",
    ));
    let group = || ConfigResource::Group("g".into());
    c.ok(&set(group(), "consumer.session.timeout.ms", "50000"));
    c.run(&set(group(), "consumer.session.timeout.ms", "5"));
}

/// Users, ACLs, quotas and endpoints, then a repeated and a rejected request.
fn fifth(c: &mut Cluster) {
    for broker in 2..=5 {
        c.ok(&upgrade(broker, 1, 1, 5));
    }
    c.ok(&raise(4, 5));
    for command in samples(c, 4) {
        c.ok(&request(c, command));
    }
    c.ok(&Command::decode(&c.history.last().unwrap().command).unwrap());
    let [_, _, _, alter_user, ..] = samples(c, 4);
    c.refused(&request(c, alter_user));
}

/// The raise that leaves earlier topics unsettled.
fn sixth(c: &mut Cluster) {
    for broker in 2..=5 {
        c.ok(&upgrade(broker, 1, 1, 6));
    }
    c.ok(&raise(5, 6));
}

fn settled(c: &mut Cluster) {
    c.ok(&c.state().settlement_due(2).unwrap());
}

/// A leader that resigns, a replica that is removed, and a topic that is deleted.
fn remembered(c: &mut Cluster) {
    (2..=4).for_each(|broker| c.unfence(broker));
    let id = c.topic(61, &[2, 3, 4], 2);
    c.ok(&super::history::resign(c, id, 3, &[]));
    super::history::reassign(c, id, &[3, 4]);
    c.topic(62, &[2], 1);
    super::history::delete(c, 62);
}

/// A topic that follows the default min ISR, and a report that raises it.
fn seventh(c: &mut Cluster) {
    for broker in 2..=5 {
        c.ok(&upgrade(broker, 1, 1, 7));
    }
    c.ok(&raise(6, 7));
    c.unfence(4);
    let mut topic = spec(71, 4);
    topic.replicas = vec![ids(&[4, 3])];
    c.ok(&create(topic, &[]));
    c.ok(&super::min_isr::due(c, 4, 2).unwrap());
}

/// A recovery, which needs no level.
fn recovered(c: &mut Cluster) {
    c.ok(&Counters::after_recovery(c.state().next_producer_id(), 1).into());
}

/// A running automatic move, a broker to fill and a slow broker.
fn balancing(c: &mut Cluster) {
    use super::balancer::{demote, repair};
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 11))));
    c.ok(&raise(7, 11));
    (2..=5).for_each(|broker| c.unfence(broker));
    let id = c.topic(111, &[2, 3, 4], 2);
    c.refused(&demote(2));
    c.ok(&set(ConfigResource::Cluster, "balancer.mode", "auto"));
    c.ok(&repair(c, id, &[2, 3, 5]));
    let (broker, filling) = (b(4), true);
    c.ok(&Command::Balance(BalancerCommand::SetFilling {
        broker,
        filling,
    }));
    c.ok(&demote(2));
}

fn balanced(c: &mut Cluster) {
    let id = rivven_core_types::PartitionId::new(topic_id(111), 0);
    c.ok(&super::balancer::undo(c, id));
    c.ok(&Command::Balance(BalancerCommand::Restore { broker: b(2) }));
}

/// A link in the middle of a resync.
fn mirroring(c: &mut Cluster) {
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 12))));
    c.ok(&raise(11, 12));
    (2..=5).for_each(|broker| c.unfence(broker));
    super::mirror::run_steps(c, 0..8);
    c.refused(&super::mirror::step(c, 0));
}

/// A tiered topic, and one that is being restored.
fn tiering(c: &mut Cluster) {
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 13))));
    c.ok(&raise(12, 13));
    (2..=5).for_each(|broker| c.unfence(broker));
    let outdated = super::bucket::step(c, 0);
    super::bucket::run_steps(c, 0..5);
    c.refused(&outdated);
}

/// A tiered partition with a late marker, a skipped range and a pending deletion.
fn deferring(c: &mut Cluster) {
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 14))));
    c.ok(&raise(13, 14));
    (2..=5).for_each(|broker| c.unfence(broker));
    super::bucket::run_later_steps(c, 0..5);
}

/// A link with a cut.
fn cutting(c: &mut Cluster) {
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 15))));
    c.ok(&raise(14, 15));
    (2..=5).for_each(|broker| c.unfence(broker));
    // The first link has ended, and still has its name.
    super::mirror::run_steps(c, 12..13);
    super::mirror::run_later_steps(c, 0..4);
}

/// A replica that is out of sync, and a leader that has given way.
fn healing(c: &mut Cluster) {
    (2..=5).for_each(|broker| drop(c.ok(&upgrade(broker, 1, 1, 16))));
    c.ok(&raise(15, 16));
    (2..=5).for_each(|broker| c.unfence(broker));
    let id = c.topic(161, &[2, 3, 4], 2);
    c.alter(id, &[2, 3]);
    c.ok(&super::balancer::note_absent(id, 4, 1_000));
    c.ok(&super::balancer::hand_over(c, id, 3));
}

/// A broker in maintenance, and one that has starved its followers.
fn maintained(c: &mut Cluster) {
    c.ok(&super::balancer::maintain(2, Some(2_000)));
    c.ok(&super::balancer::starve(5));
}

#[test]
fn golden_bytes_of_commands_results_and_images_never_change() {
    let mut c = history();
    let (mut lines, mut told) = (Vec::new(), 0);
    let mut names = std::collections::BTreeSet::new();
    let more: [fn(&mut Cluster); 26] = [
        |_| (),
        later,
        raised,
        second,
        longest,
        third,
        fourth,
        fifth,
        sixth,
        settled,
        remembered,
        seventh,
        recovered,
        balancing,
        balanced,
        mirroring,
        |c| super::mirror::run_steps(c, 8..11),
        |c| super::mirror::run_steps(c, 11..super::mirror::STEPS),
        tiering,
        |c| super::bucket::run_steps(c, 5..super::bucket::STEPS),
        deferring,
        |c| super::bucket::run_later_steps(c, 5..super::bucket::LATER_STEPS),
        cutting,
        |c| super::mirror::run_later_steps(c, 4..super::mirror::LATER_STEPS),
        healing,
        maintained,
    ];
    for more in more {
        more(&mut c);
        for (entry, result) in c.history.iter().zip(&c.results).skip(told) {
            let name = name(&Command::decode(&entry.command).unwrap());
            names.insert(name);
            lines.push(format!("{name} {} {}", hex(&entry.command), hex(result)));
        }
        told = c.history.len();
        lines.push(format!("Image {}", hex(&c.image())));
        lines.push(format!("Hash {:016x}", c.machine.hash()));
    }
    assert_eq!(names.len(), COMMANDS, "{names:?}");
    let text = lines.join("\n") + "\n";
    golden::hold(&text, GOLDEN, PATH).unwrap();
}

/// A forwarded command that a leader of another build refuses cannot be committed during an upgrade.
#[test]
fn each_command_keeps_its_proposers() {
    let mut found = [const { Vec::new() }; 3];
    for line in GOLDEN.lines() {
        let [name, bytes, _] = line.split(' ').collect::<Vec<_>>()[..] else {
            continue;
        };
        let command = Command::decode(&unhex(bytes).unwrap()).unwrap();
        let creates = name.starts_with("CreateTopic") || name == "Place.AddPartitions";
        assert_eq!(command.new_partitions() > 0, creates, "{name}");
        match command.origin() {
            Origin::Controller => found[0].push(name),
            Origin::Node(_) | Origin::Broker(_) => found[1].push(name),
            Origin::AnyNode => found[2].push(name),
            Origin::Admin { .. } => assert!(command.is_administrative()),
        }
    }
    let [controller, own_node, any_node] = found.map(|mut names| {
        names.sort_unstable();
        names.dedup();
        names.join(" ")
    });
    assert_eq!(
        controller,
        "Balance.Demote Balance.HandOver Balance.Move Balance.NoteAbsent \
         Balance.Restore Balance.SetFilling Balance.SetMaintenance Balance.Undo \
         BeginControlledShutdown FenceBroker FormCluster Level.Raise Level.SettleConfigs \
         RecoverPartition UnfenceBroker"
    );
    assert_eq!(
        own_node,
        "AllocateProducerIds AlterPartitions Level.Register Level.ReportMinIsr RegisterBroker \
         ResignLeader Security.SetEndpoints"
    );
    assert_eq!(
        any_node,
        "Bucket ElectLongest Mirror RaiseCounters RemoveBroker Security.AlterQuotas Security.AlterUser \
         Security.Bootstrap Security.CreateAcls Security.DeleteAcls"
    );
}

/// Decoding is stable too: applying and restoring the golden bytes gives the golden state.
#[test]
fn golden_bytes_are_understood() {
    let mut c = unformed(1, 16);
    let mut restored = None;
    for line in GOLDEN.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let bytes = |word: &str| unhex(word).unwrap();
        match words.as_slice() {
            ["Image", image] => {
                let image = bytes(image);
                restored = Some(c.machine.restore(&mut image.as_slice()).unwrap().hash());
            }
            ["Hash", hash] => {
                let hash = u64::from_str_radix(hash, 16).unwrap();
                assert_eq!((c.machine.hash(), restored), (hash, Some(hash)));
            }
            [name, command, result] => {
                let command = Command::decode(&bytes(command)).unwrap();
                let found = c.run(&command);
                assert_eq!(
                    found,
                    CommandResult::decode(&bytes(result)).unwrap(),
                    "{name}"
                );
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(restored.is_some());
}
