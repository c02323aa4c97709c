//! Runs the rebalancer against the real state machine. Replication is simulated by adding replicas
//! to the ISR.

use std::sync::Arc;

use rivven_core_types::{
    AlterPartitionProposal, BrokerId, ClusterId, CommittedEntry, Durability, IsrMember, LogConfig,
    LogIndex, StateMachine, Term, TopicId, TopicName,
};
use rivven_metadata::{CommandResult, MetadataStateMachine, Rejection};

use super::*;
use crate::tests::builds::{creation, registration};

mod leaders;
mod moves;
mod running;

struct World {
    machine: MetadataStateMachine,
    index: u64,
    sizes: Sizes,
}

fn b(n: i32) -> BrokerId {
    BrokerId::new(n)
}

impl World {
    /// Brokers 1 to `brokers`, and a topic of 12 partitions with 3 replicas on the first three.
    fn new(brokers: u8) -> Self {
        let mut world = Self {
            machine: MetadataStateMachine::new(Arc::new(|_| {})),
            index: 0,
            sizes: Sizes::default(),
        };
        let cluster_id = ClusterId::from_bytes([1; 16]);
        world.apply(&Command::FormCluster { cluster_id });
        for n in 1..=brokers {
            world.register(n, None);
        }
        let replicas = vec![vec![b(1), b(2), b(3)]; 12];
        world.apply(&creation("t", TopicId::from_bytes([7; 16]), replicas, 2));
        world
    }

    /// Registers a broker in this rack.
    fn register(&mut self, n: u8, rack: Option<&str>) {
        let mut registration = registration(n, 1, 1);
        registration.info.rack = rack.map(|rack| rivven_core_types::RackId::new(rack).unwrap());
        self.apply(&registration.into_command());
        self.unfence(i32::from(n));
    }

    fn state(&self) -> &ClusterState {
        self.machine.state()
    }

    fn apply(&mut self, command: &Command) -> CommandResult {
        self.index += 1;
        let entry = CommittedEntry {
            index: LogIndex::new(self.index),
            term: Term::new(1),
            command: command.encode().unwrap(),
        };
        CommandResult::decode(&self.machine.apply(&[entry]).unwrap()[0]).unwrap()
    }

    fn place(&mut self, command: PlacementCommand) {
        self.commit(&Command::Place(command));
    }

    /// Restarts each broker with metadata level 16, and raises the level.
    fn upgrade(&mut self) {
        for n in 1..=u8::try_from(self.state().broker_count()).unwrap() {
            self.apply(&registration(n, 1, 16).into_command());
            self.unfence(i32::from(n));
            self.catch_up();
        }
        self.apply(&Command::Level(rivven_metadata::LevelCommand::Raise {
            from: MetadataLevel::FIRST,
            to: MetadataLevel::SIXTEENTH,
        }));
    }

    fn commit(&mut self, command: &Command) {
        let result = self.apply(command);
        assert!(matches!(result, CommandResult::Placed { .. }), "{result:?}");
    }

    fn set_draining(&mut self, broker: BrokerId, draining: bool) {
        self.place(PlacementCommand::SetDraining { broker, draining });
    }

    fn unfence(&mut self, n: i32) {
        let node_epoch = self.state().broker(b(n)).unwrap().node_epoch;
        self.apply(&Command::UnfenceBroker {
            broker: b(n),
            node_epoch,
        });
    }

    fn fence(&mut self, n: i32) {
        let node_epoch = self.state().broker(b(n)).unwrap().node_epoch;
        self.apply(&Command::FenceBroker {
            broker: b(n),
            node_epoch,
        });
    }

    /// Adds every active replica to its ISR.
    fn catch_up(&mut self) {
        let all: Vec<_> = self.state().partitions().cloned().collect();
        for partition in all {
            let Some(leader) = partition.leader else {
                continue;
            };
            let epoch = |broker: BrokerId| self.state().broker(broker).unwrap().node_epoch;
            let member = |broker: &BrokerId| IsrMember {
                broker: *broker,
                node_epoch: epoch(*broker),
            };
            let active = partition
                .replicas
                .iter()
                .filter(|r| self.state().is_active(**r));
            let proposal = AlterPartitionProposal {
                partition: partition.id,
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                new_isr: active.map(member).collect(),
                recovery: partition.recovery,
            };
            let (broker, node_epoch, proposals) = (leader, epoch(leader), vec![proposal]);
            self.apply(&Command::AlterPartitions {
                broker,
                node_epoch,
                proposals,
            });
        }
    }

    fn steps(&self, limits: &Limits) -> Vec<PlacementCommand> {
        let goals = goals(self.state(), &PlacementConfig::default());
        goals.map_or_else(Vec::new, |goals| {
            next_steps(self.state(), &goals, limits, &self.sizes, |_| ())
        })
    }

    /// Runs one round, and returns whether it had anything to do.
    fn round(&mut self, limits: &Limits) -> bool {
        let steps = self.steps(limits);
        let any = !steps.is_empty();
        steps.into_iter().for_each(|step| self.place(step));
        assert!(in_flight(self.state(), &self.sizes).len() <= limits.max_concurrent);
        any
    }

    fn settle(&mut self) -> usize {
        let limits = Limits {
            max_concurrent: 4,
            max_misplaced_percent: 100,
            ..Limits::default()
        };
        let mut rounds = 0;
        while self.round(&limits) || self.state().reassignments().next().is_some() {
            self.catch_up();
            rounds += 1;
            assert!(rounds < 100, "it never ends");
        }
        rounds
    }

    fn loads(&self) -> Vec<(usize, usize)> {
        let load = |broker: &BrokerId| {
            (
                self.state().partitions_of(*broker).count(),
                self.state().leaderships_of(*broker),
            )
        };
        let brokers: Vec<BrokerId> = self.state().brokers().map(|broker| broker.id).collect();
        brokers.iter().map(load).collect()
    }
}

fn steps(world: &World) -> Vec<PlacementCommand> {
    world.steps(&Limits::default())
}
