mod moves;
mod properties;
mod throttling;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use rivven_core_types::{BrokerId, RackId, TopicId};

use super::plan as make;
use super::*;
use crate::config::RackMode;

fn b(id: usize) -> BrokerId {
    BrokerId::new(i32::try_from(id).unwrap())
}

fn node(id: usize, rack: usize) -> ViewNode {
    ViewNode {
        id: b(id),
        rack: Some(RackId::new(format!("r{rack}")).unwrap()),
        weight: 100,
        state: NodeState::Active,
    }
}

/// Nodes 0.. dealt out over `racks` racks.
fn view(count: usize, racks: usize) -> ClusterView {
    ClusterView {
        nodes: (0..count).map(|i| node(i, i % racks)).collect(),
    }
}

fn topic(n: u8) -> TopicId {
    TopicId::from_bytes([n; 16])
}

fn place(topic_number: u8, index: u32, replicas: &[usize], factor: usize) -> PlacedPartition {
    PlacedPartition {
        id: PartitionId::new(topic(topic_number), index),
        replicas: replicas.iter().map(|n| b(*n)).collect(),
        replication_factor: factor,
        bytes: 1_000,
    }
}

/// Returns `count` partitions without replicas.
fn unplaced(topic_number: u8, count: u32, factor: usize) -> Vec<PlacedPartition> {
    (0..count)
        .map(|p| place(topic_number, p, &[], factor))
        .collect()
}

fn table(partitions: Vec<PlacedPartition>) -> Assignment {
    Assignment {
        partitions,
        version: 7,
    }
}

fn run(current: &Assignment, view: &ClusterView) -> Plan {
    make(current, view, &Goals::default())
}

/// The assignment once the given moves are made.
fn after_moves(current: &Assignment, moves: &[Move]) -> Assignment {
    let mut after = current.clone();
    let at: BTreeMap<PartitionId, usize> = after.partitions.iter().map(|p| p.id).zip(0..).collect();
    for step in moves {
        let partition = &mut after.partitions[at[&step.partition]];
        partition.replicas = step.apply(&partition.replicas);
    }
    after
}

fn after(current: &Assignment, plan: &Plan) -> Assignment {
    let mut after = after_moves(current, &plan.moves);
    let at: BTreeMap<PartitionId, usize> = after.partitions.iter().map(|p| p.id).zip(0..).collect();
    for step in &plan.leader_moves {
        let partition = &mut after.partitions[at[&step.partition]];
        assert_eq!(partition.replicas.first(), Some(&step.from));
        partition.replicas = step.apply(&partition.replicas);
    }
    after
}

fn loads(current: &Assignment, view: &ClusterView) -> BTreeMap<BrokerId, (u64, u64)> {
    let mut loads: BTreeMap<BrokerId, (u64, u64)> =
        view.nodes.iter().map(|n| (n.id, (0, 0))).collect();
    for partition in &current.partitions {
        for (at, broker) in partition.replicas.iter().enumerate() {
            let load = loads.entry(*broker).or_default();
            load.0 += 1;
            load.1 += u64::from(at == 0);
        }
    }
    loads
}

/// Greatest minus least replicas in each rack of active nodes, and the most leaders.
fn evenness(current: &Assignment, view: &ClusterView) -> (u64, u64) {
    let loads = loads(current, view);
    let active = || view.nodes.iter().filter(|n| n.state == NodeState::Active);
    let racks: BTreeSet<&Option<RackId>> = active().map(|n| &n.rack).collect();
    let spread = racks.into_iter().map(|rack| {
        let of_rack = active().filter(|n| &n.rack == rack).map(|n| loads[&n.id].0);
        of_rack.clone().max().unwrap() - of_rack.min().unwrap()
    });
    (
        spread.max().unwrap(),
        active().map(|n| loads[&n.id].1).max().unwrap(),
    )
}

fn violations(current: &Assignment, view: &ClusterView) -> usize {
    let racks: BTreeMap<BrokerId, &Option<RackId>> =
        view.nodes.iter().map(|n| (n.id, &n.rack)).collect();
    let all: BTreeSet<&&Option<RackId>> = racks.values().collect();
    let spread = |p: &&PlacedPartition| {
        let used: BTreeSet<&Option<RackId>> = p.replicas.iter().map(|r| racks[r]).collect();
        used.len() < all.len().min(p.replicas.len())
    };
    current.partitions.iter().filter(spread).count()
}
