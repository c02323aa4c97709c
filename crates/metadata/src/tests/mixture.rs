//! Any command after any other: it is applied or refused, and the invariants hold either way.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rivven_core_types::{
    BrokerId, Durability, LogConfig, NodeEpoch, Offset, PartitionId, Rng, StateMachine, TopicId,
    TopicName,
};

use super::configs::{create, set};
use super::golden::{COMMANDS, name};
use super::levels::{raise, upgrade};
use super::security::{request, samples};
use super::support::{Cluster, b, registration, topic_id, topic_name};
use super::topic_options::{configure, spec};
use crate::placement::{PlacementCommand, ReplicaTarget};
use crate::{
    BalancerCommand, Command, CommandResult, ConfigResource, Counters, ReplicaClaim, TopicAction,
    TopicChange, TopicOption, TopicSpec,
};

const BROKERS: u64 = 5;
const TOPICS: u64 = 4;

/// Generates commands that are mostly valid for the current state.
struct Draw<'a> {
    cluster: &'a Cluster,
    rng: Rng,
}

impl Draw<'_> {
    fn number(&mut self, below: u64) -> i32 {
        i32::try_from(self.rng.below(below)).unwrap()
    }

    fn small(&mut self, below: u64) -> u8 {
        u8::try_from(self.rng.below(below)).unwrap()
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.rng.below(100) < percent
    }

    fn broker(&mut self) -> BrokerId {
        b(1 + self.number(BROKERS))
    }

    /// The broker's current node epoch, or occasionally another one.
    fn node_epoch_of(&mut self, broker: BrokerId) -> NodeEpoch {
        let record = self.cluster.state().broker(broker);
        let current = record.map_or(NodeEpoch::new(0), |record| record.node_epoch);
        if self.chance(5) {
            NodeEpoch::new(1)
        } else {
            current
        }
    }

    fn brokers(&mut self) -> Vec<BrokerId> {
        let mut all: Vec<_> = (1..=i32::try_from(BROKERS).unwrap()).map(b).collect();
        self.rng.shuffle(&mut all);
        let count = 1 + self.rng.below(3);
        all.truncate(usize::try_from(count).unwrap());
        all
    }

    fn topic(&mut self) -> TopicName {
        topic_name(&format!("topic-{}", self.small(TOPICS)))
    }

    fn partition(&mut self) -> PartitionId {
        let ids: Vec<_> = self.cluster.state().partitions().map(|p| p.id).collect();
        let place = self.rng.below(ids.len().max(1) as u64);
        let known = ids.get(usize::try_from(place).unwrap()).copied();
        known.unwrap_or_else(|| PartitionId::new(topic_id(9), 0))
    }

    fn command(&mut self) -> Command {
        if self.cluster.state().balancer_options().may_act() && self.chance(25) {
            return self.of_the_balancer();
        }
        match self.rng.below(20) {
            0..=6 => self.of_a_broker(),
            7..=11 => self.of_a_topic(),
            12..=15 => self.of_a_partition(),
            _ => Command::Place(self.of_places()),
        }
    }

    fn of_the_balancer(&mut self) -> Command {
        let (broker, id) = (self.broker(), self.partition());
        let known = self.cluster.state().partition(&id);
        let Some(factor) = known.map(|p| self.cluster.state().settled_replicas(p).len()) else {
            return Command::Balance(BalancerCommand::Restore { broker });
        };
        match self.rng.below(10) {
            0 => super::balancer::demote(broker.get()),
            1 => Command::Balance(BalancerCommand::Restore { broker }),
            2 => {
                let filling = self.chance(50);
                Command::Balance(BalancerCommand::SetFilling { broker, filling })
            }
            3 => super::balancer::undo(self.cluster, id),
            4 => super::balancer::note_absent(id, broker.get(), 1_000),
            5 => {
                let last = known.and_then(|p| p.isr.last()).unwrap_or(&broker);
                super::balancer::hand_over(self.cluster, id, last.get())
            }
            6 => super::balancer::maintain(broker.get(), self.chance(50).then_some(1_000)),
            _ => {
                let mut target: Vec<i32> = (1..=5).collect();
                self.rng.shuffle(&mut target);
                target.truncate(factor);
                super::balancer::repair(self.cluster, id, &target)
            }
        }
    }

    fn of_a_broker(&mut self) -> Command {
        let broker = self.broker();
        let node_epoch = self.node_epoch_of(broker);
        // Usually the same disk, which may have lost records.
        let incarnation_no = if self.chance(85) { 1 } else { 2 };
        let number = broker.get();
        match self.rng.below(12) {
            0 | 1 if self.chance(50) => registration(number, incarnation_no, &[self.partition()]),
            0 | 1 => upgrade(number, incarnation_no, 1, 4),
            2..=6 => Command::UnfenceBroker { broker, node_epoch },
            7 => Command::FenceBroker { broker, node_epoch },
            8 => Command::BeginControlledShutdown { broker, node_epoch },
            9 if self.chance(20) => {
                Counters::after_recovery(self.cluster.state().next_producer_id(), 1).into()
            }
            9 => Command::AllocateProducerIds { broker, node_epoch },
            10 => Command::RemoveBroker {
                broker,
                node_epoch,
                accept_loss: self.chance(50),
            },
            _ => raise(1 + u16::from(self.small(2)), 1 + u16::from(self.small(3))),
        }
    }

    fn of_a_topic(&mut self) -> Command {
        let (name, min_isr) = (self.topic(), 1 + u32::from(self.small(3)));
        let option = TopicOption::TimestampAfterMaxMs(self.chance(70).then_some(min_isr.into()));
        let count = min_isr.to_string();
        match self.rng.below(13) {
            10 => {
                let (replicas, topic) = (vec![self.brokers()], spec(self.small(200), 1));
                create(
                    TopicSpec {
                        name,
                        replicas,
                        ..topic
                    },
                    &[("min.insync.replicas", &count)],
                )
            }
            11 => set(
                ConfigResource::Topic(self.id_of(&name)),
                "min.insync.replicas",
                &count,
            ),
            12 => set(ConfigResource::Cluster, "min.insync.replicas", &count),
            8 => {
                let replicas = vec![self.brokers()];
                let topic = spec(self.small(200), 1);
                TopicSpec {
                    name,
                    replicas,
                    ..topic
                }
                .into_command(vec![option])
            }
            9 => configure(self.small(4), option),
            0..=3 => Command::CreateTopic {
                name,
                id: topic_id(self.small(200)),
                replicas: vec![self.brokers()],
                min_isr,
                durability: Durability::Fsync,
                log: LogConfig::default(),
                placement: None,
            },
            4 if self.chance(50) => {
                let id = self.id_of(&name);
                Command::Topic {
                    name,
                    id,
                    action: TopicAction::Delete,
                }
            }
            4 => Command::DeleteTopic { name },
            5 => Command::FormCluster {
                cluster_id: rivven_core_types::ClusterId::from_bytes([1 + self.small(2); 16]),
            },
            _ => {
                let change = TopicChange {
                    min_isr: Some(min_isr),
                    ..TopicChange::default()
                };
                let durability = [Durability::Fsync, Durability::Replicated];
                let durability = durability.get(usize::from(self.small(3))).copied();
                let change = TopicChange {
                    durability,
                    ..change
                };
                if self.chance(50) {
                    return Command::AlterTopic { name, change };
                }
                let id = self.id_of(&name);
                let action = TopicAction::Alter(change);
                Command::Topic { name, id, action }
            }
        }
    }

    /// The topic's current id, or an earlier one.
    fn id_of(&mut self, name: &TopicName) -> TopicId {
        let known = self.cluster.state().topic(name).map(|topic| topic.id);
        known
            .filter(|_| self.chance(80))
            .unwrap_or_else(|| topic_id(self.small(200)))
    }

    fn of_a_partition(&mut self) -> Command {
        let partition = self.partition();
        let Some(record) = self.cluster.state().partition(&partition).cloned() else {
            return Command::ElectUnclean { partition };
        };
        match (record.leader, self.rng.below(4)) {
            (Some(leader), _) => {
                let isr = self.brokers().into_iter().filter(|n| record.is_replica(*n));
                let known = |n: &BrokerId| self.cluster.state().broker(*n).is_some();
                let isr: Vec<i32> = isr.filter(known).map(BrokerId::get).collect();
                Command::AlterPartitions {
                    broker: leader,
                    node_epoch: self.node_epoch_of(leader),
                    proposals: vec![self.cluster.proposal(partition, &isr)],
                }
            }
            (None, 0) => Command::ElectUnclean { partition },
            (None, kind) => {
                let is_unclean = kind == 1;
                let mut members = record.last_known_isr.clone();
                if is_unclean {
                    members.clone_from(&record.replicas);
                    members.retain(|broker| self.cluster.state().is_active(*broker));
                }
                let members = members.iter();
                let claims = members.map(|broker| ReplicaClaim {
                    broker: *broker,
                    node_epoch: self.node_epoch_of(*broker),
                    last_epoch: Some(record.leader_epoch),
                    log_end: Offset::new(7).unwrap(),
                });
                let (claims, partition_epoch) = (claims.collect(), record.partition_epoch);
                if is_unclean {
                    return Command::ElectLongest {
                        partition,
                        partition_epoch,
                        claims,
                    };
                }
                Command::RecoverPartition {
                    partition,
                    partition_epoch,
                    claims,
                }
            }
        }
    }

    fn of_places(&mut self) -> PlacementCommand {
        let partition = self.partition();
        match self.rng.below(9) {
            0 => PlacementCommand::SetDraining {
                broker: self.broker(),
                draining: self.chance(50),
            },
            1 => PlacementCommand::SetRebalancing {
                rebalancing: self.chance(50),
            },
            2 | 3 => {
                let topic = self.topic();
                let record = self.cluster.state().topic(&topic);
                PlacementCommand::AddPartitions {
                    partitions_now: record.map_or(1, |topic| topic.partitions),
                    replicas: vec![self.brokers()],
                    topic,
                }
            }
            4 => PlacementCommand::ElectPreferred {
                partitions: vec![partition],
            },
            _ => {
                let record = self.cluster.state().partition(&partition);
                let partition_epoch = record.map(|record| record.partition_epoch);
                let target = self.chance(85).then(|| self.brokers());
                PlacementCommand::Reassign {
                    changes: vec![ReplicaTarget {
                        partition,
                        partition_epoch: partition_epoch.unwrap_or_default(),
                        target,
                    }],
                }
            }
        }
    }
}

