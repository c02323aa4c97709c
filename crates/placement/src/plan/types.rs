//! The inputs and outputs of the planner.

use std::collections::BTreeSet;
use std::fmt;

use rivven_core_types::{BrokerId, PartitionId, RackId, TopicId};

use crate::config::{PlacementConfig, PlacementOptions, RackMode};

/// How the planner treats a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeState {
    /// The node keeps its replicas and accepts more.
    #[default]
    Active,
    /// All replicas must move off the node.
    Draining,
    /// The node's replicas are lost, and are replaced first.
    Gone,
}

/// A node as the planner sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewNode {
    /// The node's id.
    pub id: BrokerId,
    /// The node's failure domain.
    pub rack: Option<RackId>,
    /// The node's relative capacity. A node of weight 0 keeps its replicas and receives no new
    /// ones.
    pub weight: u32,
    /// How the planner treats the node.
    pub state: NodeState,
}

/// The nodes of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterView {
    /// The nodes, in any order. A replica on an unlisted node counts as lost.
    pub nodes: Vec<ViewNode>,
}

/// A partition and its replicas. During a reassignment, these are the target replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedPartition {
    /// The partition's id.
    pub id: PartitionId,
    /// The replicas, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The target number of replicas.
    pub replication_factor: usize,
    /// The size of one replica, in bytes.
    pub bytes: u64,
}

/// The current replicas of all partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Assignment {
    /// The partitions, in any order.
    pub partitions: Vec<PlacedPartition>,
    /// The version of the metadata that the assignment was read from.
    pub version: u64,
}

/// The goals of a plan, in addition to repairing and draining.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Goals {
    /// How strictly replicas are spread over racks. Default: [`RackMode::Prefer`].
    pub rack_mode: RackMode,
    /// Whether to spread partitions whose replicas share a rack unnecessarily. Default: `true`.
    pub racks: bool,
    /// Whether to even out replicas. Default: `true`.
    pub balance: bool,
    /// Whether to even out preferred leaders. Default: `true`.
    pub leaders: bool,
    /// The topics whose preferred leaders may change. Leaders of other topics still count as load.
    /// Default: `None`, which means all topics.
    pub leaders_of: Option<BTreeSet<TopicId>>,
    /// How far a node may deviate from its weighted share of replicas or leaders, in percent,
    /// before balancing starts. Default: 0, which always balances.
    ///
    /// Once one node exceeds the tolerance, the whole cluster is balanced. A non-zero value always
    /// tolerates a deviation of one replica. An automatic rebalancer needs a tolerance, or every
    /// new topic would move data.
    pub tolerance_percent: u32,
    /// Maximum number of replicas on one node. 0 means no limit.
    pub max_partitions_per_node: u32,
}

impl Goals {
    /// Returns the default goals, with the rack mode and `max_partitions_per_node` of `config`.
    pub fn of(config: &PlacementConfig) -> Self {
        Self {
            rack_mode: PlacementOptions::default().rack_mode(config),
            max_partitions_per_node: config.max_partitions_per_node,
            ..Self::default()
        }
    }
}

impl Default for Goals {
    fn default() -> Self {
        Self {
            rack_mode: RackMode::Prefer,
            racks: true,
            balance: true,
            leaders: true,
            leaders_of: None,
            tolerance_percent: 0,
            max_partitions_per_node: 0,
        }
    }
}

/// The reason for a move, most important first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Phase {
    /// The replica is lost or missing.
    Repair,
    /// The replica's node is draining.
    Drain,
    /// The replica shares a rack with another one unnecessarily.
    Rack,
    /// The source node holds more than its weighted share of replicas, or the target node holds
    /// less.
    Balance,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Rack => "rack",
            Self::Balance => "balance",
        })
    }
}

/// The move of one replica to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The node that loses the replica, or `None` if the replica was missing.
    pub from: Option<BrokerId>,
    /// The node that receives the replica.
    pub to: BrokerId,
    /// The reason for the move.
    pub phase: Phase,
    /// The number of bytes to copy.
    pub bytes: u64,
}

impl Move {
    /// Returns the replica list after this move. The new replica takes the position of the old one.
    pub fn apply(&self, replicas: &[BrokerId]) -> Vec<BrokerId> {
        let mut after = replicas.to_vec();
        let place = self
            .from
            .and_then(|from| after.iter().rposition(|broker| *broker == from));
        match place {
            Some(place) => after[place] = self.to,
            None => after.push(self.to),
        }
        after
    }
}

/// A change of the preferred leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderMove {
    /// The partition.
    pub partition: PartitionId,
    /// The preferred leader before this change, once the partition's replica moves are applied.
    pub from: BrokerId,
    /// The new preferred leader.
    pub to: BrokerId,
}

impl LeaderMove {
    /// Returns the replica list after this change. The old and new leader swap positions.
    pub fn apply(&self, replicas: &[BrokerId]) -> Vec<BrokerId> {
        let mut after = replicas.to_vec();
        if let Some(place) = after.iter().position(|broker| *broker == self.to) {
            after.swap(0, place);
        }
        after
    }
}

/// The resource that a plan lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Limiting {
    /// Nodes that can receive replicas.
    Nodes,
    /// Nodes with capacity under `max_partitions_per_node`.
    Capacity,
    /// Racks, under [`RackMode::Strict`].
    Racks,
    /// Capacity under `max_partitions_per_node` in the whole cluster, compared with the number of
    /// replicas.
    TotalCapacity,
    /// Space in a partition's replica list, which has a maximum length. During a move, the list
    /// holds both the old and the new replica.
    Replicas,
}

/// A goal that the plan cannot meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// The lacking resource.
    pub limiting: Limiting,
    /// How much of the resource the `example` partition needs, or the whole cluster if the resource
    /// is `TotalCapacity`.
    pub needed: u64,
    /// How much of the resource is available.
    pub available: u64,
    /// The number of replicas that cannot be moved or replaced because of this shortage.
    pub replicas: u64,
    /// One of the affected partitions.
    pub example: Option<PartitionId>,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.limiting {
            Limiting::Nodes => "nodes that may be given replicas",
            Limiting::Capacity => "nodes with free capacity under max_partitions_per_node",
            Limiting::Racks => "racks",
            Limiting::Replicas => "replicas of a partition, the old one beside the new,",
            Limiting::TotalCapacity => "places under max_partitions_per_node in all",
        };
        write!(
            f,
            "{} {what} are needed, {} exist",
            self.needed, self.available
        )?;
        if let Some(example) = self.example {
            write!(
                f,
                "; {} replicas wait, one of partition {example}",
                self.replicas
            )?;
        }
        Ok(())
    }
}
