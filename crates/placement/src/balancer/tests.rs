//! Plays the policy against a cluster that carries out each proposal.

mod goals;
mod liveness;
mod properties;
mod rules;
mod shares;
mod triage;
mod trouble;

use std::collections::BTreeMap;
use std::time::Duration;

use super::*;
use crate::{RackId, TopicId};

const MIB: u64 = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn b(n: i32) -> BrokerId {
    BrokerId::new(n)
}

fn id(index: usize) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([1; 16]), u32::try_from(index).unwrap())
}

struct World {
    cluster: Cluster,
    settings: Settings,
    balancer: Balancer,
    now: Duration,
    copied: Vec<Step>,
    led: Vec<Step>,
    /// The bytes of other programs on some disks.
    foreign: BTreeMap<BrokerId, u64>,
}

impl World {
    /// `nodes` nodes, and one partition per size. Its three replicas rotate over the first `used` nodes.
    fn new(nodes: i32, used: i32, sizes: impl IntoIterator<Item = u64>) -> Self {
        let partitions = (0..).zip(sizes).map(|(index, bytes)| {
            let replicas: Vec<_> = (0..used.min(3))
                .map(|n| b((index + n) % used + 1))
                .collect();
            let mut partition =
                Partition::new(id(usize::try_from(index).unwrap()), replicas, bytes);
            partition.min_in_sync = 2;
            partition
        });
        Self {
            cluster: Cluster::new((1..=nodes).map(b).map(Node::new), partitions),
            settings: Settings::default(),
            balancer: Balancer::default(),
            now: Duration::ZERO,
            copied: Vec::new(),
            led: Vec::new(),
            foreign: BTreeMap::new(),
        }
    }

    /// The same with [`Rules::Second`].
    fn second(nodes: i32, used: i32, sizes: impl IntoIterator<Item = u64>) -> Self {
        let mut world = Self::new(nodes, used, sizes);
        world.settings.rules = Rules::Second;
        world
    }

    /// Takes the node's replicas out of sync.
    fn lag(&mut self, n: i32) {
        for partition in &mut self.cluster.partitions {
            partition.in_sync.retain(|node| *node != b(n));
        }
    }

    fn node(&mut self, n: i32) -> &mut Node {
        self.cluster
            .nodes
            .iter_mut()
            .find(|node| node.id == b(n))
            .unwrap()
    }

    fn racks(&mut self, racks: &[&str]) {
        for (node, rack) in self.cluster.nodes.iter_mut().zip(racks) {
            node.rack = Some(RackId::new(*rack).unwrap());
        }
    }

    fn disks(&mut self, capacity: u64) {
        (self.cluster.nodes.iter_mut()).for_each(|node| node.disk = Some(Disk::new(0, capacity)));
    }

    fn set_up(&mut self, n: i32, is_up: bool) {
        self.node(n).condition = if is_up {
            Condition::Up
        } else {
            Condition::Down
        };
        for partition in &mut self.cluster.partitions {
            partition.in_sync.retain(|node| *node != b(n));
            if is_up && partition.replicas.contains(&b(n)) {
                partition.in_sync.push(b(n));
            }
        }
    }

    fn held(&self, n: i32) -> impl Iterator<Item = &Partition> {
        self.cluster
            .partitions
            .iter()
            .filter(move |p| p.replicas.contains(&b(n)))
    }

    fn bytes(&self, n: i32) -> u64 {
        self.held(n).map(|p| p.bytes.unwrap_or(0)).sum()
    }

    fn traffic(&self, n: i32) -> u64 {
        let led = self.held(n).filter(|p| p.replicas[0] == b(n));
        led.map(|p| p.rate_in + p.rate_out).sum()
    }

    fn plan(&mut self) -> Proposal {
        for index in 0..self.cluster.nodes.len() {
            let id = self.cluster.nodes[index].id;
            let used = self.bytes(id.get()) + self.foreign.get(&id).unwrap_or(&0);
            (self.cluster.nodes[index].disk.iter_mut()).for_each(|disk| disk.used = used);
        }
        self.balancer.plan(self.now, &self.cluster, &self.settings)
    }

    /// Plans every 10 s, and completes each step at once. Returns the last proposal.
    fn run(&mut self, time: Duration) -> Proposal {
        let end = self.now + time;
        loop {
            let proposal = self.plan();
            for step in proposal.start.iter().chain(&proposal.leaders) {
                let partition = &mut self.cluster.partitions[step.partition.index.get() as usize];
                partition.replicas = step.apply(&partition.replicas);
                partition
                    .in_sync
                    .retain(|n| partition.replicas.contains(n) && *n != step.to);
                partition.in_sync.push(step.to);
                self.balancer.note_started(self.now, step);
            }
            self.copied.extend(&proposal.start);
            self.led.extend(&proposal.leaders);
            if self.now >= end {
                return proposal;
            }
            self.now += 10 * SECOND;
        }
    }

    #[track_caller]
    fn assert_at_rest(&mut self, time: Duration) -> Proposal {
        let before = (self.copied.len(), self.led.len());
        let proposal = self.run(time);
        assert_eq!(
            (&self.copied[before.0..], &self.led[before.1..]),
            (&[][..], &[][..])
        );
        proposal
    }
}