/// The first leader that has an active follower resigns in its favor.
fn resignation(cluster: &Cluster) -> Option<Command> {
    let state = cluster.state();
    let command = state.partitions().find_map(|p| {
        let leader = p.leader?;
        let mut followers = p.replicas.iter().filter(|b| **b != leader);
        let holder = followers.rfind(|b| state.is_active(**b))?;
        Some(super::history::resign(cluster, p.id, holder.get(), &[]))
    })?;
    state.check_level(&command).is_ok().then_some(command)
}

/// Runs random commands, and returns which were accepted. [`Cluster::run`] checks the invariants
/// after each.
fn play(draws: &[u64]) -> BTreeSet<&'static str> {
    let mut cluster = super::levels::formed(1, 16);
    for broker in 1..=4 {
        cluster.register(broker, 1, &[]);
        cluster.unfence(broker);
    }
    // Few histories upgrade every broker by chance, so half of them start at level 4 to 7.
    if draws[0].is_multiple_of(2) {
        let level = 4 + u16::try_from(draws[0] / 2 % 4).unwrap();
        for broker in 1..=4 {
            cluster.ok(&upgrade(broker, 1, 1, level));
            cluster.unfence(broker);
        }
        cluster.ok(&raise(1, level));
    }
    cluster.topic(1, &[1, 2, 3], 2);
    cluster.topic(2, &[2, 1], 1);
    let mut accepted = BTreeSet::new();
    for (step, seed) in draws.iter().enumerate() {
        // Some of the histories at level 4 reach level 6 halfway, with topics to settle.
        if step == draws.len() / 2 && draws[0].is_multiple_of(16) {
            let brokers: Vec<_> = cluster.state().brokers().cloned().collect();
            for broker in brokers {
                let incarnation_no = broker.incarnation.as_bytes()[0];
                cluster.run(&upgrade(broker.id.get(), incarnation_no, 1, 6));
            }
            cluster.run(&raise(4, 6));
        }
        // Others reach the levels of the balancer, of mirrors and of buckets.
        if step == draws.len() / 4 && draws[0] % 16 == 4 {
            let brokers: Vec<_> = cluster.state().brokers().cloned().collect();
            for broker in brokers {
                let incarnation_no = broker.incarnation.as_bytes()[0];
                cluster.run(&upgrade(broker.id.get(), incarnation_no, 1, 16));
                let (broker, node_epoch) = (broker.id, cluster.epoch(broker.id.get()));
                cluster.run(&Command::UnfenceBroker { broker, node_epoch });
            }
            cluster.run(&raise(cluster.state().level().get(), 16));
            cluster.run(&set(ConfigResource::Cluster, "balancer.mode", "auto"));
        }
        let settlement = cluster.state().settlement_due(2);
        if let Some(command) = settlement.filter(|_| seed.is_multiple_of(5)) {
            cluster.ok(&command);
            accepted.insert(name(&command));
        }
        if let Some(command) = resignation(&cluster).filter(|_| seed.is_multiple_of(17)) {
            cluster.ok(&command);
            accepted.insert(name(&command));
        }
        let min_isr = 1 + u32::try_from(seed % 3).unwrap();
        let report = super::min_isr::due(&cluster, 1 + i32::try_from(seed % 4).unwrap(), min_isr);
        if let Some(command) = report.filter(|_| seed.is_multiple_of(7)) {
            cluster.ok(&command);
            accepted.insert(name(&command));
        }
        if cluster.state().level() >= crate::MetadataLevel::THIRTEENTH {
            for command in [
                super::mirror::step(&cluster, seed % super::mirror::STEPS),
                super::mirror::later_step(&cluster, seed % super::mirror::LATER_STEPS),
                super::bucket::step(&cluster, seed % super::bucket::STEPS),
                super::bucket::later_step(&cluster, seed % super::bucket::LATER_STEPS),
            ] {
                if !matches!(cluster.run(&command), CommandResult::Rejected(_)) {
                    accepted.insert(name(&command));
                }
            }
        }
        let draw = match samples(&cluster, 1).get(usize::try_from(seed % 100).unwrap()) {
            Some(command) => request(&cluster, command.clone()),
            None => Draw {
                cluster: &cluster,
                rng: Rng::new(*seed),
            }
            .command(),
        };
        if !matches!(cluster.run(&draw), CommandResult::Rejected(_)) {
            accepted.insert(name(&draw));
        }
    }
    let image = cluster.image();
    let restored = cluster.machine.restore(&mut image.as_slice()).unwrap();
    assert_eq!(restored.hash(), cluster.machine.hash());
    accepted
}

proptest! {
    #[test]
    fn any_mixture_of_commands_keeps_the_invariants(
        draws in proptest::collection::vec(any::<u64>(), 1..200),
    ) {
        play(&draws);
    }
}

#[test]
fn every_command_occurs_in_the_mixture_and_is_accepted_at_times() {
    let mut accepted = BTreeSet::new();
    for history in 0..60 {
        let mut rng = Rng::new(history);
        let draws: Vec<u64> = (0..200).map(|_| rng.next_u64()).collect();
        accepted.extend(play(&draws));
    }
    assert_eq!(accepted.len(), COMMANDS, "{accepted:?}");
}
